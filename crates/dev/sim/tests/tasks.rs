//! Simulates queues of tasks with fixed seeds, and proves that the checks can fail.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::collections::BTreeSet;

use fleet_core::{
    Command, DeleteAgent, DeleteAgents, Operation, RULES, RestartAgent, State, apply_by,
    commands::{EndAttempt, RetryTasks, SubmitTasks},
    model::{AttemptEnd, TaskState},
    scheduler::tasks::{Availability, find_work, paused_until},
};
use fleet_sim::tasks::{Mistake, Work, World, run};
use fleet_types::{AgentId, Revision, TaskId};

/// Simulated seconds of each world.
const STEPS: u32 = 600;
const GROUP: &str = "f/m-*";

fn member(number: u32) -> AgentId {
    format!("f/m-{number}").parse().unwrap()
}

fn submit(world: &mut World, to: &str, count: usize, work: Work) -> Vec<TaskId> {
    (0..count).map(|_| world.submit(to, work, |_| ()).unwrap()).collect()
}

/// Runs until the tasks have ended in this state, and returns the seconds that have passed.
#[track_caller]
fn finish(world: &mut World, ids: &[TaskId], state: TaskState) -> u64 {
    let began = world.now;
    while ids.iter().flat_map(|id| world.state.tasks_named(*id)).any(|task| task.is_open()) {
        world.step().unwrap();
    }
    for task in ids.iter().flat_map(|id| world.state.tasks_named(*id)) {
        assert_eq!(task.state, state, "{task:?}");
    }
    (world.now.0 - began.0) / 1_000
}

#[test]
fn queues_keep_their_promises() {
    let worlds = std::env::var("TASK_SEEDS").map_or(20, |count| count.parse().unwrap());
    let outcome = |seed| run(seed, STEPS, None).unwrap_or_else(|it| panic!("seed {seed}: {it:?}"));
    let succeeded: usize = (0..worlds).map(outcome).sum();
    assert!(succeeded as u64 > 10 * worlds, "only {succeeded} tasks have succeeded");
}

#[test]
fn every_mistake_about_tasks_is_caught() {
    for (mistake, promise) in [
        (Mistake::SilenceProvesTheEnd, "no two attempts at once"),
        (Mistake::FixesTheMember, "no idle member beside waiting work"),
        (Mistake::NeverGivesUp, "every task ends"),
        (Mistake::IgnoresSessions, "a session keeps its order"),
    ] {
        let mut broken = (0..100).filter_map(|seed| run(seed, STEPS, Some(mistake)).err());
        assert!(broken.any(|it| it.promise == promise), "{mistake:?} was not caught");
    }
}

#[test]
fn a_broken_member_costs_no_task() {
    for (count, seconds) in [(20, 1), (20, 60), (4, 600), (1, 1)] {
        let mut world = World::new(4);
        world.broken.insert(member(0));
        let tasks = submit(&mut world, GROUP, count, Work::Takes(seconds));
        finish(&mut world, &tasks, TaskState::Succeeded);
    }
}

#[test]
fn thirty_tasks_outlast_an_outage_of_five_minutes() {
    let outlast = |mut world: World, tasks: &[TaskId]| {
        world.outage_ends = world.now.plus_ms(300_000);
        let seconds = finish(&mut world, tasks, TaskState::Succeeded);
        assert!(seconds <= 365, "{seconds} s");
    };
    for (members, to) in [(1, "f/m-0"), (4, GROUP), (10, GROUP), (40, GROUP)] {
        let mut world = World::new(members);
        let tasks = submit(&mut world, to, 30, Work::Takes(1));
        outlast(world, &tasks);
    }
    let mut world = World::new(1);
    let in_session = |_| world.submit("f/m-0", Work::Takes(1), |it| it.terms.session = "s".into());
    let tasks: Vec<TaskId> = (0..30).map(in_session).map(Result::unwrap).collect();
    outlast(world, &tasks);

    let mut world = World::new(30);
    let batch =
        world.submit(GROUP, Work::Takes(1), |it| (it.terms.at_once, it.terms.group) = (10, None));
    outlast(world, &[batch.unwrap()]);
}

#[test]
fn bad_tasks_fail_soon_and_let_good_tasks_pass() {
    for (members, bad, good, good_max, bad_max) in [
        (1, 1, 0, 0, 12),
        (1, 5, 0, 0, 90),
        (4, 5, 0, 0, 30),
        (1, 5, 30, 50, 60),
        (4, 5, 60, 25, 40),
    ] {
        let mut world = World::new(members);
        let bad = submit(&mut world, GROUP, bad, Work::Poison);
        let good = submit(&mut world, GROUP, good, Work::Takes(1));
        let for_good = finish(&mut world, &good, TaskState::Succeeded);
        let for_bad = for_good + finish(&mut world, &bad, TaskState::Failed);
        assert!(for_good <= good_max && for_bad <= bad_max, "{members}: {for_good}, {for_bad} s");
    }
}

