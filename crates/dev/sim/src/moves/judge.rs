//! Judges the moves and the bans by the truth: which agent fails on which node, and since when.

use fleet_core::{
    Agent, Cause, Schedulable, accepts_agents, commands::SetBans, model::is_trusted,
    scheduler::moves::Plan,
};
use fleet_types::{AgentId, NodeId};

use super::{AGENTS_PER_NODE, CALM_MS, DAY_MS, Mistake, World};
use crate::Broken;

/// Shortest failure after which an agent moves, in milliseconds.
const PROOF_MS: u64 = 20_000;
/// Time without moves after which a world is at rest, in milliseconds.
const REST_MS: u64 = 200_000;
/// Longest time for which a move that cannot begin may hold a drain up, in milliseconds. An
/// election in between begins that time anew.
const BLOCKED_MS_MAX: u64 = 40_000;
/// Numbers of moves and of searches beyond which the manual lets an agent wait.
const QUICK_TRIES: u32 = 4;
const SEARCHES_MAX: usize = 3;
/// Number of crashes from which on an agent must be named. A move may hide a crash from the leader.
const CRASHES_NAMED: u32 = 4;

fn require(
    holds: bool,
    promise: &'static str,
    seen: impl FnOnce() -> String,
) -> Result<(), Broken> {
    if holds { Ok(()) } else { Err(Broken { promise, seen: seen() }) }
}

impl World {
    fn is_broken(&self, id: &AgentId) -> bool {
        self.broken.as_ref().is_some_and(|(broken, _)| broken == id)
    }

    fn failing_ms(&self, id: &AgentId) -> Option<u64> {
        self.processes.get(id)?.failing_ms.map(|since_ms| self.now_ms - since_ms)
    }

    pub(super) fn judge_move(&mut self, cause: Cause, id: &AgentId) -> Result<(), Broken> {
        if !self.is_broken(id) {
            self.moved_ms = self.now_ms;
        }
        let is_first: bool = self.state.agents().keys().next() == Some(id);
        self.has_broken_moved |= is_first && cause != Cause::Failure;
        let has_failed: bool = self.failing_ms(id).is_some_and(|ms| ms >= PROOF_MS);
        let seen = || format!("{id} has failed for {:?} ms", self.failing_ms(id));
        require(
            cause != Cause::Failure || has_failed,
            "only a lasting failure moves an agent",
            seen,
        )
    }

    pub(super) fn judge_bans(&mut self, set: &SetBans) -> Result<(), Broken> {
        let stored = &self.state.nodes()[&set.node].health.bans;
        let Some(ban) = set.bans.iter().find(|it| !stored.contains(it)) else { return Ok(()) };
        self.tell(|| format!("node {} gets a ban for {:?}", set.node, ban.kind.fleet));
        self.tally.count("bans");
        let fails = |(node, fleet): &(NodeId, _)| {
            *node == set.node && ban.kind.fleet.as_ref().is_none_or(|banned| banned == fleet)
        };
        let is_true: bool = self.defects.keys().any(fails);
        if !is_true && self.broken.is_some() && self.has_broken_moved {
            self.tally.count("excused: a ban for an agent that broke right after a move");
            return Ok(());
        }
        require(is_true, "only a node that fails agents gets a ban", || format!("{set:?}"))
    }

    /// Demands that an agent that keeps crashing is a problem without a break.
    pub(super) fn judge_crashes(&mut self) -> Result<(), Broken> {
        let broken = self.broken.as_ref().filter(|_| self.late_crashes >= CRASHES_NAMED);
        let agent: Option<&Agent> = broken.and_then(|(id, _)| self.state.agent(id));
        let Some(agent) = agent.filter(|_| self.mistake != Some(Mistake::ForgetsFailures)) else {
            return Ok(());
        };
        self.tally.count("steps with lasting crashes");
        let is_named: bool = agent.lasting_crashes(self.calendar).is_some();
        require(is_named, "an agent that keeps crashing is named", || {
            format!("{:?}", agent.troubles)
        })
    }

    /// Counts the agents that a node has once all moves have ended.
    fn count_bound_for(&self, node: NodeId) -> usize {
        let placements = self.state.agents().values().filter_map(|it| it.placement.as_ref());
        placements.filter(|it| it.next.filter(|_| it.evicting).unwrap_or(it.node) == node).count()
    }

