//! The list in the log decides whether a failover loses anything, and no late call changes it.

use fleet_types::{Gap, Generation, NodeId, StateNumber};

use super::home_choice::{copy, follow, homes, id, lose, place, placed, with_agent};
use crate::{
    commands::{NewList, NoteNewerStates, RevokeLease, SetCopyLists},
    scheduler::{
        homes::{Homes, KnownHome},
        lists::{Setback, abandoned_home, find_setback, is_safe_to_fence, mark_behind},
    },
    tests::fixtures::command,
    *,
};

fn commit(state: &mut State, operation: Operation) -> bool {
    apply(state, 2_000, &command(operation)).is_ok()
}

fn list(state: &mut State, node: NodeId, stamp: u64, nodes: &[NodeId]) -> bool {
    let lists = vec![NewList { agent: id(), generation: Generation(1), nodes: nodes.into() }];
    let set = SetCopyLists { node, epoch: state.nodes()[&node].epoch, stamp, lists };
    commit(state, Operation::SetCopyLists(set.clone())) && set.is_stored(state, &set.lists[0])
}

fn numbered(node: NodeId, round: u64, behind_ms: u64) -> KnownHome {
    KnownHome { round: (1, round), ..copy(node, 1, behind_ms) }
}

fn has_loss(state: &State) -> bool {
    state.agent(&id()).unwrap().writes().loss.is_some()
}

fn is_told_whole(state: &State) -> bool {
    state
        .events()
        .values()
        .any(|it| matches!(it.what, EventKind::HomeCopyUsed { is_whole: true, .. }))
}

/// Returns three nodes with an agent on the first one, whose list has the third one.
fn with_list() -> (State, Vec<NodeId>) {
    let (mut state, nodes) = with_agent(follow());
    assert!(list(&mut state, nodes[0], 5, &[nodes[2]]));
    (state, nodes)
}

#[test]
fn the_highest_number_wins_and_a_listed_copy_of_any_allowed_age_is_no_loss() {
    let (mut state, nodes) = with_list();
    lose(&mut state, &homes(vec![numbered(nodes[1], 3, 1), numbered(nodes[2], 13, 50_000)]));
    assert_eq!((placed(&state), has_loss(&state)), (Some((nodes[2], None)), false));
}

#[test]
fn only_a_loose_agent_goes_on_by_itself_with_a_copy_that_is_not_listed() {
    for mode in [HomeMode::Follow, HomeMode::Loose] {
        let (mut state, nodes) = with_agent(HomePolicy { mode: Some(mode), age_max_s: 0 });
        assert!(list(&mut state, nodes[0], 5, &[nodes[2]]));
        let former_keeper = homes(vec![numbered(nodes[1], 3, 1)]);
        lose(&mut state, &former_keeper);
        assert_eq!(placed(&state), None);
        let later = Homes { patient_since: state.agent(&id()).unwrap().left, ..former_keeper };
        place(&mut state, &later);
        if mode == HomeMode::Follow {
            assert_eq!(placed(&state), None);
            assert!(commit(&mut state, Operation::AcceptHome(AcceptHome { agent: id() })));
            place(&mut state, &later);
        }
        assert_eq!((placed(&state), has_loss(&state)), (Some((nodes[1], None)), true));
        assert!(!is_told_whole(&state));
    }
}

#[test]
fn the_home_with_the_lost_writes_is_examined_after_further_moves() {
    let (mut state, nodes) = with_list();
    let former_keeper = homes(vec![numbered(nodes[1], 3, 1)]);
    lose(&mut state, &former_keeper);
    assert!(commit(&mut state, Operation::AcceptHome(AcceptHome { agent: id() })));
    place(&mut state, &former_keeper);
    let mut moved = state.agent(&id()).unwrap().clone();
    (moved.former, moved.generation) = (Some((nodes[2], Generation(2))), Generation(3));
    assert!(abandoned_home(&moved, nodes[0], 1).is_some());
    assert_eq!(abandoned_home(&moved, nodes[1], 1), None);
}

