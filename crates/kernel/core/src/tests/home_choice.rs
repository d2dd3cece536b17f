//! An agent continues with its newest HOME, or says why it waits.

use fleet_types::{AgentClass, AgentId, Generation, NodeId, Owner, Timestamp};

use crate::{
    model::EventKind,
    scheduler::{
        failover::{self, KnownAt},
        homes::{Homes, KnownHome},
        pending,
    },
    tests::fixtures::{Ask, PLAIN, asking, command, create, fleet, stopped, with_nodes},
    *,
};

/// Time until which the agent ran on its first node.
const LEFT: Timestamp = Timestamp(1_000_000);

pub(super) fn id() -> AgentId {
    AgentId { fleet: fleet(0), agent: "a".parse().unwrap() }
}

/// Returns three nodes with an agent on the first one.
pub(super) fn with_agent(home: HomePolicy) -> (State, Vec<NodeId>) {
    let (mut state, nodes) = with_nodes(3);
    let (config, labels, wants) = (String::new(), Default::default(), Wants::default());
    let make = CreateFleet {
        shared: crate::model::Shared::default(),
        fleet: fleet(0),
        config,
        labels,
        wants,
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        models: crate::model::Models::default(),
        adopts: false,
    };
    apply(&mut state, 1_500, &command(Operation::CreateFleet(make))).unwrap();
    let mut spec = asking(Ask { ..PLAIN });
    spec.wants.home = home;
    create(&mut state, 1_501, fleet(0), "a", Some(nodes[0]), spec, Admission::Overcommit).unwrap();
    (state, nodes)
}

pub(super) fn copy(node: NodeId, generation: u64, behind_ms: u64) -> KnownHome {
    let current = Timestamp(LEFT.0 - behind_ms);
    let generation = Generation(generation);
    KnownHome {
        node,
        owner: Owner::Present,
        generation,
        is_copy: true,
        is_final: false,
        current,
        round: (0, 0),
        acknowledged: (0, 0),
        is_behind: false,
    }
}

pub(super) fn homes(known: Vec<KnownHome>) -> Homes {
    Homes { known: [(id(), known)].into(), is_complete: true, ..Homes::default() }
}

/// Loses the node of the agent while these HOMEs are known.
pub(super) fn lose(state: &mut State, homes: &Homes) {
    let node = state.agent(&id()).unwrap().placement.as_ref().unwrap().node;
    let epoch = state.nodes()[&node].epoch;
    let known = KnownAt { homes, left: LEFT };
    let evidence = Evidence::LeaseExpired { waited_ms: 6_000 };
    let fence = failover::fence(state, node, epoch, evidence, AgentClass::Strict, 0, Some(known));
    let fence = Command {
        at: LEFT.plus_ms(6_000),
        request: None,
        operation: Operation::FenceNode(fence),
        audit: None,
        by_admin: false,
        planned_at: None,
        if_ids: Vec::new(),
    };
    apply(state, 3_000, &fence).unwrap();
    assert_eq!(state.agent(&id()).unwrap().left, LEFT);
    assert_eq!(audit(state), vec![]);
}

pub(super) fn place(state: &mut State, homes: &Homes) {
    let place = pending::place(state, Some(homes), 10, false);
    apply(state, 3_100, &command(Operation::PlaceAgents(place))).unwrap();
}

/// Returns the agent's node, and the other node that has its HOME.
pub(super) fn placed(state: &State) -> Option<(NodeId, Option<NodeId>)> {
    let placement = state.agent(&id()).unwrap().placement.as_ref()?;
    Some((placement.node, placement.home))
}

pub(super) fn follow() -> HomePolicy {
    HomePolicy::default()
}

