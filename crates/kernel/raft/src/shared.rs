//! The parts of a running node that its handles and its gRPC service share.

use std::{path::PathBuf, sync::Arc, time::Duration};

use fleet_types::NodeId;
use openraft::Raft;
use tokio::sync::{Notify, broadcast, watch};

use crate::{
    acknowledged::Acknowledged, applied::SharedState, changes::Changes, clocks::Clocks,
    differences::Digests, directory::Directory, election_timer::ElectionTimer, network::Dial,
    pacing::LastRound, progress::SharedStalls, silences::Silences, state_machine::StateMachine,
    status::StatusWatch, thread::Thread, type_config::TypeConfig,
};

/// The shared parts. They live as long as any handle or service of the node.
pub(crate) struct Inner {
    pub(crate) id: NodeId,
    pub(crate) raft: Raft<TypeConfig, StateMachine>,
    pub(crate) status: Arc<StatusWatch>,
    /// Directory of the snapshot files.
    pub(crate) snapshots: PathBuf,
    pub(crate) acknowledged: Arc<Acknowledged>,
    /// Like `acknowledged`, but without the time for which no daemon ran and without rounds that
    /// failed. These times rely on the calendar clock, so they decide no fence.
    pub(crate) answered: Arc<Acknowledged>,
    /// The latest term in which this node led, and the longest time without a quorum that ended
    /// in that term.
    pub(crate) longest_gap: std::sync::Mutex<(u64, Duration)>,
    /// Signals the end of a gap that was longer than `patience`.
    pub(crate) gap_ended: Notify,
    pub(crate) last_round: Arc<LastRound>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) digests: Arc<Digests>,
    pub(crate) stalls: SharedStalls,
    pub(crate) silences: Arc<Silences>,
    pub(crate) election_timer: Arc<ElectionTimer>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) dial: Dial,
    pub(crate) applied: Arc<SharedState>,
    /// Index of the last applied entry.
    pub(crate) index: watch::Receiver<u64>,
    pub(crate) changes: broadcast::Sender<Changes>,
    pub(crate) thread: Thread,
    /// Longest time that a leader waits for a quorum before it refuses a proposal or a read.
    pub(crate) patience: Duration,
    /// True once another voter has said that the cluster goes on without this node.
    pub(crate) removed: watch::Sender<bool>,
}