#[test]
fn an_old_report_of_the_listed_keeper_vouches_for_no_other_copy() {
    let (mut state, nodes) = with_list();
    let reports = homes(vec![numbered(nodes[1], 13, 1), numbered(nodes[2], 12, 1)]);
    lose(&mut state, &Homes { unheard: vec![nodes[2]], ..reports.clone() });
    assert_eq!(placed(&state), None);
    place(&mut state, &reports);
    assert_eq!((placed(&state), has_loss(&state)), (Some((nodes[1], None)), false));
    assert!(is_told_whole(&state));
}

#[test]
fn no_agent_is_placed_on_a_keeper_that_has_been_silent_since_the_loss() {
    let (mut state, nodes) = with_list();
    lose(&mut state, &Homes { unheard: vec![nodes[2]], ..homes(vec![numbered(nodes[2], 12, 1)]) });
    assert_eq!(placed(&state), None);
}

#[test]
fn a_silent_node_with_a_later_copy_does_not_hold_the_listed_keeper_up() {
    let (mut state, nodes) = with_list();
    let reports = homes(vec![numbered(nodes[1], 13, 1), numbered(nodes[2], 12, 1)]);
    lose(&mut state, &Homes { unheard: vec![nodes[1]], ..reports });
    assert_eq!((placed(&state), has_loss(&state)), (Some((nodes[2], None)), false));
}

#[test]
fn a_listed_keeper_of_the_last_release_beats_an_old_copy_with_a_number() {
    let (mut state, nodes) = with_list();
    lose(&mut state, &homes(vec![numbered(nodes[1], 3, 1), copy(nodes[2], 1, 3_000)]));
    assert_eq!((placed(&state), has_loss(&state)), (Some((nodes[2], None)), false));
}

#[test]
fn a_copy_of_a_later_epoch_wins_only_if_it_has_followed_the_acknowledgements() {
    for (acknowledged, winner) in [((1, 4), 2), ((1, 13), 1), ((3, 1), 1)] {
        let (mut state, nodes) = with_list();
        let later = KnownHome { round: (3, 1), acknowledged, ..copy(nodes[1], 1, 3_000) };
        lose(&mut state, &homes(vec![later, numbered(nodes[2], 13, 3_000)]));
        assert_eq!(placed(&state), Some((nodes[winner], None)), "{acknowledged:?}");
    }
}

#[test]
fn the_keeper_of_an_agent_without_acknowledgements_still_wins_after_a_reboot() {
    let (mut state, nodes) = with_list();
    let keeper = KnownHome { round: (2, 1), ..copy(nodes[2], 1, 3_000) };
    lose(&mut state, &homes(vec![numbered(nodes[1], 3, 3_000), keeper]));
    assert_eq!(placed(&state), Some((nodes[2], None)));
}

#[test]
fn the_placement_has_the_number_of_the_chosen_copy() {
    let (mut state, nodes) = with_list();
    lose(&mut state, &homes(vec![numbered(nodes[2], 13, 3_000)]));
    let chosen = state.agent(&id()).unwrap().placement.as_ref().unwrap().home_number;
    assert_eq!(chosen, StateNumber { generation: 1, epoch: 1, round: 13 });
}

#[test]
fn a_new_copy_of_a_home_that_went_back_does_not_beat_the_copy_that_shows_it() {
    let (mut state, nodes) = with_agent(follow());
    assert!(list(&mut state, nodes[0], 5, &[]));
    let after = StateNumber { generation: 1, epoch: 1, round: 4 };
    let gaps = [Gap { after, before: StateNumber::start_of(1, 3) }];
    let new = KnownHome { round: (3, 1), acknowledged: (1, 4), ..copy(nodes[1], 1, 1) };
    let home = KnownHome { node: nodes[0], is_copy: false, ..new };
    let mut known = vec![home, new, KnownHome { node: nodes[2], round: (2, 1), ..new }];
    mark_behind(state.agent(&id()).unwrap(), &mut known, nodes[0], &gaps);
    assert_eq!(homes(known).best_for(&state, &id()).unwrap().0, nodes[2]);
}

