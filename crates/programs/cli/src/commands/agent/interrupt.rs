//! `agent move` and `agent restart`, and the waits that they share with drains and rebalances.

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use fleet_client::{
    Client,
    wait::{Goal, duration},
};
use fleet_proto::{
    error::reason,
    v1::{
        Agent, MoveAgentRequest, Placement, RestartAgentRequest, WaitForAgentsRequest,
        agent::{DesiredState, State},
        agent_service_client::AgentServiceClient,
        channel_status,
    },
};
use tokio::time::Instant;
use tonic::Status;

use super::{
    Named,
    awaited::wait_all,
    ready::{self, wait_ready},
    several,
};
use crate::{
    args::Wait,
    client::{call, request_id, wait_for},
    commands::task::warn_of_interruption,
    lookup::{display_agent, get_agent, list_agents, node_name, parse_agent},
};

/// Longest time for one call, in which the cluster waits for a copy or an idle moment.
pub const CALL_MAX: Duration = Duration::from_secs(30);
/// Time for which one call waits for an idle moment, with the pause before the call.
const IDLE_STEP: Duration = Duration::from_millis(2_200);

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

/// The time for which a command waits for idle moments before it interrupts agents.
#[derive(Clone, Copy)]
pub struct IdleWait {
    began: Instant,
    limit: Duration,
}

impl IdleWait {
    /// Takes half of the timeout, so that a command with a short timeout still acts.
    pub fn new(now: bool, wait: Wait) -> Self {
        let seconds = if now || wait.no_wait { 0 } else { wait.timeout };
        Self { began: Instant::now(), limit: Duration::from_secs(seconds) / 2 }
    }

    /// Returns whether a further call may wait for an idle moment.
    pub fn goes_on(self) -> bool {
        self.began.elapsed() + IDLE_STEP <= self.limit
    }

    /// Makes a call, which gets the value for `wait_for_idle`. Turns a refusal that only asks for
    /// patience into progress for [`wait_for`].
    pub async fn ask<T>(
        self,
        call: impl AsyncFn(bool) -> Result<T, Status>,
    ) -> Result<Result<T, String>> {
        // Even a late call begins with the flag, which also shortens the wait for a copy.
        let mut answer = call(!self.limit.is_zero()).await;
        let is_busy = answer.as_ref().is_err_and(|it| reason(it).as_deref() == Some("AGENT_BUSY"));
        if is_busy && !self.goes_on() {
            answer = call(false).await;
        }
        answer.map(Ok).or_else(|status| match reason(&status).as_deref() {
            Some("HOME_NOT_COPIED") => Ok(Err(status.message().to_owned())),
            Some("AGENT_BUSY") => Ok(Err(format!(
                "{}; this command acts within {} s, and `--now` skips the wait",
                status.message(),
                self.limit.saturating_sub(self.began.elapsed()).as_secs()
            ))),
            _ => Err(status.into()),
        })
    }
}

async fn read(client: &Client, name: &str) -> Result<Agent> {
    Ok(get_agent(client, name).await?.agent.unwrap_or_default())
}

/// Waits until an agent is ready and has the channels that it had `before`. Returns its placement.
async fn wait_serving(client: &Client, before: &Agent, wait: Wait) -> Result<Placement> {
    let mut now = wait_ready(client, &before.name, wait).await?;
    let connected =
        before.channels.iter().filter(|it| it.state() == channel_status::State::Connected);
    let mut request = ready::request(&before.name, Goal::Ready, wait)?;
    request.channels = connected.map(|it| it.name.clone()).collect();
    request.trial = duration(0);
    if !request.channels.is_empty() {
        now = ready::reach(client, request, "does not serve").await?;
    }
    Ok(now.placement.unwrap_or_default())
}

/// Returns the agents that are ready now.
pub async fn ready_agents(client: &Client) -> Result<Vec<Agent>> {
    let mut agents: Vec<Agent> = list_agents(client, None).await?.agents;
    agents.retain(|agent| agent.state() == State::Ready);
    Ok(agents)
}

/// Waits until moved agents are ready again.
pub async fn wait_moved(client: &Client, names: BTreeSet<String>, wait: Wait) -> Result<()> {
    let moved = WaitForAgentsRequest { names: names.into_iter().collect(), ..Default::default() };
    wait_all(client, moved, wait.timeout).await
}

