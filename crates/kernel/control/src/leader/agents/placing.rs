//! Places waiting agents whenever a change may have made room for them.

use std::time::Duration;

use fleet_core::{MoveRule, Operation, State, is_failover_allowed, scheduler::pending::place};
use futures::FutureExt;
use tokio::time::Instant;

use crate::leader::{
    Leader, RETRY,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Most agents that are placed in one log entry.
const MOVES_MAX: usize = 1_000;
/// Longest pause between two passes while agents wait.
const POLL: Duration = Duration::from_secs(2);

/// Returns whether agents of lost nodes must wait for these nodes to come back.
///
/// `suspected` is the number of further nodes that may be lost. `paused` holds the last time when
/// too many nodes were lost, and the agents wait for `patience` after that time.
fn must_wait(
    state: &State,
    suspected: usize,
    paused: &mut Option<Instant>,
    patience: Duration,
) -> bool {
    let is_paused = !is_failover_allowed(state, suspected);
    if state.cluster().is_none_or(|cluster| cluster.moves.rule != MoveRule::Automatic) {
        *paused = None;
    } else if is_paused {
        *paused = Some(Instant::now());
    }
    is_paused || paused.is_some_and(|at| at.elapsed() < patience)
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("placement of agents", &[Topic::Nodes, Topic::Agents, Topic::Fleets])
        .stretched(20, POLL);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    // We do not know when the previous leader paused failover. Assume that it was just now.
    let mut paused = Some(Instant::now());
    let patience = Duration::from_millis(leader.timers.node_return_ms);
    loop {
        let place = leader.raft.read(|state| {
            state.unplaced().next()?;
            let suspected = leader.leases.suspected_lost(state, &leader.timing);
            let homes = leader.copies.known(state, state.unplaced());
            let paused = must_wait(state, suspected.len(), &mut paused, patience);
            let place = place(state, Some(&homes), MOVES_MAX, paused);
            let is_empty = place.moves.is_empty() && place.homes.waiting.is_empty();
            (!is_empty).then_some(place)
        });
        let Some(place) = place else {
            let is_waiting = leader.raft.read(|state| state.unplaced().next().is_some());
            let report = tokio::time::sleep(duty.pause()).then(|()| leader.copies.first_report());
            duty.rest_or(Next::poll_if(is_waiting, POLL), report).await;
            continue;
        };
        let count = place.moves.len();
        let operation = Operation::PlaceAgents(place);
        match duty.wait(leader.proposer.submit(operation)).await {
            Ok(_) => tracing::info!(agents = count, "placed waiting agents"),
            Err(status) => {
                duty.fail(fleet_client::cause(&status));
                tracing::warn!(
                    status = fleet_client::cause(&status),
                    "could not place waiting agents; trying again"
                );
                tokio::time::sleep(RETRY).await;
            }
        }
        // Further agents may wait, so the next pass follows at once.
        duty.rest_or(Next::Change, std::future::ready(())).await;
    }
}
