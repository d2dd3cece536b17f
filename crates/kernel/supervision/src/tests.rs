//! Tests of the state machine: hand-written histories and random ones.

mod stops;

use proptest::prelude::*;

use crate::{
    Action, Event, Exit, Fault, HINDERED, Life, Past, Policy, SetupRun, State,
    starts::ProcessorUsage,
};

fn policy() -> Policy {
    Policy {
        start_timeout_ms: 1_000,
        start_advice: "",
        calls_timeout_ms: 0,
        stop_signal: 15,
        stop_timeout_ms: 500,
        leftover_timeout_ms: 0,
        backoff_min_ms: 100,
        backoff_max_ms: 800,
        healthy_after_ms: 10_000,
        crashes_max: 5,
        crash_window_ms: 60_000,
        probe_failures: 2,
        liveness_failures: 3,
        repair_exit_codes: vec![78],
        repair_timeout_ms: 2_000,
        fatal_exit_codes: vec![64],
    }
}

fn started() -> Life {
    let mut life = Life::new(policy());
    assert_eq!(life.on(Event::Want, 0, 0), [Action::AskPermit]);
    assert_eq!(life.on(Event::Permit, 1, 0), [Action::Launch]);
    assert_eq!(life.on(Event::Launched, 2, 0), []);
    life
}

#[test]
fn up_is_not_ready() {
    let mut life = started();
    assert_eq!(life.state(), State::Starting);
    assert_eq!(life.on(Event::ProbeOk, 3, 0), [Action::ReleasePermit]);
    assert_eq!(life.state(), State::Ready);
    life.on(Event::ProbeFailed { why: "slow".into() }, 4, 0);
    assert_eq!(life.state(), State::Ready, "one failure is forgiven");
    life.on(Event::ProbeFailed { why: "slow".into() }, 5, 0);
    assert_eq!(life.state(), State::Unready);
    life.on(Event::ProbeOk, 6, 0);
    assert_eq!(life.state(), State::Ready);
}

#[test]
fn an_agent_over_its_limit_is_killed_at_once_and_parked() {
    let mut life = started();
    life.on(Event::ProbeOk, 3, 0);
    assert_eq!(life.on(Event::OverLimit { why: "full".into() }, 4, 0), [Action::Kill]);
    let next = Life::resume(policy(), life.past());
    assert_eq!((next.state(), next.message()), (State::CrashLooping, "full"));
    life.on(Event::Exited(Exit::Signal(9)), 5, 0);
    life.on(Event::Emptied, 6, 0);
    assert_eq!(life.state(), State::CrashLooping);
    assert!(life.message().starts_with("full"), "{}", life.message());
    assert_eq!(life.on(Event::OverLimit { why: "late".into() }, 7, 0), []);
    assert_eq!(life.on(Event::Restart, 8, 0), [Action::AskPermit]);
}

#[test]
fn only_an_agent_that_is_parked_for_crashes_is_tried_again_and_counts_as_parked_until_it_lasts() {
    let parked = |end: Event| {
        let mut life = started();
        life.follow(Policy { crashes_max: 1, ..policy() });
        life.on(end, 3, 0);
        life.on(Event::Emptied, 3, 0);
        assert_eq!((life.state(), life.deadline()), (State::CrashLooping, None));
        let mut life = Life::resume(policy(), life.past());
        life.retry_after(Some(1_000_000), 4);
        life
    };
    assert_eq!(parked(Event::Exited(Exit::Code(64))).deadline(), None);
    assert_eq!(parked(Event::OverLimit { why: "full".into() }).deadline(), None);
    let mut life = parked(Event::Exited(Exit::Code(1)));
    let reason = life.past().parked;
    for is_cured in [false, true] {
        let now_ms = life.deadline().unwrap();
        for event in [Event::Time, Event::Permit, Event::Launched, Event::ProbeOk] {
            life.on(event, now_ms, 0);
            assert_eq!(life.retried(), reason.as_deref());
            assert!(!life.comes_again());
        }
        if !is_cured {
            life.on(Event::Exited(Exit::Code(1)), now_ms, 0);
            life.on(Event::Emptied, now_ms, 0);
            assert_eq!(
                (life.state(), life.deadline()),
                (State::CrashLooping, Some(now_ms + 1_000_000))
            );
        }
    }
    life.on(Event::Time, life.deadline().unwrap(), 0);
    assert_eq!((life.state(), life.past().parked), (State::Ready, None));
}

