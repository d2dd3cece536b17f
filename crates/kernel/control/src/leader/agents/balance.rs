//! Carries out the automatic rebalance: first of idle agents, and then of the copies of HOMEs.
//!
//! Nobody has asked for these moves, so they never interrupt work. An agent must be idle before its
//! HOME is copied, and again when the copy is current. Otherwise another agent moves in its place.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
    time::Duration,
};

use fleet_core::{
    Agent, State,
    scheduler::{
        interruption::Work,
        moves::Plan,
        rebalance::{self, Progress},
        relocation::Service,
    },
};
use fleet_types::{AgentId, NodeId};
use tokio::time::Instant;

use super::{relocation::service, requests::Delay};
use crate::leader::Leader;

/// Time for which a working agent is left alone.
const BUSY_PAUSE: Duration = Duration::from_secs(30);
/// Time for which an agent is left alone after the copy for its move has failed.
const FAILED_PAUSE: Duration = Duration::from_secs(300);
/// Pause after a plan without moves, because a plan visits every agent.
const PLAN_PAUSE: Duration = Duration::from_secs(3);
/// Time without moving agents after which copies move, because agents change the best keepers.
const COPIES_AFTER: Duration = Duration::from_secs(5);
/// Time after a change in which agents and copies have each had a further plan.
const SETTLING: Duration = Duration::from_secs(25);

/// Use of the processor from which on an agent works, in thousandths of a core.
const WORKING_CPU_MILLIS: u32 = 100;

/// The reason why the balance waits, which `status` shows.
#[derive(Default)]
pub struct Hindrances {
    /// The last time at which only working agents could have evened out the nodes.
    uneven: Mutex<Option<Instant>>,
}

impl Hindrances {
    /// Returns whether working agents keep the nodes uneven.
    pub fn is_uneven(&self) -> bool {
        self.uneven.lock().expect("no holder panics").is_some_and(|at| at.elapsed() < BUSY_PAUSE)
    }
}

/// Returns whether an agent does work that does not pass through the cluster.
fn works_inside(leader: &Leader, agent: &Agent) -> bool {
    // A gateway writes all the time, and tells its host of real work.
    let is_gateway =
        leader.runtimes.get(&agent.spec.runtime).is_some_and(|it| it.channels.is_some());
    let computes =
        leader.observed.loads.of(agent).is_some_and(|it| it.cpu_millis >= WORKING_CPU_MILLIS);
    !is_gateway && (computes || leader.copies.of(agent).iter().any(|it| it.report.is_written))
}

/// The next step for an agent that the plan would move.
enum Verdict {
    Move,
    AwaitCopy,
    AwaitAnswer,
    Skip(Duration),
}

/// The automatic rebalance of one leader.
pub(in crate::leader) struct Balance {
    /// Agents that are left alone, each until a time.
    skipped: BTreeMap<AgentId, Instant>,
    /// Agents that were idle, and whose HOMEs are being copied.
    copying: BTreeSet<AgentId>,
    has_begun: bool,
    next_plan: Instant,
    last_move: Instant,
}

impl Balance {
    pub(in crate::leader) fn new() -> Self {
        let now = Instant::now();
        Self {
            skipped: BTreeMap::new(),
            copying: BTreeSet::new(),
            has_begun: false,
            next_plan: now,
            last_move: now,
        }
    }

    /// Returns whether no move can follow without a change. The last change was `quiet` ago.
    pub(in crate::leader) fn is_settled(&self, quiet: Duration) -> bool {
        let is_due = |until: &Instant| until.elapsed() < SETTLING;
        quiet.min(self.last_move.elapsed()) >= SETTLING && !self.skipped.values().any(is_due)
    }

    /// Returns what the planner needs for a turn of the balance; none if no turn is due.
    pub(super) fn progress(&mut self, state: &State, is_moving: bool) -> Option<Progress> {
        let now = Instant::now();
        if is_moving {
            self.last_move = now;
        }
        if now < self.next_plan || !state.placement_policy().rebalance {
            return None;
        }
        self.skipped.retain(|_, until| now < *until);
        Some(Progress {
            skipped: self.skipped.keys().cloned().collect(),
            has_begun: self.has_begun,
        })
    }

    /// Takes a plan in which the balance has had its turn.
    pub(super) fn note_plan(
        &mut self,
        leader: &Leader,
        state: &State,
        plan: &Plan,
        is_moving: bool,
    ) {
        let now = Instant::now();
        self.copying.retain(|id| plan.moves.iter().any(|(_, it)| it.agent == *id));
        if plan.moves.is_empty() && !is_moving {
            let is_uneven = self.skipped.values().any(|until| *until <= now + BUSY_PAUSE)
                && !rebalance::moves(state, 1).is_empty();
            *leader.observed.balance.uneven.lock().expect("no holder panics") =
                is_uneven.then_some(now);
            self.has_begun = false;
            self.next_plan = now + PLAN_PAUSE;
        }
        if self.copying.is_empty() && self.last_move.elapsed() >= COPIES_AFTER {
            leader.copies.allow_spreading();
        }
    }

    /// Orders the copy for a move, and returns why the move cannot begin yet.
    pub(super) fn prepare(
        &mut self,
        leader: &Leader,
        state: &State,
        agent: &Agent,
        to: NodeId,
    ) -> Option<Delay> {
        match self.judge(leader, state, agent, to) {
            Verdict::Move => {
                self.has_begun = true;
                self.last_move = Instant::now();
                None
            }
            Verdict::AwaitCopy => Some(Delay::Copy(to)),
            Verdict::AwaitAnswer => Some(Delay::Work("moves only if it is idle".into())),
            Verdict::Skip(pause) => {
                self.skipped.insert(agent.id.clone(), Instant::now() + pause);
                Some(Delay::Work("stays for now, and another agent may move in its place".into()))
            }
        }
    }

    fn judge(&mut self, leader: &Leader, state: &State, agent: &Agent, to: NodeId) -> Verdict {
        if service(leader, state, agent) != Service::Serves
            || works_inside(leader, agent)
            || state.running_task(&agent.id).is_some()
        {
            return Verdict::Skip(BUSY_PAUSE);
        }
        if leader.copies.doubtful_nodes(state, agent).contains(&to) {
            return Verdict::Skip(FAILED_PAUSE);
        }
        let is_copying = self.copying.contains(&agent.id);
        if is_copying && !leader.copies.ask_for_copy(agent, to) {
            self.last_move = Instant::now();
            let is_coming = leader.copies.is_coming(agent, to);
            return if is_coming { Verdict::AwaitCopy } else { Verdict::Skip(FAILED_PAUSE) };
        }
        match leader.observed.turns.ask_for_work(state, agent) {
            Some(Work::Idle) if is_copying => Verdict::Move,
            Some(Work::Idle) => {
                self.copying.insert(agent.id.clone());
                self.judge(leader, state, agent, to)
            }
            Some(_) => Verdict::Skip(BUSY_PAUSE),
            None => Verdict::AwaitAnswer,
        }
    }
}
