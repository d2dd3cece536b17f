//! Limits the connections and the lookups of names, so that no fleet takes those of another.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::{Arc, Mutex},
};

use fleet_types::{
    AgentId, AgentName, FleetName, Host, HostPort,
    limits::{AGENT_PROXY_CONNECTIONS_MAX, PROXY_CONNECTIONS_MAX},
    share::has_room,
};
use tokio::sync::Semaphore;

/// Most lookups of one fleet at a time. Further lookups wait.
const FLEET_LOOKUPS_MAX: usize = 8;

/// A lookup blocks a thread, and the daemon needs its other threads while a resolver is silent.
static LOOKUPS: Semaphore = Semaphore::const_new(128);

struct FleetUsage {
    connections: BTreeMap<AgentName, usize>,
    lookups: Arc<Semaphore>,
}

/// The open connections of all fleets.
#[derive(Default)]
pub(super) struct Slots(Mutex<BTreeMap<FleetName, FleetUsage>>);

/// A connection that counts until this value is dropped.
pub(crate) struct Slot {
    all: Arc<Slots>,
    id: AgentId,
    lookups: Arc<Semaphore>,
}

impl Slots {
    /// Counts a further connection, or returns the limit in words.
    pub(super) fn take(self: &Arc<Self>, id: &AgentId) -> Result<Arc<Slot>, String> {
        let mut fleets = self.0.lock().expect("no holder panics");
        let sum = |fleet: &FleetUsage| fleet.connections.values().sum::<usize>();
        let total: usize = fleets.values().map(sum).sum();
        let own = fleets.get(&id.fleet).map_or(0, sum);
        if !has_room(PROXY_CONNECTIONS_MAX, total + 1, own + 1) {
            fleet_runtime::held_back::note(&id.fleet, "connections to allowed hosts");
            return Err(format!("fleet {} has its whole share of {own} connections", id.fleet));
        }
        let fleet = fleets.entry(id.fleet.clone()).or_insert_with(|| FleetUsage {
            connections: BTreeMap::new(),
            lookups: Arc::new(Semaphore::new(FLEET_LOOKUPS_MAX)),
        });
        let open = fleet.connections.entry(id.agent.clone()).or_default();
        if *open >= AGENT_PROXY_CONNECTIONS_MAX {
            return Err(format!("agent {id} has {open} open connections"));
        }
        *open += 1;
        Ok(Arc::new(Slot { all: self.clone(), id: id.clone(), lookups: fleet.lookups.clone() }))
    }
}

impl Slot {
    /// Returns the addresses of a host.
    pub(super) async fn resolve(self: Arc<Self>, host: &HostPort) -> io::Result<Vec<SocketAddr>> {
        let port = host.port();
        let name = match host.host() {
            Host::Ip(ip) => return Ok(vec![SocketAddr::new(*ip, port)]),
            Host::Name(name) => name.clone(),
        };
        let of_fleet = self.lookups.clone().acquire_owned().await.map_err(io::Error::other)?;
        let of_node = LOOKUPS.acquire().await.map_err(io::Error::other)?;
        let look_up = move || {
            // A lookup goes on after the agent has given up, so it keeps counting.
            let _held = (self, of_fleet, of_node);
            (name.as_str(), port).to_socket_addrs().map(Vec::from_iter)
        };
        tokio::task::spawn_blocking(look_up).await?
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut fleets = self.all.0.lock().expect("no holder panics");
        let Some(fleet) = fleets.get_mut(&self.id.fleet) else { return };
        if let Some(open @ 2..) = fleet.connections.remove(&self.id.agent) {
            fleet.connections.insert(self.id.agent.clone(), open - 1);
        }
        if fleet.connections.is_empty() {
            fleets.remove(&self.id.fleet);
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::convert::host::parse_agent;

    use super::*;

    #[test]
    fn a_greedy_fleet_leaves_connections_for_another() {
        let slots = Arc::new(Slots::default());
        let fill = |fleet: &str, number: u32| {
            let id = parse_agent(fleet, &format!("a{number}")).unwrap();
            Vec::from_iter(std::iter::from_fn(|| slots.take(&id).ok()))
        };
        let held = Vec::from_iter((0..40).map(|number| fill("greedy", number)));
        assert_eq!([held[0].len(), held[39].len()], [AGENT_PROXY_CONNECTIONS_MAX, 0]);
        assert!(!fill("other", 0).is_empty());
        assert_eq!(fleet_runtime::held_back::lately()["greedy"], "connections to allowed hosts");
        drop(held);
        assert!(slots.0.lock().unwrap().is_empty());
    }
}
