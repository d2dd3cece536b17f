//! Begins the moves that [`fleet_core::scheduler::moves`] plans, once their copies are current and
//! their agents may stop. No other loop asks agents to leave their nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Agent, Cause, EvictAgents, Operation, Schedulable, State, accepts_agents,
    scheduler::{
        moves::{self, Facts, Plan, Wait},
        preparation::{Obstacle, Preparations},
        rebalance::Arriving,
    },
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId, Timestamp};
use tokio::time::Instant;

use super::{
    balance::Balance,
    ongoing::OngoingMoves,
    requests::{Delay, Requests},
};
use crate::leader::{
    Leader, RETRY,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Longest pause between two passes while agents move, or may move soon.
const POLL: Duration = Duration::from_secs(1);
/// Shortest pause between two passes.
const PAUSE: Duration = Duration::from_millis(100);
/// Limit of that pause while moves wait, because a host's answer that an agent is idle expires.
const PLANS_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Factor by which that pause shrinks while a drain waits for its pace. The usual pause suits plans
/// of the balance, which nobody awaits.
const DRAIN_HASTE: u32 = 5;

/// Returns the nodes that take agents, with their epochs. The cluster is calm while this list stays
/// the same.
fn eligible_nodes(state: &State) -> Vec<(u64, u64)> {
    let open = state.nodes().values().filter(|node| accepts_agents(node));
    open.map(|node| (node.id.0, node.epoch.0)).collect()
}

/// Returns whether a drained node still has agents.
fn is_draining(state: &State) -> bool {
    let mut drained = state.nodes().values().filter(|it| it.schedulable == Schedulable::Draining);
    drained.any(|node| state.placed_on(node.id).len() > 0)
}

/// The end of each drain's wait for idle moments, by the node and the deadline of the drain.
#[derive(Default)]
struct DrainWaits(BTreeMap<(NodeId, Option<Timestamp>), Instant>);

impl DrainWaits {
    /// Notes the current drains, and returns the nodes whose drains still wait for idle moments.
    ///
    /// All agents of a node share one wait, so that the waits of its batches do not add up. The
    /// wait ends halfway to the deadline, so that busy agents still leave at the drain's pace.
    fn patient_nodes(&mut self, state: &State, wait_ms: u64) -> BTreeSet<NodeId> {
        let known: Self = std::mem::take(self);
        let now: Instant = Instant::now();
        let mut patient: BTreeSet<NodeId> = BTreeSet::new();
        for node in state.nodes().values().filter(|it| it.schedulable == Schedulable::Draining) {
            let deadline: Option<Timestamp> = node.drain.and_then(|drain| drain.deadline);
            let left_ms: u64 =
                deadline.map_or(u64::MAX, |at| at.0.saturating_sub(clock::cluster_now().0));
            let wait: Duration = Duration::from_millis(wait_ms.min(left_ms / 2));
            let end: Instant = known.0.get(&(node.id, deadline)).copied().unwrap_or(now + wait);
            self.0.insert((node.id, deadline), end);
            if now < end {
                patient.insert(node.id);
            }
        }
        patient
    }
}

/// The loop's memory from one pass to the next.
struct Mover {
    moved: OngoingMoves,
    waits: DrainWaits,
    balance: Balance,
    preparations: Preparations,
    /// Origin of the times in `preparations`.
    began: Instant,
}

/// The result of a pass.
struct Pass {
    commands: Vec<EvictAgents>,
    /// True if moves are planned, whether they begin now or not.
    has_plans: bool,
    /// True if a drain waits for its pace.
    is_paced: bool,
    /// True if moves wait for room, which a silent node may have when it answers again.
    awaits_node: bool,
}

impl Mover {
    /// Orders the copy for a move, and returns why the move cannot begin yet.
    fn prepare(
        &mut self,
        leader: &Leader,
        state: &State,
        patient: &BTreeSet<NodeId>,
        (cause, agent, to): (Cause, &Agent, NodeId),
    ) -> Option<Delay> {
        if cause == Cause::Rebalance {
            return self.balance.prepare(leader, state, agent, to);
        }
        // A node that never got the HOME has nothing to copy.
        let lacks_home = cause == Cause::Failure && leader.copies.awaited_source(agent).is_some();
        if !lacks_home && !leader.copies.ask_for_copy(agent, to) {
            let of_build: Option<String> = leader.copies.builds.describe_move(state, agent, to);
            return Some(of_build.map_or(Delay::Copy(to), Delay::Work));
        }
        // Only a drain waits for work, because the work of a failing agent fails or hangs.
        let turns = (cause == Cause::Drain).then_some(&leader.observed.turns)?;
        turns.request_end_for_drain(state, agent, patient).map(Delay::Work)
    }

    /// Prepares the moves of a plan, and leaves only those in it that begin now. Returns why the
    /// others wait.
    fn prepare_all(
        &mut self,
        leader: &Leader,
        state: &State,
        plan: &mut Plan,
    ) -> Vec<(Cause, AgentId, Delay)> {
        let patient = self.waits.patient_nodes(state, leader.timers.interrupt_wait_ms);
        let mut delays: Vec<(Cause, AgentId, Delay)> = Vec::new();
        let mut prepared: Vec<(AgentId, NodeId, Option<Obstacle>)> = Vec::new();
        let due = std::mem::take(&mut plan.moves).into_iter().map(|it| (it, false));
        for ((cause, eviction), is_stalled) in
            due.chain(plan.stalled.drain(..).map(|it| (it, true)))
        {
            // An agent without a next node leaves at once, because its drain is overdue.
            let Some((agent, to)) = state.agent(&eviction.agent).zip(eviction.to) else {
                plan.moves.push((cause, eviction));
                continue;
            };
            let delay: Option<Delay> = self.prepare(leader, state, &patient, (cause, agent, to));
            if delay.is_none() && !is_stalled {
                plan.moves.push((cause, eviction));
                continue;
            }
            // The balance skips its own stalled moves.
            if cause != Cause::Rebalance {
                let obstacle: Option<Obstacle> = delay.as_ref().map(|delay| match delay {
                    Delay::Copy(_) if leader.copies.lacks_progress(agent, to) => {
                        Obstacle::FailingCopy
                    }
                    Delay::Copy(_) => Obstacle::Copy,
                    _ => Obstacle::Work,
                });
                prepared.push((agent.id.clone(), to, obstacle));
            }
            delays.push((cause, eviction.agent, delay.unwrap_or(Delay::Plan(Wait::Pace))));
        }
        let now_ms: u64 = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.preparations.replace(plan, prepared, now_ms);
        delays
    }

    fn pass(&mut self, leader: &Leader, state: &State, is_calm: bool) -> Pass {
        self.moved.add_leaving(state);
        let arriving: Arriving = self.moved.arriving(state, &leader.observed);
        let Requests { sick, failures } = leader.observed.moves.requests().clone();
        let is_moving: bool =
            failures.holds_balance || !arriving.is_empty() || state.on_the_move().next().is_some();
        let progress = self.balance.progress(state, is_moving).filter(|_| is_calm);
        let quick = self.moved.quick_from(&leader.observed.moves.speeding_drains());
        let facts = Facts {
            now: clock::cluster_now(),
            silent: &leader.leases.suspected_lost(state, &leader.timing),
            doubtful: &|agent| leader.copies.doubtful_nodes(state, agent),
            sick: &sick,
            failures: &failures,
            arriving: &arriving,
            quick: &quick,
            preparations: &self.preparations,
            balance: progress.as_ref(),
        };
        let mut plan: Plan = moves::plan(state, &facts);
        if plan.has_balanced {
            self.balance.note_plan(leader, state, &plan, is_moving);
        }
        let has_plans: bool = !plan.moves.is_empty() || !plan.stalled.is_empty();
        let is_paced: bool =
            plan.waits.iter().any(|it| matches!(it, (Cause::Drain, _, Wait::Pace)));
        let awaits_node: bool = !plan.waits.is_empty() && !facts.silent.is_empty();
        let mut delays: Vec<(Cause, AgentId, Delay)> = self.prepare_all(leader, state, &mut plan);
        delays.extend(plan.waits.drain(..).map(|(cause, id, why)| (cause, id, Delay::Plan(why))));
        *leader.observed.moves.delays() = delays;
        let commands: Vec<EvictAgents> = plan.commands();
        commands.iter().for_each(|evict| self.moved.add_evicted(state, &leader.observed, evict));
        Pass { commands, has_plans, is_paced, awaits_node }
    }
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new(
    "moves of agents",
    &[Topic::Nodes, Topic::Agents, Topic::Fleets, Topic::Homes, Topic::Requests],
)
.with_pause(PAUSE)
.stretched(100, Duration::MAX);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let calm_after =
        Duration::from_millis(leader.timers.balance_calm_leases * leader.timing.lease_ms);
    let moved: OngoingMoves = leader.raft.read(OngoingMoves::found);
    let mut mover = Mover {
        moved,
        waits: DrainWaits::default(),
        balance: Balance::new(),
        preparations: Preparations::new(),
        began: Instant::now(),
    };
    let (mut seen, mut since) = (leader.raft.read(eligible_nodes), Instant::now());
    loop {
        let now = leader.raft.read(eligible_nodes);
        if now != seen {
            (seen, since) = (now, Instant::now());
            mover.balance = Balance::new();
        }
        let is_calm: bool = since.elapsed() >= calm_after;
        let pass: Pass = leader.raft.read(|state| mover.pass(&leader, state, is_calm));
        for evict in pass.commands {
            let (agents, cause) = (evict.agents.len(), evict.cause);
            match duty.wait(leader.proposer.submit(Operation::EvictAgents(evict))).await {
                Ok(_) => tracing::info!(agents, ?cause, "asked agents to leave their nodes"),
                Err(status) => {
                    duty.fail(fleet_client::cause(&status));
                    tracing::warn!(
                        status = fleet_client::cause(&status),
                        "could not ask agents to leave; trying again"
                    );
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
        // No log entry announces a current copy, an idle moment or an agent that is ready.
        let next = if pass.is_paced {
            let pause: Duration = (duty.pause() / DRAIN_HASTE).clamp(PAUSE, PLANS_PAUSE_MAX);
            mover.moved.stretch = pause.saturating_sub(PAUSE);
            Next::Deadline(pause)
        } else if pass.has_plans {
            Next::Deadline(duty.pause().min(PLANS_PAUSE_MAX))
        } else {
            let quiet = duty.quiet_for().min(since.elapsed().saturating_sub(calm_after));
            let is_moving = !mover.moved.is_empty() || leader.raft.read(is_draining);
            Next::poll_if(is_moving || pass.awaits_node || !mover.balance.is_settled(quiet), POLL)
        };
        duty.rest(next).await;
    }
}
