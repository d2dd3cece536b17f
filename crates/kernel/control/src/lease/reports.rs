//! Remembers the faults and lists sent over the lease port, which a sick node may still reach.
//!
//! Nothing here grants a lease or delays a fence.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use fleet_proto::lease::{RenewRequest, StoreListsRequest, StoreListsResponse};
use fleet_types::NodeId;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};
use tonic::Status;

/// Time for which the report of a failed disk counts. A node repeats its report each second.
const REPORT_KEPT: Duration = Duration::from_secs(5);
/// Longest report, in bytes.
const REPORT_BYTES_MAX: usize = 512;

/// A node's call to store lists, with the way back to the node.
type ListCall = (StoreListsRequest, oneshot::Sender<Result<StoreListsResponse, Status>>);

#[derive(Default)]
pub(crate) struct Reports {
    failed_disks: Mutex<BTreeMap<NodeId, (Instant, String)>>,
    /// Signals the report of a failed disk.
    pub(crate) disk_failed: Notify,
    /// The latest renewal of each node, with the time of its receipt.
    renewals: Mutex<BTreeMap<NodeId, (Instant, RenewRequest)>>,
    /// The latest call of each node that the leader's task has not taken yet.
    lists: Mutex<BTreeMap<u64, ListCall>>,
    /// Signals such a call.
    pub(crate) lists_arrived: Notify,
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
        all.get(&node).filter(|(at, _)| at.elapsed() < REPORT_KEPT).map(|(_, it)| *it)
    }

    /// Stores a renewal, which ends the report of a failed disk.
    pub(super) fn note_renewal(&self, node: NodeId, request: &RenewRequest) {
        self.renewals.lock().expect("no holder panics").insert(node, (Instant::now(), *request));
        self.failed_disks.lock().expect("no holder panics").remove(&node);
    }

    pub(crate) fn failed_disk(&self, node: NodeId) -> Option<String> {
        let all = self.failed_disks.lock().expect("no holder panics");
        all.get(&node).filter(|(at, _)| at.elapsed() < REPORT_KEPT).map(|(_, why)| why.clone())
    }

    /// Passes a call on to the leader's task, and returns that task's answer.
    pub(super) async fn store_lists(
        &self,
        request: StoreListsRequest,
    ) -> Result<StoreListsResponse, Status> {
        let (reply, answer) = oneshot::channel();
        self.lists.lock().expect("no holder panics").insert(request.node_id, (request, reply));
        self.lists_arrived.notify_one();
        answer.await.map_err(|_| Status::unavailable("this node no longer leads"))?
    }

    /// Returns the calls whose nodes still wait.
    pub(crate) fn take_lists(&self) -> Vec<ListCall> {
        let calls = std::mem::take(&mut *self.lists.lock().expect("no holder panics"));
        calls.into_values().filter(|(_, reply)| !reply.is_closed()).collect()
    }
}
