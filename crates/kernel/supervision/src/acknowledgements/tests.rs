//! Tests of the rules by which acknowledgements leave, and lists change.

use super::*;

const LIMIT: u64 = 10_000;
const LEAD: u64 = 1_000;
const OLD: NodeId = NodeId(2);
const NEW: NodeId = NodeId(3);

fn name(all: &mut Acknowledgements, keepers: &[NodeId]) {
    all.set_keepers(keepers.iter().copied(), true);
}

fn round(all: &mut Acknowledgements, keeper: NodeId, now: u64) {
    let requests = all.begin_round();
    all.confirm(keeper, requests, now);
}

/// Proposes the wanted list, and returns it.
fn propose(all: &mut Acknowledgements, now: u64) -> Option<Vec<NodeId>> {
    let wanted = all.wanted_list(now, LEAD)?;
    all.propose(&wanted.nodes);
    Some(wanted.nodes.into_iter().collect())
}

fn listing(keepers: &[NodeId]) -> Acknowledgements {
    let mut all = Acknowledgements::default();
    name(&mut all, keepers);
    keepers.iter().for_each(|keeper| round(&mut all, *keeper, 0));
    assert_eq!(propose(&mut all, 0).unwrap(), keepers);
    all.commit();
    all
}

#[test]
fn a_round_releases_only_earlier_requests_and_changes_no_list() {
    let mut all = listing(&[OLD]);
    let first = all.request(0, LIMIT);
    let requests = all.begin_round();
    let second = all.request(1, LIMIT);
    all.confirm(OLD, requests, 2);
    assert_eq!((all.release(first, 2), all.release(second, 2)), (Some(Release::Copied), None));
    assert!(all.needs_round(OLD) && all.wanted_list(2, LEAD).is_none());
}

#[test]
fn no_timeout_releases_an_acknowledgement_or_empties_the_list_while_another_node_is_up() {
    let late = 1_000 * LIMIT;
    let mut all = listing(&[OLD]);
    let request = all.request(0, LIMIT);
    for keepers in [&[OLD][..], &[], &[NEW]] {
        name(&mut all, keepers);
        assert_eq!((propose(&mut all, late), all.release(request, late)), (None, None));
    }
    assert_eq!(all.held_ms(late), late);
    round(&mut all, NEW, late);
    assert_eq!(propose(&mut all, late), Some(vec![NEW]));
    all.commit();
    assert_eq!((all.release(request, late), all.held_ms(late)), (Some(Release::Copied), 0));
}

#[test]
fn a_node_that_is_alone_tells_the_log_and_acknowledges() {
    let mut all = listing(&[OLD]);
    let request = all.request(0, LIMIT);
    all.set_keepers([].into_iter(), false);
    assert_eq!((all.release(request, 0), propose(&mut all, 0)), (None, Some(vec![])));
    all.commit();
    assert_eq!((all.release(request, 0), all.held_ms(LIMIT)), (Some(Release::WithoutKeeper), 0));
}

#[test]
fn a_refused_acknowledgement_counts_as_held_until_its_copy_exists() {
    let mut all = listing(&[OLD]);
    let request = all.request(0, LIMIT);
    all.abandon(request);
    assert_eq!(all.held_ms(LIMIT), LIMIT);
    round(&mut all, OLD, LIMIT);
    assert_eq!(all.held_ms(LIMIT), 0);
}

#[test]
fn only_the_owner_or_the_class_without_a_leader_ends_the_wait() {
    use AgentClass::{Pinned, Sticky, Strict};
    let needs = |is_loose, has_leader| {
        [Strict, Sticky, Pinned].map(|it| Need::of(it, is_loose, has_leader))
    };
    assert_eq!(needs(false, true), [Need::Copy; 3]);
    assert_eq!(needs(true, true), [Need::List; 3]);
    assert_eq!(needs(false, false), [Need::Copy, Need::Nothing, Need::Nothing]);
}

#[test]
fn a_loose_agent_acknowledges_late_only_once_the_log_has_the_shorter_list() {
    let mut all = listing(&[OLD]);
    all.set_need(Need::List);
    let request = all.request(0, LIMIT);
    assert_eq!(propose(&mut all, LIMIT - LEAD - 1), None);
    assert_eq!(propose(&mut all, LIMIT - LEAD), Some(vec![]));
    assert_eq!(all.release(request, 100 * LIMIT), None);
    all.commit();
    assert_eq!(all.release(request, LIMIT - 1), None);
    assert_eq!(all.release(request, LIMIT), Some(Release::Late));
    let later = all.request(LIMIT, LIMIT);
    assert_eq!(all.release(later, LIMIT), Some(Release::Late), "a keeper delays only once");
}

#[test]
fn a_keeper_returns_to_the_list_only_with_all_that_has_left() {
    let mut all = listing(&[OLD]);
    all.set_need(Need::List);
    let first = all.request(0, LIMIT);
    let slow_round = all.begin_round();
    propose(&mut all, LIMIT);
    all.commit();
    let second = all.request(LIMIT, LIMIT);
    assert!([first, second].iter().all(|it| all.release(*it, LIMIT) == Some(Release::Late)));
    all.confirm(OLD, slow_round, LIMIT);
    assert_eq!(propose(&mut all, LIMIT), None);
    round(&mut all, OLD, LIMIT);
    assert_eq!(propose(&mut all, LIMIT), Some(vec![OLD]));
    let third = all.request(LIMIT, LIMIT);
    assert_eq!(all.release(third, 3 * LIMIT), None, "the log may list the keeper already");
}

#[test]
fn a_restarted_daemon_writes_the_list_before_its_first_acknowledgement() {
    let mut all = Acknowledgements::default();
    name(&mut all, &[NEW]);
    let request = all.request(0, LIMIT);
    round(&mut all, NEW, 1);
    assert_eq!(all.release(request, 1), None, "the log may list another node");
    assert_eq!(propose(&mut all, 1), Some(vec![NEW]));
    all.commit();
    assert_eq!(all.release(request, 1), Some(Release::Copied));
}

#[test]
fn a_lost_keeper_stays_listed_until_another_one_takes_its_place() {
    let mut all = listing(&[OLD]);
    name(&mut all, &[NEW]);
    assert_eq!(propose(&mut all, LIMIT), None);
    round(&mut all, NEW, LIMIT);
    assert_eq!(propose(&mut all, LIMIT), Some(vec![NEW]));
}

#[test]
fn the_second_keeper_of_a_move_gets_a_moment() {
    let mut all = listing(&[OLD, NEW]);
    let request = all.request(0, LIMIT);
    round(&mut all, OLD, 100);
    assert_eq!((all.release(request, 499), propose(&mut all, 499)), (None, None));
    assert_eq!(propose(&mut all, 500), Some(vec![OLD]));
}

#[test]
fn an_agent_that_acknowledges_alone_owes_the_log_that_fact() {
    let mut all = listing(&[OLD]);
    all.set_need(Need::Nothing);
    let request = all.request(0, LIMIT);
    assert_eq!(all.release(request, LIMIT), Some(Release::Late));
    assert!(all.is_untold());
    for mut all in [all, Acknowledgements::untold()] {
        assert_eq!(propose(&mut all, 0), Some(vec![]));
        all.commit();
        assert!(!all.is_untold() && all.listed.as_ref().is_some_and(|list| list.is_empty()));
    }
}
