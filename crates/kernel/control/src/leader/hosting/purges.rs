//! Carries the purges of fleets through, one small command at a time.

use std::{collections::BTreeMap, time::Duration};

use fleet_core::{
    Operation,
    commands::ContinuePurge,
    model::{PurgeStage, Tenancy},
};
use fleet_types::FleetName;
use tokio::time::Instant;
use tonic::Status;

use super::usage;
use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Pause between two looks at purges that wait for agents or nodes.
const POLL: Duration = Duration::from_millis(500);
/// Time for which a purge waits for agents on nodes that count as up, before it erases the rest.
/// A dead node counts as up while it is held, or while the leader may not fence it.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

async fn step(leader: &Leader, tenancy: Tenancy) -> Result<(), Status> {
    if tenancy.stage == PurgeStage::Nodes {
        // A report that stayed in memory would be stored again under the name of the fleet.
        usage::commit(leader).await?;
        leader.meters.ledger.forget_fleets(|fleet| *fleet == tenancy.fleet);
    }
    let next: ContinuePurge = ContinuePurge { fleet: tenancy.fleet };
    leader.proposer.submit(Operation::ContinuePurge(next)).await.map(drop)
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("purges of fleets", &[Topic::Fleets]);

/// Proposes the steps of all purges. Never returns.
pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut first_seen: BTreeMap<FleetName, Instant> = BTreeMap::new();
    loop {
        let rules = leader.raft.rules();
        let due: Vec<Tenancy> = leader.raft.read(|state| {
            first_seen.retain(|fleet, _| state.is_purging(fleet));
            let is_due = |it: &&Tenancy| {
                let since = first_seen.entry(it.fleet.clone()).or_insert_with(Instant::now);
                let waits =
                    since.elapsed() < STOP_TIMEOUT && ContinuePurge::expects_stop(state, &it.fleet);
                !waits && ContinuePurge::is_due(state, it, rules)
            };
            state.fleet_purges().filter(is_due).cloned().collect()
        });
        let mut has_advanced: bool = false;
        for tenancy in due {
            match duty.wait(step(&leader, tenancy)).await {
                Ok(()) => has_advanced = true,
                Err(status) => {
                    duty.fail(fleet_client::cause(&status));
                    tracing::warn!(%status, "the purge of a fleet does not go on yet");
                }
            }
        }
        let is_purging = leader.raft.read(|state| state.fleet_purges().next().is_some());
        let pause = if has_advanced { Duration::ZERO } else { POLL };
        duty.rest(if is_purging { Next::Deadline(pause) } else { Next::Change }).await;
    }
}
