//! Carries the purges of fleets through, one small command at a time.

use std::time::Duration;

use fleet_core::{
    Operation,
    commands::ContinuePurge,
    model::{PurgeStage, Tenancy},
};
use tonic::Status;

use super::{Leader, usage};

/// Pause between two looks at purges that wait for agents or nodes.
const POLL: Duration = Duration::from_millis(500);

async fn step(leader: &Leader, tenancy: Tenancy) -> Result<(), Status> {
    if tenancy.stage == PurgeStage::Nodes {
        // A report that stayed in memory would be stored again under the name of the fleet.
        usage::commit(leader).await?;
        leader.meters.ledger.forget_fleets(|fleet| *fleet == tenancy.fleet);
    }
    let next: ContinuePurge = ContinuePurge { fleet: tenancy.fleet };
    leader.proposer.submit(Operation::ContinuePurge(next)).await.map(drop)
}

/// Proposes the steps of all purges. Never returns.
pub(super) async fn run(leader: Leader) {
    loop {
        let due: Vec<Tenancy> = leader.raft.read(|state| {
            state.fleet_purges().filter(|it| ContinuePurge::is_due(state, it)).cloned().collect()
        });
        let mut has_advanced: bool = false;
        for tenancy in due {
            match step(&leader, tenancy).await {
                Ok(()) => has_advanced = true,
                Err(status) => tracing::warn!(%status, "the purge of a fleet does not go on yet"),
            }
        }
        if !has_advanced {
            tokio::time::sleep(POLL).await;
        }
    }
}
