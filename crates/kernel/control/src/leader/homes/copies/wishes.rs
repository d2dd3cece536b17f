//! Follows the copies for which planned moves wait.

use std::time::Duration;

use fleet_core::{
    Agent, HomeMode,
    scheduler::{change::Unbuilt, interruption::CatchUp, shutdown::Detour},
};
use fleet_home::SourceError;
use fleet_types::{AgentId, Generation, NodeId};
use tokio::time::Instant;

use super::{Copies, Found, Inner};

/// Longest time for which the moves of a rebalance wait for one copy.
const COMING_MAX: Duration = Duration::from_secs(600);
/// The same while the copy cannot be updated, because the next attempts may fail as well.
const FAILING_MAX: Duration = Duration::from_secs(15);
/// Time after which a planned move no longer waits for the copy of an agent that is too busy for
/// one. The agent stops, and its next node fetches HOME then.
const BUSY_MAX: Duration = Duration::from_secs(10);
/// Time after the last request for which the API shows that a move waits.
const SHOWN_MAX: Duration = Duration::from_secs(3);
/// Shortest time after the last request for which a move forces further rounds.
const FORCING_MIN: Duration = Duration::from_secs(5);

/// Longest wait and largest HOME for a handover to another node than the keeper, because the agent
/// is down meanwhile.
const DETOUR_MAX: Duration = Duration::from_secs(5);
const DETOUR_BYTES_MAX: u64 = 256 << 20;

/// The wish of a planned move for a current copy on the agent's next node.
pub(super) struct Wish {
    uid: u32,
    generation: Generation,
    /// Time of the first request.
    first: Instant,
    /// Time of the last request.
    pub(super) last: Instant,
    /// Time between the last two requests.
    pause: Duration,
    rounds: CatchUp,
    /// True if the copy was good enough at the last request.
    is_met: bool,
}

impl Wish {
    fn new(agent: &Agent) -> Self {
        let now: Instant = Instant::now();
        let rounds: CatchUp = CatchUp::default();
        Self {
            uid: agent.uid,
            generation: agent.generation,
            first: now,
            last: now,
            pause: Duration::ZERO,
            rounds,
            is_met: false,
        }
    }

    /// Returns whether the agent still has the placement that the move ends.
    pub(super) fn is_for(&self, agent: &Agent) -> bool {
        (self.uid, self.generation) == (agent.uid, agent.generation)
    }

    /// Returns whether the move still asks. The drains of a large cluster ask rarely.
    fn is_pursued(&self) -> bool {
        self.last.elapsed() < FORCING_MIN.max(self.pause * 2)
    }

