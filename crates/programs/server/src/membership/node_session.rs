//! The node's side of its lease. A node registers, renews its lease, and starts over when the lease
//! has lapsed.

use std::time::Duration;

use fleet_client::{Identity, connect_node};
use fleet_control::{
    network::reachability::Search,
    registration::{DEGRADED_BYTES_MAX, DEGRADED_MAX, RECOVERED},
};
use fleet_host::{
    Host,
    disk::DiskProbe,
    guard::{Guard, Lacks},
    lease::Lease,
};
use fleet_proto::{
    error::{metadata, reason},
    host::{RegisterRequest, registration_service_client::RegistrationServiceClient},
    node_report::LOW_DISK,
};
use fleet_types::{Epoch, NodeId};
use tokio::sync::{mpsc, watch};
use tonic::{Code, Status};

/// Pauses between rounds over the members. The pause starts at `RETRY_MIN` and doubles up to
/// `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(200);
/// Longest pause of a node that the leader refuses. Retrying rarely is enough, because a person has
/// to solve the problem.
const REFUSED_MAX: Duration = Duration::from_secs(5);
/// Advice for a node that was removed from its cluster.
const REMOVED: &str = "this node was removed from its cluster: stop its daemon; to use the machine \
                       again, remove the data directory and join";
/// `status` finds its remedy by the words "disk of HOMEs".
const NO_STATES: &str = "the disk of HOMEs has no room for an earlier state of a HOME";
/// Longest time to wait for the answer of one member.
const PATIENCE: Duration = Duration::from_secs(5);

/// Everything that a node needs to register and to keep its lease.
pub struct Session {
    /// This node's certificate.
    pub identity: Identity,
    /// The host, which runs the node's agents.
    pub host: Host,
    /// The guard that holds the node's lease.
    pub guard: Guard,
    /// Probes the disk, which must be able to store the leader's orders.
    pub disk: DiskProbe,
    /// The node's description of itself, without the things that it lacks only at times.
    pub about: RegisterRequest,
    /// Problem of the node's entry for webhooks, in words.
    pub webhooks: watch::Receiver<Option<String>>,
    /// Announces the epoch to renew; 0 for none.
    pub epoch: watch::Sender<Epoch>,
    /// Receives epochs whose lease the leader refuses to renew.
    pub refused: mpsc::Receiver<Epoch>,
    /// Set to true once the node is registered and holds a lease.
    pub ready: watch::Sender<bool>,
    /// Number of the last recovery, once the leader knows of a later one than this node. The daemon
    /// must then end all agents and start again.
    pub recovery: watch::Sender<u32>,
}

impl Session {
    /// Registers the node again and again, whenever its lease is over. Never returns.
    pub async fn run(mut self) {
        loop {
            // Renew the epoch of adopted agents while registering, to keep them alive. Without
            // adopted agents, nothing of an earlier epoch runs.
            let held = self.host.epoch();
            self.epoch.send_replace(held);
            let mut lease = self.guard.watch();
            let life = Life {
                identity: &self.identity,
                host: &self.host,
                guard: &self.guard,
                disk: &self.disk,
                about: &self.about,
                webhooks: &self.webhooks,
                epoch: &self.epoch,
                ready: &self.ready,
                recovery: &self.recovery,
            };
            tokio::select! {
                () = life.live(held, &mut lease) => {}
                epoch = refused(&mut self.refused, &self.epoch) => {
                    tracing::warn!(lease.epoch = epoch.0, "the leader ended this node's lease");
                }
            }
            self.epoch.send_replace(Epoch(0));
            if self.guard.current().is_some() {
                self.guard.end();
            }
            // The wait fails only when the sender is gone, and the guard's handle holds the sender.
            let _ = self.guard.watch().wait_for(Option::is_none).await;
            self.host.fenced().await;
        }
    }
}

/// The things that the node lacks at times.
struct Lacking {
    guard: watch::Receiver<Lacks>,
    low_disk: watch::Receiver<bool>,
    lacks_states: watch::Receiver<bool>,
    webhooks: watch::Receiver<Option<String>>,
}

impl Lacking {
    /// Returns, in words, why the node cannot keep every promise, and why it cannot keep strict
    /// agents.
    fn now(&mut self) -> (Vec<String>, Option<String>) {
        let Lacks { degraded, unfit } = self.guard.borrow_and_update().clone();
        let low = self.low_disk.borrow_and_update().then(|| LOW_DISK.to_owned());
        let states = self.lacks_states.borrow_and_update().then(|| NO_STATES.to_owned());
        let webhooks = self.webhooks.borrow_and_update().clone();
        // The disk gets one entry, because the leader takes only a few.
        (degraded.into_iter().chain(low.or(states)).chain(webhooks).collect(), unfit)
    }

    /// Returns once the things that the node lacks may have changed.
    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.guard.changed() => {}
            Ok(()) = self.low_disk.changed() => {}
            Ok(()) = self.lacks_states.changed() => {}
            Ok(()) = self.webhooks.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// One epoch of the node, or one attempt to get an epoch.
struct Life<'a> {
    identity: &'a Identity,
    host: &'a Host,
    guard: &'a Guard,
    disk: &'a DiskProbe,
    about: &'a RegisterRequest,
    webhooks: &'a watch::Receiver<Option<String>>,
    epoch: &'a watch::Sender<Epoch>,
    ready: &'a watch::Sender<bool>,
    recovery: &'a watch::Sender<u32>,
}