#[test]
fn a_stuck_agent_is_restarted() {
    let mut life = started();
    life.on(Event::ProbeOk, 3, 0);
    assert_eq!(life.on(Event::Stuck { why: "no database".into() }, 4, 0), [Action::Terminate]);
    life.on(Event::Exited(Exit::Code(0)), 5, 0);
    assert_eq!(life.on(Event::Emptied, 6, 0), [Action::AskPermit]);
    assert!(life.comes_again() && life.message().ends_with("no database"), "{}", life.message());
}

/// Lets a start use and await a processor for these shares of its time, and returns its end.
fn end_of_start(life: &mut Life, used_percent: u64, waited_percent: u64) -> u64 {
    let launched_ms = life.deadline().unwrap() - policy().start_timeout_ms;
    loop {
        let now_ms = life.deadline().unwrap();
        let share = |percent| (now_ms - launched_ms) * percent / 100;
        let usage =
            ProcessorUsage { used_ms: share(used_percent), waited_ms: share(waited_percent) };
        assert_eq!(life.on(Event::StartDeadline(usage), now_ms - 1, 0), []);
        if life.on(Event::StartDeadline(usage), now_ms, 0).contains(&Action::Terminate) {
            return now_ms;
        }
        assert!(life.is_start_extended());
    }
}

#[test]
fn the_start_timeout_leaves_out_the_wait_for_a_processor() {
    for (case, used_percent, waited_percent, ends_ms) in [
        ("hangs", 0, 1, 1_000..1_010),
        ("spins", 100, 0, 1_000..1_010),
        ("spins in many threads", 200, 100, 1_000..1_010),
        ("has a quarter of a core", 25, 75, 3_800..4_010),
        ("has no core", 0, 100, 10_000..10_010),
    ] {
        let end_ms = end_of_start(&mut started(), used_percent, waited_percent);
        assert!(ends_ms.contains(&end_ms), "a start that {case} ends after {end_ms} ms");
    }
}

#[test]
fn a_busy_node_parks_only_agents_that_have_had_their_time() {
    for (used_percent, state) in [(20, State::CrashLooping), (1, State::Starting)] {
        let mut life = started();
        life.follow(Policy { crash_window_ms: 10_000, ..policy() });
        for _ in 0..policy().crashes_max {
            let now_ms = end_of_start(&mut life, used_percent, 100 - used_percent);
            for event in [Event::Exited(Exit::Code(0)), Event::Emptied] {
                life.on(event, now_ms, 0);
            }
            for event in [Event::Time, Event::Permit, Event::Launched] {
                life.on(event, now_ms + 1_000, 0);
            }
        }
        assert_eq!(life.state(), state);
    }
}

#[test]
fn each_end_that_leads_to_a_restart_is_reported_once() {
    let mut life = started();
    let mut ends = |events: &[Event]| {
        let said = events.iter().zip(10..).map(|(event, now_ms)| {
            life.on(event.clone(), now_ms, 0);
            u32::from(life.comes_again())
        });
        said.sum::<u32>()
    };
    let fails = || Event::LaunchFailed { why: "full".into(), fault: Fault::Node };
    assert_eq!(ends(&[Event::Exited(Exit::Code(1)), Event::Emptied]), 1);
    assert_eq!(ends(&[Event::Permit, fails(), Event::Emptied]), 0, "a failed start is not an end");
    let late = Event::Time;
    assert_eq!(ends(&[late, Event::Permit, Event::Launched, Event::Restart]), 0);
    assert_eq!(
        ends(&[Event::Exited(Exit::Code(1)), Event::Emptied]),
        0,
        "the owner asked for this restart"
    );
    let hindered = Event::Exited(Exit::Hindered);
    assert_eq!(ends(&[Event::Permit, Event::Launched, hindered, Event::Emptied]), 0);
}

