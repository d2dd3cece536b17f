//! Moves agents that fail on their nodes. [`fleet_core::scheduler::relocation`] decides.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use fleet_core::{
    Agent, Cause, EvictAgents, Operation, State,
    rules::RULES_OF_OUTCOMES,
    scheduler::{
        condition::Reason,
        relocation::{self, Decisions, Facts, Relocation, Service},
    },
};
use fleet_runtime::clock;
use fleet_types::limits::EVICTIONS_MAX;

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
    let is_curable = condition.has(Reason::Parked)
        && leader.observed.report_on(agent, |it| it.is_curable) == Some(true);
    Service::of(&condition, is_curable && state.retries_parked())
}

fn decide(leader: &Leader, state: &State, relocation: &mut Relocation) -> Decisions {
    let facts = Facts {
        now: clock::now(),
        steady_ms: clock::raw_ms(),
        failing_ms: leader.timers.failing_after_ms,
        silent: &leader.leases.suspected_lost(state, &leader.timing),
        service: &|agent| service(leader, state, agent),
        doubtful: &|agent| leader.copies.doubtful_nodes(state, agent),
    };
    let mut decisions = relocation.pass(state, &facts);
    // The keeper has kept the sound version of each damaged file.
    let damaged = leader.copies.with_damaged_homes(state).into_iter();
    decisions.evictions.extend(
        damaged.filter_map(|it| relocation::to_keeper(state, it, leader.copies.keeper(it)?)),
    );
    decisions.is_waiting |= !decisions.evictions.is_empty();
    decisions.evictions.retain(|eviction| {
        let planned = state.agent(&eviction.agent).zip(eviction.to);
        // A node that never got the HOME has nothing to copy.
        planned.is_some_and(|(agent, to)| {
            leader.copies.awaited_source(agent).is_some() || leader.copies.is_ready(agent, to)
        })
    });
    decisions.evictions.truncate(EVICTIONS_MAX);
    decisions
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("moves of failing agents", &[Topic::Nodes, Topic::Reports, Topic::Homes])
        .with_pause(PAUSE)
        .stretched(100, Duration::MAX);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut relocation = Relocation::default();
    let mut next = Next::Poll(PAUSE);
    loop {
        duty.rest(next).await;
        if leader.raft.rules() < RULES_OF_OUTCOMES {
            continue;
        }
        let Decisions { evictions, bans, holds_balance, spared, is_waiting } =
            leader.raft.read(|state| decide(&leader, state, &mut relocation));
        *leader.observed.balance.spared.lock().expect("no holder panics") = spared;
        let mut operations: Vec<Operation> = bans.into_iter().map(Operation::SetBans).collect();
        if !evictions.is_empty() {
            tracing::warn!(agents = evictions.len(), "failing agents try other nodes");
            operations.push(Operation::EvictAgents(EvictAgents {
                agents: evictions,
                cause: Cause::Failure,
            }));
        }
        for operation in operations {
            if let Err(status) = duty.wait(leader.proposer.submit(operation)).await {
                duty.fail(fleet_client::cause(&status));
            }
        }
        leader.observed.balance.is_held.store(holds_balance, Relaxed);
        next = Next::poll_if(is_waiting, PAUSE);
    }
}
