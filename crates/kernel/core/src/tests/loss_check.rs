//! New agents are refused if the loss of a node would leave more agents without a place.

use fleet_types::{AgentClass, NodeId};

use crate::{
    commands::{Admission, AgentDraft, Operation, SetSchedulable, apply},
    model::{AgentSpec, Desired, NodeReport, Schedulable},
    rejection::Rejection,
    scheduler::{loss_check::LossCheck, planner::Planner},
    state::{State, headroom::headroom},
    tests::fixtures::{Ask, PLAIN, Size, asking, cluster, command, create, fleet, register, sized},
};

const GIB: u64 = 4;

/// Creates agents of the first fleet in one call, each on its node.
fn admit(state: &State, agents: &[(AgentSpec, NodeId)]) -> Result<(), Rejection> {
    let drafts: Vec<_> = agents
        .iter()
        .zip(0..)
        .map(|((spec, node), n)| AgentDraft {
            name: format!("new{n}").parse().unwrap(),
            spec: spec.clone(),
            desired: Desired::Stopped,
            node: Some(*node),
        })
        .collect();
    let to = fleet(0);
    LossCheck::new(state).admit(drafts.iter().map(|draft| (&to, draft)), Admission::SurviveLoss)
}

fn put(state: &mut State, name: &str, spec: &AgentSpec, node: NodeId) {
    create(state, 2_000, fleet(0), name, Some(node), spec.clone(), Admission::Unchecked).unwrap();
}

/// If an operator closed all other nodes, agents have nowhere to go. A cluster with a single node
/// has no loss to prepare for.
#[test]
fn the_only_open_node_is_the_largest() {
    let size = Size { ports: 399, memory_gib: 8, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size; 2]);
    let set = SetSchedulable { node: nodes[1], schedulable: Schedulable::Cordoned, drain: None };
    apply(&mut state, 2_000, &command(Operation::SetSchedulable(set))).unwrap();
    let strict = asking(PLAIN);
    let pinned = AgentSpec { class: AgentClass::Pinned, ..strict.clone() };
    let refused = admit(&state, &[(strict.clone(), nodes[0])]).unwrap_err();
    assert_eq!(refused.reason(), "N_MINUS_ONE_VIOLATION");
    assert!(headroom(&state).all(|room| room.has == 0) && headroom(&state).next().is_some());
    assert_eq!(admit(&state, &[(pinned, nodes[0])]), Ok(()), "it goes nowhere");
    let mut full = state.clone();
    for n in 0..8 {
        put(&mut full, &format!("a{n}"), &asking(Ask { memory: GIB, ..PLAIN }), nodes[0]);
    }
    let waits = asking(Ask { memory: GIB, ..PLAIN });
    assert!(admit(&full, &[(waits, nodes[0])]).is_err(), "it would be placed once there is room");

    let (alone, nodes) = cluster(&[size]);
    assert_eq!(admit(&alone, &[(strict, nodes[0])]), Ok(()));
    assert_eq!(headroom(&alone).next(), None);
}

/// Most slots are on nodes where the anti-affine agent, or its whole kind, cannot run.
#[test]
fn slots_count_only_for_matching_agents() {
    let size = |rack| Size { ports: 399, memory_gib: 8, rack, version: 1 };
    let (mut state, nodes) = cluster(&[size(0), size(1), size(0)]);
    for n in 0..8 {
        put(&mut state, &format!("a{n}"), &asking(Ask { memory: GIB, ..PLAIN }), nodes[2]);
    }
    let distinct = asking(Ask { memory: GIB, distinct: true, ..PLAIN });
    let racked = asking(Ask { memory: GIB, rack: Some(0), ..PLAIN });
    for (spec, node) in [(distinct, 1), (racked, 0)] {
        let mut with = state.clone();
        put(&mut with, "a", &spec, nodes[0]);
        let refused = admit(&with, &[(spec, nodes[node])]).unwrap_err();
        assert_eq!(refused.reason(), "N_MINUS_ONE_VIOLATION");
    }
}

