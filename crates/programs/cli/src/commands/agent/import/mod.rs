//! The command `agent import`, which makes an agent from the files of a machine without a cluster.
//!
//! The runtime's definition has the rules, and the cluster tells them to this command. `source.rs`
//! finds and packs the files, and `config.rs` derives the configuration. The command checks
//! everything before it creates the agent, and never writes to the source.

mod config;
mod source;

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Parser;
use fleet_client::{Client, wait::Goal};
use fleet_manifest::words::secrets::name_plain;
use fleet_proto::{
    convert::api::home,
    v1::{
        Agent, AgentSpec, CreateAgentRequest, CreateFleetsAndAgentsRequest, Fleet,
        GetImportRulesRequest, GetImportRulesResponse as Rules, PlanAgentsRequest, PlannedFleet,
        UploadHomeRequest, agent::DesiredState, agent_service_client::AgentServiceClient,
        home_service_client::HomeServiceClient,
    },
};
use fleet_types::AgentId;
use serde_json::{Value, json};
use tonic::{Code, Status};

use self::{config::Moves, source::Source};
use super::{
    definition::Definition,
    home::{
        import::upload,
        replace::{await_copy, await_installed},
    },
    ready::{self, wait_ready},
};
use crate::{
    args::{Global, Wait},
    client::{call, request_id},
    commands::{change::Mask, runtimes},
    exit::{REFUSED, Refused, describe},
    lookup::{find_fleet, get_agent, parse_agent},
    output::{masked, print_json, some_of},
};

/// Arguments of `agent import`.
#[derive(Parser)]
pub struct Import {
    /// Name of the new agent, like shop/support; a missing fleet is created
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// A ~/.openclaw, the folder of a Docker volume, or a tar archive with or without gzip; - for an
    /// archive on standard input
    source: PathBuf,
    /// Take a folder along that lies outside the source, such as a second volume; may be repeated
    ///
    /// OLD is the path under which the previous gateway saw the folder, and FOLDER is its place on
    /// this machine.
    #[arg(long = "folder", value_parser = crate::args::pair, value_name = "OLD=FOLDER")]
    folders: Vec<(String, String)>,
    /// State that the previous gateway has stopped for good, although the source has its lock file
    #[arg(long)]
    source_is_stopped: bool,
    /// Let all people who can write to the agent share its shell and its conversations
    #[arg(long)]
    people_trust_each_other: bool,
    /// Accept that this channel loses messages, as while the agent is away; may be repeated
    #[arg(long, value_name = "CHANNEL")]
    may_lose_messages: Vec<String>,
    /// Runtime whose rules apply
    #[arg(long, default_value = "openclaw")]
    runtime: String,
    /// Create the agent without starting it
    #[arg(long)]
    stopped: bool,
    /// Create the agent even if not all agents would fit after the loss of the largest node
    #[arg(long)]
    allow_overcommit: bool,
    /// Create nothing; only check the source and show the configuration
    #[arg(long)]
    dry_run: bool,
    /// The agent's definition. A stated configuration replaces the one of the source.
    #[command(flatten)]
    definition: Definition,
    /// Waiting for the result.
    #[command(flatten)]
    wait: Wait,
}

async fn rules(client: &Client, runtime: &str) -> Result<Rules, Status> {
    let request = GetImportRulesRequest { runtime: runtime.into() };
    call!(client, HomeServiceClient::get_import_rules, request).await
}

/// Refuses an agent that exists, because the import would replace its configuration and its HOME.
async fn check_new(client: &Client, agent: &str, name: &str) -> Result<()> {
    match get_agent(client, name).await {
        Err(status) if status.code() == Code::NotFound => Ok(()),
        Err(status) => Err(status.into()),
        Ok(_) => {
            let text = format!(
                "agent {agent} exists: choose another name, or delete the agent first with \
                 `fleet-cluster agent delete {agent}`, which keeps its HOME for some days [AGENT_EXISTS]"
            );
            Err(Refused { text, exit: REFUSED }.into())
        }
    }
}

/// Creates the stopped agent together with a missing fleet, or only checks both.
async fn create(
    client: &Client,
    id: &AgentId,
    agent: Agent,
    allow_overcommit: bool,
    dry_run: bool,
) -> Result<()> {
    let is_missing = find_fleet(client, id.fleet.as_str()).await?.is_none();
    let request = CreateAgentRequest {
        agent_id: id.agent.to_string(),
        agent: Some(Box::new(agent)),
        ..Default::default()
    };
    let fleet = is_missing.then(Fleet::default);
    let fleets = vec![PlannedFleet {
        fleet_id: id.fleet.to_string(),
        fleet,
        requests: vec![request],
        adopt: false,
    }];
    if dry_run {
        let request = PlanAgentsRequest { fleets, allow_overcommit, list_refusals: false };
        call!(client, AgentServiceClient::plan_agents, request).await?;
        return Ok(());
    }
    let request =
        CreateFleetsAndAgentsRequest { fleets, request_id: request_id(), allow_overcommit };
    call!(client, AgentServiceClient::create_fleets_and_agents, request).await?;
    if is_missing {
        eprintln!("fleet {} created", id.fleet);
    }
    Ok(())
}

