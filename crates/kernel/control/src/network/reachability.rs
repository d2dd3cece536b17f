//! Finds out whether nodes can be called.
//!
//! This module knows the addresses of this machine, checks whether the advertised address leads
//! here, and logs why no leader answers.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs, UdpSocket},
    time::Duration,
};

use fleet_client::{Identity, cause, connect_node};
use fleet_proto::{
    error::reason,
    host::{AssignRequest, agent_host_service_client::AgentHostServiceClient},
};
use fleet_types::{Host, HostPort, NodeId};
use tokio::{sync::watch, time::Instant};
use tonic::Status;

/// Longest time to wait until a node answers a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a node checks whether it can be called at the address that it advertises.
const POLL: Duration = Duration::from_secs(30);
/// Pause before a second check, because a single lost call means nothing.
const RECHECK: Duration = Duration::from_secs(2);
/// Time for which a node searches for a leader before its log reports that. An election takes less.
const PATIENCE: Duration = Duration::from_secs(5);

/// Returns whether `ip` is an address of this machine now. Opens a socket at the address, and sends
/// nothing.
pub fn is_own(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Returns the IP addresses of a host; none for a name that this machine cannot resolve.
pub fn resolve(host: &Host) -> Vec<IpAddr> {
    match host {
        Host::Ip(ip) => vec![*ip],
        Host::Name(name) => {
            let found = (name.as_str(), HostPort::API_PORT).to_socket_addrs();
            found.map(|all| all.map(|address| address.ip()).collect()).unwrap_or_default()
        }
    }
}

/// Returns the address at which listeners that bind `listen` answer a call from the same machine.
pub fn local_address(listen: IpAddr) -> IpAddr {
    match listen {
        // Listeners at `::` take IPv4, too, and `::1` is missing where IPv6 is turned off.
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) if is_own(Ipv6Addr::LOCALHOST.into()) => {
            Ipv6Addr::LOCALHOST.into()
        }
        ip if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        ip => ip,
    }
}

/// Calls the host service of `node` at its peer address.
///
/// # Errors
/// The reason why the node does not answer, in words.
pub async fn call(identity: &Identity, node: NodeId, address: &str) -> Result<(), String> {
    let channel = connect_node(identity, node, address).map_err(|status| cause(&status))?;
    // No node has epoch 0, so the host or its gate refuses this call, and nothing changes.
    let told = AssignRequest { node_id: node.0, ..AssignRequest::default() };
    match tokio::time::timeout(CALL_TIMEOUT, AgentHostServiceClient::new(channel).assign(told))
        .await
    {
        Ok(Err(status))
            if !matches!(reason(&status).as_deref(), Some("STALE_EPOCH" | "NOT_ALLOWED")) =>
        {
            Err(cause(&status))
        }
        Ok(_) => Ok(()),
        Err(_) => Err("no answer".into()),
    }
}

/// Keeps in `unreached` why this node cannot be called at the `address` that it advertises, and
/// logs each change. Never returns.
pub async fn watch_own_address(
    identity: Identity,
    node: NodeId,
    address: String,
    unreached: watch::Sender<Option<String>>,
) {
    // Remove the internal way of this node to itself. Otherwise the check would always succeed.
    let identity = Identity { own: None, ..identity };
    loop {
        let mut why = call(&identity, node, &address).await.err();
        if why.is_some() {
            tokio::time::sleep(RECHECK).await;
            why = call(&identity, node, &address).await.err();
        }
        let was_reached = unreached.borrow().is_none();
        match &why {
            Some(why) if was_reached => tracing::warn!(
                address,
                why,
                "this node cannot call itself at the address that it advertises. If other nodes \
                 cannot either, open the port, or if the machine has another address now, run \
                 `fleet-cluster set-address` here"
            ),
            None if !was_reached => {
                tracing::info!(address, "this node can be called at its address again");
            }
            _ => {}
        }
        unreached.send_replace(why);
        tokio::time::sleep(POLL).await;
    }
}

/// The search of a node for a leader that registers it. The log reports a long search once.
pub struct Search {
    began: Instant,
    tried: Vec<String>,
    is_logged: bool,
}

impl Search {
    /// Begins a search.
    pub fn begin() -> Self {
        Self { began: Instant::now(), tried: Vec::new(), is_logged: false }
    }

    /// Notes why a member did not register the node.
    pub fn note(&mut self, member: u64, address: &str, status: &Status) {
        self.tried.push(format!("node {member} at {address}: {}", cause(status)));
    }

    /// Ends a round over all members. Logs what was tried when the search has taken long.
    pub fn end_round(&mut self) {
        let tried = std::mem::take(&mut self.tried).join("; ");
        if !self.is_logged && self.began.elapsed() >= PATIENCE {
            self.is_logged = true;
            tracing::warn!(
                tried,
                "no leader registers this node, so it runs no agents yet: start the daemons of a \
                 majority of the voters, and open the ports between the nodes"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_addresses_are_known() {
        assert!(is_own(Ipv4Addr::LOCALHOST.into()));
        // An address for documentation, which no machine has.
        assert!(!is_own(Ipv4Addr::new(192, 0, 2, 1).into()));
        assert_eq!(local_address(Ipv4Addr::UNSPECIFIED.into()), Ipv4Addr::LOCALHOST);
        assert!(local_address(Ipv6Addr::UNSPECIFIED.into()).is_loopback());
        let one: IpAddr = Ipv4Addr::new(192, 0, 2, 1).into();
        assert_eq!(local_address(one), one);
    }
}
