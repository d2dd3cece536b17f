//! Gives the agents of changed fleets their new definitions, one after the other.
//!
//! The scheduler decides. This task gives it the clocks and the hosts' reports, proposes its
//! commands, and publishes the progress for the API.

use std::{collections::BTreeMap, time::Duration};

use fleet_core::{
    ChangeState, Fleet, State,
    model::Rollout,
    scheduler::change::{Times, Watch, next},
};
use fleet_runtime::clock;
use fleet_types::{FleetName, Timestamp};
use tokio::time::Instant;

use crate::leader::{
    HostView, Leader, RETRY,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Pause between two looks at running changes.
const POLL: Duration = Duration::from_millis(250);
/// A fleet whose changes have all stopped gets only one of this many looks.
const LOOKS_FOR_STOPPED: u64 = 8;

/// Returns the fleets with unfinished changes, with their times of creation, and whether a change
/// runs.
fn changing(state: &State) -> BTreeMap<(FleetName, Timestamp), bool> {
    let runs = |change: &Rollout| change.state == ChangeState::Running;
    let entry =
        |fleet: &Fleet| ((fleet.name.clone(), fleet.created), state.has_change(fleet, runs));
    let fleets = state.fleets().values();
    fleets.filter(|fleet| state.has_change(fleet, Rollout::is_unfinished)).map(entry).collect()
}

fn times(leader: &Leader, began: Instant) -> Times {
    Times {
        now: clock::cluster_now(),
        steady_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
        trial_ms: leader.timers.change_trial_ms,
        gather_ms: leader.timers.change_gather_ms,
        stall_ms: leader.timers.change_stall_ms,
        give_up_ms: leader.timers.change_give_up_ms,
    }
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("changes of fleets", &[Topic::Fleets, Topic::Agents]).with_pause(POLL);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut watches: BTreeMap<(FleetName, Timestamp), Watch> = BTreeMap::new();
    let began = Instant::now();
    for look in 0..=u64::MAX {
        let fleets = leader.raft.read(changing);
        watches.retain(|key, _| fleets.contains_key(key));
        let is_changing = !fleets.is_empty();
        let due = fleets.into_iter().filter(|(_, runs)| *runs || look % LOOKS_FOR_STOPPED == 0);
        for (key, _) in due {
            let fleet: FleetName = key.0.clone();
            let watch = watches.entry(key).or_default();
            let operations = leader.raft.read(|state| {
                let Leader { observed, copies, leases, meters, runtimes, .. } = &leader;
                let hosts = HostView { state, observed, copies, leases, meters, runtimes };
                let fleet = state.fleets().get(&fleet);
                fleet.map(|fleet| next(state, fleet, watch, &hosts, &times(&leader, began)))
            });
            for operation in operations.into_iter().flatten() {
                if let Err(status) = duty.wait(leader.proposer.submit(operation)).await {
                    let status = fleet_client::cause(&status);
                    tracing::warn!(%fleet, status, "a change does not go on yet");
                    duty.fail(format!("fleet {fleet}: {status}"));
                    tokio::time::sleep(RETRY).await;
                    break;
                }
            }
        }
        let all = watches.iter().flat_map(|((fleet, _), watch)| {
            watch.progress().map(|(number, progress)| {
                let is_stalled = progress.stalled_ms >= leader.timers.change_stall_ms;
                ((fleet.clone(), number), (progress.clone(), is_stalled))
            })
        });
        leader.observed.note_progress(all.collect());
        duty.rest(Next::poll_if(is_changing, POLL)).await;
    }
}
