//! Conversions of the moves of agents, with their HOMEs, to and from their stored form.

use fleet_core as core;
use fleet_types::{AgentId, NodeId};

use super::{
    commands::{get_agent_ref, put_agent_ref},
    *,
};
use crate::storage as wire;

pub(super) fn put_moves(moves: &[(AgentId, NodeId)], homes: &core::HomePlan) -> Vec<wire::Move> {
    let one = |(id, node): &(AgentId, NodeId)| {
        let source = homes.sources.get(id);
        wire::Move {
            agent: Some(put_agent_ref(id)),
            node: node.0,
            home_node: source.map_or(0, |source| source.node.0),
            may_lose: homes.losses.contains(id),
            home_behind_ms: source.map_or(0, |source| source.behind_ms),
            home_number: source.and_then(|source| writes::put_number(source.number)),
        }
    };
    moves.iter().map(one).collect()
}

pub(super) fn put_awaited(homes: &core::HomePlan) -> Vec<wire::AwaitedHome> {
    let one = |(id, reason): (&AgentId, &core::PendingReason)| wire::AwaitedHome {
        agent: Some(put_agent_ref(id)),
        pending: put_pending(*reason),
    };
    homes.waiting.iter().map(one).collect()
}

/// Decodes moves, and the HOMEs of agents that move or wait.
pub(super) fn get_moves(
    moves: Vec<wire::Move>,
    awaited: Vec<wire::AwaitedHome>,
) -> Result<(Vec<(AgentId, NodeId)>, core::HomePlan)> {
    let (mut nodes, mut homes) = (Vec::with_capacity(moves.len()), core::HomePlan::default());
    for moved in moves {
        let agent = get_agent_ref(need("agent", moved.agent)?)?;
        if let Some(node) = some_node(moved.home_node) {
            let number = writes::get_number(moved.home_number);
            let source = core::HomeSource { node, behind_ms: moved.home_behind_ms, number };
            homes.sources.insert(agent.clone(), source);
        }
        homes.losses.extend(moved.may_lose.then(|| agent.clone()));
        nodes.push((agent, NodeId(moved.node)));
    }
    for waiting in awaited {
        let agent = get_agent_ref(need("agent", waiting.agent)?)?;
        homes.waiting.insert(agent, get_pending(waiting.pending)?);
    }
    Ok((nodes, homes))
}
