//! Renews the node's lease.
//!
//! The renewal has its own thread, async runtime and connections, so that no other work of the
//! daemon can delay it.
//!
//! The guard records when a renewal begins, and the granted lease counts from that moment. A late
//! answer therefore cannot make the lease longer than the leader believes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fleet_client::{Identity, cause, connect_with_small_packets};
use fleet_core::rules::OLDEST_PEER_RELEASE;
use fleet_proto::{
    error::reason,
    lease::{
        RenewRequest, RenewResponse, ReportFaultRequest, lease_service_client::LeaseServiceClient,
    },
    v1::Member,
};
use fleet_runtime::{clock, watchdog::Watchdog};
use fleet_types::{AgentClass, ConfirmedRevision, Epoch, LeaseTiming, NodeId};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};

use crate::{lease::guard::Guard, node::disk::DiskProbe};

/// The facts of a grant that outlast the renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The renewed epoch.
    pub epoch: Epoch,
    /// The voter that has answered, with the address of its lease port.
    pub voter: (NodeId, String),
}

/// Takes part in the renewals of the lease, which go on while the node takes no calls.
pub trait LeaseListener: Send + Sync {
    /// Returns the time by which the leader's regular call to this node is late, in milliseconds.
    fn uncalled_ms(&self) -> u64;

    /// Learns that the latest request for the node's own lease is granted.
    fn follow(&self, grant: Grant);
}

/// Everything that the renewal thread needs.
pub struct Renewal {
    /// Certificate of this node.
    pub identity: Identity,
    /// Id of this node.
    pub node: NodeId,
    /// Renewal period and length of the lease.
    pub timing: LeaseTiming,
    /// Nodes that may be the leader.
    pub members: watch::Receiver<Vec<Member>>,
    /// Epoch to renew; 0 while there is none.
    pub epoch: watch::Receiver<Epoch>,
    /// Guard that holds the lease.
    pub guard: Guard,
    /// State of the disks. If they accept no writes, the lease is not renewed.
    pub disk: DiskProbe,
    /// The acknowledgements of this node.
    pub answers: Arc<dyn LeaseListener>,
    /// Receives each epoch that the leader refuses to renew.
    pub refused: mpsc::Sender<Epoch>,
    /// Length of the node's own lease, in milliseconds. The leader grants a longer lease while the
    /// node is on hold, and then the leases of all other classes grow as well.
    pub own_ms: watch::Sender<u64>,
    /// Receives the revision of each grant, with which a voter proves that its state is current.
    pub confirmed: watch::Sender<ConfirmedRevision>,
    /// Reports a thread that hangs.
    pub watchdog: Watchdog,
}

/// Leases of other classes are a hundred times longer, but renewed only this many times less often.
/// The period must be longer than the time after which the leader takes a node for lost, because
/// more frequent renewals would hide that the node's own guard is gone.
const SLOWER: u64 = 15;

/// Failed renewals in a row before the daemon logs a warning. A single failure is harmless.
const UNANSWERED_MAX: u32 = 2;

/// Number of calls to each member in one renewal period, while no leader grants the lease.
const CALLS_PER_PERIOD: u32 = 4;

enum Answer {
    Granted {
        /// The member that has answered, with the address of its lease port.
        voter: (NodeId, String),
        grant: RenewResponse,
    },
    Refused,
    /// No leader granted the renewal. The text holds the reply of each member.
    Silence(String),
}

/// Counts failed renewals, and logs once that they fail and once that they succeed again.
#[derive(Default)]
struct Unanswered(u32);

impl Unanswered {
    fn note(&mut self, tried: &str) {
        self.0 = self.0.saturating_add(1);
        if self.0 == UNANSWERED_MAX {
            tracing::warn!(
                tried,
                "no leader renews this node's lease: the agents here end with the lease, and may be \
                 placed elsewhere"
            );
        }
    }

    fn clear(&mut self) {
        if std::mem::take(&mut self.0) >= UNANSWERED_MAX {
            tracing::info!("this node's lease is renewed again");
        }
    }
}

