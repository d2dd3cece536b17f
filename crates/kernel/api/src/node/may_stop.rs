//! Says whether a machine may shut down now, without an outage and without a loss.

use std::{collections::BTreeSet, time::Duration};

use fleet_core::{
    Agent, Desired, NodeStatus, State,
    scheduler::{
        condition::Reason,
        shutdown::{Ways, hand_over},
    },
};
use fleet_proto::v1::ShutdownCheck;
use fleet_types::NodeId;

use crate::Api;

/// Largest age of a copy that shows that its keeper works.
const COPY_AGE_MAX: Duration = Duration::from_secs(30);

/// Names the first of some agents, and counts the others.
fn describe<'a>(mut agents: impl Iterator<Item = &'a Agent>, what: &str) -> Option<String> {
    let first = &agents.next()?.id;
    Some(match agents.count() {
        0 => format!("{what}: {first}"),
        more => format!("{what}: {first} and {more} more"),
    })
}

impl Api {
    /// Returns the nodes that give no sign of life now. A node that is `late` with its report gets
    /// the time to renew its lease, because it may only be busy.
    pub(super) async fn silent_nodes(&self, mut late: BTreeSet<NodeId>) -> Vec<NodeId> {
        let mut silent = self.raft.read(|state| self.suspected_lost(state));
        late.retain(|node| !silent.contains(node));
        if !late.is_empty() {
            let wait_ms = self.raft.read(|state| super::timing(state).renew_ms) * 3 / 2;
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            late.retain(|node| self.leases.age_ms(*node).is_none_or(|age| age > wait_ms));
        }
        silent.extend(late);
        silent
    }

    fn of_votes(&self, state: &State, node: NodeId, lost: &[NodeId]) -> Option<String> {
        let voters = self.raft.status().voters;
        let stalled: BTreeSet<NodeId> = self.raft.stalls().voters;
        let others = voters
            .iter()
            .filter(|id| **id != node && !lost.contains(id) && !stalled.contains(id))
            .filter_map(|id| state.nodes().get(id));
        let left: Vec<NodeId> = others
            .filter(|it| it.status == NodeStatus::Active && !it.is_shut_down)
            .map(|it| it.id)
            .collect();
        let blocked = self.links.findings().blocked;
        let is_cut = |from: NodeId, to: NodeId| {
            blocked
                .keys()
                .any(|it| it.from == from && it.address == state.nodes()[&to].address.peer)
        };
        let around = |leader: &NodeId| left.iter().filter(|to| !is_cut(*leader, **to)).count();
        let connected = left.iter().map(around).max().unwrap_or(0);
        (2 * connected <= voters.len()).then(|| {
            format!(
                "only {connected} of {} voters would be left and connected, so all \
                 agents would stop; bring a voter back, or `fleet-cluster node promote` a \
                 worker",
                voters.len()
            )
        })
    }

    pub(crate) fn check_shutdown(
        &self,
        state: &State,
        node: NodeId,
        silent: &[NodeId],
    ) -> ShutdownCheck {
        let placed = state.placed_on(node).filter_map(|id| state.agent(id));
        let running: Vec<&Agent> = placed.filter(|it| it.desired == Desired::Running).collect();
        let movable: BTreeSet<_> =
            hand_over(state, node, &Ways::default()).0.into_iter().map(|it| it.agent).collect();
        let is_leaving = |agent: &Agent| agent.placement.as_ref().is_some_and(|it| it.evicting);
        let staying =
            running.iter().copied().filter(|it| !movable.contains(&it.id) && !is_leaving(it));
        let is_copied =
            |it: &Agent| !it.writes().are_uncopied && self.copies.has_copy_since(it, COPY_AGE_MAX);
        let uncopied =
            running.iter().copied().filter(|it| movable.contains(&it.id) && !is_copied(it));
        let underway = state.agents().values().map(Box::as_ref).filter(|agent| {
            let starts = || {
                self.observed
                    .condition(state, agent, &self.leases, &self.meters)
                    .find(&[Reason::Starting, Reason::Unknown])
                    .is_some()
            };
            is_leaving(agent)
                || self.copies.awaited_source(agent) == Some(node)
                || agent.former.is_some() && starts()
        });
        let obstacles = [
            self.of_votes(state, node, silent),
            silent
                .iter()
                .filter(|id| **id != node)
                .find_map(|id| state.nodes().get(id))
                .map(|it| format!("node {} does not answer", it.name)),
            describe(staying, "agents could not move, see `fleet-cluster node plan-loss`"),
            describe(uncopied, "agents have no current copy"),
            describe(underway, "agents are still moving or starting"),
        ];
        ShutdownCheck { obstacles: obstacles.into_iter().flatten().collect() }
    }
}
