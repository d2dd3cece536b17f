//! The distribution of agents follows every change of agents and of labels.

use fleet_types::Resources;

use crate::{
    tests::fixtures::{
        Ask, PLAIN, Size, asking, cluster, command, create, delete, fleet, register, sized,
    },
    *,
};

/// Covers nodes of the rack that accept no agents, a node that changes its rack, a fleet that is no
/// longer spread, and a cluster with few racks.
#[test]
fn agents_count_under_the_present_labels_of_their_node() {
    let size = |rack| Size { ports: 199, memory_gib: 4, rack, version: 1 };
    let (mut state, nodes) = cluster(&[0, 0, 0, 1, 2, 3].map(size));
    let mut spread = asking(Ask { spread: Some("rack"), ..PLAIN });
    // The agents request nothing but ports, which stay taken when an agent leaves, so that a move
    // changes no other capacity.
    spread.wants.requests = Resources::default();
    let agents = [(0, &spread), (0, &spread), (1, &asking(PLAIN)), (1, &spread)];
    let placed = |state: &mut State, first: u64, on: &[(usize, &AgentSpec)]| {
        for (index, (on, spec)) in (first..).zip(on) {
            let (name, to, spec) = (format!("a{index}"), Some(nodes[*on]), (*spec).clone());
            create(state, index, fleet(0), &name, to, spec, Admission::Unchecked).unwrap();
        }
    };
    let same = |state: &mut State| {
        state.take_changed();
        State::restore(state.records()) == *state
    };
    let schedule = |state: &mut State, node, schedulable| {
        let set = SetSchedulable { node, schedulable, drain: None };
        apply(state, 2_010, &command(Operation::SetSchedulable(set))).unwrap();
    };
    placed(&mut state, 2_000, &agents);
    for (schedulable, racks) in [(Schedulable::Cordoned, 3), (Schedulable::Open, 4)] {
        schedule(&mut state, nodes[5], schedulable);
        assert!(same(&mut state), "{racks} racks");
    }
    schedule(&mut state, nodes[0], Schedulable::Cordoned);
    delete(&mut state, 0);
    assert!(same(&mut state), "an agent left a node that takes none");
    for (node, rack) in [(nodes[0], 1), (nodes[1], 1), (nodes[1], 0)] {
        register(&mut state, node, sized(size(rack)));
        assert!(same(&mut state), "{node} is in rack {rack}");
    }
    for agent in [0, 1] {
        delete(&mut state, agent);
        assert!(same(&mut state), "the other that is spread, and the last");
    }
    placed(&mut state, 2_020, &agents[..1]);
    assert!(same(&mut state), "one is spread beside another");
}

/// Agents of the fleet come and go on nodes that do not match the new agent but share a label value
/// with matching nodes, while these nodes are open and while they are closed.
#[test]
fn agents_on_ineligible_nodes_count_under_a_value_too() {
    let size = |n: u16| {
        let (ports, memory_gib) = (300 + n / 2, u64::from(n % 2) + 1);
        Size { ports, memory_gib, rack: 0, version: 1 }
    };
    let (mut state, nodes) = cluster(&(0..12).map(size).collect::<Vec<_>>());
    let spread = asking(Ask { disk: true, spread: Some("host"), ..PLAIN });
    let agents = [("y", 1, &spread), ("z", 3, &spread), ("a", 0, &asking(PLAIN))];
    let place = |state: &mut State, (name, on, spec): (&str, usize, &AgentSpec)| {
        let (to, spec) = (Some(nodes[on]), spec.clone());
        create(state, 2_000, fleet(0), name, to, spec, Admission::Unchecked).unwrap();
    };
    let same = |state: &mut State| {
        state.take_changed();
        State::restore(state.records()) == *state
    };
    for agent in agents {
        place(&mut state, agent);
        assert!(same(&mut state), "{} came", agent.0);
    }
    delete(&mut state, 0);
    assert!(same(&mut state), "it left");
    place(&mut state, agents[2]);
    let set = SetSchedulable { node: nodes[0], schedulable: Schedulable::Cordoned, drain: None };
    apply(&mut state, 2_001, &command(Operation::SetSchedulable(set))).unwrap();
    delete(&mut state, 0);
    assert!(same(&mut state), "it left a node that takes none");
}
