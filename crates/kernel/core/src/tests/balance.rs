//! Agents and copies spread after losses and returns, and then come to rest.

use std::collections::BTreeMap;

use fleet_types::{AgentId, NodeId, Owner};
use proptest::prelude::*;

use crate::{
    scheduler::{
        explain,
        failover::{self, KnownAt},
        homes::{Homes, KnownHome},
        keepers,
        planner::Planner,
        rebalance::{self, Arriving, Progress},
    },
    tests::fixtures::{
        Ask, NOW, PLAIN, Size, asking, cluster, command, create, fleet, register, stopped,
    },
    *,
};

/// An agent of 256 MiB, which is weighed instead of counted.
const LARGE: Ask = Ask { memory: 1, ..PLAIN };

/// A cluster with the keepers that its leader has in memory.
struct World {
    state: State,
    nodes: Vec<NodeId>,
    keepers: BTreeMap<AgentId, NodeId>,
}

impl World {
    fn new(memory_gib: &[u64]) -> Self {
        let size = |(gib, rack): (&u64, u8)| Size {
            ports: 1_999,
            memory_gib: *gib,
            rack: rack % 3,
            version: 1,
        };
        let (state, nodes) = cluster(&memory_gib.iter().zip(0..).map(size).collect::<Vec<_>>());
        Self { state, nodes, keepers: BTreeMap::new() }
    }

    /// Creates a group on a given node, or else on the nodes that the planner chooses.
    fn add_group(&mut self, members: usize, ask: Ask, on: Option<usize>) {
        let group = self.state.agents().len();
        for member in 1..=members {
            let name = format!("g{group}-{member}");
            let fleet = fleet(ask.fleet);
            let spec = asking(ask);
            let planned =
                Planner::new(&self.state).choose_new(&fleet, &[(&name.parse().unwrap(), &spec)]);
            let node = on.map(|at| self.nodes[at % self.nodes.len()]).or(planned[0]);
            create(&mut self.state, 2_000, fleet, &name, node, spec, Admission::Unchecked).unwrap();
        }
    }

    fn node_of(&self, id: &AgentId) -> Option<NodeId> {
        Some(self.state.agents()[id].placement.as_ref()?.node)
    }

    fn choose_keepers(&mut self) {
        let mut keepers = std::mem::take(&mut self.keepers);
        keepers.retain(|id, keeper| {
            self.node_of(id).is_some_and(|node| node != *keeper)
                && accepts_agents(&self.state.nodes()[keeper])
        });
        for node in &self.nodes {
            keepers.extend(failover::new_keepers(&self.state, *node, &keepers));
        }
        self.keepers = keepers;
    }

    /// Loses a node, compares the failover with its prediction, and brings the node back.
    fn fail_and_return(&mut self, at: usize) {
        self.choose_keepers();
        let Node { id: node, epoch, report, .. } = self.state.nodes()[&self.nodes[at]].clone();
        let mut homes = Homes { is_complete: true, ..Homes::default() };
        for (id, keeper) in &self.keepers {
            let generation = self.state.agents()[id].generation;
            let copy = KnownHome {
                round: (0, 0),
                acknowledged: (0, 0),
                is_behind: false,
                node: *keeper,
                owner: Owner::Present,
                generation,
                is_copy: true,
                is_final: false,
                current: NOW,
            };
            homes.known.insert(id.clone(), vec![copy]);
        }
        let predicted = explain::loss(&self.state, node, &homes, |_| NOW);
        let evidence = Evidence::LeaseExpired { waited_ms: 1 };
        let known = Some(KnownAt { homes: &homes, left: NOW });
        let strict = fleet_types::AgentClass::Strict;
        let fence = failover::fence(&self.state, node, epoch, evidence, strict, 0, known);
        let is_paused = fence.paused;
        apply(&mut self.state, 3_000, &command(Operation::FenceNode(fence))).unwrap();
        assert!(is_paused || predicted.iter().all(|loss| loss.to == self.node_of(&loss.agent)));
        self.choose_keepers();
        register(&mut self.state, node, report.unwrap());
    }

    /// Moves agents and then copies as the leader does. Returns the number of moves.
    fn settle(&mut self) -> usize {
        let moves_max = 4 * self.state.agents().len();
        let mut moves = 0;
        let mut progress = Progress::default();
        loop {
            if let Some(evict) = rebalance::automatic(&self.state, &Arriving::new(), &progress) {
                apply(&mut self.state, 3_001, &command(Operation::EvictAgents(evict))).unwrap();
                progress.has_begun = true;
            }
            // One agent arrives, so the next plan sees the other move under way.
            let Some(agent) = self.state.on_the_move().next().cloned() else { break };
            stopped(&mut self.state, &agent.id, agent.placement.unwrap().next);
            moves += 1;
            assert!(moves <= moves_max, "the agents do not come to rest");
        }
        self.choose_keepers();
        loop {
            let planned = keepers::moves(&self.state, &self.keepers, 4, |_, _| true);
            if planned.is_empty() {
                return moves;
            }
            moves += planned.len();
            assert!(moves <= moves_max, "the copies do not come to rest");
            assert!(planned.iter().all(|it| self.node_of(&it.agent) != Some(it.to)));
            self.keepers.extend(planned.into_iter().map(|it| (it.agent, it.to)));
        }
    }

