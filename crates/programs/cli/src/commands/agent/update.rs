//! The command `agent update`.

use anyhow::Result;
use clap::Parser;
use fleet_client::{
    Client,
    wait::{Goal, duration},
};
use fleet_proto::v1::{
    self, ChangeEffect, UpdateAgentRequest, agent::DesiredState,
    change_service_client::ChangeServiceClient,
};
use prost_types::FieldMask;

use super::{
    definition::{Definition, named_secrets},
    ready,
};
use crate::{
    args::{Global, Wait},
    client::{call, request_id},
    commands::allowed_hosts::RemoveHosts,
    commands::change::{
        Mask, effect,
        follow::{Follow, Followed, Trial, awaited, until_done},
        forget_ignored_environment,
    },
    commands::secret::name_missing,
    exit::{Refused, code_of, describe},
    lookup::{get_agent, parse_agent},
    output::print,
};

/// Arguments of `agent update`.
#[derive(Parser)]
pub struct UpdateAgent {
    /// Name of the agent, like demo/a1
    #[arg(value_name = "FLEET/AGENT")]
    pub agent: String,
    /// The new values.
    #[command(flatten)]
    pub definition: Definition,
    /// The settings that the bot loses.
    #[command(flatten)]
    pub removals: super::bot::BotRemovals,
    /// Remove this environment variable; may be repeated
    #[arg(long, value_name = "KEY")]
    pub remove_env: Vec<String>,
    /// Take this secret of its own from the agent; may be repeated
    #[arg(long, value_name = "NAME")]
    pub remove_secret: Vec<String>,
    /// Close this path to callers outside the cluster; may be repeated
    #[arg(long, value_name = "PATH")]
    pub remove_public_path: Vec<String>,
    /// Store no further requests for this path, which stays public; may be repeated
    #[arg(long, value_name = "PATH")]
    pub remove_stored_path: Vec<String>,
    /// Close this path to WebSockets, and end those that are open; may be repeated
    #[arg(long, value_name = "PATH")]
    pub remove_public_socket: Vec<String>,
    /// Stop serving the agent at this host name; may be repeated
    #[arg(long, value_name = "NAME")]
    pub remove_host_name: Vec<String>,
    /// Close this port to other fleets; may be repeated
    #[arg(long, value_name = "NUMBER")]
    pub remove_open_port: Vec<u32>,
    /// The hosts that the agent loses.
    #[command(flatten)]
    pub hosts: RemoveHosts,
    /// Remove this label of the agent; may be repeated
    #[arg(long, value_name = "KEY")]
    pub remove_label: Vec<String>,
    /// Use nodes without this label, too; may be repeated
    #[arg(long, value_name = "KEY")]
    pub remove_node_label: Vec<String>,
    /// Change nothing; only show what the change would cost
    #[arg(long)]
    pub dry_run: bool,
    /// The time of trial.
    #[command(flatten)]
    pub trial: Trial,
    /// Waiting for the result.
    #[command(flatten)]
    pub wait: Wait,
}

/// Returns the request for what the options change in an agent's definition.
fn request(args: UpdateAgent, mut agent: v1::Agent) -> Result<UpdateAgentRequest> {
    forget_ignored_environment(&mut agent);
    let (mut spec, mut mask) = (agent.spec.unwrap_or_default(), Mask::default());
    let is_secret = |key: &String| spec.secret_environment.contains_key(key);
    let (secret, plain): (Vec<String>, _) = args.remove_env.into_iter().partition(is_secret);
    mask.remove("secret_environment", &mut spec.secret_environment, &secret);
    mask.remove("environment", &mut spec.environment, &plain);
    mask.drop("secrets", &mut spec.secrets, &args.remove_secret);
    mask.remove("public_paths", &mut spec.public_paths, &args.remove_public_path);
    mask.drop("stored_paths", &mut spec.stored_paths, &args.remove_stored_path);
    mask.remove("public_sockets", &mut spec.public_sockets, &args.remove_public_socket);
    mask.remove("host_names", &mut spec.host_names, &args.remove_host_name);
    mask.drop("open_ports", &mut spec.open_ports, &args.remove_open_port);
    mask.remove("labels", &mut spec.labels, &args.remove_label);
    mask.remove("node_labels", &mut spec.node_labels, &args.remove_node_label);
    args.hosts.write(&mut spec.allowed_hosts, &mut mask)?;
    args.removals.write(&mut spec, &mut mask);
    args.definition.write(&mut spec, &mut mask)?;
    mask.require_some()?;
    let (name, etag) = (agent.name, agent.etag);
    Ok(UpdateAgentRequest {
        api_version: fleet_proto::later_fields::API_VERSION,
        agent: Some(v1::Agent { name, etag, spec: Some(spec), ..v1::Agent::default() }),
        update_mask: Some(FieldMask { paths: mask.paths("spec.") }),
        request_id: request_id(),
        validate_only: args.dry_run,
        trial_seconds: args.trial.seconds(),
    })
}

