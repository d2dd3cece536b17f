//! Renews the node's lease.
//!
//! The renewal has its own thread, async runtime and connections, so that no other work of the
//! daemon can delay it.
//!
//! The guard records when a renewal begins, and the granted lease counts from that moment. A late
//! answer therefore cannot make the lease longer than the leader believes.

use std::{collections::BTreeMap, time::Duration};

use fleet_client::{Identity, cause, connect_node};
use fleet_proto::{
    error::reason,
    lease::{RenewRequest, lease_service_client::LeaseServiceClient},
    v1::Member,
};
use fleet_runtime::watchdog::Watchdog;
use fleet_types::{AgentClass, Epoch, LeaseTiming, NodeId};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::sync::{mpsc, watch};
use tonic::{Status, transport::Channel};

use crate::{lease::guard::Guard, node::disk::DiskProbe};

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
    /// Receives each epoch that the leader refuses to renew.
    pub refused: mpsc::Sender<Epoch>,
    /// Length of the node's own lease, in milliseconds. The leader grants a longer lease while the
    /// node is on hold, and then the leases of all other classes grow as well.
    pub own_ms: watch::Sender<u64>,
    /// Reports a thread that hangs.
    pub watchdog: Watchdog,
}

/// Leases of other classes are a hundred times longer, but renewed only this many times less often.
/// The period must be longer than the time after which the leader takes a node for lost, because
/// more frequent renewals would hide that the node's own guard is gone.
const SLOWER: u64 = 15;

/// Failed renewals in a row before the daemon logs a warning. A single failure is harmless.
const UNANSWERED_MAX: u32 = 3;

enum Answer {
    Granted {
        leader: NodeId,
        lease_ms: u64,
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
            if epoch.0 == 0 {
                continue;
            }
            if !self.disk_works(&mut disk_worked) {
                continue;
            }
            let nonce = match self.guard.begin() {
                Ok(nonce) => nonce,
                Err(error) => {
                    tracing::error!(%error, "the guard does not answer; the lease is not renewed");
                    continue;
                }
            };
            let request =
                RenewRequest { node_id: self.node.0, epoch: epoch.0, nonce, relayed: false };
            let members = self.members.borrow().clone();
            let answer = self.ask(&mut channels, &members, leader, request).await;
            match answer {
                Answer::Granted { leader: granter, lease_ms } => {
                    leader = Some(granter);
                    unanswered.clear();
                    self.take(nonce, epoch, lease_ms);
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

    /// Returns whether the disks accept writes, and logs each change. `worked` holds the previous
    /// state.
    fn disk_works(&self, worked: &mut bool) -> bool {
        let works = self.disk.fresh();
        if works != std::mem::replace(worked, works) {
            if works {
                tracing::info!("the disk takes writes again");
            } else {
                tracing::error!("the disk takes no writes: the lease is not renewed");
            }
        }
        works
    }

    /// Passes a granted lease to the guard. If it is the node's own lease, its length goes to the
    /// other classes.
    fn take(&self, nonce: u64, epoch: Epoch, lease_ms: u64) {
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

    /// Asks the last known leader, or all members if there is none. The first grant counts.
    async fn ask(
        &self,
        channels: &mut BTreeMap<(NodeId, String), Channel>,
        members: &[Member],
        leader: Option<NodeId>,
        request: RenewRequest,
    ) -> Answer {
        let known = members.iter().find(|m| Some(NodeId(m.node_id)) == leader);
        let asked: Vec<&Member> = match known {
            Some(member) => vec![member],
            None => members.iter().collect(),
        };
        // A slower answer is useless, because the next renewal is due by then.
        let limit = Duration::from_millis(self.timing.renew_ms.max(200));
        let calls = FuturesUnordered::new();
        for member in asked {
            let node = NodeId(member.node_id);
            // A member may have moved to another address.
            let place = (node, member.lease_address.clone());
            let channel = match channels.get(&place) {
                Some(channel) => channel.clone(),
                None => match connect_node(&self.identity, node, &member.lease_address) {
                    Ok(channel) => channels.entry(place).or_insert(channel).clone(),
                    Err(error) => {
                        tracing::warn!(
                            node.id = node.0,
                            error = cause(&error),
                            "cannot connect to a member to renew the lease"
                        );
                        continue;
                    }
                },
            };
            let answer = renew(node, channel, request, limit);
            calls.push(async move { (member, answer.await) });
        }
        let mut calls = calls;
        let (mut refused, mut tried) = (false, Vec::new());
        while let Some((member, answer)) = calls.next().await {
            match answer {
                Ok((leader, lease_ms)) => return Answer::Granted { leader, lease_ms },
                Err(status) if reason(&status).as_deref() == Some("LEASE_REFUSED") => {
                    refused = true
                }
                Err(status) => {
                    let Member { node_id, lease_address, .. } = member;
                    tried.push(format!("node {node_id} at {lease_address}: {}", cause(&status)));
                }
            }
        }
        if refused { Answer::Refused } else { Answer::Silence(tried.join("; ")) }
    }
}

async fn renew(
    node: NodeId,
    channel: Channel,
    request: RenewRequest,
    limit: Duration,
) -> Result<(NodeId, u64), Status> {
    let call = async {
        let answer = LeaseServiceClient::new(channel).renew(request).await?.into_inner();
        if (answer.nonce, answer.epoch) != (request.nonce, request.epoch) {
            return Err(Status::data_loss("the answer is to another request"));
        }
        Ok((node, answer.lease_ms))
    };
    tokio::time::timeout(limit, call).await.map_err(|_| Status::deadline_exceeded("no answer"))?
}
