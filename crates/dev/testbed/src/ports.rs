//! Reserves ports on loopback, so that test programs can run side by side.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener},
    ops::Range,
};

/// Ports for nodes. They lie below the ports of agents, and below those that the kernel assigns.
const RANGE: Range<u16> = 8_500..10_000;
/// Ports of a node: API, peer, lease, models, webhooks, and the lock.
const PER_NODE: u16 = 6;

/// The neighbouring ports of one node.
pub(crate) struct Ports {
    first: u16,
    /// Holds the last port, which keeps other tests away from the block.
    _lock: TcpListener,
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

impl Ports {
    /// Reserves the first free block.
    pub(crate) fn reserve() -> Self {
        let reserve = |first: u16| {
            let last: u16 = first + PER_NODE - 1;
            let lock: TcpListener = TcpListener::bind(local(last)).ok()?;
            let is_free: bool = (first..last).all(|port| TcpListener::bind(local(port)).is_ok());
            is_free.then_some(Self { first, _lock: lock })
        };
        RANGE.step_by(PER_NODE.into()).find_map(reserve).expect("free ports")
    }

    pub(crate) fn api(&self) -> SocketAddr {
        local(self.first)
    }

    pub(crate) fn models(&self) -> SocketAddr {
        local(self.first + fleet_ingress::models::PORT_OFFSET)
    }

    pub(crate) fn webhooks(&self) -> SocketAddr {
        local(self.first + PER_NODE - 2)
    }
}
