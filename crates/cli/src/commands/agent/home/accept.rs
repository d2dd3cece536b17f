//! The command `agent home accept`.

use anyhow::{Result, bail};
use fleet_client::{Client, wait::Goal};
use fleet_proto::v1::{
    AcceptHomeRequest, Agent, agent::DesiredState, home_service_client::HomeServiceClient,
};

use super::newest;
use crate::{
    args::Wait,
    client::{call, request_id},
    commands::agent::ready::{self, wait_ready},
    lookup::{display_agent, get_agent, list_agents, node_name, parse_agent},
    output::passed,
};

/// Says with which HOME a waiting agent starts, and what it loses. `told` has the server's words,
/// which a server of release 0.2.0 lacks.
fn consequence(agent: &str, now: &Agent, told: &str) -> String {
    let former = now.former_placement.as_ref().map(|former| former.node_display_name.as_str());
    let lost = former.filter(|name| !name.is_empty()).unwrap_or("the lost node");
    let start = match newest(&now.home_copies) {
        _ if !told.is_empty() => format!("agent {agent} {told}"),
        Some(copy) => format!(
            "agent {agent} starts with the copy of its HOME on {}, and loses what it changed in the \
             {} since",
            copy.node_display_name,
            passed(copy.age_ms / 1_000)
        ),
        None => format!("agent {agent} starts with an empty HOME, because no node has a copy"),
    };
    format!(
        "{start}. If {lost} comes back with the lost changes, `fleet-cluster agent home list \
         {agent}` shows them"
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

#[cfg(test)]
mod tests {
    use fleet_proto::v1::{FormerPlacement, HomeCopy};

    use super::*;

    #[test]
    fn the_lost_time_is_shown() {
        let former = FormerPlacement { node_display_name: "n1".into(), ..Default::default() };
        let mut now = Agent { former_placement: Some(former), ..Agent::default() };
        assert!(consequence("f/a", &now, "").contains("with an empty HOME"));
        let copy =
            HomeCopy { node_display_name: "n3".into(), age_ms: 300_000, ..HomeCopy::default() };
        now.home_copies = vec![copy];
        let said = consequence("f/a", &now, "");
        for expected in ["HOME on n3", "in the 5m since", "If n1 comes back", "agent home list f/a"]
        {
            assert!(said.contains(expected), "{expected}: {said}");
        }
    }
}
