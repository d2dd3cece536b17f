//! Small agents are spread evenly, whatever else fills the nodes.

use fleet_types::{AgentClass, NodeId};

use crate::{
    scheduler::{failover, planner::Planner, rebalance},
    tests::{
        fixtures::{Ask, PLAIN, Size, asking, cluster, fleet, lose},
        rebalance::{add, settle},
    },
    *,
};

/// A node with 2,000 ports and as many cores.
const SIZE: Size = Size { ports: 1_999, memory_gib: 64, rack: 0, version: 1 };

/// Number of the first small agent. Agents that fill nodes have lower numbers.
const FIRST_SMALL: usize = 100;

/// Returns three nodes with these large agents, each on its given node.
fn with_large(asks: &[(usize, Ask)]) -> (State, Vec<NodeId>) {
    let (mut state, nodes) = cluster(&[SIZE; 3]);
    for (n, (node, ask)) in asks.iter().enumerate() {
        add(&mut state, n, *ask, Some(nodes[*node]));
    }
    (state, nodes)
}

/// Returns three nodes with one large agent each, about equally loaded, and with these numbers of
/// small agents.
fn with_small(counts: [usize; 3]) -> (State, Vec<NodeId>) {
    let large = |node: usize| (node, Ask { memory: 100 + node as u64, ..PLAIN });
    let (mut state, nodes) = with_large(&[0, 1, 2].map(large));
    let places = counts.iter().zip(&nodes).flat_map(|(count, node)| vec![*node; *count]);
    for (n, node) in places.enumerate() {
        add(&mut state, FIRST_SMALL + n, PLAIN, Some(node));
    }
    (state, nodes)
}

fn small_agents(state: &State, nodes: &[NodeId]) -> Vec<u32> {
    nodes.iter().map(|node| state.room(*node).unwrap().small_agents()).collect()
}

/// Places small agents one by one, as separate calls would.
fn place(state: &mut State, count: usize) {
    for n in 0..count {
        let to = Planner::new(state).choose(&fleet(0), &asking(PLAIN));
        add(state, FIRST_SMALL + n, PLAIN, to);
    }
}

#[test]
fn forty_small_agents_are_spread_evenly() {
    let memory = |node, memory| (node, Ask { memory, ..PLAIN });
    let ports = |node, order| (node, Ask { order, ..PLAIN });
    let mixes: [&[(usize, Ask)]; 6] = [
        &[],
        &[memory(0, 4), memory(1, 4), memory(2, 4)],
        &[memory(0, 200), memory(1, 100)],
        &[memory(1, 250), ports(0, 9)],
        &[ports(0, 7), ports(1, 7)],
        &[ports(2, 9), memory(2, 250)],
    ];
    for mix in mixes {
        let (mut state, nodes) = with_large(mix);
        let mut planner = Planner::new(&state);
        let mut at_once = [0; 3];
        for _ in 0..40 {
            let to = planner.choose(&fleet(0), &asking(PLAIN)).unwrap();
            at_once[nodes.iter().position(|node| *node == to).unwrap()] += 1;
        }
        at_once.sort_unstable();
        assert_eq!(at_once, [13, 13, 14], "in one plan, {mix:?}");
        place(&mut state, 40);
        let mut one_by_one = small_agents(&state, &nodes);
        one_by_one.sort_unstable();
        assert_eq!(one_by_one, [13, 13, 14], "{mix:?}");
    }
}

#[test]
fn the_second_share_breaks_ties_between_loads() {
    let memory = |node| (node, Ask { memory: 100, ..PLAIN });
    let ports = |node, order| (node, Ask { order, ..PLAIN });
    let (state, nodes) = with_large(&[memory(0), memory(1), memory(2), ports(0, 8), ports(2, 7)]);
    let large = asking(Ask { memory: 100, ..PLAIN });
    assert_eq!(Planner::new(&state).choose(&fleet(0), &large), Some(nodes[1]));
}

#[test]
fn a_loss_spreads_small_agents_over_the_remaining_nodes() {
    let (mut state, nodes) = with_small([40, 6, 2]);
    let moves = failover::replacements(&state, nodes[0], AgentClass::Strict);
    let to = |node| moves.iter().filter(|(_, to)| *to == node).count();
    assert_eq!((to(nodes[1]), to(nodes[2])), (19, 22), "and the large agent");
    lose(&mut state, nodes[0]);
    assert_eq!(small_agents(&state, &nodes), [0, 24, 24]);
}

#[test]
fn many_small_agents_on_a_node_are_worth_a_move() {
    let (mut state, nodes) = with_small([43, 3, 2]);
    assert_eq!(rebalance::small_imbalance(&state), 41);
    let plan = rebalance::plan(&state, 100);
    assert!(plan.moves.len() >= 26 && plan.small_imbalance <= 1, "{plan:?}");
    assert!(plan.moves.iter().all(|it| it.from == nodes[0]), "{plan:?}");
    settle(&mut state).unwrap();
    let left = small_agents(&state, &nodes);
    assert!(left.iter().max().unwrap() - left.iter().min().unwrap() <= 2, "{left:?}");
}

#[test]
fn two_small_agents_more_are_not_worth_a_move() {
    for counts in [[2, 0, 0], [5, 4, 3], [14, 13, 12], [40, 38, 42]] {
        let (state, _) = with_small(counts);
        assert_eq!(rebalance::moves(&state, 10), vec![], "{counts:?}");
    }
}
