//! Limits the connections and the lookups of names, so that no fleet takes those of another.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::{Arc, Mutex},
};

use fleet_runtime::{
    held_back,
    shares::{Part, Pool, Queue, Turn, apart},
};
use fleet_types::{
    AgentId, Host, HostPort,
    limits::{AGENT_PROXY_CONNECTIONS_MAX, PROXY_CONNECTIONS_MAX},
};

static CONNECTIONS: Pool = Pool::new(PROXY_CONNECTIONS_MAX);
/// A lookup blocks a thread for as long as a resolver is silent.
static LOOKUPS: Queue = Queue::new(128, 8);

/// The number of the open connections of each agent.
#[derive(Default)]
pub(super) struct Slots(Mutex<BTreeMap<AgentId, usize>>);

/// A connection that counts until this value is dropped.
pub(crate) struct Slot {
    all: Arc<Slots>,
    id: AgentId,
    _part: Part,
}

impl Slots {
    /// Counts a further connection, or returns the limit in words.
    pub(super) fn take(self: &Arc<Self>, id: &AgentId) -> Result<Arc<Slot>, String> {
        let Some(_part) = CONNECTIONS.take(&id.fleet) else {
            held_back::note(&id.fleet, "connections to allowed hosts");
            return Err(format!("fleet {} has its whole share of the connections", id.fleet));
        };
        let mut agents = self.0.lock().expect("no holder panics");
        let open: &mut usize = agents.entry(id.clone()).or_default();
        if *open >= AGENT_PROXY_CONNECTIONS_MAX {
            return Err(format!("agent {id} has {open} open connections"));
        }
        *open += 1;
        Ok(Arc::new(Slot { all: self.clone(), id: id.clone(), _part }))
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
        let turn: Turn = LOOKUPS.take(&self.id.fleet).await;
        let look_up = move || {
            // A lookup goes on after the agent has given up, so it keeps counting.
            let _held = (self, turn);
            (name.as_str(), port).to_socket_addrs().map(Vec::from_iter)
        };
        apart(look_up).await?
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut agents = self.all.0.lock().expect("no holder panics");
        if let Some(open @ 2..) = agents.remove(&self.id) {
            agents.insert(self.id.clone(), open - 1);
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
        assert_eq!(held_back::lately()["greedy"], "connections to allowed hosts");
        drop(held);
        assert!(slots.0.lock().unwrap().is_empty());
    }
}