#[test]
fn after_a_loss_the_agent_goes_to_its_newest_copy() {
    let (mut state, nodes) = with_agent(follow());
    // The lost node has reported its HOME before.
    let own = KnownHome { is_copy: false, ..copy(nodes[0], 1, 0) };
    lose(&mut state, &homes(vec![own, copy(nodes[1], 1, 9_000), copy(nodes[2], 1, 3_000)]));
    assert_eq!(placed(&state), Some((nodes[2], None)));
    assert!(state.agent(&id()).unwrap().placement.as_ref().unwrap().expects_home);
    let what = EventKind::HomeCopyUsed {
        copy: nodes[2],
        former: nodes[0],
        behind_ms: 3_000,
        is_whole: true,
    };
    assert!(state.events().values().any(|event| event.what == what));
}

#[test]
fn a_copy_on_a_closed_node_is_fetched_from_there() {
    let (mut state, nodes) = with_agent(follow());
    let close = SetSchedulable { node: nodes[2], schedulable: Schedulable::Cordoned, drain: None };
    apply(&mut state, 2_000, &command(Operation::SetSchedulable(close))).unwrap();
    lose(&mut state, &homes(vec![copy(nodes[2], 1, 3_000)]));
    assert_eq!(placed(&state), Some((nodes[1], Some(nodes[2]))));
}

#[test]
fn an_old_copy_waits_for_the_node_or_for_an_operator() {
    let (mut state, nodes) = with_agent(follow());
    let old = homes(vec![copy(nodes[1], 1, 60_001)]);
    lose(&mut state, &old);
    assert_eq!(state.agent(&id()).unwrap().pending, Some(PendingReason::HomeOld));
    place(&mut state, &old);
    assert_eq!(placed(&state), None);
    let mut accepted = state.clone();
    let accept = command(Operation::AcceptHome(AcceptHome { agent: id() }));
    apply(&mut accepted, 3_001, &accept).unwrap();
    place(&mut accepted, &old);
    assert_eq!(placed(&accepted), Some((nodes[1], None)));
    assert!(!accepted.agent(&id()).unwrap().takes_any_home, "it holds for one start");

    let (node, storage) = (nodes[0], state.nodes()[&nodes[0]].storage.clone());
    let report = state.nodes()[&nodes[0]].report.clone().unwrap();
    let register = RegisterNode { node, storage, held: None, report };
    apply(&mut state, 3_002, &command(Operation::RegisterNode(register))).unwrap();
    let own = KnownHome { is_copy: false, ..copy(nodes[0], 1, 0) };
    place(&mut state, &homes(vec![copy(nodes[1], 1, 60_001), own]));
    assert_eq!(placed(&state), Some((nodes[0], None)));
}

#[test]
fn without_a_copy_only_a_young_agent_starts_empty() {
    let (mut state, nodes) = with_agent(follow());
    lose(&mut state, &homes(vec![]));
    assert_eq!(state.agent(&id()).unwrap().pending, Some(PendingReason::HomeAway));
    let young = HomePolicy { mode: None, age_max_s: 2_000 };
    let (mut state, _) = with_agent(young);
    lose(&mut state, &homes(vec![]));
    assert!(placed(&state).is_some_and(|(node, home)| node != nodes[0] && home.is_none()));
}

#[test]
fn an_agent_that_wants_its_exact_home_takes_only_final_copies() {
    let (mut state, nodes) = with_agent(HomePolicy { mode: Some(HomeMode::Exact), age_max_s: 0 });
    let last = KnownHome { is_final: true, ..copy(nodes[1], 1, 1) };
    let mut lost = state.clone();
    lose(&mut lost, &homes(vec![last]));
    assert_eq!(placed(&lost), None, "it may have been started again since that copy");
    stop_for_move(&mut state);
    stopped(&mut state, &id(), None);
    let epoch = state.nodes()[&nodes[0]].epoch;
    let evidence = Evidence::LeaseExpired { waited_ms: 6_000 };
    let fence = failover::fence(&state, nodes[0], epoch, evidence, AgentClass::Strict, 0, None);
    apply(&mut state, 3_000, &command(Operation::FenceNode(fence))).unwrap();
    place(&mut state, &homes(vec![last]));
    assert_eq!(placed(&state), Some((nodes[1], None)));
}

