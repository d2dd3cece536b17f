//! Makes a backup to the target whenever one is due.
//!
//! 1. `sources.rs` chooses for each HOME the node that stores it.
//! 2. The voters store the HOMEs (`parts.rs`).
//! 3. The leader stores the state with the catalog of the HOMEs, which completes the backup.
//! 4. The leader reads the backups back (`backup/upkeep.rs`). After it has repaired damage, removed
//!    a lock or made room, it begins again at step 1.
//! 5. The leader removes old backups by the retention.
//!
//! An attempt ends when the leader or the target changes. The nodes notice that their caller has
//! gone, and a later attempt removes their snapshots. `attempt.rs` orders the steps.

mod attempt;
mod parts;
mod sources;

use std::time::Duration;

use fleet_client::{Identity, cause, connect_node};
use fleet_core::{NodeStatus, Operation, State, commands::NoteBackupRun, model::Backups};
use fleet_proto::host::{
    DropBackupFilesRequest, agent_host_service_client::AgentHostServiceClient,
};
use fleet_restic::QUORUM_LOST_MAX;
use fleet_runtime::clock;
use fleet_types::{NodeId, Revision, limits::ASSIGNMENT_BYTES_MAX};
use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tonic::{Status, transport::Channel};

use crate::leader::{
    Leader,
    driver::{Duty, FULL_PASS, Next, Rhythm, Topic},
};

/// Pause between two checks shortly before a backup, and during one.
const POLL: Duration = Duration::from_millis(250);
/// Time after which a backup counts as hanging. A late backup has a problem of its own.
const BACKUP_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Longest time to wait until a node has deleted its files for backups.
const DROP_MAX: Duration = Duration::from_secs(10);
/// Nodes that use the target at the same time.
pub const NODES_AT_ONCE: usize = 16;

/// A node that is up, with a client for its host.
pub struct UpNode {
    /// Number of the node.
    pub id: NodeId,
    /// Name of the node.
    pub name: String,
    /// Connection to the node's host.
    pub client: AgentHostServiceClient<Channel>,
}

impl UpNode {
    /// Returns all nodes that are up.
    pub fn all(identity: &Identity, state: &State) -> Vec<Self> {
        let up = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
        let connected = up.filter_map(|node| {
            let channel = connect_node(identity, node.id, &node.address.peer).ok()?;
            let client = AgentHostServiceClient::new(channel);
            let client = client.max_decoding_message_size(ASSIGNMENT_BYTES_MAX);
            Some(Self { id: node.id, name: node.name.to_string(), client })
        });
        connected.collect()
    }

    /// Returns the voters that are up. No other node may get the secrets of the target.
    pub fn voters(identity: &Identity, state: &State) -> Vec<Self> {
        let is_voter = |node: &Self| -> bool {
            state.nodes().get(&node.id).is_some_and(|it| it.role == fleet_core::Role::Voter)
        };
        Self::all(identity, state).into_iter().filter(is_voter).collect()
    }

    /// Describes a call of this node that failed.
    pub fn failure(&self, status: &Status) -> String {
        format!("on node {}, {}", self.name, cause(status))
    }
}

/// Returns once an operator has set or cleared the target after the revision `configured`.
async fn target_changed(leader: &Leader, configured: Revision) {
    let is_same = |state: &State| state.backups().is_some_and(|it| it.configured == configured);
    while leader.raft.read(is_same) {
        sleep(POLL).await;
    }
}

/// Returns once a quorum has confirmed that this node leads.
async fn confirmed(leader: &Leader) {
    while leader.raft.linearize().await.is_err() {
        sleep(POLL).await;
    }
}

/// Returns once this node may have a successor, which will remove the locks of this node.
async fn quorum_lost(leader: &Leader) {
    while timeout(QUORUM_LOST_MAX, confirmed(leader)).await.is_ok() {
        sleep(QUORUM_LOST_MAX / 10).await;
    }
}

/// Lets all nodes delete their files for backups. The next leader asks again.
async fn drop_files(leader: &Leader) {
    let nodes = leader.raft.read(|state| UpNode::all(&leader.identity, state));
    let ask = |mut node: UpNode| async move {
        let _ = timeout(DROP_MAX, node.client.drop_backup_files(DropBackupFilesRequest {})).await;
    };
    join_all(nodes.into_iter().map(ask)).await;
}

async fn back_up(leader: &Leader, backups: &Backups, inventory: &mut attempt::Inventory) {
    let run = attempt::run(leader, backups, inventory).await;
    if run.problem.is_empty() {
        tracing::info!(id = run.id, homes = run.homes, "a backup is complete");
    } else {
        tracing::warn!(why = run.problem, "a backup has a problem");
    }
    let operation = Operation::NoteBackupRun(NoteBackupRun { run });
    while let Err(status) = leader.proposer.submit(operation.clone()).await {
        tracing::warn!(
            status = fleet_client::cause(&status),
            "could not record the result of a backup; trying again"
        );
        sleep(POLL).await;
    }
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("backups", &[Topic::Backups]);

/// Makes backups for as long as this node leads.
pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut inventory: attempt::Inventory = attempt::Inventory::default();
    // The revision of the cleared target for which the nodes have deleted their files.
    let mut dropped: Option<Revision> = None;
    loop {
        let now = clock::cluster_now();
        let backups: Option<Backups> = leader.raft.read(|state| state.backups().cloned());
        // No node has files for backups if the cluster has never had a target.
        let Some(backups) = backups.filter(|it| !it.target.location.is_empty()) else {
            duty.rest(Next::Change).await;
            continue;
        };
        if backups.is_due(now) {
            let attempt = async {
                confirmed(&leader).await;
                tokio::select! {
                    () = quorum_lost(&leader) => {}
                    () = Box::pin(back_up(&leader, &backups, &mut inventory)) => {}
                    () = target_changed(&leader, backups.configured) => {}
                }
            };
            duty.wait_long(BACKUP_MAX, Box::pin(attempt)).await;
        } else if !backups.is_on && dropped != Some(backups.configured) {
            duty.wait(drop_files(&leader)).await;
            dropped = Some(backups.configured);
        } else {
            let is_near = backups.is_due(now.plus_ms(FULL_PASS.as_secs() * 1_000));
            duty.rest(Next::poll_if(is_near, POLL)).await;
        }
    }
}
