//! The command `agent create`.

use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use fleet_client::{
    Client,
    wait::{Goal, duration},
};
use fleet_manifest::words::placement::home_left_behind;
use fleet_proto::node_report::{LOW_DISK, low_disk_warning};
use fleet_proto::v1::{
    self, AgentSpec, CreateAgentRequest, agent::DesiredState,
    agent_service_client::AgentServiceClient, node_service_client::NodeServiceClient,
};
use fleet_types::AgentClass;

use super::{
    definition::{Definition, named_secrets},
    ready, table,
};
use crate::{
    args::{Global, Wait, seconds},
    client::{call, request_id},
    commands::{change::Mask, secret::name_missing},
    lookup::{display_agent, parse_agent},
    output::{print, warn},
};

/// Longest wait for the facts behind a warning.
const WARNING_MAX: Duration = Duration::from_secs(2);

/// Arguments of `agent create`.
#[derive(Parser)]
pub struct CreateAgent {
    /// Name of the agent, like demo/a1; the fleet must exist
    #[arg(value_name = "FLEET/AGENT")]
    pub agent: String,
    /// Runtime, which says how agents of this kind are started and checked
    #[arg(long, default_value = "openclaw")]
    pub runtime: String,
    /// The agent's definition.
    #[command(flatten)]
    pub definition: Definition,
    /// Create the agent even if not all agents would fit after the loss of the largest node
    #[arg(long)]
    pub allow_overcommit: bool,
    /// Create nothing; only show where the agent would be placed
    #[arg(long)]
    pub dry_run: bool,
    /// Behaviour when the node cannot be reached: strict, sticky or pinned
    ///
    /// `strict` stops the agent when the lease of its node ends, and restarts it elsewhere.
    /// `sticky` lets the agent run for a hundred leases first. `pinned` never moves the agent by
    /// itself.
    #[arg(long, default_value_t = AgentClass::Strict)]
    pub class: AgentClass,
    /// Create the agent without starting it
    #[arg(long)]
    pub stopped: bool,
    /// Time for which the agent must keep its first process, like 30s; 0 for none
    ///
    /// By default, only an agent without a probe has a trial. It lasts 2s, or as long as the
    /// variable `FLEET_CLUSTER_FIRST_TRIAL` says, and the agent fails it with its third exit.
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    pub trial: Option<u64>,
    /// Waiting for the result.
    #[command(flatten)]
    pub wait: Wait,
}

/// Returns the result of a dry run: the node on which the agent would be placed, or why it would
/// wait.
fn rehearsal(agent: &v1::Agent) -> String {
    let name = display_agent(&agent.name);
    let Some(placement) = &agent.placement else {
        return format!("{name} would wait for a node: {}", agent.state_message);
    };
    let node = &placement.node_display_name;
    match home_left_behind(agent) {
        Some(home) => format!("{name} would go to {node}; its earlier HOME stays on {home}"),
        None => format!("{name} would go to {node}"),
    }
}

/// Returns a warning if the agent's node is short of disk. A failed call gives none, because the
/// agent is created already.
async fn disk_warning(client: &Client, agent: Option<&v1::Agent>) -> Option<String> {
    let placement: &v1::Placement = agent?.placement.as_ref()?;
    let request: v1::GetNodeRequest = v1::GetNodeRequest { name: placement.node.clone() };
    let get = async { NodeServiceClient::new(client.channel().ok()?).get_node(request).await.ok() };
    let node: v1::Node = tokio::time::timeout(WARNING_MAX, get).await.ok()??.into_inner().node?;
    node.degraded
        .iter()
        .any(|why| why == LOW_DISK)
        .then(|| low_disk_warning(&placement.node_display_name))
}

/// Creates an agent and waits until it is ready.
pub async fn run(global: &Global, client: &Client, args: CreateAgent) -> Result<()> {
    let (id, name) = parse_agent(&args.agent)?;
    let class = fleet_proto::convert::api::class(args.class).into();
    let mut spec = AgentSpec { runtime: args.runtime, class, ..AgentSpec::default() };
    args.definition.write(&mut spec, &mut Mask::default())?;
    let mut proof = ready::request(&name, Goal::Ready, args.wait)?;
    proof.trial = args.trial.and_then(duration);
    proof.ignore_logins = false;
    let secrets = named_secrets(&spec);
    let desired = if args.stopped { DesiredState::Stopped } else { DesiredState::Running };
    let agent =
        v1::Agent { spec: Some(spec), desired_state: desired.into(), ..v1::Agent::default() };
    let request = CreateAgentRequest {
        parent: fleet_proto::resource::fleet(&id.fleet),
        agent_id: id.agent.to_string(),
        agent: Some(Box::new(agent)),
        request_id: request_id(),
        allow_overcommit: args.allow_overcommit,
        validate_only: args.dry_run,
    };
    let mut answer = call!(client, AgentServiceClient::create_agent, request).await?;
    warn(disk_warning(client, answer.agent.as_deref()).await.as_slice());
    name_missing(client, id.fleet.as_str(), &secrets).await?;
    if !args.wait.no_wait && !args.stopped && !args.dry_run {
        answer.agent = Some(Box::new(ready::reach(client, proof, "is not ready").await?));
    }
    let shown: Vec<_> = answer.agent.as_deref().cloned().into_iter().collect();
    print(global.output, "CreateAgentResponse", &answer, |wide| match &shown[..] {
        [agent] if args.dry_run => rehearsal(agent),
        _ => table(&shown, wide),
    })?;
    if let Some(home) = shown.first().and_then(home_left_behind).filter(|_| !args.dry_run) {
        eprintln!(
            "the earlier HOME of {} stays on {home}, where the agent could not be placed; \
             `fleet-cluster agent explain {0}` shows why",
            args.agent
        );
    }
    Ok(())
}
