//! Finds the agent that asks, checks name and addresses, and connects.

use std::{
    fmt::Display,
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use fleet_client::{addresses::blocked_addresses, outbound::connect_first};
use fleet_mutants::{Mutant, planted};
use fleet_process::{own_addresses, socket_owner};
use fleet_proto::{host::Assignment, v1::refused_host::Reason};
use fleet_types::{AgentId, HostPort};
use futures::{FutureExt, future::BoxFuture};
use tokio::{sync::watch, time::timeout};
use tonic::Status;

use super::{
    Proxy,
    policy::{Machine, Policy, host_of},
    stream::LeasedStream,
};
use crate::lease::{guard::Guard, network::chosen_ports};

/// Longest time to resolve a name and to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Most addresses of one name that the daemon tries.
const ADDRESSES_MAX: usize = 16;

/// An open connection of an agent to an allowed host.
pub struct Outbound {
    /// The connection.
    pub stream: LeasedStream,
    /// Completes when the lease or the list no longer allows the connection.
    pub revoked: BoxFuture<'static, ()>,
}

/// The agent that asks for a connection.
pub(crate) struct Caller {
    id: AgentId,
    pub(crate) assignment: Arc<Assignment>,
    policy: watch::Receiver<Policy>,
}

impl Proxy {
    /// Returns the agent that has connected to the node's listener from `client`.
    pub(crate) fn caller(&self, client: SocketAddrV4) -> Result<Caller, Status> {
        let node = &self.node.context.node_name;
        let listener = SocketAddrV4::new(Ipv4Addr::LOCALHOST, self.node.context.entry_port);
        let uid = socket_owner(client, listener).map_err(|error| {
            Status::permission_denied(format!(
                "node {node} cannot tell who has connected ({error}): keep the connection open, \
                 and run a kernel with CONFIG_INET_DIAG"
            ))
        })?;
        let clients = self.by_uid.lock().expect("no holder panics");
        let Some(it) = clients.get(&uid) else {
            return Err(Status::permission_denied(format!(
                "the proxy of node {node} serves only agents with allowed_hosts"
            )));
        };
        let policy = it.policy.subscribe();
        Ok(Caller { id: it.id.clone(), assignment: it.assignment.clone(), policy })
    }

    pub(super) fn machine(&self) -> io::Result<Machine> {
        let ports = self.node.context.agent_ports;
        Ok(Machine {
            own: own_addresses()?,
            blocked: blocked_addresses().collect(),
            agent_ports: [ports.first()..=ports.last(), chosen_ports()?],
        })
    }

    fn refuse(&self, caller: &Caller, host: &HostPort, reason: Reason, entry: &HostPort) -> Status {
        let missing = (reason != Reason::BlockedAddress).then_some(entry);
        self.report(caller.assignment.uid, host, reason, missing);
        let why = match reason {
            Reason::PrivateAddress => "its allowed_hosts lacks the host's private address",
            Reason::BlockedAddress => "the host's address is closed to all agents",
            _ => "its allowed_hosts lacks this host",
        };
        Status::permission_denied(format!(
            "agent {0} on node {1} may not reach {host}, because {why}: see \
             `fleet-cluster agent get {0}`",
            caller.id, self.node.context.node_name
        ))
    }

    fn failed(&self, host: &HostPort, why: impl Display) -> Status {
        let node = &self.node.context.node_name;
        Status::unavailable(format!("node {node} cannot connect to {host}: {why}"))
    }

    /// Connects an agent, whose class has `guard`, to a host.
    pub(crate) async fn connect(
        &self,
        caller: Caller,
        guard: Guard,
        host: &HostPort,
    ) -> Result<Outbound, Status> {
        let late = |_| self.failed(host, format!("no answer in {} s", CONNECT_TIMEOUT.as_secs()));
        timeout(CONNECT_TIMEOUT, self.open(caller, guard, host)).await.map_err(late)?
    }

    async fn open(
        &self,
        caller: Caller,
        guard: Guard,
        host: &HostPort,
    ) -> Result<Outbound, Status> {
        let lease = guard.current().ok_or_else(|| self.failed(host, "the agent has no lease"))?;
        let policy = caller.policy.borrow().clone();
        if host.host().is_loopback() {
            return Err(self.refuse(&caller, host, Reason::BlockedAddress, host));
        }
        if !policy.allows(host) {
            return Err(self.refuse(&caller, host, Reason::NotListed, host));
        }
        let slot = self.slots.take(&caller.id).map_err(|why| {
            let node = &self.node.context.node_name;
            Status::resource_exhausted(format!("on node {node}, {why}: close one first"))
        })?;
        let found = slot.clone().resolve(host).await.map_err(|why| self.failed(host, why))?;
        let machine = self.machine().map_err(|why| self.failed(host, why))?;
        let open = found.iter().copied().filter(|it| policy.check(&machine, *it).is_ok());
        let open: Vec<SocketAddr> = open.take(ADDRESSES_MAX).collect();
        if let Some(first) = found.first().filter(|_| open.is_empty())
            && let Err(reason) = policy.check(&machine, *first)
        {
            return Err(self.refuse(&caller, host, reason, &host_of(*first)));
        }
        if !policy.names(host) {
            self.report(caller.assignment.uid, host, Reason::Recorded, Some(host));
        }
        let stream = connect_first(open).await.map_err(|why| self.failed(host, why))?;
        let address = stream.peer_addr().map_err(|why| self.failed(host, why))?;
        let stream = LeasedStream::new(stream, guard.clone(), lease.epoch, slot);
        let stream = stream.map_err(|why| self.failed(host, why))?;
        let mut changes = caller.policy;
        let host = host.clone();
        let revoked = async move {
            let forbids =
                |now: &Policy| !now.allows(&host) || now.check(&machine, address).is_err();
            tokio::select! {
                () = guard.lease_ended(), if !planted(Mutant::KilledIsNotSilent) => {}
                // The wait also ends when the agent has left the node.
                () = changes.wait_for(forbids).map(drop) => {}
            }
        };
        Ok(Outbound { stream, revoked: revoked.boxed() })
    }
}