#[test]
fn a_restart_ends_a_pause() {
    let mut world = World::new(1);
    submit(&mut world, "f/m-0", 30, Work::Poison);
    (0..40).for_each(|_| world.step().unwrap());
    let pause = |it: &World| paused_until(&it.state, it.state.agent(&member(0)).unwrap(), it.now);
    assert!(pause(&world).is_some());
    world.propose(Operation::RestartAgent(RestartAgent { agent: member(0) })).unwrap();
    assert_eq!(pause(&world), None);
}

#[test]
fn a_mended_member_of_a_quiet_group_recovers() {
    let mut world = World::new(2);
    world.broken.insert(member(1));
    let tasks = submit(&mut world, GROUP, 5, Work::Takes(5));
    finish(&mut world, &tasks, TaskState::Succeeded);
    world.broken.clear();
    world.now = world.now.plus_ms(300_000);
    let failing = |it: &World| it.state.failing(it.state.agent(&member(1)).unwrap(), it.now);
    assert!(failing(&world).is_some());
    let tasks = submit(&mut world, GROUP, 1, Work::Takes(1));
    finish(&mut world, &tasks, TaskState::Succeeded);
    assert_eq!(failing(&world), None);
}

#[test]
fn mixed_tasks_take_as_long_as_in_the_best_order_of_arrival() {
    let mut world = World::new(10);
    let mut ends = [0; 10];
    let mut tasks = Vec::new();
    for number in 0..200 {
        let seconds = if number % 10 == 0 { 60 } else { 1 + number % 7 };
        *ends.iter_mut().min().unwrap() += seconds;
        tasks.extend(submit(&mut world, GROUP, 1, Work::Takes(seconds)));
    }
    assert_eq!(finish(&mut world, &tasks, TaskState::Succeeded), 1 + ends.iter().max().unwrap());
}

#[test]
fn the_last_member_that_would_wait_for_its_own_group_is_refused() {
    let mut world = World::new(3);
    submit(&mut world, GROUP, 3, Work::Takes(60));
    world.step().unwrap();
    let mut ask = |from| world.submit(GROUP, Work::Takes(1), |it| it.caller = Some(member(from)));
    ask(0).unwrap();
    ask(1).unwrap();
    assert_eq!(ask(2).unwrap_err().reason(), "DELEGATION_CYCLE");
}

#[test]
fn a_decision_skips_the_tasks_that_are_starting() {
    let mut world = World::new(2);
    let tasks = submit(&mut world, GROUP, 2, Work::Takes(1));
    let starting = BTreeSet::from([tasks[0]]);
    let work = find_work(&world.state, world.now, starting, |_| Availability::Free(1), |_| None);
    assert_eq!(work.iter().map(|(_, start)| start.task).collect::<Vec<_>>(), [tasks[1]]);
}

#[test]
fn the_patience_grows_with_the_queue() {
    for (count, session, minutes) in [(5, "", 0..2), (30, "s", 8..11), (30, "", 300..360)] {
        let mut world = World::new(1);
        let began = world.now;
        for _ in 0..count {
            world.submit("f/m-0", Work::Poison, |it| it.terms.session = session.into()).unwrap();
        }
        while world.state.count_all_open_tasks() == count {
            world.step().unwrap();
        }
        let passed = (world.now.0 - began.0) / 60_000;
        assert!(minutes.contains(&passed), "{count} tasks: {passed} minutes");
    }
}

#[test]
fn a_member_that_takes_no_messages_hides_no_cycle() {
    let mut world = World::new(2);
    let ask = |it: &mut SubmitTasks| {
        it.caller = Some(member(0));
        it.agents = vec![member(0).agent];
    };
    assert_eq!(world.submit(GROUP, Work::Takes(1), ask).unwrap_err().reason(), "DELEGATION_CYCLE");
}

#[test]
fn interleaved_chains_offer_their_first_links_and_hide_no_later_task() {
    let mut world = World::new(5);
    let mut tasks = submit(&mut world, GROUP, 3, Work::Takes(1));
    for earlier in 0..9 {
        let after = vec![tasks[earlier]];
        tasks.push(world.submit(GROUP, Work::Takes(1), |it| it.terms.after = after).unwrap());
    }
    tasks.truncate(3);
    tasks.extend(submit(&mut world, GROUP, 1, Work::Takes(1)));
    let work = find_work(&world.state, world.now, [].into(), |_| Availability::Free(1), |_| None);
    assert_eq!(work.iter().map(|(_, start)| start.task).collect::<Vec<_>>(), tasks);
}

