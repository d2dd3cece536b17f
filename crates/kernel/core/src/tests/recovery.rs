//! A cluster that lost its majority continues without running an agent twice.

use fleet_types::{AgentClass, AgentId, Generation, NodeId, Revision, Timestamp};

use crate::{
    scheduler::{
        homes::{Homes, KnownHome},
        pending,
    },
    state::recovery::{Circumstances, LEAP, recovered},
    tests::fixtures::{NOW, PLAIN, Size, asking, cluster, command, create, fleet, register, sized},
    *,
};

const SIZE: Size = Size { ports: 400, memory_gib: 8, rack: 1, version: 1 };

fn id(name: &str) -> AgentId {
    AgentId { fleet: fleet(0), agent: name.parse().unwrap() }
}

/// Returns a cluster of four nodes with an agent of each class on the last node, after the recovery
/// from the loss of the second and the third node.
fn after_loss() -> (State, Vec<NodeId>) {
    let (mut state, nodes) = cluster(&[SIZE; 4]);
    for (name, class) in ["strict", "sticky", "pinned"].into_iter().zip(AgentClass::ALL) {
        let spec = AgentSpec { class, ..asking(PLAIN) };
        let (to, admission) = (Some(nodes[3]), Admission::Overcommit);
        create(&mut state, 1_300, fleet(0), name, to, spec, admission).unwrap();
    }
    let lost = [(nodes[1], Timestamp(900)), (nodes[2], Timestamp(900))].into();
    let how = Circumstances { lost, at: NOW, revision: Revision(5_000 + LEAP), new_voter: None };
    let state = recovered(&state, &how);
    assert_eq!(audit(&state), vec![]);
    (state, nodes)
}

/// Places the waiting agents, and returns the names of all agents with a node.
fn place(state: &mut State, homes: Option<&Homes>) -> Vec<String> {
    let place = pending::place(state, homes, 10, false);
    apply(state, 3_000_000, &command(Operation::PlaceAgents(place))).unwrap();
    assert_eq!(audit(state), vec![]);
    let placed = state.agents().values().filter(|agent| agent.placement.is_some());
    placed.map(|agent| agent.id.agent.to_string()).collect()
}

/// Fences a node once agents up to a class must have ended.
fn fence(state: &mut State, node: NodeId, reach: AgentClass, evidence: Evidence) {
    let (moves, homes) = (Vec::new(), HomePlan::default());
    let epoch = state.nodes()[&node].epoch;
    let fence =
        FenceNode { node, epoch, evidence, moves, paused: false, reach, homes, left: Timestamp(0) };
    apply(state, 3_000_001, &command(Operation::FenceNode(fence))).unwrap();
}

#[test]
fn no_agent_starts_before_every_node_has_come_back() {
    let (mut state, nodes) = after_loss();
    assert_eq!(state.nodes().keys().copied().collect::<Vec<_>>(), [nodes[0], nodes[3]]);
    register(&mut state, nodes[0], sized(SIZE));
    assert_eq!(place(&mut state, None), [""; 0]);
    let spec = asking(PLAIN);
    create(&mut state, 3_000_000, fleet(0), "new", Some(nodes[0]), spec, Admission::Overcommit)
        .unwrap();
    let new = state.agent(&id("new")).unwrap();
    assert_eq!(new.pending, Some(PendingReason::NodesAwaited), "it may have existed before");
    let remove = RemoveNode { node: nodes[3] };
    let removed = apply(&mut state, 3_000_000, &command(Operation::RemoveNode(remove)));
    assert_eq!(removed, Err(Rejection::NodeMayRun(nodes[3])));

    register(&mut state, nodes[3], sized(SIZE));
    assert_eq!(place(&mut state, None), ["new", "pinned", "sticky", "strict"]);
}

#[test]
fn agents_of_a_silent_node_start_when_their_time_there_is_over() {
    let (mut state, nodes) = after_loss();
    register(&mut state, nodes[0], sized(SIZE));
    let expired = Evidence::LeaseExpired { waited_ms: 4_000_000 };
    fence(&mut state, nodes[3], AgentClass::Sticky, expired);
    assert_eq!(place(&mut state, None), ["sticky", "strict"]);
    fence(&mut state, nodes[3], AgentClass::Pinned, Evidence::Asserted { by: String::new() });
    assert_eq!(place(&mut state, None), ["pinned", "sticky", "strict"]);
}

#[test]
fn numbers_that_may_be_in_use_are_not_given_out_again() {
    let (before, _) = cluster(&[SIZE; 4]);
    let (state, nodes) = after_loss();
    let leapt = |now: u64, before: u64| assert!(now >= before + LEAP, "{now}, {before}");
    leapt(state.nodes()[&nodes[3]].epoch.0, before.nodes()[&nodes[3]].epoch.0);
    let uid = |state: &State| u64::from(state.cluster().unwrap().next_uid);
    leapt(uid(&state), uid(&before));
    leapt(state.agent(&id("strict")).unwrap().generation.0, 1);
}

#[test]
fn an_agent_continues_with_the_home_that_the_state_does_not_know_of() {
    let (mut state, nodes) = after_loss();
    for node in [nodes[0], nodes[3]] {
        register(&mut state, node, sized(SIZE));
    }
    let known = |node, generation| KnownHome {
        round: (0, 0),
        acknowledged: (0, 0),
        is_behind: false,
        owner: fleet_types::Owner::Present,
        node,
        generation: Generation(generation),
        is_copy: false,
        is_final: false,
        current: NOW,
    };
    // The lost voters had moved the agent.
    let known = [(id("strict"), vec![known(nodes[3], 1), known(nodes[0], 2)])];
    let mut homes = Homes { known: known.into(), ..Homes::default() };
    assert!(!place(&mut state, Some(&homes)).contains(&"strict".to_owned()));
    homes.is_complete = true;
    place(&mut state, Some(&homes));
    let placement = state.agent(&id("strict")).unwrap().placement.clone().unwrap();
    assert_eq!((placement.node, placement.home), (nodes[0], None));
}

#[test]
fn an_agent_whose_home_is_not_restored_waits_even_if_it_is_young() {
    let (mut state, nodes) = cluster(&[SIZE; 2]);
    for name in ["failed", "sound"] {
        let (to, admission) = (Some(nodes[1]), Admission::Overcommit);
        create(&mut state, 1_300, fleet(0), name, to, asking(PLAIN), admission).unwrap();
    }
    let lost = [(nodes[1], NOW)].into();
    let how = Circumstances { lost, at: NOW, revision: Revision(5_000 + LEAP), new_voter: None };
    let mut state = recovered(&state, &how);
    state.accept_restored_homes(&how, &[id("failed")].into());
    register(&mut state, nodes[0], sized(SIZE));
    let homes = Homes { is_complete: true, ..Homes::default() };
    assert_eq!(place(&mut state, Some(&homes)), ["sound"]);
    let accept = Operation::AcceptHome(AcceptHome { agent: id("failed") });
    apply(&mut state, 3_000_000, &command(accept)).unwrap();
    assert_eq!(place(&mut state, Some(&homes)), ["failed", "sound"]);
}