    /// Returns the number of agents on each node whose names begin with `prefix`.
    fn agents(&self, prefix: &str) -> Vec<usize> {
        let is_named = |id: &&AgentId| id.agent.as_str().starts_with(prefix);
        self.nodes.iter().map(|node| self.state.placed_on(*node).filter(is_named).count()).collect()
    }

    fn copies(&self) -> Vec<usize> {
        self.nodes
            .iter()
            .map(|node| self.keepers.values().filter(|it| *it == node).count())
            .collect()
    }
}

#[test]
fn agents_and_copies_spread_again_after_two_failures() {
    for ask in [PLAIN, LARGE] {
        for (groups, members) in [(10, 3), (30, 1), (15, 2), (1, 30), (100, 3)] {
            let mut world = World::new(&[128, 127, 128]);
            (0..groups).for_each(|_| world.add_group(members, ask, None));
            world.fail_and_return(2);
            world.fail_and_return(1);
            let all = groups * members;
            assert_eq!(world.agents(""), [all, 0, 0]);
            world.settle();
            let counts = [world.agents(""), world.copies()].concat();
            assert!(counts.iter().all(|it| it.abs_diff(all / 3) <= all / 15), "{counts:?}");
            assert!(members > 3 || world.agents("g0-").iter().all(|count| *count <= 1));
            world.fail_and_return(0);
            let after = world.agents("");
            assert!(after[1].abs_diff(after[2]) <= all / 7, "the next loss gives {after:?}");
        }
    }
}

#[test]
fn a_tiny_node_gets_a_tiny_share() {
    for ask in [PLAIN, LARGE] {
        for first_node in [None, Some(0)] {
            let mut world = World::new(&[8, 8, 1]);
            (0..10).for_each(|_| world.add_group(3, ask, first_node));
            world.choose_keepers();
            assert!(world.agents("")[2] <= 2 && world.copies()[2] <= 4, "{:?}", world.copies());
            world.settle();
            let agents = world.agents("");
            assert!(
                agents[0].abs_diff(agents[1]) <= 1 && (1..=2).contains(&agents[2]),
                "{agents:?}"
            );
            assert!(world.copies()[2] <= 4, "{:?}", world.copies());
        }
    }
}

#[test]
fn groups_part_although_the_nodes_are_even() {
    let mut world = World::new(&[24; 3]);
    (0..3).for_each(|node| world.add_group(3, LARGE, Some(node)));
    world.settle();
    assert_eq!(["g0-", "g3-", "g6-"].map(|group| world.agents(group)), [[1, 1, 1]; 3]);
}

#[test]
fn a_new_group_does_not_gather_on_the_emptiest_node() {
    let mut world = World::new(&[24; 3]);
    (0..2).for_each(|node| world.add_group(5, LARGE, Some(node)));
    world.add_group(3, LARGE, None);
    assert_eq!(world.agents("g10-"), [1, 1, 1]);
}

#[test]
fn the_copies_of_lone_agents_spread_over_many_nodes() {
    let mut world = World::new(&[24; 12]);
    (0..12).for_each(|_| world.add_group(1, LARGE, None));
    world.settle();
    assert!(world.copies().iter().all(|count| *count <= 2), "{:?}", world.copies());
}

fn ask() -> impl Strategy<Value = Ask> {
    let rarely = || proptest::bool::weighted(0.1);
    (0_u8..2, 0_u32..6, 0_u64..3, rarely(), rarely(), rarely()).prop_map(
        |(fleet, order, memory, disk, distinct, is_spread)| Ask {
            fleet,
            order,
            memory,
            disk,
            distinct,
            spread: is_spread.then_some("rack"),
            ..PLAIN
        },
    )
}

proptest! {
    #[test]
    fn balance_always_comes_to_rest(
        memory_gib in proptest::collection::vec(1_u64..20, 2..7),
        groups in proptest::collection::vec((1_usize..7, ask(), any::<Option<usize>>()), 1..12),
        failures in proptest::collection::vec(any::<usize>(), 0..3),
    ) {
        let mut world = World::new(&memory_gib);
        groups.into_iter().for_each(|(members, ask, on)| world.add_group(members, ask, on));
        failures.into_iter().for_each(|at| world.fail_and_return(at % memory_gib.len()));
        world.settle();
        prop_assert_eq!(world.settle(), 0, "a new leader goes on moving");
        prop_assert_eq!(audit(&world.state), vec![]);
    }
}