    pub(super) fn judge_room(&self) -> Result<(), Broken> {
        self.state.on_the_move().filter_map(|it| it.placement.as_ref()?.next).try_for_each(|node| {
            let fits: bool = self.count_bound_for(node) <= AGENTS_PER_NODE;
            require(fits, "no room is promised twice", || format!("node {node} gets too many"))
        })
    }

    /// Demands that a drain gets on while one of its agents can be copied, and fits elsewhere.
    pub(super) fn judge_progress(&mut self, plan: &Plan) -> Result<(), Broken> {
        let nodes = || self.state.nodes().values();
        let can_move = |id: &AgentId| self.uncopyable.as_ref() != Some(id);
        let must_move: bool = nodes()
            .filter(|it| it.schedulable == Schedulable::Draining)
            .any(|it| self.state.placed_on(it.id).any(can_move));
        // A sick node may be closed although nobody has drained it.
        let fits: bool = must_move
            && nodes()
                .any(|it| accepts_agents(it) && self.count_bound_for(it.id) < AGENTS_PER_NODE);
        let gets_on: bool = self.state.on_the_move().next().is_some()
            || plan.moves.iter().any(|(_, it)| can_move(&it.agent));
        self.blocked_ms = (fits && !gets_on).then(|| self.blocked_ms.unwrap_or(self.now_ms));
        let is_in_time: bool = self.blocked_ms.is_none_or(|ms| self.now_ms - ms <= BLOCKED_MS_MAX);
        require(is_in_time, "a move that cannot begin holds no other up", || format!("{plan:?}"))
    }

    /// Returns the agents that are known to fail, and would serve on a node that has room.
    fn curable(&self) -> impl Iterator<Item = &Agent> {
        self.state.agents().values().map(Box::as_ref).filter(|agent| {
            let cures = |node: &NodeId| {
                self.defect_of(agent, *node).is_none()
                    && self.count_bound_for(*node) < AGENTS_PER_NODE
            };
            self.failing_ms(&agent.id).is_some() && self.nodes.iter().any(cures)
        })
    }

    pub(super) fn is_settled(&self) -> bool {
        (self.late_crashes == 0 || self.late_crashes > CRASHES_NAMED)
            && self.now_ms >= self.moved_ms.max(CALM_MS) + REST_MS
            && self.curable().next().is_none()
    }

    pub(super) fn judge_end(&mut self) -> Result<(), Broken> {
        let failures = || self.state.agents().values().filter_map(|it| it.failure());
        let searches: usize = failures().filter(|it| it.search.is_some()).count();
        let may_wait = |agent: &Agent| {
            let failure = agent.failure();
            failure.is_some_and(|it| it.moves >= QUICK_TRIES)
                || searches >= SEARCHES_MAX && failure.is_some_and(|it| it.search.is_none())
        };
        // An agent with few messages may show its defect late.
        let mut overdue = self.curable().filter(|it| self.failing_ms(&it.id) >= Some(REST_MS));
        let has_overdue: bool = self.curable().next().is_some();
        let left: Option<&Agent> = overdue.find(|agent| !may_wait(agent));
        drop(overdue);
        require(left.is_none(), "a failing agent finds a node on which it serves", || {
            format!("{:?}", left.map(|it| (&it.id, it.failure())))
        })?;
        let bans = self.state.nodes().values().flat_map(|node| &node.health.bans);
        let is_ahead: bool = failures().any(|it| it.since > Some(self.calendar))
            || bans.map(|ban| ban.until).max() > Some(self.calendar.plus_ms(DAY_MS));
        require(!is_ahead, "no stored time stays ahead", String::new)?;
        let trusted: usize = self.state.nodes().values().filter(|it| is_trusted(it)).count();
        require(2 * trusted >= self.nodes.len(), "half of the nodes are trusted", String::new)?;
        let is_at_rest: bool = self.now_ms >= self.moved_ms + REST_MS || !self.defects.is_empty();
        require(is_at_rest, "agents without defects come to rest", String::new)?;
        if has_overdue {
            self.tally.count("excused: a failing agent waits by the limits of the manual");
        }
        Ok(())
    }
}
