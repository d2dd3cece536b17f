//! Follows the agents that have been asked to leave their nodes, until they are up elsewhere.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Agent, Cause, EvictAgents, Evidence, Schedulable, State, scheduler::rebalance::Arriving,
};
use fleet_proto::v1::agent::State as Seen;
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};
use tokio::time::Instant;

use crate::leader::Observed;

/// Longest time for which a moved agent counts as arriving. Otherwise an agent that never gets
/// ready would block the other moves for good.
const ARRIVING_MAX: Duration = Duration::from_secs(600);

/// Longest time for a quick move, and the time for which such a move speeds its drain up. So the
/// pace settles at the number of agents that the next nodes can start within this time.
const QUICK: Duration = Duration::from_secs(5);
/// Number of the leader's pauses that a move waits for: its placement, the permission to fetch its
/// HOME, the report on that HOME, and the pass that finds the agent ready.
const PAUSES_PER_MOVE: u32 = 4;

/// A move that has begun.
struct Ongoing {
    from: NodeId,
    since: Instant,
    /// True if the agent did not serve before its drain, so that waiting for it protects nobody.
    was_failing: bool,
}

impl Ongoing {
    fn new(from: NodeId) -> Self {
        Self { from, since: Instant::now(), was_failing: false }
    }
}

/// The agents that were asked to leave a node, until they are up elsewhere.
#[derive(Default)]
pub(super) struct OngoingMoves {
    moves: BTreeMap<AgentId, Ongoing>,
    /// The quick moves that have just ended, each with its end and the node that the agent left.
    quick: Vec<(Instant, NodeId, AgentId)>,
    /// Time by which the size of the cluster stretches each pause of the leader.
    pub(super) stretch: Duration,
}

