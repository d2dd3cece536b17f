//! Finds the work that the end of an agent's process would interrupt.

use std::sync::Arc;

use fleet_proto::{
    host::{Assignment, ReadWorkResponse},
    v1::agent::State,
};
use fleet_supervision::rest::View;
use fleet_types::AgentId;

use crate::{
    agent::{context::NodeState, sleep::Talk},
    node::rest::{Rest, Visit},
};

/// Pause between two counts of the open calls, in milliseconds.
const COUNT_PAUSE_MS: u32 = 200;
/// Pause between two questions to the agent, in milliseconds. OpenClaw allows 30 in a minute.
const QUESTION_PAUSE_MS: u32 = 2_500;

fn open_calls(count: usize) -> ReadWorkResponse {
    let work: String = format!("open requests, commands or calls to models: {count}");
    ReadWorkResponse { work, pause_ms: COUNT_PAUSE_MS }
}

/// Returns the work of an agent; none if the agent is idle, asleep or not ready.
///
/// The agent's public `sockets` are no work, because devices and strangers keep them open for days.
/// The caller must not drop the future, because the agent could stay suspended.
pub(crate) async fn find(
    node: Arc<NodeState>,
    id: AgentId,
    assignment: Arc<Assignment>,
    sockets: usize,
) -> Option<ReadWorkResponse> {
    node.observed.of(&id).filter(|seen| seen.state() == State::Ready)?;
    let rest: Arc<Rest> = node.rests.of(&id)?;
    let resting: View = rest.view();
    if resting.calls > sockets {
        return Some(open_calls(resting.calls - sockets));
    }
    if !resting.state.takes_calls() {
        return None;
    }
    // The visit keeps the agent's task from suspending the agent at the same time.
    let visit: Visit = rest.visit();
    visit.admitted().await;
    let work: String = Talk { node, id, assignment }.work().await?;
    Some(ReadWorkResponse { work, pause_ms: QUESTION_PAUSE_MS })
}
