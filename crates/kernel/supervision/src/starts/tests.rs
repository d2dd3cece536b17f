//! Tests of the order and of the slots. The tests of `Life` cover the timeout.

use proptest::prelude::*;

use super::*;

const NOW_MS: u64 = 100_000_000;
const IDLE: Need = Need { work_since_ms: None, priority: 0, used_at_ms: None, may_sleep: false };

fn waited(seconds: u64) -> Need {
    Need { work_since_ms: Some(NOW_MS - seconds * 1_000), ..IDLE }
}

fn used(seconds_ago: u64) -> Need {
    Need { used_at_ms: Some(NOW_MS - seconds_ago * 1_000), ..IDLE }
}

fn in_order() -> Vec<Place> {
    let agents = [
        (Need { priority: -9, may_sleep: true, ..waited(20) }, "c", 99),
        (Need { priority: 5, ..waited(3) }, "c", 98),
        (Need { priority: 9, ..IDLE }, "c", 97),
        (Need { may_sleep: true, ..used(5) }, "c", 96),
        (used(4_000), "c", 95),
        (IDLE, "a", 3),
        (IDLE, "b", 10),
        (IDLE, "c", 20),
        (IDLE, "a", 4),
        (IDLE, "b", 11),
        (IDLE, "a", 5),
        (IDLE, "a", 6),
        (Need { may_sleep: true, ..IDLE }, "b", 2),
        (Need { priority: -1, ..used(1) }, "a", 1),
    ];
    agents.map(|(need, fleet, uid)| Place { need, fleet: fleet.into(), uid, number: 0 }).into()
}

proptest! {
    #[test]
    fn work_comes_before_priority_use_and_fleets(arrivals in Just(in_order()).prop_shuffle()) {
        let mut order = StartOrder::default();
        arrivals.into_iter().for_each(|place| order.insert(place));
        prop_assert_eq!(order.collect::<Vec<_>>(), in_order());
    }
}

#[test]
fn a_repeated_request_keeps_its_wait() {
    let mut need = waited(5);
    need.add_work(NOW_MS);
    assert_eq!(need, waited(5));
    need.add_work(NOW_MS - 9_000);
    assert_eq!(need, waited(9));
}

fn claim(need: Need) -> Claim {
    Claim { need, half_slots: 2, makes_progress: true }
}

fn fits(next: Need, running: &[Need], slots: usize) -> bool {
    has_slot(&claim(next), running.iter().copied().map(claim), slots, NOW_MS)
}

#[test]
fn other_starts_leave_room_for_an_urgent_start() {
    assert!(fits(IDLE, &[used(4_000)], 2));
    assert!(fits(used(30), &[waited(1)], 2));
    assert!(!fits(IDLE, &[used(300)], 2));
    assert!(!fits(used(300), &[used(10)], 2));
    assert!(fits(IDLE, &[used(10)], 3), "a larger node has cores to spare");
    assert!(fits(Need { priority: 1, ..IDLE }, &[used(10)], 2));
    let hanging = Claim { makes_progress: false, ..claim(waited(1)) };
    assert!(has_slot(&claim(IDLE), [hanging].into_iter(), 2, NOW_MS));
}

#[test]
fn waiting_work_gets_one_extra_slot_beside_other_starts() {
    assert!(fits(waited(1), &[IDLE, IDLE], 2));
    assert!(!fits(used(1), &[IDLE, IDLE], 2));
    assert!(!fits(waited(1), &[used(1), used(2), waited(2)], 2));
    assert!(fits(waited(1), &[IDLE, used(300), waited(2)], 2), "quiet starts give way");
    assert!(!fits(waited(1), &[IDLE, waited(4), waited(3), waited(2)], 2));
    assert!(!fits(waited(1), &[waited(3), waited(2)], 2));
}
