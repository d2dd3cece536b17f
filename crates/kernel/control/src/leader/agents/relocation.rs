//! Follows the agents that fail on their nodes. [`fleet_core::scheduler::relocation`] decides.

use std::time::Duration;

use fleet_core::{
    Agent, Operation, State,
    commands::NoteTroubles,
    scheduler::{
        condition::Reason,
        relocation::{self, Decisions, Facts, Relocation, Service},
    },
};
use fleet_runtime::clock;
use fleet_types::{Timestamp, limits::EVICTIONS_MAX};

use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Shortest pause between two passes.
const PAUSE: Duration = Duration::from_secs(1);

/// Returns whether an agent serves now.
pub(in crate::leader) fn service(leader: &Leader, state: &State, agent: &Agent) -> Service {
    let condition = leader.observed.condition(state, agent, &leader.leases, &leader.meters);
    if condition.has(Reason::StartHindered)
        && let Some(source) = leader.copies.awaited_source(agent)
    {
        return Service::LacksHome(source);
    }
    if condition.has(Reason::ModelFailing) && leader.meters.refusals.concern(agent) {
        return Service::IsRefused;
    }
    let is_curable = condition.has(Reason::Parked)
        && leader.observed.report_on(agent, |it| it.is_curable) == Some(true);
    Service::of(&condition, is_curable && state.retries_parked())
}

/// Identifies an agent's latest crash. An exit for a repair is a normal step of an upgrade.
fn last_crash(leader: &Leader, agent: &Agent) -> Option<Timestamp> {
    leader.observed.report_on(agent, |report| {
        // After a kill in a planned stop, the log no longer tells a new leader that an exit is old.
        let exit = report.restarted.as_ref().filter(|_| report.killed.is_none())?;
        (!exit.is_for_repair).then_some(Timestamp(exit.at_ms))
    })?
}

fn decide(leader: &Leader, state: &State, relocation: &mut Relocation) -> Decisions {
    let facts = Facts {
        now: clock::cluster_now(),
        steady_ms: clock::raw_ms(),
        failing_ms: leader.timers.failing_after_ms,
        service: &|agent| service(leader, state, agent),
        last_crash: &|agent| last_crash(leader, agent),
        setbacks: &leader.copies.ways().setbacks,
    };
    let mut decisions = relocation.pass(state, &facts);
    // The keeper has kept the sound version of each damaged file.
    let damaged = leader.copies.with_damaged_homes(state).into_iter();
    decisions.failures.requests.extend(
        damaged.filter_map(|it| relocation::to_keeper(state, it, leader.copies.keeper(it)?)),
    );
    decisions
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("failures of agents", &[Topic::Nodes, Topic::Reports, Topic::Homes])
        .with_pause(PAUSE)
        .stretched(100, Duration::MAX);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut relocation = Relocation::default();
    let mut next = Next::Poll(PAUSE);
    loop {
        duty.rest(next).await;
        let Decisions { bans, notes, failures, is_waiting } =
            leader.raft.read(|state| decide(&leader, state, &mut relocation));
        let notes = notes.chunks(EVICTIONS_MAX).map(|it| NoteTroubles { notes: it.to_vec() });
        let bans = bans.into_iter().map(Operation::SetBans);
        for operation in bans.chain(notes.map(Operation::NoteTroubles)) {
            if let Err(status) = duty.wait(leader.proposer.submit(operation)).await {
                duty.fail(fleet_client::cause(&status));
            }
        }
        if leader.observed.moves.requests().failures != failures {
            leader.observed.moves.requests().failures = failures;
            leader.driver.wake(&[Topic::Requests]);
        }
        next = Next::poll_if(is_waiting, PAUSE);
    }
}