impl Renewal {
    /// Starts the thread. Leases of agents that outlast the node's lease are renewed less often.
    ///
    /// # Errors
    /// If the thread cannot be created.
    pub fn start(self) -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("lease-renew".into()).spawn(move || {
            runtime.block_on(self.run());
        })?;
        Ok(())
    }

    async fn run(mut self) {
        let class = self.guard.class();
        let is_own = class == AgentClass::Strict;
        let slower = if is_own { 1 } else { SLOWER };
        let period = Duration::from_millis(self.timing.renew_ms * slower);
        let mut period = tokio::time::interval(period);
        period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut channels = BTreeMap::new();
        let (mut leader, mut disk_worked) = (None, true);
        let mut unanswered = Unanswered::default();
        let mut own_ms = self.own_ms.subscribe();
        let pulse = self.watchdog.watch("renewal of the lease");
        loop {
            // The watchdog ignores this pause, because leases of other classes are renewed rarely.
            let due = async {
                tokio::select! {
                    _ = period.tick() => true,
                    changed = self.epoch.changed() => changed.is_ok(),
                    Ok(()) = own_ms.changed(), if !is_own => true,
                }
            };
            if !pulse.wait(due).await {
                return;
            }
            let epoch = *self.epoch.borrow_and_update();
            if let Some(fault) = self.disk_fault(&mut disk_worked) {
                if is_own {
                    self.report(&mut channels, &fault);
                }
                continue;
            }
            if epoch.0 == 0 {
                continue;
            }
            let nonce = match self.guard.begin() {
                Ok(nonce) => nonce,
                Err(error) => {
                    tracing::error!(%error, "the guard does not answer; the lease is not renewed");
                    continue;
                }
            };
            let request = self.request(epoch, nonce);
            let members = self.members.borrow().clone();
            let asked_ms: u64 = clock::boot_ms();
            let answer = self.ask(&mut channels, &members, leader, request).await;
            match answer {
                Answer::Granted { voter, grant } => {
                    leader = Some(voter.0);
                    unanswered.clear();
                    self.take(epoch, grant);
                    if is_own {
                        let revision: u64 = grant.revision;
                        self.confirmed.send_replace(ConfirmedRevision { asked_ms, revision });
                        self.answers.follow(Grant { epoch, voter });
                    }
                }
                Answer::Refused => {
                    leader = None;
                    if self.refused.send(epoch).await.is_err() {
                        return;
                    }
                }
                Answer::Silence(tried) => {
                    leader = None;
                    // The renewals of the other classes ask the same members, so that one warning
                    // is enough.
                    if is_own {
                        unanswered.note(&tried);
                    }
                }
            }
        }
    }

    fn request(&self, epoch: Epoch, nonce: u64) -> RenewRequest {
        let uncalled_ms: u64 = self.answers.uncalled_ms();
        RenewRequest { node_id: self.node.0, epoch: epoch.0, nonce, relayed: false, uncalled_ms }
    }

    /// Tells all members why this node does not renew. Waits for no answer, because the next period
    /// repeats the report.
    fn report(&self, channels: &mut BTreeMap<(NodeId, String), Channel>, fault: &str) {
        let limit = Duration::from_millis(self.timing.call_timeout_ms);
        let members = self.members.borrow().clone();
        for channel in members.iter().filter_map(|member| self.channel(channels, member)) {
            let request = ReportFaultRequest { failed_disk: fault.to_owned() };
            let call = async { LeaseServiceClient::new(channel).report_fault(request).await };
            fleet_runtime::spawn(timeout(limit, call));
        }
    }

    fn channel(
        &self,
        channels: &mut BTreeMap<(NodeId, String), Channel>,
        member: &Member,
    ) -> Option<Channel> {
        let node = NodeId(member.node_id);
        // A member may have moved to another address.
        let place = (node, member.lease_address.clone());
        if let Some(channel) = channels.get(&place) {
            return Some(channel.clone());
        }
        // Small packets let a node with a wrong MTU finish the TLS handshake with a new leader.
        let channel = connect_with_small_packets(&self.identity, node, &member.lease_address)
            .inspect_err(|error| {
                let error = cause(error);
                tracing::warn!(
                    node.id = node.0,
                    error,
                    "cannot connect to a member to renew the lease"
                );
            });
        Some(channels.entry(place).or_insert(channel.ok()?).clone())
    }

    /// Returns why a disk accepts no writes, and logs each change. `worked` holds the previous
    /// state.
    fn disk_fault(&self, worked: &mut bool) -> Option<String> {
        let fault = self.disk.fault();
        let works = fault.is_none();
        if works != std::mem::replace(worked, works) {
            if works {
                tracing::info!("the disk takes writes again");
            } else {
                tracing::error!(fault, "the disk takes no writes: the lease is not renewed");
            }
        }
        fault
    }

    /// Passes a granted lease to the guard. If it is the node's own lease, its length goes to the
    /// other classes.
    fn take(&self, epoch: Epoch, grant: RenewResponse) {
        let RenewResponse { nonce, lease_ms, .. } = grant;
        let class = self.guard.class();
        let is_own = class == AgentClass::Strict;
        let usual_ms = class.lease_ms(self.timing.lease_ms);
        let granted_ms = if is_own { lease_ms } else { lease_ms.max(usual_ms) };
        if granted_ms > usual_ms {
            self.guard.raise(granted_ms);
        }
        self.guard.grant(nonce, epoch, granted_ms);
        if is_own {
            let other = |own_ms: &mut u64| std::mem::replace(own_ms, lease_ms) != lease_ms;
            self.own_ms.send_if_modified(other);
        }
    }

    /// Asks the last known leader, and all members once that leader fails or is late. The first
    /// grant counts.
    ///
    /// A member that fails is asked again, so that a new leader gets the request soon after its
    /// election. That is safe, because the guard counts from before the first call.
    async fn ask(
        &self,
        channels: &mut BTreeMap<(NodeId, String), Channel>,
        members: &[Member],
        leader: Option<NodeId>,
        request: RenewRequest,
    ) -> Answer {
        let period = Duration::from_millis(self.timing.renew_ms);
        let deadline: Instant = Instant::now() + Duration::from_millis(self.timing.call_timeout_ms);
        let ask_all = CancellationToken::new();
        if !members.iter().any(|member| Some(NodeId(member.node_id)) == leader) {
            ask_all.cancel();
        }
        let calls = FuturesUnordered::new();
        for member in members {
            let node = NodeId(member.node_id);
            let Some(channel) = self.channel(channels, member) else { continue };
            let ask_all: &CancellationToken = &ask_all;
            let request: &RenewRequest = &request;
            calls.push(async move {
                if Some(node) != leader {
                    let _ = timeout(period, ask_all.cancelled()).await;
                }
                let pause: Duration = period / CALLS_PER_PERIOD;
                loop {
                    let limit: Duration = deadline.saturating_duration_since(Instant::now());
                    let answer = renew(node, channel.clone(), *request, limit).await;
                    let may_pass: bool = answer.as_ref().is_err_and(|status| !is_refusal(status));
                    if !may_pass || Instant::now() + pause >= deadline {
                        return (member, answer);
                    }
                    ask_all.cancel();
                    sleep(pause).await;
                }
            });
        }
        let mut calls = calls;
        let mut tried: Vec<String> = Vec::new();
        while let Some((member, answer)) = calls.next().await {
            match answer {
                Ok((node, grant)) => return judge((node, member.lease_address.clone()), grant),
                Err(status) if is_refusal(&status) => return Answer::Refused,
                Err(status) => {
                    let Member { node_id, lease_address, .. } = member;
                    tried.push(format!("node {node_id} at {lease_address}: {}", cause(&status)));
                }
            }
        }
        Answer::Silence(tried.join("; "))
    }
}