/// Returns the state with which a restarted daemon would continue.
fn again(life: &Life) -> Life {
    Life::resume(policy(), life.past())
}

#[test]
fn a_restarted_daemon_keeps_the_crash_record() {
    let mut life = started();
    assert_eq!(life.past(), Past::default());
    for n in 1..5 {
        life.on(Event::Exited(Exit::Code(1)), 10 * n, 0);
        life.on(Event::Emptied, 10 * n, 0);
        assert_ne!(life.state(), State::CrashLooping);
        life = again(&life);
        assert_eq!(life.on(Event::Want, 10 * n + 1, 0), [Action::AskPermit]);
        life.on(Event::Permit, 10 * n + 2, 0);
        life.on(Event::Launched, 10 * n + 3, 0);
    }
    life.on(Event::Exited(Exit::Code(1)), 60, 0);
    life.on(Event::Emptied, 61, 0);
    let why = life.message().to_owned();
    life = again(&life);
    assert_eq!((life.state(), life.message()), (State::CrashLooping, why.as_str()));
    assert_eq!(life.on(Event::Want, 62, 0), [], "wanting a parked agent does not start it");
    assert_eq!(life.on(Event::Restart, 63, 0), [Action::AskPermit]);
    assert_eq!(life.past(), Past::default(), "a manual restart clears the record");
}

#[test]
fn an_adopted_agent_that_was_ready_gets_no_start_timeout() {
    let mut life = started();
    let mut slow = again(&life);
    slow.on(Event::Adopted, 3, 0);
    assert_eq!((slow.state(), slow.deadline()), (State::Starting, Some(1_003)));
    life.on(Event::ProbeOk, 3, 0);
    for n in 4..6 {
        life.on(Event::ProbeFailed { why: "slow".into() }, n, 0);
    }
    assert_eq!(life.state(), State::Unready);
    life = again(&life);
    life.on(Event::Adopted, 7, 0);
    assert_eq!((life.state(), life.deadline()), (State::Ready, None));
}

#[test]
fn time_spent_unready_does_not_count_as_healthy() {
    let mut life = started();
    let mut now = 3;
    for pause in [false, true] {
        life.on(Event::ProbeOk, now, 0);
        for n in 1..3 {
            life.on(Event::ProbeFailed { why: "hangs".into() }, now + n, 0);
        }
        now += 2 * policy().healthy_after_ms;
        life.on(Event::Time, now, 0);
        life.on(Event::ProbeOk, now, 0);
        assert_eq!(
            life.deadline().is_some(),
            pause,
            "only an agent with crashes has to prove that it is healthy"
        );
        life.on(Event::Exited(Exit::Signal(9)), now, 0);
        life.on(Event::Emptied, now, 0);
        let waits = life.state() == State::BackingOff;
        assert_eq!(waits, pause, "{:?}", life.state());
        life.on(Event::Permit, now, 0);
        life.on(Event::Launched, now, 0);
    }
}

#[test]
fn an_end_with_unknown_status_does_not_count_against_the_agent() {
    let mut life = started();
    life.on(Event::ProbeOk, 3, 0);
    assert_eq!(life.on(Event::Exited(Exit::Untold), 4, 0), [Action::Kill]);
    assert_eq!(life.on(Event::Emptied, 5, 0), [Action::AskPermit]);
    assert_eq!(life.past(), Past::default());
}

