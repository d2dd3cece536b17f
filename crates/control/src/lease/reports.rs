//! Remembers the faults and doubts sent over the lease port, which a sick node may still reach.
//!
//! Nothing here grants a lease or delays a fence.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use fleet_proto::lease::RenewRequest;
use fleet_types::NodeId;
use tokio::{sync::Notify, time::Instant};

/// Time for which the report of a failed disk counts. A node repeats its report each second.
const REPORT_KEPT: Duration = Duration::from_secs(5);
/// Longest report, in bytes.
const REPORT_BYTES_MAX: usize = 512;
/// Longest time for which a node holds its answers back while the leader has not decided.
const DOUBT_MAX: Duration = Duration::from_secs(45);

#[derive(Default)]
pub(crate) struct Reports {
    failed_disks: Mutex<BTreeMap<NodeId, (Instant, String)>>,
    /// Signals the report of a failed disk.
    pub(crate) disk_failed: Notify,
    /// The latest renewal of each node, with the time of its receipt.
    renewals: Mutex<BTreeMap<NodeId, (Instant, RenewRequest)>>,
    /// Signals a renewal that names overdue acknowledgements.
    pub(crate) overdue: Notify,
    /// Time of the first failed call to each node since the last call that worked.
    doubts: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Reports {
    pub(super) fn note_failed_disk(&self, node: NodeId, why: &str) {
        let why = why[..why.floor_char_boundary(REPORT_BYTES_MAX)].to_owned();
        self.failed_disks.lock().expect("no holder panics").insert(node, (Instant::now(), why));
        self.disk_failed.notify_one();
    }

    /// Returns the recent renewal of a node, if there is one.
    pub(crate) fn renewal(&self, node: NodeId) -> Option<RenewRequest> {
        let all = self.renewals.lock().expect("no holder panics");
        all.get(&node).filter(|(at, _)| at.elapsed() < REPORT_KEPT).map(|(_, it)| it.clone())
    }

    /// Stores a renewal, which ends the report of a failed disk.
    pub(super) fn note_renewal(&self, node: NodeId, request: &RenewRequest) {
        self.renewals
            .lock()
            .expect("no holder panics")
            .insert(node, (Instant::now(), request.clone()));
        if !request.overdue_agents.is_empty() {
            self.overdue.notify_one();
        }
        self.failed_disks.lock().expect("no holder panics").remove(&node);
    }

    pub(crate) fn failed_disk(&self, node: NodeId) -> Option<String> {
        let all = self.failed_disks.lock().expect("no holder panics");
        all.get(&node).filter(|(at, _)| at.elapsed() < REPORT_KEPT).map(|(_, why)| why.clone())
    }

    pub(crate) fn set_doubted(&self, node: NodeId, is_doubted: bool) {
        let mut doubts = self.doubts.lock().expect("no holder panics");
        if is_doubted {
            doubts.entry(node).or_insert_with(Instant::now);
        } else {
            doubts.remove(&node);
        }
    }

    /// Returns whether calls to a node have just begun to fail.
    ///
    /// Such a node must hold its answers back before the leader decides, because a single answer
    /// without a copy would rule the fence out.
    pub(super) fn is_doubted(&self, node: NodeId) -> bool {
        let doubts = self.doubts.lock().expect("no holder panics");
        doubts.get(&node).is_some_and(|since| since.elapsed() < DOUBT_MAX)
    }
}