/// Waits until the agent is ready with its new definition.
async fn wait_changed(
    client: &Client,
    agent: &str,
    changes: &[Followed],
    wait: Wait,
) -> Result<v1::Agent> {
    let (_, name) = parse_agent(agent)?;
    let follow = Follow { no_wait: false, timeout: wait.timeout };
    if let Err(error) = until_done(client, changes, follow).await {
        // An agent that has failed its trial has its previous definition again.
        let exit = code_of(&error);
        let now = get_agent(client, &name).await.ok().and_then(|answer| answer.agent);
        if exit != 1 || !now.is_some_and(|now| now.change_pending) {
            return Err(error);
        }
        let text = format!("agent {agent} has its previous definition\n{}", describe(&error));
        return Err(Refused { text, exit }.into());
    }
    let now = get_agent(client, &name).await?.agent.unwrap_or_default();
    match now.desired_state() {
        DesiredState::Stopped => Ok(now),
        // The change has tried the agent already.
        _ => {
            let mut request = ready::request(&name, Goal::Ready, wait)?;
            request.trial = duration(0);
            request.ignore_logins =
                now.spec.as_ref().is_none_or(|it| it.bot.is_none() && it.host_names.is_empty());
            ready::reach(client, request, "is not ready").await
        }
    }
}

/// Returns how an agent is after its change, in words.
fn result(agent: &str, now: &v1::Agent) -> String {
    let node = now.placement.as_ref().map(|placement| &placement.node_display_name);
    match (now.desired_state(), node) {
        _ if now.change_pending => {
            format!("agent {agent} has the new values, and still lacks those of another change")
        }
        (DesiredState::Stopped, _) => {
            format!("agent {agent} has its new definition, and stays stopped")
        }
        (_, Some(node)) => format!("agent {agent} runs on {node} with its new definition"),
        (_, None) => format!("agent {agent} has its new definition"),
    }
}

/// Changes the definition of an agent, and waits until the agent is ready with it.
pub async fn run(global: &Global, client: &Client, args: UpdateAgent) -> Result<()> {
    let (agent, wait, dry_run) = (args.agent.clone(), args.wait, args.dry_run);
    let (id, name) = parse_agent(&agent)?;
    let now = get_agent(client, &name).await?.agent.unwrap_or_default();
    let request = request(args, v1::Agent { name, ..now })?;
    let spec = request.agent.clone().and_then(|agent| agent.spec).unwrap_or_default();
    let mut answer = call!(client, ChangeServiceClient::update_agent, request).await?;
    name_missing(client, id.fleet.as_str(), &named_secrets(&spec)).await?;
    let effect: ChangeEffect = answer.effect.clone().unwrap_or_default();
    let stated = request.update_mask.unwrap_or_default().paths;
    let mut changes = awaited(&answer.unfinished, &stated, effect.fields.is_empty());
    let text = match effect.fields.as_slice() {
        [] if changes.is_empty() => {
            // A failed wait leaves a bot with its new values, so a repeat must judge the bot again.
            if spec.bot.is_some() && !dry_run && !wait.no_wait {
                answer.agent = Some(wait_changed(client, &agent, &[], wait).await?);
            }
            format!("nothing would change: agent {agent} has these values already")
        }
        [] if dry_run || wait.no_wait => format!(
            "nothing would change: these values are asked for already, and agent {agent} does not \
             have them yet; see `fleet-cluster change status {}`",
            changes[0]
        ),
        _ if dry_run => format!("{agent}: {}", effect::words(&effect)),
        fields => {
            if !fields.is_empty() {
                eprintln!("{agent}: {}", effect::words(&effect));
                changes.push(Followed::new(id.fleet.as_str(), answer.change_number));
            }
            if wait.no_wait {
                format!("agent {agent} will get its new definition")
            } else {
                let now = wait_changed(client, &agent, &changes, wait).await?;
                let text = result(&agent, &now);
                answer.agent = Some(now);
                text
            }
        }
    };
    print(global.output, "UpdateAgentResponse", &answer, |_| text)
}
