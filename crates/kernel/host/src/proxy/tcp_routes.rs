//! Decides which TCP route an agent gets at a port, and for how long.
//!
//! The assignments carry the routes, so a new daemon serves them before it has heard of a leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_client::outbound::connect_first;
use fleet_proto::{convert::host::parse_agent, host::Assignment, v1::ModelRoute};
use fleet_types::{Epoch, HostPort};
use tokio::{sync::watch, time::timeout};

use super::{Proxy, slots::Slot, stream::LeasedStream};
use crate::{
    assignments::Assignments,
    lease::{guard::Guard, network::route_ports},
};

/// Longest time of one attempt to connect to a server outside.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Most addresses of one name that the daemon tries.
const ADDRESSES_MAX: usize = 16;

/// The agents of this node whose fleets have TCP routes.
#[derive(Default)]
pub(crate) struct TcpRoutes {
    by_uid: Mutex<BTreeMap<u32, watch::Sender<Arc<Assignment>>>>,
    /// The ports that these routes name.
    pub(crate) ports: watch::Sender<BTreeSet<u16>>,
}

impl TcpRoutes {
    pub(super) fn follow(&self, assignments: &Assignments) {
        let mut clients = self.by_uid.lock().expect("no holder panics");
        let mut before = std::mem::take(&mut *clients);
        let mut ports: BTreeSet<u16> = BTreeSet::new();
        for assignment in assignments.all_shared().filter(|it| !it.tcp_routes.is_empty()) {
            let client = before.remove(&assignment.uid).unwrap_or_default();
            client.send_if_modified(|old| {
                !Arc::ptr_eq(&std::mem::replace(old, assignment.clone()), assignment)
            });
            clients.insert(assignment.uid, client);
            ports.extend(route_ports(assignment));
        }
        self.ports.send_if_modified(|old| std::mem::replace(old, ports.clone()) != ports);
    }

    /// Returns the assignment of the agent with this uid, if its fleet has a TCP route.
    pub(crate) fn client(&self, uid: u32) -> Option<watch::Receiver<Arc<Assignment>>> {
        self.by_uid.lock().expect("no holder panics").get(&uid).map(watch::Sender::subscribe)
    }
}

/// The right of an agent to one connection through a route.
pub(crate) struct Permit {
    pub(crate) name: String,
    pub(crate) route: ModelRoute,
    pub(crate) guard: Guard,
    epoch: Epoch,
    assignment: watch::Receiver<Arc<Assignment>>,
    /// The limit in words, if the agent may have no further connection.
    pub(crate) slot: Result<Arc<Slot>, String>,
}

impl Proxy {
    /// Returns none unless the agent has a lease, and a route at the port.
    pub(crate) fn permit(
        &self,
        assignment: watch::Receiver<Arc<Assignment>>,
        guard: Guard,
        port: u16,
    ) -> Option<Permit> {
        let now: Arc<Assignment> = assignment.borrow().clone();
        let (name, route) = now.tcp_routes.iter().find(|(_, it)| it.port == u32::from(port))?;
        let epoch: Epoch = guard.current()?.epoch;
        let slot = self.slots.take(&parse_agent(&now.fleet, &now.agent).ok()?);
        Some(Permit { name: name.clone(), route: route.clone(), guard, epoch, assignment, slot })
    }
}

impl Permit {
    /// Reads the clock, because a daemon that was paused learns late that the lease has ended.
    pub(crate) fn has_lease(&self) -> bool {
        self.guard.current().is_some_and(|lease| lease.epoch == self.epoch)
    }

    /// Returns when the lease has ended, the route has changed, or the agent has left the node.
    pub(crate) async fn revoked(&self) {
        let mut assignment = self.assignment.clone();
        let differs = |now: &Arc<Assignment>| now.tcp_routes.get(&self.name) != Some(&self.route);
        let changed = async { drop(assignment.wait_for(differs).await) };
        tokio::select! {
            () = self.guard.lease_ended() => {}
            () = changed => {}
        }
    }

    /// Connects to a server outside the cluster, or returns the failure in words.
    pub(crate) async fn connect(&self, server: &HostPort) -> Result<LeasedStream, String> {
        let slot: Arc<Slot> = self.slot.clone()?;
        let connected = async {
            let mut found = slot.clone().resolve(server).await.map_err(|it| it.to_string())?;
            found.truncate(ADDRESSES_MAX);
            connect_first(found).await.map_err(|it| it.to_string())
        };
        let stream = timeout(CONNECT_TIMEOUT, connected).await.map_err(|_| "no answer")??;
        LeasedStream::new(stream, self.guard.clone(), self.epoch, slot).map_err(|it| it.to_string())
    }
}