impl Life<'_> {
    /// Registers the node. Returns when the lease is over, or when the epoch `held` is.
    async fn live(&self, held: Epoch, lease: &mut watch::Receiver<Option<Lease>>) {
        let mut while_held = lease.clone();
        let mut lacking = Lacking {
            guard: self.guard.lacks(),
            low_disk: self.host.low_disk(),
            lacks_states: self.host.lacks_states(),
            webhooks: self.webhooks.clone(),
        };
        if held.0 == 0 {
            self.disk.works().await;
        }
        let registered = tokio::select! {
            registered = self.register(held, &mut lacking) => registered,
            _ = while_held.wait_for(Option::is_none), if held.0 > 0 => None,
        };
        let Some(epoch) = registered else { return };
        if held.0 == 0 {
            self.host.begin_epoch(epoch);
            self.epoch.send_replace(epoch);
        }
        tracing::info!(lease.epoch = epoch.0, retained = held.0 > 0, "registered this node");
        // The wait fails only when the sender is gone, and the guard's handle holds the sender.
        let granted = lease.wait_for(Option::is_some).await.ok().and_then(|it| *it);
        // A late renewal can give a new guard the previous epoch. That guard refuses every grant of
        // this epoch, and would end the agents again a few seconds after their start.
        if granted.is_some_and(|it| it.epoch != epoch) {
            return;
        }
        self.ready.send_replace(true);
        tokio::select! {
            _ = lease.wait_for(Option::is_none) => {}
            () = self.keep_known(epoch, &mut lacking) => {}
        }
    }

    /// Registers again under the current epoch whenever the things that the node lacks have
    /// changed. Returns when the epoch is over.
    async fn keep_known(&self, epoch: Epoch, lacking: &mut Lacking) {
        loop {
            lacking.changed().await;
            if self.register(epoch, lacking).await.is_none() {
                return;
            }
        }
    }

    /// Returns the granted or retained epoch; none when the epoch `held` is over.
    async fn register(&self, held: Epoch, lacking: &mut Lacking) -> Option<Epoch> {
        let (mut said, mut pause) = (String::new(), RETRY_MIN);
        let mut search = Search::begin();
        loop {
            let (degraded, unfit) = lacking.now();
            let mut about = self.about.clone();
            about.held_epoch = held.0;
            about.degraded.extend(degraded);
            about.unfit.extend(unfit);
            for whys in [&mut about.degraded, &mut about.unfit] {
                whys.truncate(DEGRADED_MAX);
                for why in whys {
                    why.truncate(why.floor_char_boundary(DEGRADED_BYTES_MAX));
                }
            }
            let members = self.host.members().borrow().clone();
            let members = members.into_iter().map(|member| (member.node_id, member.peer_address));
            // Members that do not lead name other members, which are added to this list, because
            // the voters may have changed while this node was away.
            let mut known: Vec<(u64, String)> = members.collect();
            let (mut longest, mut next) = (RETRY_MAX, 0);
            while let Some((member, address)) = known.get(next).cloned() {
                next += 1;
                let asked = self.ask(NodeId(member), &address, &about);
                let asked = tokio::time::timeout(PATIENCE, asked).await;
                let status = match asked {
                    Ok(Ok(epoch)) => return Some(epoch),
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("no answer"),
                };
                if reason(&status).as_deref() == Some(RECOVERED) {
                    let number = metadata(&status, "recovery").and_then(|it| it.parse().ok());
                    self.recovery.send_replace(number.unwrap_or(0));
                    // The daemon ends this task.
                    std::future::pending::<()>().await;
                }
                if reason(&status).as_deref() == Some("STALE_EPOCH") {
                    tracing::warn!(lease.epoch = held.0, "the epoch of the running agents is over");
                    return None;
                }
                if let Some(other) = named(&status)
                    && known.iter().all(|(member, _)| *member != other.0)
                {
                    known.push(other);
                }
                search.note(member, &address, &status);
                let code = status.code();
                if matches!(code, Code::NotFound | Code::FailedPrecondition) {
                    longest = REFUSED_MAX;
                }
                let news = status.message().to_owned();
                if code != Code::Unavailable && news != said {
                    let removed = reason(&status).as_deref() == Some("NODE_NOT_FOUND");
                    let help = if removed { REMOVED } else { "" };
                    tracing::error!(
                        member,
                        status = fleet_client::cause(&status),
                        help,
                        "the cluster refused to register this node"
                    );
                    said = news;
                }
            }
            search.end_round();
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(longest);
        }
    }

    async fn ask(
        &self,
        member: NodeId,
        address: &str,
        about: &RegisterRequest,
    ) -> Result<Epoch, Status> {
        let channel = connect_node(self.identity, member, address)?;
        let mut client = RegistrationServiceClient::new(channel);
        Ok(Epoch(client.register(about.clone()).await?.into_inner().epoch))
    }
}

/// Returns the node that a member named in its refusal because it does not lead itself, with the
/// address.
fn named(status: &Status) -> Option<(u64, String)> {
    Some((metadata(status, "node")?.parse().ok()?, metadata(status, "address")?))
}

/// Returns the current epoch once the leader refuses to renew it.
async fn refused(refused: &mut mpsc::Receiver<Epoch>, in_force: &watch::Sender<Epoch>) -> Epoch {
    while let Some(epoch) = refused.recv().await {
        if epoch == *in_force.borrow() {
            return epoch;
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_node_reports_a_home_without_room_for_its_states() {
        let [low_disk, lacks_states] = [false; 2].map(watch::Sender::new);
        let mut lacking = Lacking {
            guard: watch::channel(Lacks::default()).1,
            low_disk: low_disk.subscribe(),
            lacks_states: lacks_states.subscribe(),
            webhooks: watch::channel(None).1,
        };
        assert!(lacking.now().0.is_empty());
        lacks_states.send_replace(true);
        assert!(lacking.changed().now_or_never().is_some());
        assert_eq!(lacking.now().0, [NO_STATES]);
        low_disk.send_replace(true);
        assert_eq!(lacking.now().0, [LOW_DISK]);
    }
}