#[test]
fn a_final_copy_of_an_earlier_stop_is_an_old_copy() {
    let (mut state, nodes) = with_agent(follow());
    stop_for_move(&mut state);
    stopped(&mut state, &id(), None);
    state.note_left(&id(), LEFT);
    let epoch = state.nodes()[&nodes[0]].epoch;
    let evidence = Evidence::LeaseExpired { waited_ms: 6_000 };
    let fence = failover::fence(&state, nodes[0], epoch, evidence, AgentClass::Strict, 0, None);
    apply(&mut state, 3_000, &command(Operation::FenceNode(fence))).unwrap();
    place(&mut state, &homes(vec![KnownHome { is_final: true, ..copy(nodes[1], 1, 90_000) }]));
    assert_eq!(state.agent(&id()).unwrap().pending, Some(PendingReason::HomeOld));
}

fn stop_for_move(state: &mut State) {
    let generation = state.agent(&id()).unwrap().generation;
    let agents = vec![Eviction { agent: id(), generation, to: None }];
    let evict = EvictAgents { agents, cause: Cause::Operator };
    apply(state, 2_500, &command(Operation::EvictAgents(evict))).unwrap();
}

#[test]
fn a_moved_agent_fetches_its_home_from_the_previous_node() {
    for (mode, home) in [(None, true), (Some(HomeMode::Local), false)] {
        let (mut state, nodes) = with_agent(HomePolicy { mode, age_max_s: 0 });
        stop_for_move(&mut state);
        stopped(&mut state, &id(), Some(nodes[2]));
        assert_eq!(placed(&state), Some((nodes[2], home.then_some(nodes[0]))));
    }
}

#[test]
fn the_leader_waits_until_all_nodes_have_reported() {
    let (mut state, nodes) = with_agent(follow());
    let unheard = Homes { is_complete: false, ..homes(vec![copy(nodes[1], 1, 1)]) };
    lose(&mut state, &unheard);
    assert_eq!(pending::place(&state, Some(&unheard), 10, false).moves, []);
    let heard = Homes { is_complete: true, ..unheard };
    place(&mut state, &heard);
    assert_eq!(placed(&state), Some((nodes[1], None)));
}

#[test]
fn an_agent_whose_node_lost_its_home_gets_a_copy_or_waits() {
    let (mut state, nodes) = with_agent(follow());
    let agents = vec![LostHome { agent: id(), generation: Generation(1), left: LEFT }];
    let report = ReportHomesLost { node: nodes[0], epoch: state.nodes()[&nodes[0]].epoch, agents };
    apply(&mut state, 2_000, &command(Operation::ReportHomesLost(report))).unwrap();
    assert_eq!(placed(&state), Some((nodes[0], None)), "its host must confirm the stop first");
    stopped(&mut state, &id(), Some(nodes[2]));
    assert_eq!((placed(&state), state.agent(&id()).unwrap().left), (None, LEFT));

    let stale = KnownHome { is_final: true, ..copy(nodes[1], 1, 90_000) };
    for known in [vec![], vec![stale]] {
        place(&mut state, &homes(known));
        assert_eq!(placed(&state), None);
    }
    place(&mut state, &homes(vec![copy(nodes[1], 1, 3_000)]));
    assert_eq!(placed(&state), Some((nodes[1], None)));
}

/// Deletes the agent at [`LEFT`], and creates its name again without a node.
fn create_again(state: &mut State, home: HomePolicy) {
    let at_left = |operation| Command {
        at: LEFT,
        request: None,
        operation,
        audit: None,
        by_admin: false,
        planned_at: None,
        if_ids: Vec::new(),
    };
    let agent = state.agent(&id()).unwrap().clone();
    let node = agent.placement.unwrap().node;
    let epoch = state.nodes()[&node].epoch;
    let stop = ConfirmStopped {
        agent: id(),
        generation: agent.generation,
        node,
        epoch,
        next: None,
        has_not_arrived: false,
        home_number: fleet_types::StateNumber::default(),
    };
    apply(state, 2_000, &at_left(Operation::DeleteAgent(DeleteAgent { agent: id() }))).unwrap();
    apply(state, 2_001, &at_left(Operation::ConfirmStopped(stop))).unwrap();
    let mut spec = asking(Ask { ..PLAIN });
    spec.wants.home = home;
    create(state, 2_002, fleet(0), "a", None, spec, Admission::Overcommit).unwrap();
}

