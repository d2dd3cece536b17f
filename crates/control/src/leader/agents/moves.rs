//! Begins the moves that [`fleet_core::scheduler::moves`] plans, once their copies are current and
//! their agents may stop. No other loop asks agents to leave their nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Agent, Cause, EvictAgents, Evidence, Operation, Schedulable, State, accepts_agents,
    scheduler::{
        moves::{self, Facts, Plan},
        rebalance::Arriving,
    },
};
use fleet_proto::v1::agent::State as Seen;
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId, Timestamp};
use tokio::time::Instant;

use super::{
    balance::Balance,
    requests::{Delay, Requests},
};
use crate::leader::{
    Leader, Observed, RETRY,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Longest pause between two passes while agents move, or may move soon.
const POLL: Duration = Duration::from_secs(1);
/// Shortest pause between two passes.
const PAUSE: Duration = Duration::from_millis(100);
/// Limit of that pause while moves wait, because a host's answer that an agent is idle expires.
const PLANS_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Longest time for which a moved agent counts as arriving. Otherwise an agent that never gets
/// ready would block the other moves for good.
const ARRIVING_MAX: Duration = Duration::from_secs(600);

/// The agents that were asked to leave a node, with that node and the time, until they are up
/// elsewhere.
struct OngoingMoves(BTreeMap<AgentId, (NodeId, Instant)>);

impl OngoingMoves {
    /// Finds the moves that an earlier leader may have begun.
    ///
    /// These are agents that are leaving drained nodes, and agents that left such nodes recently or
    /// have no new node yet. Agents that are up already are dropped once their hosts report that.
    fn found(state: &State) -> Self {
        let now = Instant::now();
        let drained = |id: &NodeId| {
            let node = state.nodes().get(id);
            node.is_some_and(|node| node.schedulable == Schedulable::Draining)
        };
        let late = u64::try_from(ARRIVING_MAX.as_millis()).unwrap_or(u64::MAX);
        let moved = state.agents().values().filter_map(|agent| {
            let placement = agent.placement.as_ref();
            if let Some(leaving) = placement.filter(|it| it.evicting && drained(&it.node)) {
                return Some((agent.id.clone(), (leaving.node, now)));
            }
            let (node, _) = agent.former.filter(|(node, _)| drained(node))?;
            let evidence = placement.map_or(&agent.evidence, |it| &it.evidence);
            let arrives = placement.is_none_or(|it| it.placed.plus_ms(late) > clock::cluster_now());
            let left = arrives && *evidence == Evidence::ConfirmedEmpty;
            left.then(|| (agent.id.clone(), (node, now)))
        });
        Self(moved.collect())
    }

    fn add_evicted(&mut self, state: &State, evict: &EvictAgents) {
        let agents = evict.agents.iter().filter_map(|eviction| state.agent(&eviction.agent));
        self.0.extend(agents.filter_map(leaving_now));
    }

    /// Adds the agents that others, such as an operator, asked to leave.
    fn add_leaving(&mut self, state: &State) {
        for (agent, leaves) in state.on_the_move().filter_map(leaving_now) {
            self.0.entry(agent).or_insert(leaves);
        }
    }

    /// Counts the agents that left each node and are not up elsewhere yet.
    ///
    /// Forgets the agents that have arrived, but keeps those that have not left yet.
    fn arriving(&mut self, state: &State, observed: &Observed) -> Arriving {
        let mut arriving = Arriving::new();
        self.0.retain(|id, (from, since)| {
            let agent = state.agent(id).filter(|_| since.elapsed() < ARRIVING_MAX);
            let Some(agent) = agent else { return false };
            let leaving = |agent: &Agent| agent.placement.as_ref().is_some_and(|p| p.evicting);
            let underway = !leaving(agent) && !is_up(observed.state(state, agent));
            if underway {
                *arriving.entry(*from).or_default() += 1;
            }
            underway || leaving(agent)
        });
        arriving
    }
}

fn leaving_now(agent: &Agent) -> Option<(AgentId, (NodeId, Instant))> {
    Some((agent.id.clone(), (agent.placement.as_ref()?.node, Instant::now())))
}

/// Returns how many agents are moving. They are leaving their nodes, or left recently and are not
/// up on their new nodes yet.
pub fn count_moving(state: &State, observed: &Observed) -> usize {
    let late = u64::try_from(ARRIVING_MAX.as_millis()).unwrap_or(u64::MAX);
    let now = clock::cluster_now();
    let arrives = |agent: &&Agent| {
        let moved = agent.placement.as_ref().is_some_and(|it| {
            it.evidence == Evidence::ConfirmedEmpty && !it.evicting && it.placed.plus_ms(late) > now
        });
        moved && !is_up(observed.state(state, agent))
    };
    let arriving = state.agents().values().map(Box::as_ref).filter(arrives).count();
    state.on_the_move().count() + arriving
}

/// Returns whether an agent runs, or is in a state that waiting does not change.
fn is_up(state: Seen) -> bool {
    matches!(state, Seen::Ready | Seen::CrashLooping | Seen::Stopped)
}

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
}

