//! Fires the schedules that are due, and sweeps overdue tasks and old texts away.

use std::time::Duration;

use fleet_client::sessions::keep_session;
use fleet_control::{
    auth::sealing::keyed_number,
    leader::{
        Leader,
        driver::{Duty, FULL_PASS, Next, Rhythm, Topic},
    },
    proposer::SMALL,
};
use fleet_core::{
    Operation, State,
    commands::{FireSchedule, SubmitTasks, SweepTasks},
    model::{Schedule, TaskTerms},
};
use fleet_definition::Runtimes;
use fleet_runtime::clock;
use fleet_types::{TaskId, Timestamp};
use futures::future::join_all;
use tokio::time::Instant;

use super::members;
use crate::cron::Times;

/// Shortest pause between two looks at the schedules.
const POLL: Duration = Duration::from_millis(250);
/// Pause after a sweep, which is short because a long queue takes many sweeps.
const SWEEP_PAUSE: Duration = Duration::from_millis(10);
/// Most schedules that one look fires, because a look blocks apply.
const FIRED_MAX: usize = 256;
/// Largest step back of the calendar that a schedule waits out, in milliseconds.
const STEP_BACK_MS: u64 = 120_000;

/// Returns the task of a schedule. `occasion` distinguishes the task from its other tasks.
pub fn task_of(
    state: &State,
    runtimes: &Runtimes,
    key: &[u8; 32],
    schedule: &Schedule,
    occasion: &str,
) -> SubmitTasks {
    let recipient = &schedule.terms.recipient;
    let purpose = format!("schedule\0{}/{}\0{occasion}", recipient.fleet, schedule.name);
    let mut agents = members(state, runtimes, recipient);
    keep_session(&schedule.terms.session, &mut agents);
    SubmitTasks {
        id: TaskId(keyed_number(key, purpose.as_bytes())).submission(),
        fleet: recipient.fleet.clone(),
        agents,
        terms: TaskTerms {
            group: recipient.single().is_none().then(|| Box::new(recipient.clone())),
            ..schedule.terms.of_task(&schedule.name)
        },
        sealed: schedule.terms.sealed.clone(),
        caller: None,
        idle_callers: Vec::new(),
    }
}

/// Returns the command for a schedule that is due. All times that have passed become one.
fn fire(
    leader: &Leader,
    state: &State,
    schedule: &Schedule,
    now: Timestamp,
) -> Option<FireSchedule> {
    let first = schedule.next.filter(|next| *next <= now)?;
    // The bundled zones know every stored name, unless a later release drops one.
    let times = Times::parse(&schedule.terms.cron, &schedule.terms.zone).ok();
    let due = times.as_ref().and_then(|it| it.latest(now)).map_or(first, |it| it.max(first));
    let key = &leader.agent_token_key;
    // A backup may be older than a time that has fired.
    let recovered_ms = state.cluster().map_or(0, |it| u64::from(it.recovery.number) * 1_000);
    let is_in_time = recovered_ms <= due.0 && now <= due.plus_ms(schedule.terms.catch_up_ms);
    let task = || task_of(state, &leader.runtimes, key, schedule, &format!("at {}", due.0));
    Some(FireSchedule {
        schedule: schedule.key(),
        revision: schedule.revision,
        due,
        next: times.and_then(|times| times.after(now)),
        submit: is_in_time.then(task),
    })
}

/// Returns the corrections for schedules whose next times come from a clock that was ahead.
fn corrections(leader: &Leader, now: Timestamp) -> Vec<FireSchedule> {
    let soon: Timestamp = now.plus_ms(STEP_BACK_MS);
    // Cron lines are parsed after the read, because a read blocks apply.
    let later: Vec<_> = leader.raft.read(|state| {
        let later = state.schedules().values().filter(|it| it.next > Some(soon));
        let outline = |it: &Schedule| {
            (it.key(), it.revision, it.next, [it.terms.cron.clone(), it.terms.zone.clone()])
        };
        later.map(|it| outline(it)).collect()
    });
    let wrong = later.into_iter().filter_map(|(schedule, revision, stored, [cron, zone])| {
        let times: Times = Times::parse(&cron, &zone).ok()?;
        let next: Option<Timestamp> = times.after(now);
        let correction = FireSchedule { schedule, revision, due: Timestamp(0), next, submit: None };
        (stored? > times.after(soon)?).then_some(correction)
    });
    wrong.take(FIRED_MAX).collect()
}

/// Returns the time until a schedule fires, or until a task may be overdue.
fn time_to_next(state: &State) -> Duration {
    if state.count_all_open_tasks() > 0 {
        return POLL;
    }
    let now = clock::cluster_now();
    let times = state.schedules().values().filter_map(|it| it.next);
    times.map(|at| Duration::from_millis(at.0.saturating_sub(now.0))).fold(FULL_PASS, Duration::min)
}

pub(super) const RHYTHM: Rhythm = Rhythm::new("schedules", &[Topic::Records]).with_pause(POLL);

/// Fires schedules and sweeps. Never returns.
pub(super) async fn run(leader: Leader, mut duty: Duty) {
    let mut next_check: Instant = Instant::now();
    loop {
        let now = clock::cluster_now();
        let (mut due, needs_sweep) = leader.raft.read(|state| {
            let due = state.schedules().values().filter_map(|it| fire(&leader, state, it, now));
            (due.take(FIRED_MAX).collect::<Vec<_>>(), state.needs_sweep(now))
        });
        if Instant::now() >= next_check {
            next_check = Instant::now() + FULL_PASS / 2;
            due.extend(corrections(&leader, now));
        }
        // The next look repeats each command that has failed.
        let fired = due.into_iter().map(|fire| {
            let task = fire.submit.as_ref();
            let bytes = SMALL + task.map_or(0, |it| it.sealed.len() + it.agents.len() * 64);
            leader.proposer.commit(None, bytes, Box::new(|_| Ok(Operation::FireSchedule(fire))))
        });
        let mut results = duty.wait(join_all(fired)).await;
        if needs_sweep {
            results
                .push(duty.wait(leader.proposer.submit(Operation::SweepTasks(SweepTasks))).await);
        }
        let has_swept = needs_sweep && results.last().is_some_and(Result::is_ok);
        if let Some(status) = results.into_iter().find_map(Result::err) {
            duty.fail(fleet_client::cause(&status));
        }
        let has_wishes = leader.raft.read(|state| leader.observed.turns.forget_old(state));
        let pause = if needs_sweep || has_wishes { POLL } else { leader.raft.read(time_to_next) };
        duty.rest(if has_swept { Next::Deadline(SWEEP_PAUSE) } else { Next::Poll(pause) }).await;
    }
}