/// A voter that replays the log of release 0.3.0 must get the same records from these entries.
#[test]
fn attempts_under_rules_9_write_no_newer_field() {
    use AttemptEnd::{Failed, NodeLost, ProcessGone, Stopped};
    let mut world = World::new(1);
    let task = world.submit("f/m-0", Work::Takes(1), |it| it.terms.failures_max = 4).unwrap();
    submit(&mut world, "f/m-0", 30, Work::Takes(1));
    let (mut state, mut at) = (world.state.clone(), world.now);
    let ends =
        [(Failed, 1, 2_000), (NodeLost, 1, 8_000), (Stopped, 2, 32_000), (ProcessGone, 3, 128_000)];
    for (index, (end, agent_failures, pause_ms)) in (1 << 20..).zip(ends) {
        let (_, start) =
            find_work(&state, at, [].into(), |_| Availability::Free(1), |_| None).remove(0);
        let end = EndAttempt {
            task,
            revision: Revision(index),
            end,
            sealed: Vec::new(),
            is_copied: false,
            is_cut: false,
            result: None,
            usage: None,
        };
        for operation in [Operation::StartAttempt(start), Operation::EndAttempt(end)] {
            let command = Command { by_admin: true, ..Command::new(at, operation) };
            apply_by(9, &mut state, index, &command).unwrap();
        }
        at = at.plus_ms(pause_ms);
        let stored = state.task(task).unwrap();
        assert_eq!((stored.agent_failures, stored.not_before), (agent_failures, at));
        assert!(stored.attempt.is_some_and(|it| !it.is_probe && !it.is_unconfirmed));
        assert_eq!(**state.agents(), **world.state.agents());
        state = State::restore(state.records());
    }
    assert_eq!(state.task(task).unwrap().state, TaskState::Failed);
}

fn pool(members: u64) -> World {
    let mut world = World::new(members);
    world.idle_ms = Some(60_000);
    world
}

/// Runs for some seconds, and returns the largest number of members that did not rest.
fn most_awake(world: &mut World, seconds: u32) -> usize {
    let awake = (0..seconds).map(|_| {
        world.step().unwrap();
        world.count_awake()
    });
    awake.max().unwrap()
}

#[test]
fn a_trickle_of_tasks_starts_one_member_of_a_pool() {
    let mut world = pool(20);
    for _ in 0..30 {
        let tasks = submit(&mut world, GROUP, 1, Work::Takes(1));
        assert!(finish(&mut world, &tasks, TaskState::Succeeded) <= 4);
    }
    assert_eq!(world.count_awake(), 1);
}

#[test]
fn waiting_tasks_start_a_whole_pool_which_then_rests_again() {
    for (count, seconds, limit) in [(200, 5, 90), (20, 600, 645)] {
        let mut world = pool(20);
        let tasks = submit(&mut world, GROUP, count, Work::Takes(seconds));
        assert_eq!(most_awake(&mut world, 40), 20);
        let took = 40 + finish(&mut world, &tasks, TaskState::Succeeded);
        assert!(took <= limit, "{took} s");
        most_awake(&mut world, 61);
        assert_eq!(world.count_awake(), 0);
    }
}

#[test]
fn failing_tasks_start_few_members_of_a_pool() {
    let mut world = pool(20);
    world.outage_ends = world.now.plus_ms(600_000);
    let tasks = submit(&mut world, GROUP, 200, Work::Takes(5));
    let awake = most_awake(&mut world, 599);
    assert!(awake <= 5, "{awake} members");
    let seconds = finish(&mut world, &tasks, TaskState::Succeeded);
    assert!(seconds <= 120, "{seconds} s after the outage");
}

#[test]
fn broken_members_of_a_pool_hide_no_healthy_member() {
    for (broken, count) in [(1, 1), (2, 1), (1, 20), (3, 20)] {
        let mut world = pool(6);
        world.broken.extend((0..broken).map(member));
        let tasks = submit(&mut world, GROUP, count, Work::Takes(5));
        finish(&mut world, &tasks, TaskState::Succeeded);
    }
}

