//! Settings for Raft on one node.

use std::path::PathBuf;

use fleet_types::{LeaseTiming, NodeId};
use openraft::{Config, SnapshotPolicy};

use crate::{error::OpenError, network::Dial};

/// Limits for the length of the log, in entries.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// Number of new entries after which the node writes a snapshot.
    pub between_snapshots: u64,
    /// Number of entries kept before a snapshot, so that a follower that was away briefly can catch
    /// up without the snapshot.
    pub kept: u64,
    /// Number of entries kept before a snapshot while a follower needs older ones. Must cover the
    /// entries that are committed while the follower receives a snapshot.
    pub held: u64,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { between_snapshots: 20_000, kept: 5_000, held: 200_000 }
    }
}

/// Settings for [`Node::open`](crate::Node::open).
pub struct RaftConfig {
    /// This node.
    pub id: NodeId,
    /// Directory for log, state and snapshots.
    pub dir: PathBuf,
    /// File that notes the last acknowledged entry and vote. Put it outside of `dir`, so that the
    /// node notices when somebody has emptied `dir`.
    pub acknowledged: PathBuf,
    /// Time for which no daemon ran on this node before this one; zero if that is unknown.
    pub downtime: std::time::Duration,
    /// Heartbeat and election times.
    pub timing: LeaseTiming,
    /// Address of this node's peer listener.
    pub address: String,
    /// Connects to other nodes.
    pub dial: Dial,
    /// Limits for the length of the log.
    pub log: LogLimits,
}

/// Returns the configuration for openraft.
pub(crate) fn config(timing: LeaseTiming, log: LogLimits) -> Result<Config, OpenError> {
    // `pacing.rs` sends heartbeats and starts elections, so these three times only limit calls.
    // openraft demands that they differ.
    let timeout_ms: u64 = timing.call_timeout_ms;
    Config {
        cluster_name: "fleet".into(),
        heartbeat_interval: timeout_ms - 2,
        election_timeout_min: timeout_ms - 1,
        election_timeout_max: timeout_ms,
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        broadcast_submitted_on_append: Some(true),
        quorum_loss_probe_interval: Some(2 * timeout_ms),
        // A restarted leader has forgotten its leases, so it must first win an election.
        enable_leader_restore: Some(false),
        // A follower with an old image of its disk needs the missing entries like any other. The
        // leader has all that is committed, and its first message gives the follower its vote back.
        allow_log_reversion: Some(true),
        purge_batch_size: log.kept,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(log.between_snapshots),
        max_in_snapshot_log_to_keep: log.held,
        max_payload_entries: 64,
        ..Config::default()
    }
    .validate()
    .map_err(|e| OpenError::Raft(e.to_string()))
}
