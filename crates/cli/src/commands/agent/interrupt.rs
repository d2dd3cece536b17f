//! `agent move` and `agent restart`, and the waits that they share with drains and rebalances.

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use fleet_client::Client;
use fleet_proto::{
    error::reason,
    v1::{
        Agent, MoveAgentRequest, Placement, RestartAgentRequest,
        agent::{DesiredState, State},
        agent_service_client::AgentServiceClient,
        channel_status,
    },
};
use tonic::Status;

use super::{
    Named,
    awaited::Awaited,
    ready::{self, wait_ready},
    several,
    trial::Proof,
};
use crate::{
    args::Wait,
    client::{call, request_id, wait_for},
    commands::task::warn_of_interruption,
    lookup::{display_agent, get_agent, list_agents, node_name, parse_agent},
    output::some_of,
};

/// Longest time for one call, in which the cluster waits for a copy or an idle moment.
pub const CALL_MAX: Duration = Duration::from_secs(30);

/// Arguments of `agent move`.
#[derive(Parser)]
pub struct Move {
    /// Name of the agent, like demo/a1
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// Name or number of the new node [default: the best other node]
    #[arg(value_name = "NODE", conflicts_with = "to")]
    node: Option<String>,
    /// The node as an option, because users of other tools type it.
    #[arg(long, value_name = "NODE", alias = "node", hide = true)]
    to: Option<String>,
    /// Do not wait until the agent is idle
    #[arg(long)]
    now: bool,
    /// Move nothing, and allow rebalances to move the agent again
    #[arg(long, conflicts_with_all = ["node", "to", "now"])]
    release: bool,
    /// Waiting for the result.
    #[command(flatten)]
    wait: Wait,
}

/// Arguments of `agent restart`.
#[derive(Parser)]
pub struct Restart {
    /// Do not wait until the agents are idle
    #[arg(long)]
    now: bool,
    /// The agents.
    #[command(flatten)]
    named: Named,
}

/// Turns a refusal that only asks for patience into progress for [`wait_for`].
pub fn or_progress<T>(answer: Result<T, Status>) -> Result<Result<T, String>> {
    answer.map(Ok).or_else(|status| match reason(&status).as_deref() {
        Some("HOME_NOT_COPIED") => Ok(Err(status.message().to_owned())),
        Some("AGENT_BUSY") => Ok(Err(format!("{}; `--now` skips the wait", status.message()))),
        _ => Err(status.into()),
    })
}

async fn read(client: &Client, name: &str) -> Result<Agent> {
    Ok(get_agent(client, name).await?.agent.unwrap_or_default())
}

fn connected_channels(agent: &Agent) -> BTreeSet<&str> {
    let connected =
        agent.channels.iter().filter(|it| it.state() == channel_status::State::Connected);
    connected.map(|it| it.name.as_str()).collect()
}

/// Waits until an agent is ready and has the channels that it had `before`. Returns its placement.
async fn wait_serving(client: &Client, before: &Agent, wait: Wait) -> Result<Placement> {
    wait_ready(client, &before.name, wait).await?;
    let look = || async {
        let now: Agent = read(client, &before.name).await?;
        Ok(match connected_channels(before).difference(&connected_channels(&now)).next() {
            Some(channel) => Err(format!("its channel {channel} is not connected")),
            None => now.placement.clone().ok_or_else(|| ready::now(&now)),
        })
    };
    wait_for(wait.timeout, &format!("agent {} does not serve", display_agent(&before.name)), look)
        .await
}

/// Returns the agents that are ready now.
pub async fn ready_agents(client: &Client) -> Result<Vec<Agent>> {
    let mut agents: Vec<Agent> = list_agents(client, None).await?.agents;
    agents.retain(|agent| agent.state() == State::Ready);
    Ok(agents)
}

/// Waits until moved agents are ready again. Only warns of agents that wait for a node.
pub async fn wait_moved(client: &Client, mut names: BTreeSet<String>, wait: Wait) -> Result<()> {
    let agents: Vec<Agent> = list_agents(client, None).await?.agents;
    let unplaced = agents.iter().filter(|it| it.placement.is_none() && names.remove(&it.name));
    let unplaced: Vec<String> = unplaced.map(|it| display_agent(&it.name)).collect();
    if !unplaced.is_empty() {
        eprintln!("warning: these agents do not run, and wait for a node: {}", some_of(&unplaced));
    }
    let awaited: Awaited =
        Awaited { new: names, others: BTreeSet::new(), proof: Proof::stated(None)? };
    awaited.wait(client, Duration::from_secs(wait.timeout)).await
}