#[test]
fn a_repair_that_did_not_run_is_still_due() {
    let broken = |life: &mut Life, now| {
        life.on(Event::Exited(Exit::Code(78)), now, 0);
        life.on(Event::Emptied, now, 0);
    };
    let mut life = started();
    broken(&mut life, 3);
    // The daemon ends while the repair waits in the start queue.
    life = again(&life);
    life.on(Event::Want, 4, 0);
    life.on(Event::Permit, 5, 0);
    life.on(Event::Launched, 6, 0);
    broken(&mut life, 7);
    assert_eq!(life.on(Event::Permit, 8, 0), [Action::Repair]);
    life.on(Event::LaunchFailed { why: "no memory".into(), fault: Fault::Agent }, 9, 0);
    life.on(Event::Emptied, 10, 0);
    life.on(Event::Time, 2_000, 0);
    life.on(Event::Permit, 2_001, 0);
    life.on(Event::Launched, 2_002, 0);
    broken(&mut life, 2_003);
    runs_its_repair(&mut life, 2_004);
    broken(&mut life, 2_010);
    assert_eq!(life.state(), State::CrashLooping, "the repair runs only once");
}

#[test]
fn a_healthy_period_clears_the_crash_record_of_a_running_agent() {
    let mut life = started();
    repaired(&mut life);
    life.on(Event::ProbeOk, 13, 0);
    assert!(life.past().repaired);
    assert_eq!(life.deadline(), Some(10_013));
    life.on(Event::Time, 10_013, 0);
    assert_eq!(life.past(), Past { ready: true, ..Past::default() });
}

#[test]
fn an_adopted_repair_is_still_a_repair() {
    let mut life = started();
    life.on(Event::Exited(Exit::Code(78)), 3, 0);
    life.on(Event::Emptied, 4, 0);
    assert_eq!(life.on(Event::Permit, 5, 0), [Action::Repair]);
    life.on(Event::Launched, 6, 0);
    let mut life = again(&life);
    life.on(Event::Adopted, 7, 0);
    assert_eq!(life.state(), State::Repairing);
    life.on(Event::Exited(Exit::Code(0)), 8, 0);
    life.on(Event::Emptied, 9, 0);
    assert_eq!(life.on(Event::Permit, 10, 0), [Action::Launch]);
    life.on(Event::Launched, 11, 0);
    life.on(Event::Exited(Exit::Code(78)), 12, 0);
    life.on(Event::Emptied, 13, 0);
    assert_eq!(life.state(), State::CrashLooping, "the repair runs only once");
}

#[test]
fn stopping_drains_then_kills_then_rests() {
    let mut life = started();
    life.on(Event::ProbeOk, 3, 0);
    assert_eq!(life.stop_in_progress(), None);
    assert_eq!(life.on(Event::Unwant, 10, 0), [Action::Terminate]);
    assert_eq!(life.on(Event::Time, 509, 0), [], "it may still drain");
    assert_eq!(life.stop_in_progress().map(|it| (it.since_ms, it.deadline_ms)), Some((10, 510)));
    assert_eq!(life.on(Event::Time, 510, 0), [Action::Kill]);
    assert_eq!(life.on(Event::Exited(Exit::Signal(9)), 511, 0), []);
    assert!(!life.at_rest(), "an ended main process is not an empty group");
    life.on(Event::Emptied, 512, 0);
    assert_eq!(life.state(), State::Stopped);
}

