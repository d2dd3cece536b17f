//! Limits the connections and the lookups of names, so that no fleet takes those of another.

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
};

use fleet_runtime::{
    held_back,
    shares::{Part, Pool, Queue, Turn, apart},
};
use fleet_types::{
    AgentId, FleetName, Host, HostPort,
    limits::{AGENT_PROXY_CONNECTIONS_MAX, PROXY_CONNECTIONS_MAX},
};

/// A lookup blocks a thread for as long as a resolver is silent.
static LOOKUPS: Queue = Queue::new(128, 8);

/// The open connections.
pub(super) struct Slots {
    of_fleets: Pool<FleetName>,
    of_agents: Pool<AgentId>,
}

/// A connection that counts until this value is dropped.
pub(crate) struct Slot {
    fleet: FleetName,
    _parts: (Part<FleetName>, Part<AgentId>),
}

impl Slots {
    pub(super) fn new() -> Self {
        let of_fleets: Pool<FleetName> = Pool::with_reserve(PROXY_CONNECTIONS_MAX);
        Self { of_fleets, of_agents: Pool::per_key(AGENT_PROXY_CONNECTIONS_MAX) }
    }

    /// Counts a further connection, or returns the limit in words.
    pub(super) fn take(&self, id: &AgentId) -> Result<Arc<Slot>, String> {
        let Some(of_fleet) = self.of_fleets.take(id.fleet.clone()) else {
            held_back::note(&id.fleet, "connections to allowed hosts");
            return Err(format!("fleet {} has its whole share of the connections", id.fleet));
        };
        let Some(of_agent) = self.of_agents.take(id.clone()) else {
            return Err(format!("agent {id} has {AGENT_PROXY_CONNECTIONS_MAX} open connections"));
        };
        Ok(Arc::new(Slot { fleet: id.fleet.clone(), _parts: (of_fleet, of_agent) }))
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
        let turn: Turn = LOOKUPS.take(&self.fleet).await;
        let look_up = move || {
            // A lookup goes on after the agent has given up, so it keeps counting.
            let _held = (self, turn);
            (name.as_str(), port).to_socket_addrs().map(Vec::from_iter)
        };
        apart(look_up).await?
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::convert::host::parse_agent;

    use super::*;

    #[test]
    fn a_greedy_fleet_leaves_connections_for_another() {
        let slots = Slots::new();
        let fill = |fleet: &str, number: u32| {
            let id = parse_agent(fleet, &format!("a{number}")).unwrap();
            Vec::from_iter(std::iter::from_fn(|| slots.take(&id).ok()))
        };
        let held = Vec::from_iter((0..40).map(|number| fill("greedy", number)));
        assert_eq!([held[0].len(), held[39].len()], [AGENT_PROXY_CONNECTIONS_MAX, 0]);
        assert!(!fill("other", 0).is_empty());
        assert_eq!(held_back::lately()["greedy"], "connections to allowed hosts");
        drop(held);
        assert!(slots.of_fleets.is_unused() && slots.of_agents.is_unused());
    }
}
