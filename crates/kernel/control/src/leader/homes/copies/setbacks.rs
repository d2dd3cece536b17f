//! Finds the nodes that do not keep up with the HOME of an agent, whatever the cause.
//!
//! Such a node becomes the last choice for that HOME, as a keeper and as the agent's next node. A
//! blocked link counts at once, so that not every agent has to find the same fault.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Agent, State,
    scheduler::rating::{Objection, Ways},
};
use fleet_home::SourceError;
use fleet_proto::host::HomeReport;
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId, Timestamp};
use tokio::time::Instant;

use super::{BEHIND_MS, Copies, Inner, held::WATCHED_MS, keepers::source};

/// Time for which a copy may fail, or come too late for acknowledgements. It exceeds the time until
/// a fence, so that a dead node gives its keepers no setbacks.
const FAILING_MAX: Duration = Duration::from_secs(12);
/// Time for which a small copy may be old or incomplete without an error.
pub(super) const SLOW_MAX: Duration = Duration::from_secs(45);
/// Number of bytes for which a slow copy gets a further second.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Pause between two setbacks of slow keepers, because each new copy slows a busy network further.
const SLOW_PAUSE: Duration = Duration::from_secs(3);
/// Age up to which an uncopied acknowledgement, or a report, describes the present.
pub(super) const RECENT: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(super) struct Setbacks {
    /// The blocked links and the setbacks. `agents/relocation.rs` brings the latter into the log.
    pub(super) ways: Ways,
    /// Time since which each keeper has lagged.
    lagging: BTreeMap<(AgentId, NodeId), Instant>,
    /// Time since which the leader has seen acknowledgements wait for each keeper.
    awaited: BTreeMap<(AgentId, NodeId), Instant>,
    /// The agents whose keepers hang, as of the latest choice.
    pub(super) stuck: BTreeSet<AgentId>,
    last_slow: Option<Instant>,
}

impl Setbacks {
    pub(super) fn stored(state: &State) -> Self {
        Self { ways: Ways::stored(state), ..Self::default() }
    }

    pub(super) fn add(&mut self, agent: &AgentId, node: NodeId) {
        if self.ways.add_setback(agent, node, clock::cluster_now()) {
            tracing::warn!(%agent, node.id = node.0, "a node does not keep up with a HOME");
        }
    }

    /// Returns whether time alone can bring a setback.
    pub(super) fn are_pending(&self) -> bool {
        !self.lagging.is_empty() || !self.awaited.is_empty()
    }
}

fn has_late_answers(report: &HomeReport) -> bool {
    report.uncopied_answers.as_ref().is_some_and(|it| Duration::from_millis(it.age_ms) < RECENT)
}

impl Inner {
    /// Returns whether the report of a node may show a keeper that lags.
    pub(super) fn shows_lag(&self, node: NodeId) -> bool {
        self.hosts.get(&node).into_iter().flat_map(|it| &it.homes).any(|(id, reports)| {
            reports.iter().any(|it| {
                has_late_answers(it)
                    || it.held_ms >= WATCHED_MS
                    || it.age_ms > BEHIND_MS && self.is_ordered(node, id)
            })
        })
    }

    /// Returns the time that a copy of an agent's HOME may take.
    pub(super) fn time_for_copy(&self, agent: &AgentId) -> Duration {
        let bytes = self.of_name(agent).map(|it| it.report.bytes).max().unwrap_or(0);
        SLOW_MAX + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
    }

    /// Returns for how long a keeper may lag as it does now; none if it does not lag.
    fn patience(&self, agent: &Agent, keeper: NodeId) -> Option<Duration> {
        let home = self
            .hosts
            .get(&agent.placement.as_ref()?.node)
            .filter(|it| it.at.elapsed() < RECENT)?;
        let is_late = home.homes.get(&agent.id)?.iter().any(has_late_answers);
        let is_slow = home.homes.get(&agent.id)?.iter().any(|it| !it.slowness.is_empty());
        let host = self.hosts.get(&keeper);
        let copy = host.and_then(|it| it.homes.get(&agent.id)?.iter().find(|it| it.is_copy));
        let Some((host, copy)) = host.zip(copy) else { return Some(SLOW_MAX) };
        let is_complete = copy.generation == agent.generation.0;
        let is_old = u128::from(copy.age_ms) + host.at.elapsed().as_millis() > BEHIND_MS.into();
        match copy.problem.as_str() {
            // The agent's node would have to read the same files for each other keeper.
            "" if is_slow => None,
            "" if is_complete && is_late => Some(SLOW_MAX / 2),
            "" => (is_old || !is_complete || self.held(agent).is_some())
                .then(|| self.time_for_copy(&agent.id)),
            // A busy or huge HOME would defeat each keeper, and `room.rs` replaces a full one.
            why if SourceError::ends_with_stop(why)
                || SourceError::exceeds_limit(why)
                || self.rooms.has_refused(keeper, &agent.id) =>
            {
                None
            }
            _ => Some(FAILING_MAX),
        }
    }