#[test]
fn pauses_grow_and_a_crash_loop_is_parked_until_someone_restarts_it() {
    let mut life = started();
    let mut now = 10;
    life.on(Event::Exited(Exit::Code(1)), now, 0);
    assert_eq!(
        life.on(Event::Emptied, now, 0),
        [Action::AskPermit],
        "the first restart follows at once"
    );
    life.on(Event::Permit, now, 0);
    life.on(Event::Launched, now, 0);
    for pause in [100, 200, 400] {
        assert!(life.on(Event::Exited(Exit::Code(1)), now, 0).contains(&Action::Kill));
        life.on(Event::Emptied, now, 0);
        assert_eq!(life.state(), State::BackingOff);
        assert_eq!(life.deadline(), Some(now + pause));
        now += pause;
        assert_eq!(life.on(Event::Time, now, 0), [Action::AskPermit]);
        life.on(Event::Permit, now, 0);
        life.on(Event::Launched, now, 0);
    }
    life.on(Event::Exited(Exit::Code(1)), now, 0);
    life.on(Event::Emptied, now, 0);
    assert_eq!(life.state(), State::CrashLooping);
    assert!(life.message().contains("exit code 1"));
    assert_eq!(life.on(Event::Want, now, 0), [], "wanting a parked agent does not start it");
    assert_eq!(life.on(Event::Restart, now, 0), [Action::AskPermit]);
}

#[test]
fn a_fatal_exit_code_is_parked_at_once() {
    let mut life = started();
    life.on(Event::Exited(Exit::Code(64)), 5, 0);
    life.on(Event::Emptied, 6, 0);
    assert_eq!(life.state(), State::CrashLooping);
}

/// Ends the agent with the exit code that asks for a repair, and lets the repair run.
fn repaired(life: &mut Life) {
    life.on(Event::Exited(Exit::Code(78)), 5, 0);
    assert_eq!(life.on(Event::Emptied, 6, 0), [Action::AskPermit]);
    runs_its_repair(life, 7);
}

/// Permits the repair, lets it end with success, and launches the agent again.
fn runs_its_repair(life: &mut Life, from_ms: u64) {
    assert_eq!(life.on(Event::Permit, from_ms, 0), [Action::Repair]);
    life.on(Event::Launched, from_ms + 1, 0);
    assert_eq!(life.state(), State::Repairing);
    let actions = life.on(Event::Exited(Exit::Code(0)), from_ms + 2, 0);
    assert_eq!(actions, [Action::ReleasePermit, Action::Kill]);
    assert_eq!(life.on(Event::Emptied, from_ms + 3, 0), [Action::AskPermit]);
    assert_eq!(life.on(Event::Permit, from_ms + 4, 0), [Action::Launch]);
    life.on(Event::Launched, from_ms + 5, 0);
}

#[test]
fn an_agent_that_its_repair_does_not_cure_is_parked() {
    let mut life = started();
    repaired(&mut life);
    life.on(Event::Exited(Exit::Code(78)), 13, 0);
    life.on(Event::Emptied, 14, 0);
    assert_eq!(life.state(), State::CrashLooping);
    assert!(life.message().contains("exit code 78"));
}

#[test]
fn a_healthy_run_allows_another_repair() {
    let mut life = started();
    repaired(&mut life);
    life.on(Event::ProbeOk, 20, 0);
    life.on(Event::Exited(Exit::Code(78)), 20 + 10_000, 0);
    life.on(Event::Emptied, 20 + 10_000, 0);
    assert_eq!(life.on(Event::Permit, 20 + 10_000, 0), [Action::Repair]);
}

#[test]
fn a_repair_that_hangs_is_ended() {
    let mut life = started();
    life.on(Event::Exited(Exit::Code(78)), 5, 0);
    life.on(Event::Emptied, 6, 0);
    life.on(Event::Permit, 7, 0);
    life.on(Event::Launched, 8, 0);
    let ended = life.on(Event::Time, 8 + 2_000, 0);
    assert_eq!(ended, [Action::ReleasePermit, Action::Terminate]);
    life.on(Event::Exited(Exit::Signal(15)), 2_100, 0);
    assert_eq!(life.on(Event::Emptied, 2_101, 0), [Action::AskPermit]);
    assert_eq!(life.on(Event::Permit, 2_102, 0), [Action::Launch]);
}