#[test]
fn parked_members_do_not_stall_a_pool() {
    let mut world = pool(6);
    world.broken.extend((0..3).map(member));
    let failing = submit(&mut world, GROUP, 1, Work::Takes(1));
    finish(&mut world, &failing, TaskState::Failed);
    world.parked = world.broken.clone();
    let tasks = submit(&mut world, GROUP, 1, Work::Takes(1));
    let seconds = finish(&mut world, &tasks, TaskState::Succeeded);
    assert!(seconds <= 10, "{seconds} s");
}

/// Submits a task whose session belongs to the first member.
fn submit_in_session(world: &mut World, seconds: u64) -> TaskId {
    let in_session = |submit: &mut SubmitTasks| {
        submit.terms.session = "s".into();
        submit.agents.truncate(1);
    };
    world.submit(GROUP, Work::Takes(seconds), in_session).unwrap()
}

#[test]
fn a_pruned_member_finishes_its_task_within_the_limit() {
    for (seconds, attempts, last) in [(50, 1, member(0)), (70, 2, member(2))] {
        let mut world = pool(3);
        let tasks = [seconds, 1].map(|seconds| submit_in_session(&mut world, seconds));
        most_awake(&mut world, 5);
        let prune = DeleteAgents { agents: vec![member(0)], finish_ms: 60_000 };
        world.propose(Operation::DeleteAgents(prune.clone())).unwrap();
        world.state = State::restore(world.state.records());
        for _ in 0..62 {
            world.propose(Operation::DeleteAgents(prune.clone())).unwrap();
            world.step().unwrap();
            world.confirm_deletions();
        }
        assert_eq!(world.state.agent(&member(0)), None);
        finish(&mut world, &tasks, TaskState::Succeeded);
        let [first, second] = tasks.map(|id| world.state.task(id).unwrap());
        assert_eq!((first.attempts, &first.agent, &second.agent), (attempts, &last, &member(2)));
    }
}

#[test]
fn a_plain_deletion_ends_the_wait_for_a_task() {
    let mut world = World::new(1);
    let tasks = submit(&mut world, "f/m-0", 1, Work::Takes(50));
    world.step().unwrap();
    let prune = DeleteAgents { agents: vec![member(0)], finish_ms: 60_000 };
    world.propose(Operation::DeleteAgents(prune)).unwrap();
    world.propose(Operation::DeleteAgent(DeleteAgent { agent: member(0) })).unwrap();
    world.confirm_deletions();
    assert_eq!(finish(&mut world, &tasks, TaskState::Cancelled), 0);
}

#[test]
fn more_tasks_of_a_session_than_one_entry_moves_outlast_their_member() {
    let mut world = World::new(2);
    let tasks: Vec<TaskId> = (0..1_000).map(|_| submit_in_session(&mut world, 1)).collect();
    let mut waiting = world.state.clone();
    let mut apply = |index: u64, operation| {
        let command = Command { by_admin: true, ..Command::new(world.now, operation) };
        apply_by(RULES, &mut waiting, index, &command).unwrap();
    };
    // One entry has both commands, so that they share its allowance.
    apply(1 << 20, Operation::DeleteAgent(DeleteAgent { agent: member(0) }));
    apply(1 << 20, Operation::ConfirmStopped(stop_of_first_member(&world.state)));
    apply(1 << 21, Operation::SweepTasks(fleet_core::commands::SweepTasks));
    assert!(tasks.iter().all(|id| waiting.task(*id).unwrap().waits_in().is_some()));
}

fn stop_of_first_member(state: &State) -> fleet_core::ConfirmStopped {
    let agent = state.agent(&member(0)).unwrap();
    let node = agent.placement.as_ref().unwrap().node;
    fleet_core::ConfirmStopped {
        agent: member(0),
        generation: agent.generation,
        node,
        epoch: state.nodes()[&node].epoch,
        next: None,
        has_not_arrived: false,
        home_number: fleet_types::StateNumber::default(),
    }
}

/// Old entries must replay as before. A retry under the new rules then saves the task.
#[test]
fn a_deletion_under_rules_12_cancels_the_tasks_of_a_session() {
    let mut world = World::new(2);
    let id = submit_in_session(&mut world, 1);
    let stop = Operation::ConfirmStopped(stop_of_first_member(&world.state));
    for operation in [Operation::DeleteAgent(DeleteAgent { agent: member(0) }), stop] {
        let command = Command { by_admin: true, ..Command::new(world.now, operation) };
        apply_by(12, &mut world.state, 1 << 20, &command).unwrap();
    }
    let task = world.state.task(id).unwrap();
    assert_eq!((task.state, task.terms.is_released), (TaskState::Cancelled, false));
    world.propose(Operation::RetryTasks(RetryTasks { fleet: member(0).fleet, id })).unwrap();
    finish(&mut world, &[id], TaskState::Succeeded);
}