    /// Gives setbacks to the keepers that hang while acknowledgements wait for them.
    fn note_hanging(&mut self, state: &State) {
        let earlier = std::mem::take(&mut self.setbacks.awaited);
        self.setbacks.stuck.clear();
        for (id, agent) in self.maybe_held(state) {
            let Some(keeper) = self.succession.chosen.get(id) else { continue };
            if self.held(agent).is_none() || self.patience(agent, *keeper).is_none() {
                continue;
            }
            let key = (id.clone(), *keeper);
            let since = earlier.get(&key).copied().unwrap_or_else(Instant::now);
            if self.hangs(agent, *keeper, since.elapsed()) {
                self.setbacks.add(id, *keeper);
                self.setbacks.stuck.insert(id.clone());
            }
            self.setbacks.awaited.insert(key, since);
        }
    }

    /// Gives setbacks to the keepers that have lagged for too long.
    pub(super) fn note_setbacks(&mut self, state: &State) {
        self.note_hanging(state);
        let earlier = std::mem::take(&mut self.setbacks.lagging);
        let now: Timestamp = clock::cluster_now();
        self.setbacks.ways.expire(now);
        for (id, keeper) in &self.succession.chosen {
            let agent = state.agent(id).filter(|_| !self.setbacks.ways.is_late(id, *keeper, now));
            let Some(patience) = agent.and_then(|it| self.patience(it, *keeper)) else { continue };
            let key = (id.clone(), *keeper);
            let since = earlier.get(&key).copied().unwrap_or_else(Instant::now);
            let must_wait = patience > FAILING_MAX
                && self.setbacks.last_slow.is_some_and(|at| at.elapsed() < SLOW_PAUSE);
            if since.elapsed() < patience || must_wait {
                self.setbacks.lagging.insert(key, since);
            } else {
                self.setbacks.add(id, *keeper);
                self.setbacks.last_slow = Some(Instant::now());
            }
        }
    }
}

impl Copies {
    /// Stores the pairs of a node, and another node whose API it cannot reach.
    pub(in crate::leader) fn note_blocked(&self, blocked: BTreeSet<(NodeId, NodeId)>) {
        let ways: &mut Ways = &mut self.inner().setbacks.ways;
        if ways.blocked != blocked {
            ways.blocked = blocked;
            self.keeper_needed.notify_one();
        }
    }

    /// Returns the node from which the node of an agent still has to fetch the HOME.
    pub fn awaited_source(&self, agent: &Agent) -> Option<NodeId> {
        agent.placement.as_ref()?.home.filter(|_| !self.inner().has_arrived(agent))
    }

    pub(in crate::leader) fn ways(&self) -> Ways {
        self.inner().setbacks.ways.clone()
    }

    fn home_of(&self, state: &State, agent: &Agent) -> Option<NodeId> {
        self.awaited_source(agent).or_else(|| source(state, agent))
    }

    /// Returns the worst objection to a node as the next node of an agent.
    pub fn rate(&self, state: &State, agent: &Agent, node: NodeId) -> Option<Objection> {
        let home: Option<NodeId> = self.home_of(state, agent);
        self.inner().setbacks.ways.rate(state, agent, home, node, clock::cluster_now())
    }

    /// Returns the nodes that an agent's HOME may not reach, the worst first.
    pub fn doubtful_nodes(&self, state: &State, agent: &Agent) -> Vec<NodeId> {
        let home: Option<NodeId> = self.home_of(state, agent);
        self.inner().setbacks.ways.doubtful(state, agent, home, clock::cluster_now())
    }
}