/// The result of a pass.
struct Pass {
    commands: Vec<EvictAgents>,
    /// True if moves are planned, whether they begin now or not.
    has_plans: bool,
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
            return Some(Delay::Copy(to));
        }
        // Only a drain waits for work, because the work of a failing agent fails or hangs.
        let turns = (cause == Cause::Drain).then_some(&leader.observed.turns)?;
        turns.request_end_for_drain(state, agent, patient).map(Delay::Work)
    }

    fn pass(&mut self, leader: &Leader, state: &State, is_calm: bool) -> Pass {
        self.moved.add_leaving(state);
        let arriving: Arriving = self.moved.arriving(state, &leader.observed);
        let Requests { sick, failures } = leader.observed.moves.requests().clone();
        let is_moving: bool =
            failures.holds_balance || !arriving.is_empty() || state.on_the_move().next().is_some();
        let progress = self.balance.progress(state, is_moving).filter(|_| is_calm);
        let facts = Facts {
            now: clock::cluster_now(),
            silent: &leader.leases.suspected_lost(state, &leader.timing),
            doubtful: &|agent| leader.copies.doubtful_nodes(state, agent),
            sick: &sick,
            failures: &failures,
            arriving: &arriving,
            balance: progress.as_ref(),
        };
        let mut plan: Plan = moves::plan(state, &facts);
        if plan.has_balanced {
            self.balance.note_plan(leader, state, &plan, is_moving);
        }
        let has_plans: bool = !plan.moves.is_empty();
        let awaits_node: bool = !plan.waits.is_empty() && !facts.silent.is_empty();
        let patient = self.waits.patient_nodes(state, leader.timers.interrupt_wait_ms);
        let mut delays: Vec<(Cause, AgentId, Delay)> = Vec::new();
        plan.moves.retain(|(cause, eviction)| {
            // An agent without a next node leaves at once, because its drain is overdue.
            let Some((agent, to)) = state.agent(&eviction.agent).zip(eviction.to) else {
                return true;
            };
            let delay = self.prepare(leader, state, &patient, (*cause, agent, to));
            delay.map(|why| delays.push((*cause, agent.id.clone(), why))).is_none()
        });
        delays.extend(plan.waits.drain(..).map(|(cause, id, why)| (cause, id, Delay::Plan(why))));
        *leader.observed.moves.delays() = delays;
        let commands: Vec<EvictAgents> = plan.commands();
        commands.iter().for_each(|evict| self.moved.add_evicted(state, evict));
        Pass { commands, has_plans, awaits_node }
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
    let mut mover = Mover { moved, waits: DrainWaits::default(), balance: Balance::new() };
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
        // No log entry announces a current copy or an idle moment.
        let next = if pass.has_plans {
            Next::Deadline(duty.pause().min(PLANS_PAUSE_MAX))
        } else {
            let quiet = duty.quiet_for().min(since.elapsed().saturating_sub(calm_after));
            let is_moving = !mover.moved.0.is_empty() || leader.raft.read(is_draining);
            Next::poll_if(is_moving || pass.awaits_node || !mover.balance.is_settled(quiet), POLL)
        };
        duty.rest(next).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fleet_core::{
        Command, InitCluster, NodeAddress, NodeStatus, Placement, Record, SetSchedulable, apply,
        scheduler::rebalance::Arriving,
    };
    use fleet_types::{Generation, LeaseProfile, PortBlock};

    use super::*;
    use crate::test_records::agent;

    #[test]
    fn a_new_leader_counts_what_the_last_one_moved() {
        let (node, at) = (NodeId(1), String::new);
        let init = InitCluster {
            cluster: "00112233445566aa".parse().unwrap(),
            profile: LeaseProfile::Fast,
            node,
            name: "n1".parse().unwrap(),
            address: NodeAddress { api: at(), peer: at(), lease: at() },
            storage: at(),
        };
        let drain = SetSchedulable { node, schedulable: Schedulable::Draining, drain: None };
        let mut state = State::default();
        let operations = [Operation::InitCluster(init), Operation::SetSchedulable(drain)];
        for (index, operation) in (1..).zip(operations) {
            let command = Command {
                at: Timestamp(1),
                request: None,
                operation,
                audit: None,
                by_admin: false,
                planned_at: None,
            };
            apply(&mut state, index, &command).unwrap();
        }
        let left = |number, evidence, from| Agent {
            former: Some((NodeId(from), Generation(1))),
            evidence,
            ..agent(number)
        };
        let at = |number, on, evicting, from, placed| {
            let (evidence, block) = (Evidence::ConfirmedEmpty, PortBlock { base: 10_240, size: 1 });
            let placement =
                Placement { evicting, ..Placement::new(NodeId(on), block, evidence, placed) };
            Agent {
                placement: Some(placement),
                pending: None,
                ..left(number, Evidence::First, from)
            }
        };
        let agents = [
            left(1, Evidence::ConfirmedEmpty, 1),
            left(2, Evidence::LeaseExpired { waited_ms: 1 }, 1),
            left(3, Evidence::ConfirmedEmpty, 2),
            agent(4),
            at(5, 1, true, 2, Timestamp(1)),
            at(6, 1, false, 2, Timestamp(1)),
            at(7, 2, false, 1, clock::cluster_now()),
            at(8, 2, false, 1, Timestamp(1)),
        ];
        let up = |record| match record {
            Record::Node(mut node) => {
                node.status = NodeStatus::Active;
                Record::Node(node)
            }
            record => record,
        };
        let records: Vec<Record> = state.records().map(up).collect();
        let state =
            State::restore(records.into_iter().chain(agents.map(Box::new).map(Record::Agent)));
        let observed = Arc::new(Observed::default());
        let mut moved = OngoingMoves::found(&state);
        let found: Vec<String> = moved.0.keys().map(|id| id.agent.to_string()).collect();
        assert_eq!(found, ["a1", "a5", "a7"]);
        let arriving = moved.arriving(&state, &observed);
        assert_eq!(arriving, Arriving::from([(node, 2)]), "one has not left yet");
        let mut seen = OngoingMoves(BTreeMap::new());
        seen.add_leaving(&state);
        let leaving: Vec<_> = state.on_the_move().map(|agent| &agent.id).collect();
        assert_eq!(seen.0.keys().collect::<Vec<_>>(), leaving);
        assert_eq!((leaving.len(), count_moving(&state, &observed)), (1, 2));
    }
}