fn of_deleted(home: KnownHome) -> KnownHome {
    let first_uid = with_agent(follow()).0.agent(&id()).unwrap().uid;
    KnownHome { owner: Owner::Deleted(first_uid), ..home }
}

#[test]
fn a_name_that_is_created_again_continues_with_its_newest_state() {
    let (mut state, nodes) = with_agent(follow());
    for next in [nodes[1], nodes[0]] {
        stop_for_move(&mut state);
        stopped(&mut state, &id(), Some(next));
    }
    create_again(&mut state, follow());
    let close = SetSchedulable { node: nodes[0], schedulable: Schedulable::Cordoned, drain: None };
    apply(&mut state, 2_100, &command(Operation::SetSchedulable(close))).unwrap();
    let home = of_deleted(KnownHome { is_copy: false, ..copy(nodes[0], 3, 0) });
    let stale = of_deleted(KnownHome { is_copy: false, ..copy(nodes[1], 2, 0) });
    let kept = of_deleted(copy(nodes[2], 3, 3_000));
    for (known, source) in [(vec![home, stale, kept], nodes[0]), (vec![stale, kept], nodes[2])] {
        let plan = pending::place(&state, Some(&homes(known)), 10, false).homes;
        assert_eq!(plan.sources[&id()].node, source);
    }
    let plan = pending::place(&state, Some(&homes(vec![stale])), 10, false).homes;
    assert_eq!(plan.waiting[&id()], PendingReason::HomeOld, "an earlier stay has no known age");
}

#[test]
fn a_young_heir_does_not_start_empty() {
    let young = HomePolicy { mode: None, age_max_s: 900 };
    let (mut state, nodes) = with_agent(young);
    create_again(&mut state, young);
    place(
        &mut state,
        &homes(vec![of_deleted(KnownHome { is_copy: false, ..copy(nodes[0], 1, 0) })]),
    );
    assert_eq!(placed(&state), Some((nodes[0], None)));
    let mut with_copy = state.clone();
    lose(&mut with_copy, &homes(vec![of_deleted(copy(nodes[1], 4, 3_000))]));
    assert_eq!(placed(&with_copy), Some((nodes[1], None)));
    lose(&mut state, &homes(vec![]));
    assert_eq!(placed(&state), None);
}

#[test]
fn a_state_of_an_earlier_cluster_never_beats_a_state_of_this_cluster() {
    let (mut state, nodes) = with_agent(follow());
    let old = KnownHome { owner: Owner::OtherCluster(9), is_copy: false, ..copy(nodes[2], 3, 0) };
    lose(&mut state, &homes(vec![old, copy(nodes[1], 1, 2_000)]));
    assert_eq!(placed(&state), Some((nodes[1], None)));
}

#[test]
fn no_agent_starts_empty_while_a_live_node_has_not_reported() {
    let (mut state, nodes) = with_agent(HomePolicy { mode: None, age_max_s: 2_000 });
    let unheard = |node| Homes { unheard: vec![node], ..homes(vec![]) };
    let mut without_copy = state.clone();
    lose(&mut without_copy, &unheard(nodes[0]));
    assert!(placed(&without_copy).is_some(), "nobody expects a report of the lost node");

    lose(&mut state, &unheard(nodes[2]));
    assert_eq!(state.agent(&id()).unwrap().pending, Some(PendingReason::HomeAway));
    place(&mut state, &homes(vec![copy(nodes[2], 1, 200)]));
    assert_eq!(placed(&state), Some((nodes[2], None)));

    let (mut state, nodes) = with_agent(follow());
    create_again(&mut state, follow());
    place(&mut state, &unheard(nodes[0]));
    assert_eq!(placed(&state), None, "the silent node has the HOME of the deleted agent");
    place(&mut state, &homes(vec![]));
    assert!(placed(&state).is_some());
}