#[test]
fn time_in_the_start_queue_does_not_keep_a_crashing_agent_from_being_parked() {
    let (mut life, mut now) = (started(), 3);
    for _ in 1..policy().crashes_max {
        life.on(Event::Exited(Exit::Code(1)), now, 0);
        life.on(Event::Emptied, now, 0);
        now = life.deadline().unwrap_or(now);
        life.on(Event::Time, now, 0);
        assert_eq!(life.state(), State::Waiting);
        now += policy().crash_window_ms;
        life.on(Event::Permit, now, 0);
        life.on(Event::Launched, now, 0);
    }
    life.on(Event::Exited(Exit::Code(1)), now, 0);
    life.on(Event::Emptied, now, 0);
    assert_eq!(life.state(), State::CrashLooping);
}

#[test]
fn an_agent_that_does_not_answer_gets_only_a_short_time_to_drain() {
    let mut life = Life::new(Policy { stop_timeout_ms: 300_000, ..policy() });
    for (now, event) in (0..).zip([Event::Want, Event::Permit, Event::Launched, Event::ProbeOk]) {
        life.on(event, now, 0);
    }
    for _ in 0..policy().liveness_failures {
        life.on(Event::LivenessFailed { why: "no answer".into() }, 10, 0);
    }
    assert_eq!(life.deadline(), Some(30_010));
}

#[test]
fn an_agent_that_stops_answering_its_liveness_probe_is_restarted() {
    let mut life = started();
    let silent = || Event::LivenessFailed { why: "no answer".into() };
    for now in 3..9 {
        assert_eq!(
            life.on(silent(), now, 0),
            [],
            "liveness does not count before the agent is ready"
        );
    }
    life.on(Event::ProbeOk, 10, 0);
    assert_eq!(life.on(silent(), 11, 0), []);
    life.on(Event::LivenessOk, 12, 0);
    assert_eq!(life.on(silent(), 13, 0), []);
    assert_eq!(life.on(silent(), 14, 0), []);
    assert_eq!(life.on(silent(), 15, 0), [Action::Terminate]);
    life.on(Event::Exited(Exit::Code(0)), 16, 0);
    assert_eq!(life.on(Event::Emptied, 17, 0), [Action::AskPermit]);
    assert!(life.message().contains("does not answer"));
}

#[test]
fn a_healthy_run_forgets_earlier_crashes() {
    let mut life = started();
    life.on(Event::Exited(Exit::Code(1)), 3, 0);
    life.on(Event::Emptied, 3, 0);
    life.on(Event::Permit, 103, 0);
    life.on(Event::Launched, 103, 0);
    life.on(Event::ProbeOk, 104, 0);
    life.on(Event::Exited(Exit::Code(1)), 104 + 10_000, 0);
    assert_eq!(life.on(Event::Emptied, 104 + 10_000, 0), [Action::AskPermit]);
}

#[test]
fn an_agent_unwanted_during_its_launch_stops_once_it_runs() {
    let mut life = Life::new(policy());
    life.on(Event::Want, 0, 0);
    life.on(Event::Permit, 0, 0);
    assert_eq!(life.on(Event::Unwant, 1, 0), []);
    assert_eq!(life.on(Event::Launched, 2, 0), [Action::ReleasePermit, Action::Terminate]);
}

/// A restart during a launch asks for a newer process than the one that is being launched.
#[test]
fn a_restart_during_a_launch_follows_once_the_launch_is_over() {
    for (before, fails) in [(None, false), (Some(Event::Unwant), false), (None, true)] {
        let mut life = Life::new(policy());
        life.on(Event::Want, 0, 0);
        life.on(Event::Permit, 0, 0);
        before.map(|before| life.on(before, 1, 0));
        assert_eq!(life.on(Event::Restart, 2, 0), []);
        if fails {
            let failed = Event::LaunchFailed { why: "no".into(), fault: Fault::Lasting };
            assert_eq!(life.on(failed, 3, 0), [Action::ReleasePermit, Action::Kill]);
        } else {
            let stopped = [Action::ReleasePermit, Action::Terminate];
            assert_eq!(life.on(Event::Launched, 3, 0), stopped);
            assert_eq!(life.on(Event::Exited(Exit::Signal(15)), 4, 0), [Action::Kill]);
        }
        assert_eq!(life.on(Event::Emptied, 5, 0), [Action::AskPermit]);
        assert_eq!(life.on(Event::Permit, 6, 0), [Action::Launch]);
        assert_eq!(life.on(Event::Launched, 7, 0), []);
        assert_eq!(life.state(), State::Starting);
    }
}

