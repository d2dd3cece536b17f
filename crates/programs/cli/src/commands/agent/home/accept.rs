//! The command `agent home accept`.

use anyhow::{Result, bail};
use fleet_client::{Client, wait::Goal};
use fleet_proto::v1::{
    AcceptHomeRequest, Agent, agent::DesiredState, home_service_client::HomeServiceClient,
};

use crate::{
    args::Wait,
    client::{call, request_id},
    commands::agent::ready::{self, wait_ready},
    lookup::{display_agent, get_agent, list_agents, node_name, parse_agent},
};

/// Says with which HOME a waiting agent starts, and what it loses. `told` has the server's words.
fn consequence(agent: &str, now: &Agent, told: &str) -> String {
    let former = now.former_placement.as_ref().map(|former| former.node_display_name.as_str());
    let lost = former.filter(|name| !name.is_empty()).unwrap_or("the lost node");

    format!(
        "agent {agent} {told}. If {lost} comes back with the lost changes, `fleet-cluster agent \
         home list {agent}` shows them"
    )
}

async fn accept(client: &Client, now: &Agent) -> Result<()> {
    let request = AcceptHomeRequest { name: now.name.clone(), request_id: request_id() };
    let accepted = call!(client, HomeServiceClient::accept_home, request).await?;
    eprintln!("{}", consequence(&display_agent(&now.name), now, &accepted.consequence));
    Ok(())
}

/// Waits until an accepted agent runs, or until a stopped one has a node.
async fn follow(client: &Client, now: &Agent, wait: Wait) -> Result<()> {
    let agent = display_agent(&now.name);
    if wait.no_wait {
        return Ok(());
    }
    if now.desired_state() == DesiredState::Running {
        let now = wait_ready(client, &now.name, wait).await?;
        eprintln!("agent {agent} runs on {}", now.placement.unwrap_or_default().node_display_name);
        return Ok(());
    }
    let placed = ready::request(&now.name, Goal::Placed, wait)?;
    let placement =
        ready::reach(client, placed, "has no node").await?.placement.unwrap_or_default();
    eprintln!("agent {agent} is on {}, and stays stopped", placement.node_display_name);
    Ok(())
}

/// Lets an agent that waits for its HOME start with the newest copy.
pub async fn run(client: &Client, agent: &str, wait: Wait) -> Result<()> {
    let (_, name) = parse_agent(agent)?;
    let now = get_agent(client, &name).await?.agent.unwrap_or_default();
    if let Some(placement) = &now.placement {
        let node = &placement.node_display_name;
        eprintln!("agent {agent} is on {node} with its HOME, so nothing changes");
        return Ok(());
    }
    accept(client, &now).await?;
    follow(client, &now, wait).await
}

/// Does the same for all agents of a fleet, or of a lost node, that wait for their HOMEs.
pub async fn run_for_all(
    client: &Client,
    fleet: Option<&str>,
    node: Option<&str>,
    wait: Wait,
) -> Result<()> {
    let was_on_node = |agent: &Agent| {
        let former = agent.former_placement.clone().unwrap_or_default();
        node.is_none_or(|node| former.node_display_name == node || former.node == node_name(node))
    };
    let mut agents = list_agents(client, fleet).await?.agents;
    agents.retain(|agent| agent.waits_for_home && was_on_node(agent));
    if agents.is_empty() {
        bail!("no such agent waits for its HOME; `fleet-cluster agent list` says why agents wait");
    }
    for agent in &agents {
        accept(client, agent).await?;
    }
    for agent in &agents {
        follow(client, agent, wait).await?;
    }
    Ok(())
}