/// After the loss of a node, an agent may lack another node with its label or without an agent of
/// its fleet. The check sees that even if other nodes have so many agents that no more losses are
/// planned.
#[test]
fn an_agent_needs_a_second_matching_node() {
    let size = |rack| Size { ports: 4_000, memory_gib: 8, rack, version: 1 };
    let (mut state, nodes) = cluster(&[size(0), size(0), size(1)]);
    for n in 0..1_100 {
        put(&mut state, &format!("a{n}"), &asking(PLAIN), nodes[n % 2]);
    }
    let racked = asking(Ask { rack: Some(1), ..PLAIN });
    let pinned = AgentSpec { class: AgentClass::Pinned, ..racked.clone() };
    let refused = admit(&state, &[(racked, nodes[2])]).unwrap_err();
    assert_eq!(refused.reason(), "N_MINUS_ONE_VIOLATION");
    assert_eq!(admit(&state, &[(pinned, nodes[2])]), Ok(()));
    let distinct = asking(Ask { distinct: true, ..PLAIN });
    let fleet = [0, 1, 2].map(|n| (distinct.clone(), nodes[n]));
    assert_eq!(admit(&state, &fleet[..2]), Ok(()));
    let refused = admit(&state, &fleet).unwrap_err();
    assert_eq!(refused.reason(), "N_MINUS_ONE_VIOLATION");
    assert!(refused.to_string().contains("--distinct-nodes"), "{refused}");

    let (state, nodes) = cluster(&[size(0), size(0), size(0), size(1), size(1)]);
    let distinct = |rack| asking(Ask { distinct: true, rack: Some(rack), ..PLAIN });
    let fleet = [(distinct(0), nodes[0]), (distinct(0), nodes[1]), (distinct(1), nodes[3])];
    assert_eq!(admit(&state, &fleet), Ok(()), "those of another rack are in nobody's way");
}

/// An anti-affine agent matches two nodes, and the first agent of its call takes one of them. The
/// loss of that node leaves nobody out, because the first agent matches a third node.
#[test]
fn only_the_loss_of_its_own_node_leaves_an_agent_without_a_second_node() {
    let size = |rack| Size { ports: 399, memory_gib: 8, rack, version: 1 };
    let anywhere = asking(Ask { memory: GIB, distinct: true, ..PLAIN });
    let racked = asking(Ask { memory: GIB, distinct: true, rack: Some(0), ..PLAIN });
    let admit_both = |state: &State, nodes: &[NodeId]| {
        admit(state, &[(anywhere.clone(), nodes[0]), (racked.clone(), nodes[1])])
    };

    let smaller = |rack| Size { ports: 199, memory_gib: 4, ..size(rack) };
    let (state, nodes) = cluster(&[size(0), smaller(0), smaller(1)]);
    assert_eq!(admit_both(&state, &nodes), Ok(()), "only the largest node counts");

    let (state, nodes) = cluster(&[size(0), size(0), size(1)]);
    let (agent, lost) = ("f0/new1".parse().unwrap(), state.nodes()[&nodes[1]].name.clone());
    let refusal = Rejection::NoPlaceAfterLoss { agent, lost, anti_affine: true };
    assert_eq!(admit_both(&state, &nodes), Err(refusal));
}

/// Two agents of a fleet are anti-affine, and another agent takes the last slot on a node without
/// them.
#[test]
fn the_last_slot_for_an_anti_affine_agent_is_kept() {
    let size = Size { ports: 399, memory_gib: 8, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size; 3]);
    let plain = asking(Ask { memory: GIB, ..PLAIN });
    let distinct = asking(Ask { memory: GIB, distinct: true, ..PLAIN });
    put(&mut state, "a", &distinct, nodes[0]);
    put(&mut state, "b", &distinct, nodes[1]);
    for n in 0..7 {
        put(&mut state, &format!("c{n}"), &plain, nodes[2]);
    }
    let refused = admit(&state, &[(plain.clone(), nodes[2])]).unwrap_err();
    assert_eq!(refused.reason(), "N_MINUS_ONE_VIOLATION");
    assert_eq!(admit(&state, &[(plain, nodes[0])]), Ok(()));
}

/// Three anti-affine agents on three nodes have no further node, however they are created.
#[test]
fn a_refusal_for_anti_affinity_names_the_option() {
    let size = Size { ports: 399, memory_gib: 8, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size; 3]);
    let distinct = asking(Ask { distinct: true, ..PLAIN });
    put(&mut state, "a", &distinct, nodes[0]);
    put(&mut state, "b", &distinct, nodes[1]);
    let crowded = |refused: Rejection| {
        assert!(
            matches!(refused, Rejection::NoPlaceAfterLoss { anti_affine: true, .. }),
            "{refused:?}"
        );
        assert!(refused.to_string().contains("--distinct-nodes"), "{refused}");
    };
    crowded(admit(&state, &[(distinct.clone(), nodes[2])]).unwrap_err());
    put(&mut state, "c", &distinct, nodes[2]);
    let (to, name) = (fleet(0), "d".parse().unwrap());
    let draft = AgentDraft { name, spec: distinct, desired: Desired::Stopped, node: None };
    let drafts = core::iter::once((&to, &draft));
    crowded(LossCheck::new(&state).admit(drafts, Admission::SurviveLoss).unwrap_err());
}