#[test]
fn failures_of_the_node_do_not_count_against_the_agent() {
    let mut life = Life::new(policy());
    life.on(Event::Want, 0, 0);
    let (mut now, mut longest) = (0, 0);
    for _ in 0..100 {
        assert_eq!(life.on(Event::Permit, now, 0), [Action::Launch]);
        let failed = Event::LaunchFailed { why: "no guard".into(), fault: Fault::Node };
        assert_eq!(life.on(failed, now, 0), [Action::ReleasePermit, Action::Kill]);
        life.on(Event::Emptied, now, 0);
        if let Some(due) = life.deadline() {
            longest = longest.max(due - now);
            now = due;
            assert_eq!(life.on(Event::Time, now, 0), [Action::AskPermit]);
        }
        assert_eq!((life.state(), life.message()), (State::Waiting, "no guard"));
    }
    let policy = policy();
    assert_eq!(longest, (policy.backoff_min_ms << 4).min(policy.backoff_max_ms));
    assert_eq!(life.past(), Past::default());

    // The same holds for an agent that its node hinders after the process exists.
    for _ in 0..100 {
        assert_eq!(life.on(Event::Permit, now, 0), [Action::Launch]);
        life.on(Event::Launched, now, 0);
        // The probe may succeed before the host reports the hindrance.
        assert_eq!(life.on(Event::ProbeOk, now, 0), [Action::ReleasePermit]);
        assert_eq!(life.on(Event::Exited(Exit::Hindered), now, 0), [Action::Kill]);
        assert_eq!(life.on(Event::Emptied, now, 0), []);
        now = life.deadline().unwrap();
        assert_eq!(life.on(Event::Time, now, 0), [Action::AskPermit]);
        assert_eq!((life.state(), life.message()), (State::Waiting, HINDERED));
    }
    assert_eq!(life.past(), Past::default());
    life.on(Event::Permit, now, 0);
    life.on(Event::Launched, now, 0);
    life.on(Event::Exited(Exit::Code(1)), now, 0);
    assert_eq!(
        life.on(Event::Emptied, now, 0),
        [Action::AskPermit],
        "the first restart follows at once"
    );
}

#[test]
fn pauses_differ_by_up_to_a_quarter() {
    let pause = |jitter| policy().pause_ms(2, jitter);
    assert_eq!((pause(0), pause(u32::MAX)), (200, 250));
}

fn setup(has_succeeded: bool) -> Event {
    Event::SetupLaunched(SetupRun { timeout_ms: 5_000, has_succeeded })
}

/// Lets a setup run until the event `end`, and returns the next state.
fn run_setup(life: &mut Life, has_succeeded: bool, end: &Event) -> State {
    let now_ms = life.deadline().unwrap_or(0);
    for event in [Event::Want, Event::Time, Event::Permit, setup(has_succeeded), Event::ProbeOk] {
        life.on(event, now_ms, 0);
    }
    assert!(!life.probed());
    for event in [end.clone(), Event::Exited(Exit::Signal(15)), Event::Emptied] {
        life.on(event, now_ms + 5_000, 0);
    }
    life.state()
}

#[test]
fn only_a_setup_that_has_succeeded_before_is_tried_again() {
    for (end, words) in [(Event::SetupFailed { why: "X".into() }, "X"), (Event::Time, "of 5 s")] {
        assert_eq!(run_setup(&mut Life::new(policy()), false, &end), State::CrashLooping);
        let mut life = Life::new(policy());
        for _ in 0..20 {
            run_setup(&mut life, true, &end);
            assert!(life.comes_again() && life.message().ends_with(words), "{life:?}");
        }
    }
}