    fn waited_ms(&self) -> u64 {
        u64::try_from(self.first.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns whether the agent may stop in order to move to the node of a report.
    ///
    /// Other problems than a busy HOME, such as a full disk, would keep the stopped agent down.
    fn is_met_by(&self, Found { report, age_ms, .. }: &Found) -> bool {
        let is_current: bool = report.generation == self.generation.0
            && report.problem.is_empty()
            && !report.is_being_checked
            && self.rounds.is_current(self.waited_ms(), *age_ms);
        let is_too_busy: bool =
            self.first.elapsed() >= BUSY_MAX && SourceError::ends_with_stop(&report.problem);
        report.is_copy && (is_current || is_too_busy)
    }
}

impl Inner {
    /// Counts the rounds that the new report of a node shows.
    pub(super) fn note_rounds(&mut self, node: NodeId) {
        let Some(host) = self.hosts.get(&node) else { return };
        for ((id, _), wish) in self.wishes.iter_mut().filter(|((_, to), _)| *to == node) {
            for report in host.homes.get(id).into_iter().flatten() {
                if report.is_copy
                    && (report.uid, report.generation) == (wish.uid, wish.generation.0)
                {
                    wish.rounds.note(wish.waited_ms(), report.age_ms);
                }
            }
        }
    }
}

impl Copies {
    /// Asks a node to keep its copy of an agent's HOME current, and gives it a setback if it is
    /// late. Returns whether the agent can move there now, because the copy is current, or gets no
    /// better while the agent runs. The node must also have the result of the agent's build.
    pub(crate) fn ask_for_copy(&self, agent: &Agent, to: NodeId) -> bool {
        let unbuilt: Option<Unbuilt> = self.builds.request_for_move(agent, to);
        // On the way back, the agent's node has nothing to copy, so a wait would never end.
        if agent.spec.wants.home.mode() == HomeMode::Local || self.inner().is_way_back(agent, to) {
            return unbuilt.is_none();
        }
        let inner: &mut Inner = &mut self.inner();
        let found: Vec<Found> = inner.of(&agent.id, agent.uid);
        let key: (AgentId, NodeId) = (agent.id.clone(), to);
        let known: Option<Wish> = inner.wishes.remove(&key).filter(|wish| wish.is_for(agent));
        let wish: Wish = known.unwrap_or_else(|| {
            tracing::info!(agent = %agent.id, node.id = to.0, "a planned move waits for a copy of the agent's HOME");
            self.keeper_needed.notify_one();
            self.rounds_needed.notify_one();
            Wish::new(agent)
        });
        let is_met: bool = found.iter().any(|found| found.node == to && wish.is_met_by(found));
        let fails = found.iter().any(|it| it.node == to && !it.report.problem.is_empty());
        let patience = if fails { FAILING_MAX } else { inner.time_for_copy(&agent.id) };
        // A build that still runs has a timeout of its own.
        let is_late: bool = !is_met && !wish.is_met && wish.first.elapsed() >= patience;
        if is_late || matches!(unbuilt, Some(Unbuilt::Failed(_))) {
            inner.setbacks.add(&agent.id, to);
        }
        let is_met: bool = is_met && unbuilt.is_none();
        let pause: Duration = wish.last.elapsed();
        inner.wishes.insert(key, Wish { last: Instant::now(), pause, is_met, ..wish });
        is_met
    }

    /// Waits until further rounds are due, and returns their agents and keepers.
    pub async fn wanted_rounds(&self) -> Vec<(AgentId, NodeId, Generation)> {
        self.rounds_needed.notified().await;
        self.inner()
            .wishes
            .iter()
            .filter(|(_, wish)| wish.is_pursued())
            .map(|((id, to), wish)| (id.clone(), *to, wish.generation))
            .collect()
    }

    /// Returns the node for whose copy a move of the agent waits now.
    pub fn awaited_node(&self, agent: &Agent) -> Option<NodeId> {
        let key = |node: u64| (agent.id.clone(), NodeId(node));
        let waits =
            |wish: &Wish| wish.is_for(agent) && !wish.is_met && wish.last.elapsed() < SHOWN_MAX;
        self.inner()
            .wishes
            .range(key(0)..=key(u64::MAX))
            .find(|(_, wish)| waits(wish))
            .map(|((_, to), _)| *to)
    }

    /// Returns whether a copy for a planned move is worth waiting for. The copy has been requested
    /// recently, and the next node reports no problem with the copy.
    pub(crate) fn is_coming(&self, agent: &Agent, to: NodeId) -> bool {
        let inner = self.inner();
        let requested = inner.wishes.get(&(agent.id.clone(), to));
        let Some(waited) = requested.map(|wish| wish.first.elapsed()) else { return false };
        let found = inner.of(&agent.id, agent.uid);
        let fails = found.iter().any(|it| it.node == to && !it.report.problem.is_empty());
        waited < if fails { FAILING_MAX } else { COMING_MAX }
    }

    /// Returns whether the copy for a planned move fails, or takes longer than its size explains.
    pub(crate) fn lacks_progress(&self, agent: &Agent, to: NodeId) -> bool {
        let inner = self.inner();
        let found: Vec<Found> = inner.of(&agent.id, agent.uid);
        let is_late = |wish: &Wish| wish.first.elapsed() >= inner.time_for_copy(&agent.id);
        found.iter().any(|it| it.node == to && !it.report.problem.is_empty())
            || inner.wishes.get(&(agent.id.clone(), to)).is_some_and(is_late)
    }

    /// Says whether the HOME of an agent whose machine shuts down can reach another node than its
    /// keeper, and asks that node for a copy.
    pub fn detour(&self, agent: &Agent, to: NodeId) -> Detour {
        if self.of(agent).iter().any(|it| it.report.bytes > DETOUR_BYTES_MAX) {
            return Detour::Closed;
        }
        if self.ask_for_copy(agent, to) {
            return Detour::Open;
        }
        let key = |node: u64| (agent.id.clone(), NodeId(node));
        let is_late = self
            .inner()
            .wishes
            .range(key(0)..=key(u64::MAX))
            .any(|(_, it)| it.first.elapsed() >= DETOUR_MAX);
        if is_late { Detour::Closed } else { Detour::Opening }
    }

    /// Waits until an agent can move to a node, or until `limit` has passed. Returns whether the
    /// agent can move.
    pub async fn ready(&self, agent: &Agent, to: NodeId, limit: Duration) -> bool {
        let mut reports = self.reports.subscribe();
        let ready = reports.wait_for(|_| self.ask_for_copy(agent, to));
        tokio::time::timeout(limit, ready).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::host::HomeReport;

    use super::*;
    use crate::test_records::agent;

    #[test]
    fn an_abandoned_move_forces_no_rounds() {
        let forces = |silent_s, pause_s| {
            let last = Instant::now() - Duration::from_secs(silent_s);
            Wish { last, pause: Duration::from_secs(pause_s), ..Wish::new(&agent(0)) }.is_pursued()
        };
        assert!(forces(2, 0) && !forces(6, 2) && forces(10, 10));
    }

    #[test]
    fn a_move_waits_for_a_copy_unless_only_a_stop_can_bring_one() {
        let allows = |generation, age_s: u64, problem: &str, waited_s| {
            let problem = problem.into();
            let report = HomeReport { is_copy: true, generation, problem, ..HomeReport::default() };
            let first = Instant::now() - Duration::from_secs(waited_s);
            let wish = Wish { generation: Generation(3), first, ..Wish::new(&agent(0)) };
            wish.is_met_by(&Found { node: NodeId(1), report, age_ms: age_s * 1_000 })
        };
        assert!(allows(3, 1, "", 2) && !allows(2, 1, "", 2) && !allows(3, 5, "", 0));
        let busy = "the agent would stand still for more than 250ms while HOME is read";
        assert!(!allows(0, 0, busy, 5) && allows(0, 0, busy, 10));
        assert!(!allows(0, 0, "the disk with the HOMEs is nearly full", 20));
    }
}
