//! Tests of the stages of a stop.

use super::{policy, started};
use crate::{Action, Event, Exit, Life, Policy, State};

const ENDED: Event = Event::Exited(Exit::Signal(15));

/// The policy of a program whose manifest states no time.
pub(super) fn patient() -> Policy {
    Policy {
        calls_timeout_ms: 45_000,
        stop_timeout_ms: 30_000,
        leftover_timeout_ms: 5_000,
        ..policy()
    }
}

fn serving(policy: Policy) -> Life {
    let mut life = started();
    life.on(Event::ProbeOk, 3, 0);
    life.follow(policy);
    life
}

#[test]
fn a_planned_stop_waits_for_calls_then_for_the_main_process_and_then_for_the_others() {
    for (order, end) in [(Event::Unwant, State::Stopped), (Event::Restart, State::Waiting)] {
        let mut life = serving(patient());
        assert_eq!(life.on(order, 1_000, 0), [Action::FinishCalls]);
        assert_eq!(life.on(Event::CallsEnded, 11_000, 0), [Action::Terminate]);
        assert_eq!(life.deadline(), Some(41_000), "the calls take none of the process's time");
        assert_eq!(life.on(Event::CallsEnded, 11_000, 0), []);
        assert_eq!(life.on(ENDED, 12_000, 0), [Action::TerminateLeftovers]);
        assert_eq!(life.deadline(), Some(17_000));
        life.on(Event::Emptied, 13_000, 0);
        assert_eq!((life.state(), life.take_kill()), (end, None));
    }
}

#[test]
fn a_call_that_never_ends_delays_the_signal_and_an_ignored_signal_is_reported_once() {
    let mut life = serving(patient());
    life.on(Event::Unwant, 0, 0);
    assert_eq!(life.on(Event::Time, 45_000, 0), [Action::Terminate]);
    assert_eq!(life.take_kill(), None);
    assert_eq!(life.on(Event::Time, 75_000, 0), [Action::Kill]);
    assert_eq!(life.take_kill().unwrap(), "its main process still ran 30 s after the stop signal");
    assert_eq!(life.take_kill(), None);
}

#[test]
fn a_stated_time_is_for_all_processes_together() {
    for (exit_ms, deadline_ms) in [(1_000, 60_000), (59_000, 64_000)] {
        let stated = Policy { stop_timeout_ms: 60_000, leftover_timeout_ms: 60_000, ..patient() };
        let mut life = serving(stated);
        life.on(Event::Restart, 0, 0);
        life.on(Event::CallsEnded, 0, 0);
        life.on(ENDED, exit_ms, 0);
        assert_eq!(life.deadline(), Some(deadline_ms));
        assert_eq!(life.on(Event::Time, deadline_ms, 0), [Action::Kill]);
        assert!(life.take_kill().unwrap().starts_with("a process that outlived"));
    }
}

#[test]
fn a_shorter_time_and_an_exceeded_limit_end_a_long_stop() {
    let mut life = serving(Policy { stop_timeout_ms: 3_600_000, ..patient() });
    life.on(Event::Unwant, 0, 0);
    life.on(Event::CallsEnded, 1_000, 0);
    let mut next = Life::resume(patient(), life.past());
    next.on(Event::Adopted, 2_000, 0);
    next.on(Event::StopAdopted(life.stop_in_progress().unwrap()), 2_000, 0);
    life.follow(patient());
    assert_eq!([life.deadline(), next.deadline()], [Some(31_000); 2]);
    assert_eq!(life.on(Event::OverLimit { why: "full".into() }, 3_000, 0), [Action::Kill]);
    life.on(Event::Emptied, 3_001, 0);
    assert_eq!(life.state(), State::Stopped);
    assert!(life.take_kill().unwrap().ends_with("full"));
}

#[test]
fn a_broken_agent_waits_for_no_call() {
    let stuck = Event::Stuck { why: "no".into() };
    let full = Event::OverLimit { why: "no".into() };
    for (event, action) in [(stuck, Action::Terminate), (full, Action::Kill), (ENDED, Action::Kill)]
    {
        assert_eq!(serving(patient()).on(event, 4, 0), [action]);
    }
}

#[test]
fn the_next_daemon_repeats_no_signal_and_keeps_the_deadline() {
    let history = [Event::Unwant, Event::CallsEnded, ENDED];
    let mut life = serving(patient());
    for (step, now_ms) in history.into_iter().zip([1_000, 2_000, 3_000]) {
        let has_ended: bool = step == ENDED;
        life.on(step, now_ms, 0);
        let stop = life.stop_in_progress().unwrap();
        let mut next = Life::resume(patient(), life.past());
        let events = [Event::Adopted, Event::StopAdopted(stop), Event::Unwant];
        for event in events.into_iter().chain(has_ended.then_some(ENDED)) {
            assert_eq!(next.on(event, now_ms + 500, 0), []);
        }
        assert_eq!(next.stop_in_progress(), Some(stop));
    }
}

#[test]
fn the_next_daemon_knows_why_a_hung_agent_is_stopped_and_what_follows() {
    for (crashes_max, end) in [(3, State::Waiting), (1, State::CrashLooping)] {
        let policy = Policy { crashes_max, ..patient() };
        let mut first = serving(policy.clone());
        first.on(Event::Stuck { why: "it hangs".into() }, 1_000, 0);
        let mut next = Life::resume(policy, first.past());
        next.on(Event::Adopted, 2_000, 0);
        next.on(Event::StopAdopted(first.stop_in_progress().unwrap()), 2_000, 0);
        assert_eq!(next.past(), first.past(), "a third daemon would know as much");
        assert_eq!(next.on(Event::Time, 31_000, 0), [Action::Kill]);
        next.on(Event::Emptied, 31_001, 0);
        assert_eq!((next.state(), next.comes_again()), (end, end == State::Waiting));
        assert!(next.message().contains("it hangs"), "{}", next.message());
    }
}