#[test]
fn a_setup_that_stays_due_after_its_success_forms_no_loop() {
    let mut life = Life::new(policy());
    let success = Event::Exited(Exit::Code(0));
    assert_eq!(run_setup(&mut life, false, &success), State::Waiting);
    assert!(!life.comes_again());
    assert_eq!(run_setup(&mut life, true, &success), State::CrashLooping);
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        Just(Event::Want),
        Just(Event::Unwant),
        Just(Event::Restart),
        Just(Event::Permit),
        Just(Event::Launched),
        any::<bool>().prop_map(setup),
        Just(Event::SetupFailed { why: "no".into() }),
        Just(Event::Adopted),
        prop_oneof![Just(Fault::Agent), Just(Fault::Lasting), Just(Fault::Node)]
            .prop_map(|fault| Event::LaunchFailed { why: "no".into(), fault }),
        Just(Event::ProbeOk),
        Just(Event::ProbeFailed { why: "no".into() }),
        Just(Event::OverLimit { why: "no".into() }),
        Just(Event::Stuck { why: "no".into() }),
        (0_u64..2_000, 0_u64..20_000).prop_map(|(used_ms, waited_ms)| Event::StartDeadline(
            ProcessorUsage { used_ms, waited_ms }
        )),
        Just(Event::LivenessOk),
        Just(Event::LivenessFailed { why: "no".into() }),
        prop_oneof![
            Just(Exit::Code(0)),
            Just(Exit::Code(1)),
            Just(Exit::Code(64)),
            Just(Exit::Code(78)),
            Just(Exit::Signal(9)),
            Just(Exit::MemoryLimit),
            Just(Exit::OutOfMemory),
            Just(Exit::Untold),
            Just(Exit::Hindered),
        ]
        .prop_map(Event::Exited),
        Just(Event::CallsEnded),
        Just(Event::Emptied),
        Just(Event::Time),
    ]
}

proptest! {
    /// Checks three rules for any order of events: permits balance, nothing launches before the
    /// control group of the previous run is empty, and an unwanted agent stops when the adapter
    /// does its part.
    #[test]
    fn any_history_keeps_the_rules(
        events in proptest::collection::vec((event(), 0_u64..2_000), 0..200),
        is_patient: bool,
    ) {
        let mut life = Life::new(if is_patient { stops::patient() } else { policy() });
        let (mut now, mut permits, mut dirty) = (0, 0, false);
        for (event, passed) in events {
            now += passed;
            let has_leftovers = life.stop_in_progress().is_some_and(crate::Stop::awaits_leftovers);
            if event == Event::Emptied && (life.state() == State::Emptying || has_leftovers) {
                dirty = false;
            }
            let may_be_found = matches!(life.state(), State::Stopped | State::CrashLooping);
            dirty |= event == Event::Adopted && may_be_found;
            for action in life.on(event, now, u32::MAX / 2) {
                match action {
                    Action::AskPermit => permits += 1,
                    Action::ReleasePermit => permits -= 1,
                    Action::Launch | Action::Repair => {
                        prop_assert!(!dirty, "launched on top of the last try");
                        dirty = true;
                    }
                    Action::FinishCalls
                    | Action::Terminate
                    | Action::TerminateLeftovers
                    | Action::Kill => {}
                }
                prop_assert!((0..=1).contains(&permits));
            }
        }
        life.on(Event::Unwant, now, 0);
        life.on(Event::LaunchFailed { why: "no".into(), fault: Fault::Agent }, now, 0);
        life.on(Event::Exited(Exit::Signal(15)), now, 0);
        life.on(Event::Emptied, now, 0);
        prop_assert_eq!(life.state(), State::Stopped);
    }
}