async fn restart_one(client: &Client, agent: String, args: &Restart) -> Result<String> {
    let (id, name) = parse_agent(&agent)?;
    let wait: Wait = args.named.wait;
    let wait_for_idle: bool = !args.now && !wait.no_wait;
    if !wait_for_idle {
        warn_of_interruption(client, &id).await;
    }
    let before: Agent = read(client, &name).await?;
    let request: RestartAgentRequest =
        RestartAgentRequest { name, request_id: request_id(), wait_for_idle };
    let patient: Client = client.with_attempt(CALL_MAX);
    let ask =
        || async { or_progress(call!(patient, AgentServiceClient::restart_agent, request).await) };
    wait_for(wait.timeout, "the restart has not begun", ask).await?;
    if wait.no_wait {
        return Ok(format!("agent {agent} will restart"));
    }
    let node: String = wait_serving(client, &before, wait).await?.node_display_name;
    Ok(format!("agent {agent} was restarted on {node}"))
}

/// Carries out `agent restart`.
pub async fn restart(client: &Client, args: &Restart) -> Result<ExitCode> {
    several::each(&args.named.agents, |agent| Box::pin(restart_one(client, agent, args))).await
}

/// Waits until an agent has left its node, and serves unless its owner has stopped it.
async fn wait_arrived(client: &Client, before: &Agent, wait: Wait) -> Result<Placement> {
    let agent: String = display_agent(&before.name);
    let look = || async {
        let now: Agent = read(client, &before.name).await?;
        let placement: Option<Placement> = now.placement.clone().filter(|it| !it.evicting);
        Ok(placement.map(|it| (it, now.desired_state())).ok_or_else(|| ready::now(&now)))
    };
    let (placement, desired) =
        wait_for(wait.timeout, &format!("agent {agent} has not moved"), look).await?;
    if desired == DesiredState::Stopped {
        return Ok(placement);
    }
    let node: String = placement.node_display_name;
    let failed = || format!("agent {agent} was placed on {node}, but does not serve there");
    Box::pin(wait_serving(client, before, wait)).await.with_context(failed)
}

/// Carries out `agent move`.
pub async fn move_agent(client: &Client, args: &Move) -> Result<()> {
    let Move { agent, wait, .. } = args;
    let (id, name) = parse_agent(agent)?;
    let before: Agent = read(client, &name).await?;
    let from: Placement = before.placement.clone().unwrap_or_default();
    // A server of an earlier release would take the request for a move.
    if args.release && !from.is_chosen {
        ensure!(!from.evicting, "agent {agent} is moving; try again when it has arrived");
        eprintln!("no operator has chosen the node of agent {agent}");
        return Ok(());
    }
    let wait_for_idle: bool = !args.now && !wait.no_wait;
    if !wait_for_idle && !args.release {
        warn_of_interruption(client, &id).await;
    }
    let to: Option<&str> = args.node.as_deref().or(args.to.as_deref());
    let request: MoveAgentRequest = MoveAgentRequest {
        name,
        node: to.map(node_name).unwrap_or_default(),
        request_id: request_id(),
        wait_for_idle,
        release: args.release,
    };
    let patient: Client = client.with_attempt(CALL_MAX);
    let ask = || async {
        or_progress(call!(patient, AgentServiceClient::move_agent, request).await.map(drop))
    };
    wait_for(wait.timeout, "the move has not begun", ask).await?;
    if args.release || wait.no_wait {
        let result: &str = if args.release { "may be rebalanced again" } else { "will move" };
        eprintln!("agent {agent} {result}");
        return Ok(());
    }
    let placement: Placement = Box::pin(wait_arrived(client, &before, *wait)).await?;
    let there: &str = &placement.node_display_name;
    ensure!(
        to.map_or(placement.node != from.node, |to| to == there || placement.node == request.node),
        "agent {agent} is on {there}, because {} could not take or keep the agent; see \
         `fleet-cluster agent events {agent}`",
        to.unwrap_or("the other nodes")
    );
    if !placement.is_chosen {
        eprintln!("note: the cluster has not stored this choice, so a rebalance may undo the move");
    }
    eprintln!("agent {agent} is on {there}");
    Ok(())
}