#[test]
fn a_stopped_agent_of_the_last_release_does_not_keep_its_node_from_the_fence() {
    let (state, _) = with_list();
    let mut agent = state.agent(&id()).unwrap().clone();
    agent.change_writes(|writes| writes.list = None);
    assert!(!is_safe_to_fence(&agent));
    agent.desired = Desired::Stopped;
    assert!(is_safe_to_fence(&agent));
    agent.change_writes(|writes| writes.are_uncopied = true);
    assert!(!is_safe_to_fence(&agent));
}

#[test]
fn an_earlier_list_never_replaces_a_later_one() {
    let (mut state, nodes) = with_list();
    assert!(list(&mut state, nodes[0], 7, &[]) && !list(&mut state, nodes[0], 6, &[nodes[2]]));
    assert!(state.agent(&id()).unwrap().writes().are_uncopied);
}

#[test]
fn a_revocation_and_an_empty_list_exclude_each_other() {
    let (mut state, nodes) = with_list();
    let revoke = RevokeLease { node: nodes[0], epoch: state.nodes()[&nodes[0]].epoch };
    let mut emptied = state.clone();
    assert!(list(&mut emptied, nodes[0], 6, &[]));
    commit(&mut emptied, Operation::RevokeLease(revoke.clone()));
    assert!(!emptied.nodes()[&nodes[0]].is_revoked);

    commit(&mut state, Operation::RevokeLease(revoke));
    let mut state = State::restore(state.records());
    assert!(!list(&mut state, nodes[0], 6, &[]));
    let Node { storage, report, .. } = state.nodes()[&nodes[0]].clone();
    let register = RegisterNode { node: nodes[0], storage, held: None, report: report.unwrap() };
    assert!(!commit(&mut state, Operation::RegisterNode(register.clone())));
    lose(&mut state, &homes(vec![numbered(nodes[2], 13, 3_000)]));
    assert!(commit(&mut state, Operation::RegisterNode(register)));
}

#[test]
fn a_node_that_goes_back_to_the_last_release_takes_the_lists_of_its_agents_with_it() {
    let (mut state, nodes) = with_list();
    let Node { storage, report, .. } = state.nodes()[&nodes[0]].clone();
    let report = NodeReport { rules: 12, ..report.unwrap() };
    commit(
        &mut state,
        Operation::RegisterNode(RegisterNode { node: nodes[0], storage, held: None, report }),
    );
    assert_eq!(state.agent(&id()).unwrap().writes().list, None);
}

#[test]
fn a_home_that_went_back_is_left_unless_it_has_acknowledged_since_and_is_named_once() {
    let (mut state, nodes) = with_list();
    let epoch = state.nodes()[&nodes[0]].epoch.0;
    let home = KnownHome { is_copy: false, round: (epoch, 10), ..copy(nodes[0], 1, 0) };
    let kept = KnownHome { round: (epoch, 38), ..copy(nodes[2], 1, 3_000) };
    let after = StateNumber { generation: 1, epoch, round: 10 };
    let gaps = [Gap { after, before: StateNumber::start_of(1, epoch + 1) }];
    let find = |state: &State| find_setback(state.agent(&id()).unwrap(), &[home, kept], &gaps);
    assert!(matches!(find(&state), Some(Setback::Return(_))));
    // A sticky agent acknowledges without a new list.
    let alone = [KnownHome { round: (epoch + 1, 1), acknowledged: (epoch + 1, 1), ..home }, kept];
    let setback = find_setback(state.agent(&id()).unwrap(), &alone, &gaps);
    assert!(matches!(setback, Some(Setback::Loss(_))));

    let Node { storage, report, .. } = state.nodes()[&nodes[0]].clone();
    let register = RegisterNode { node: nodes[0], storage, held: None, report: report.unwrap() };
    commit(&mut state, Operation::RegisterNode(register));
    assert!(list(&mut state, nodes[0], 1, &[nodes[1]]));
    let Some(Setback::Loss(newer)) = find(&state) else { panic!("no loss") };
    commit(&mut state, Operation::NoteNewerStates(NoteNewerStates { states: vec![newer] }));
    assert!(has_loss(&state) && find(&state).is_none());
}
