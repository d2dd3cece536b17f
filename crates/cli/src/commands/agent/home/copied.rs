//! Waits for the copy of a replaced HOME, because the loss of the node would undo the replacement.

use std::time::Duration;

use anyhow::{Result, ensure};
use fleet_client::Client;
use fleet_proto::v1::{
    Agent, HomeCopy, Node, Placement,
    home_policy::Mode,
    node::{Schedulable, State},
};
use tokio::time::{Instant, sleep};

use crate::{
    args::Wait,
    lookup::{display_agent, get_agent, list_nodes},
};

const POLL: Duration = Duration::from_millis(200);
/// Time by which a copy may be older than its stated age, because the keeper's report travels.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// Longest wait while every copy has a problem, or while no keeper is known to exist.
const DOUBT_MAX: Duration = Duration::from_secs(10);

/// Returns whether a node besides `own` can keep copies; none if the caller may not list nodes.
async fn has_other_node(client: &Client, own: &str) -> Option<bool> {
    let can_keep = |node: &Node| {
        node.name != own
            && node.state() == State::Active
            && node.schedulable() != Schedulable::Draining
    };
    Some(list_nodes(client).await.ok()?.nodes.iter().any(can_keep))
}

/// Returns when a keeper has the HOME that the agent `name` has just got at `place`, or warns.
///
/// A missing copy is no failure, because a repeated command would discard the agent's newer work.
///
/// # Errors
/// Fails if the agent loses its node first.
pub async fn await_copy(client: &Client, name: &str, place: &Placement, wait: Wait) -> Result<()> {
    if wait.no_wait {
        return Ok(());
    }
    let began: Instant = Instant::now();
    let shown: String = display_agent(name);
    let node: &str = &place.node_display_name;
    let has_other: Option<bool> = has_other_node(client, &place.node).await;
    let mut is_announced: bool = false;
    loop {
        let waited: Duration = began.elapsed();
        let agent: Agent = get_agent(client, name).await?.agent.unwrap_or_default();
        ensure!(
            agent.placement.is_some_and(|it| it.node == place.node),
            "agent {shown} left {node} before another node confirmed a copy of the new HOME, and \
             may have its earlier HOME again: check the agent's files, and repeat the command"
        );
        let copies: &[HomeCopy] = &agent.home_copies;
        let is_new = |copy: &HomeCopy| {
            copy.problem.is_empty() && Duration::from_millis(copy.age_ms) + REPORT_DELAY < waited
        };
        let mode: Mode = agent.spec.and_then(|it| it.home).unwrap_or_default().mode();
        if mode == Mode::Local || copies.iter().any(is_new) {
            return Ok(());
        }
        let is_doubtful: bool = match copies {
            [] => has_other.is_none(),
            _ => copies.iter().all(|copy| !copy.problem.is_empty()),
        };
        let is_late: bool = waited.as_secs() >= wait.timeout || is_doubtful && waited >= DOUBT_MAX;
        if is_late || has_other == Some(false) {
            eprintln!(
                "warning: only {node} has the new HOME so far, so the loss of {node} would undo \
                 this command; `fleet-cluster agent get {shown}` shows the copies"
            );
            return Ok(());
        }
        if !std::mem::replace(&mut is_announced, true) {
            eprintln!("waiting until a second node has the new HOME");
        }
        sleep(POLL).await;
    }
}