/// Accepts the grant of a voter, unless the cluster is too old for this node.
fn judge(voter: (NodeId, String), grant: RenewResponse) -> Answer {
    if grant.has_lists {
        Answer::Granted { voter, grant }
    } else {
        Answer::Silence(older_cluster())
    }
}

/// Explains why this node takes no lease from a leader that could not list the keepers of HOMEs.
fn older_cluster() -> String {
    format!(
        "a voter runs a release before {OLDEST_PEER_RELEASE}: upgrade all nodes to \
         {OLDEST_PEER_RELEASE} first, or stop all daemons and upgrade them together"
    )
}

/// Returns whether the leader says that the epoch is over.
fn is_refusal(status: &Status) -> bool {
    reason(status).as_deref() == Some("LEASE_REFUSED")
}

async fn renew(
    node: NodeId,
    channel: Channel,
    request: RenewRequest,
    limit: Duration,
) -> Result<(NodeId, RenewResponse), Status> {
    let asked = (request.nonce, request.epoch);
    let call = async {
        let answer = LeaseServiceClient::new(channel).renew(request).await?.into_inner();
        if (answer.nonce, answer.epoch) != asked {
            return Err(Status::data_loss("the answer is to another request"));
        }
        Ok((node, answer))
    };
    timeout(limit, call).await.map_err(|_| Status::deadline_exceeded("no answer"))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grant_of_an_older_leader_is_no_lease() {
        let answer = |has_lists: bool| {
            let grant = RenewResponse { has_lists, ..RenewResponse::default() };
            judge((NodeId(1), "n1:7402".to_owned()), grant)
        };
        assert!(matches!(answer(true), Answer::Granted { .. }));
        assert!(matches!(answer(false), Answer::Silence(why) if why.contains(OLDEST_PEER_RELEASE)));
    }
}