/// Sends a new, stopped agent its files. Returns their number.
async fn fill(
    client: &Client,
    target: UploadHomeRequest,
    source: Source,
    moves: Moves,
    wait: Wait,
) -> Result<u64> {
    ready::follow(client, ready::request(&target.name, Goal::Placed, wait)?, "has no node").await?;
    upload(client, target, move |to| source.pack(to, &moves)).await
}

fn add_directive(config: &mut Value, name: &str, value: Value) {
    if let Some(keys) = config.as_object_mut()
        && let Some(directives) = keys.entry("fleet-cluster").or_insert(json!({})).as_object_mut()
    {
        directives.insert(name.into(), value);
    }
}

/// Carries out `agent import`.
pub async fn run(global: &Global, client: &Client, args: Import) -> Result<()> {
    let Import { agent, wait, dry_run, .. } = &args;
    let (agent, wait, dry_run) = (agent.clone(), *wait, *dry_run);
    let (id, name) = parse_agent(&agent)?;
    let rules = rules(client, &args.runtime).await?;
    check_new(client, &agent, &name).await?;
    let mut source = Source::open(&args.source, rules.clone())?;
    source.check_stopped(args.source_is_stopped)?;
    let mut spec = AgentSpec { runtime: args.runtime, ..AgentSpec::default() };
    args.definition.write(&mut spec, &mut Mask::default())?;
    let text = if spec.config_json.is_empty() { source.config()? } else { spec.config_json };
    let mut config: Value = serde_json::from_str(&text)?;
    let mut moves = Moves::new(home(&id), &rules.directory, source.old_paths());
    for (old, folder) in &args.folders {
        source.add_folder(moves.add_folder(old, &config, &rules)?, folder.as_ref())?;
    }
    for note in config::derive(&mut config, &rules, &moves, |path| source.has(path))? {
        eprintln!("{note}");
    }
    if args.people_trust_each_other {
        add_directive(&mut config, "people_trust_each_other", true.into());
    }
    if !args.may_lose_messages.is_empty() {
        add_directive(&mut config, "may_lose_messages", json!(args.may_lose_messages));
    }
    spec.config_json = config.to_string();
    let shown = masked::yaml(&spec.config_json);
    let desired_state = DesiredState::Stopped.into();
    let new = Agent { spec: Some(spec), desired_state, ..Agent::default() };
    let runtimes: Vec<fleet_proto::v1::Runtime> = runtimes::list(client).await?;
    create(client, &id, new.clone(), args.allow_overcommit, dry_run).await?;
    let agents = [(id.agent.as_str(), &new)].into_iter();
    name_plain(&crate::output::note, &runtimes, id.fleet.as_str(), "", agents);
    let key_files = source.key_files();
    if !key_files.is_empty() {
        eprintln!("plain keys stay in the HOME and in its copies: {}", some_of(&key_files));
    }
    if dry_run {
        let json = || json!({"agent": agent, "key_files": key_files, "created": false});
        return print_json(global.output, json, || {
            format!("{agent} would be created with:{shown}")
        });
    }
    let again = format!("`fleet-cluster agent delete {agent}`, then import again");
    let target = UploadHomeRequest { name: name.clone(), data: Vec::new(), start: !args.stopped };
    let entries = match fill(client, target, source, moves, wait).await {
        Ok(filled) => filled,
        Err(error) => bail!("{}\nagent {agent} lacks its files: {again}", describe(&error)),
    };
    Box::pin(await_installed(client, &name, wait)).await?;
    eprintln!("agent {agent} is created, with {entries} files and directories");
    let mut result =
        format!("agent {agent} is stopped; `fleet-cluster agent start {agent}` starts it");
    if !args.stopped {
        result = format!("agent {agent} will start");
    }
    Box::pin(await_copy(client, &name, wait)).await?;
    if !args.stopped && !wait.no_wait {
        let node = wait_ready(client, &name, wait).await?.placement.unwrap_or_default();
        result = format!("agent {agent} runs on {}", node.node_display_name);
    }
    let json =
        || json!({"agent": agent, "key_files": key_files, "created": true, "entries": entries});
    print_json(global.output, json, || result)
}