impl OngoingMoves {
    /// Finds the moves that an earlier leader may have begun.
    ///
    /// These are agents that are leaving drained nodes, and agents that left such nodes recently or
    /// have no new node yet. Agents that are up already are dropped once their hosts report that.
    pub(super) fn found(state: &State) -> Self {
        let drained = |id: &NodeId| {
            let node = state.nodes().get(id);
            node.is_some_and(|node| node.schedulable == Schedulable::Draining)
        };
        let late = u64::try_from(ARRIVING_MAX.as_millis()).unwrap_or(u64::MAX);
        let moved = state.agents().values().filter_map(|agent| {
            let placement = agent.placement.as_ref();
            if let Some(leaving) = placement.filter(|it| it.evicting && drained(&it.node)) {
                return Some((agent.id.clone(), Ongoing::new(leaving.node)));
            }
            let (node, _) = agent.former.filter(|(node, _)| drained(node))?;
            let evidence = placement.map_or(&agent.evidence, |it| &it.evidence);
            let arrives = placement.is_none_or(|it| it.placed.plus_ms(late) > clock::cluster_now());
            let left = arrives && *evidence == Evidence::ConfirmedEmpty;
            left.then(|| (agent.id.clone(), Ongoing::new(node)))
        });
        Self { moves: moved.collect(), ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.moves.is_empty()
    }

    pub(super) fn add_evicted(&mut self, state: &State, observed: &Observed, evict: &EvictAgents) {
        for agent in evict.agents.iter().filter_map(|eviction| state.agent(&eviction.agent)) {
            let Some(placement) = &agent.placement else { continue };
            let was_failing: bool = evict.cause == Cause::Drain
                && matches!(observed.state(state, agent), Seen::Unready | Seen::BackingOff);
            let ongoing = Ongoing { was_failing, ..Ongoing::new(placement.node) };
            self.moves.insert(agent.id.clone(), ongoing);
        }
    }

    /// Adds the agents that others, such as an operator, asked to leave.
    pub(super) fn add_leaving(&mut self, state: &State) {
        for agent in state.on_the_move() {
            let Some(placement) = &agent.placement else { continue };
            self.moves.entry(agent.id.clone()).or_insert_with(|| Ongoing::new(placement.node));
        }
    }

    /// Counts the agents that left each node and are not up elsewhere yet.
    ///
    /// Forgets the agents that have arrived, but keeps those that have not left yet.
    pub(super) fn arriving(&mut self, state: &State, observed: &Observed) -> Arriving {
        let mut arriving = Arriving::new();
        // The leader's own pauses do not show that starts queue up. If they counted, no move of a
        // large cluster would be quick, and its drain would keep the first pace.
        let quick_max: Duration = QUICK + self.stretch * PAUSES_PER_MOVE;
        self.quick.retain(|(ended, ..)| ended.elapsed() < quick_max);
        self.moves.retain(|id, Ongoing { from, since, was_failing }| {
            let agent = state.agent(id).filter(|_| since.elapsed() < ARRIVING_MAX);
            let Some(agent) = agent else { return false };
            if agent.placement.as_ref().is_some_and(|it| it.evicting) {
                return true;
            }
            let seen: Seen = observed.state(state, agent);
            let is_elsewhere: bool = agent.placement.as_ref().is_some_and(|it| it.node != *from);
            let has_arrived: bool = is_elsewhere && matches!(seen, Seen::Ready | Seen::Stopped);
            if has_arrived && since.elapsed() <= quick_max {
                self.quick.push((Instant::now(), *from, id.clone()));
            }
            let is_underway: bool = !is_up(seen) && !*was_failing;
            if is_underway {
                *arriving.entry(*from).or_default() += 1;
            }
            is_underway
        });
        arriving
    }

    /// Returns the agents that have just moved quickly from some nodes, each after its node.
    pub(super) fn quick_from(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, AgentId)> {
        let of_nodes = self.quick.iter().filter(|(_, from, _)| nodes.contains(from));
        of_nodes.map(|(_, from, id)| (*from, id.clone())).collect()
    }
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fleet_core::{
        Command, Desired, InitCluster, NodeAddress, NodeStatus, Operation, Placement, Record,
        SetSchedulable, apply,
    };
    use fleet_types::{Generation, LeaseProfile, PortBlock, Timestamp};

    use super::*;
    use crate::test_records::{NODE, agent, state};

    #[test]
    fn the_pauses_of_a_large_cluster_make_no_move_slow() {
        let block = PortBlock { base: 10_240, size: 1 };
        let placement = Some(Placement::new(NODE, block, Evidence::ConfirmedEmpty, Timestamp(1)));
        let arrived = Agent { placement, pending: None, desired: Desired::Stopped, ..agent(0) };
        let state = State::restore(state().records().chain([Record::Agent(Box::new(arrived))]));
        let observed = Observed::default();
        observed.end_first_report(NODE, |_| true);
        let is_quick = |took_s, stretch_s| {
            let since = Instant::now() - Duration::from_secs(took_s);
            let moves = [(agent(0).id, Ongoing { since, ..Ongoing::new(NodeId(2)) })].into();
            let stretch = Duration::from_secs(stretch_s);
            let mut moved = OngoingMoves { moves, stretch, ..OngoingMoves::default() };
            moved.arriving(&state, &observed);
            !moved.quick_from(&[NodeId(2)].into()).is_empty()
        };
        assert!(is_quick(1, 0) && !is_quick(7, 0));
        assert!(is_quick(7, 2) && !is_quick(14, 2));
    }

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
                if_ids: Vec::new(),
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
        let found: Vec<String> = moved.moves.keys().map(|id| id.agent.to_string()).collect();
        assert_eq!(found, ["a1", "a5", "a7"]);
        let arriving = moved.arriving(&state, &observed);
        assert_eq!(arriving, Arriving::from([(node, 2)]), "one has not left yet");
        let mut seen = OngoingMoves::default();
        seen.add_leaving(&state);
        let leaving: Vec<_> = state.on_the_move().map(|agent| &agent.id).collect();
        assert_eq!(seen.moves.keys().collect::<Vec<_>>(), leaving);
        assert_eq!((leaving.len(), count_moving(&state, &observed)), (1, 2));
    }
}