/// Returns the sentence for an agent that is stopped, and that only a group names.
fn left_stopped(agent: &Agent, args: &Restart) -> Option<String> {
    let name: String = display_agent(&agent.name);
    (agent.desired_state() == DesiredState::Stopped && !args.named.agents.contains(&name))
        .then(|| format!("agent {name} stays stopped; `agent start` starts it"))
}

async fn restart_one(client: &Client, agent: String, args: &Restart) -> Result<String> {
    let (id, name) = parse_agent(&agent)?;
    let wait: Wait = args.named.wait;
    let before: Agent = read(client, &name).await?;
    // Somebody may have stopped a member while it waited for its turn.
    if let Some(said) = left_stopped(&before, args) {
        return Ok(said);
    }
    let idle = IdleWait::new(args.now, wait);
    let request = RestartAgentRequest { name, request_id: request_id(), wait_for_idle: false };
    let patient: Client = client.with_attempt(CALL_MAX);
    let ask = async |wait_for_idle| {
        let request = RestartAgentRequest { wait_for_idle, ..request.clone() };
        if !request.wait_for_idle {
            warn_of_interruption(client, &id).await;
        }
        call!(patient, AgentServiceClient::restart_agent, request).await.map(drop)
    };
    wait_for(wait.timeout, "the restart has not begun", || Box::pin(idle.ask(&ask))).await?;
    if wait.no_wait {
        return Ok(format!("agent {agent} will restart"));
    }
    let node: String = wait_serving(client, &before, wait).await?.node_display_name;
    Ok(format!("agent {agent} was restarted on {node}"))
}

/// Carries out `agent restart`.
pub async fn restart(client: &Client, args: &Restart) -> Result<ExitCode> {
    // The list after Ctrl+C must lack stopped members, because a restart by name starts them.
    let choose = |it: &Agent| left_stopped(it, args).inspect(|said| eprintln!("{said}")).is_none();
    let agents: Vec<String> = several::chosen_members(client, &args.named.agents, choose).await?;
    several::each(&agents, |agent| Box::pin(restart_one(client, agent, args))).await
}

/// Waits until an agent has left its node, and serves unless its owner has stopped it.
async fn wait_arrived(client: &Client, before: &Agent, wait: Wait) -> Result<Placement> {
    let agent: String = display_agent(&before.name);
    let placed = ready::request(&before.name, Goal::Placed, wait)?;
    let now = ready::reach(client, placed, "has not moved").await?;
    let placement = now.placement.clone().unwrap_or_default();
    if now.desired_state() == DesiredState::Stopped {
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
    if args.release && !from.is_chosen {
        ensure!(!from.evicting, "agent {agent} is moving; try again when it has arrived");
        eprintln!("no operator has chosen the node of agent {agent}");
        return Ok(());
    }
    let idle = IdleWait::new(args.now, *wait);
    let to: Option<&str> = args.node.as_deref().or(args.to.as_deref());
    let request: MoveAgentRequest = MoveAgentRequest {
        name,
        node: to.map(node_name).unwrap_or_default(),
        request_id: request_id(),
        wait_for_idle: false,
        release: args.release,
    };
    let patient: Client = client.with_attempt(CALL_MAX);
    let ask = async |wait_for_idle| {
        let request = MoveAgentRequest { wait_for_idle, ..request.clone() };
        if !request.wait_for_idle && !args.release {
            warn_of_interruption(client, &id).await;
        }
        call!(patient, AgentServiceClient::move_agent, request).await.map(drop)
    };
    wait_for(wait.timeout, "the move has not begun", || Box::pin(idle.ask(&ask))).await?;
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
    eprintln!("agent {agent} is on {there}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::Cluster;

    #[tokio::test]
    async fn a_restart_starts_a_stopped_agent_only_by_its_own_name() {
        let cluster = Cluster::default();
        let name: String = "fleets/f/agents/w-1".into();
        let desired_state: i32 = DesiredState::Stopped.into();
        cluster
            .known()
            .agents
            .insert(name.clone(), Agent { name, desired_state, ..Agent::default() });
        let client: Client = cluster.serve();
        let run = async |name: &str| {
            Box::pin(restart(&client, &Restart::parse_from(["restart", name]))).await
        };
        assert_eq!(run("f/w-*").await.unwrap(), ExitCode::SUCCESS);
        // The mock lacks the call that restarts.
        let asked: Status = run("f/w-1").await.unwrap_err().downcast().unwrap();
        assert_eq!(asked.code(), tonic::Code::Unimplemented);
    }
}