#[test]
fn a_strict_agent_needs_a_second_fit_node() {
    let size = Size { ports: 399, memory_gib: 8, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size; 4]);
    let with = |class, memory| AgentSpec { class, ..asking(Ask { memory, ..PLAIN }) };
    let sticky = |gib| with(AgentClass::Sticky, gib * GIB);
    let strict = |gib| with(AgentClass::Strict, gib * GIB);
    let unfit = |state: &mut State, nodes: &[NodeId]| {
        for node in nodes {
            register(state, *node, NodeReport { unfit: vec!["no clock".into()], ..sized(size) });
        }
    };

    let mut one_left = state.clone();
    unfit(&mut one_left, &nodes[2..]);
    for n in 0..8 {
        put(&mut one_left, &format!("a{n}"), &sticky(1), nodes[1]);
    }
    let both = [(sticky(1), nodes[0]), (strict(1), nodes[0])];
    assert_eq!(admit(&one_left, &both).unwrap_err().reason(), "N_MINUS_ONE_VIOLATION");

    // The strict agent has no other node, and the new agent has no room.
    unfit(&mut state, &nodes[1..]);
    put(&mut state, "a", &strict(4), nodes[0]);
    for (n, node) in nodes[1..].iter().enumerate() {
        put(&mut state, &format!("b{n}"), &sticky(5), *node);
    }
    let refused = admit(&state, &[(sticky(4), nodes[0])]).unwrap_err();
    assert_eq!(refused.reason(), "N_MINUS_ONE_VIOLATION");
}

#[test]
fn an_agent_that_an_entry_names_twice_counts_once() {
    let size = Size { ports: 255, memory_gib: 1, rack: 0, version: 1 };
    let (state, _) = cluster(&[size, size]);
    let (to, spec) = (fleet(0), asking(Ask { memory: 4, ..PLAIN }));
    let draft = |name: &str| {
        let (name, spec, desired) = (name.parse().unwrap(), spec.clone(), Desired::Stopped);
        let node = Planner::new(&state).choose(&to, &spec);
        AgentDraft { name, spec, desired, node }
    };
    let mut provision = LossCheck::new(&state);
    let mut admit = |draft: &AgentDraft| {
        provision.admit(core::iter::once((&to, draft)), Admission::SurviveLoss)
    };
    assert_eq!((admit(&draft("a")), admit(&draft("a"))), (Ok(()), Ok(())));
    let refused = admit(&draft("b")).unwrap_err();
    assert_eq!(refused.reason(), "N_MINUS_ONE_VIOLATION");
}

/// Other nodes are as large and have no agents.
#[test]
fn an_agent_without_a_place_after_a_loss_is_refused() {
    let size = |rack| Size { ports: 399, memory_gib: 8, rack, version: 1 };
    let (mut state, nodes) = cluster(&[size(0), size(1), size(1)]);
    let racked = asking(Ask { memory: GIB, rack: Some(0), ..PLAIN });
    for n in 0..8 {
        put(&mut state, &format!("a{n}"), &racked, nodes[0]);
    }
    let (to, name) = (fleet(0), "b".parse().unwrap());
    let draft = AgentDraft { name, spec: racked, desired: Desired::Stopped, node: None };
    let admitted =
        LossCheck::new(&state).admit(core::iter::once((&to, &draft)), Admission::SurviveLoss);
    assert_eq!(admitted.unwrap_err().reason(), "N_MINUS_ONE_VIOLATION");
}

/// Three nodes have 8 GiB each, and each agent has 4 GiB at work and 1 GiB at rest.
#[test]
fn resting_agents_need_memory_at_rest_and_swap_for_the_remainder() {
    let size = Size { ports: 399, memory_gib: 8, rack: 0, version: 1 };
    let mut resting = asking(Ask { memory: 4 * GIB, ..PLAIN });
    resting.wants.requests.resting_memory_bytes = 1 << 30;
    let admitted = |swap_gib: [u64; 3], spec: &AgentSpec| {
        let (mut state, nodes) = cluster(&[size; 3]);
        for (node, gib) in nodes.iter().zip(swap_gib) {
            register(&mut state, *node, NodeReport { swap_bytes: gib << 30, ..sized(size) });
        }
        let add = |number: &u32| {
            let name = format!("a{number}");
            let node =
                Planner::new(&state).choose_new(&fleet(0), &[(&name.parse().unwrap(), spec)])[0];
            node.is_some_and(|node| admit(&state, &[(spec.clone(), node)]).is_ok())
                && create(
                    &mut state,
                    2_000,
                    fleet(0),
                    &name,
                    node,
                    spec.clone(),
                    Admission::SurviveLoss,
                )
                .is_ok()
        };
        (0..).take_while(add).count()
    };
    assert_eq!(admitted([0; 3], &resting), 4, "without swap, the whole memory counts");
    assert_eq!(admitted([8; 3], &resting), 8, "memory and swap are full");
    assert_eq!(admitted([100; 3], &resting), 16, "the memory is full");
    assert_eq!(admitted([100, 0, 0], &resting), 4, "the only swap may be lost");
    assert_eq!(admitted([100; 3], &asking(Ask { memory: 4 * GIB, ..PLAIN })), 4);
}
