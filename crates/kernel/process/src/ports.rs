//! Finds the processes that hold a port.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{Ipv6Addr, SocketAddrV6},
};

use fleet_types::PortBlock;
use procfs::{
    ProcError, ProcResult,
    net::{TcpNetEntry, TcpState, UdpNetEntry, tcp, tcp6, udp, udp6},
    process::{FDTarget, all_processes},
};
use rustix::net::{
    AddressFamily, SocketFlags, SocketType, bind, socket_with,
    sockopt::{set_ipv6_v6only, set_socket_reuseaddr},
};

use crate::uids::agent_uids;

/// A process that holds a TCP or UDP port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The port.
    pub port: u16,
    /// The pid, or `None` if the process cannot be seen from here.
    pub pid: Option<i32>,
    /// Command name of the process; empty if unknown.
    pub command: String,
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.pid {
            Some(pid) => write!(f, "port {} is taken by pid {pid} ({})", self.port, self.command),
            None => write!(f, "port {} is taken by a process that cannot be seen", self.port),
        }
    }
}

/// Returns whether every port of `block` can be bound for IPv4 and IPv6, TCP and UDP.
///
/// If so, nobody holds a port of the block. This check is much quicker than a search for the
/// holders.
fn free(block: PortBlock) -> bool {
    let binds = |port, kind| {
        let address = SocketAddrV6::new(Ipv6Addr::UNSPECIFIED, port, 0, 0);
        let bound = socket_with(AddressFamily::INET6, kind, SocketFlags::CLOEXEC, None).and_then(
            |socket| {
                set_ipv6_v6only(&socket, false)?;
                if kind == SocketType::STREAM {
                    // With this option, closed connections do not prevent the binding, but a
                    // listener still does.
                    set_socket_reuseaddr(&socket, true)?;
                }
                bind(&socket, &address)
            },
        );
        bound.is_ok()
    };
    (block.base..=block.last())
        .all(|port| binds(port, SocketType::STREAM) && binds(port, SocketType::DGRAM))
}

/// Returns a table of sockets, or an empty one if the kernel does not support the protocol family.
fn table<T>(read: ProcResult<Vec<T>>) -> io::Result<Vec<T>> {
    match read {
        Err(ProcError::NotFound(_)) => Ok(Vec::new()),
        other => other.map_err(io::Error::other),
    }
}

/// Returns all UDP sockets except those of agents.
///
/// Without the separation of fleets, an agent can bind all UDP ports. Such an agent must not
/// keep others from starting.
fn datagrams() -> io::Result<impl Iterator<Item = UdpNetEntry>> {
    let agents: Vec<_> = agent_uids().collect();
    let all = table(udp())?.into_iter().chain(table(udp6())?);
    Ok(all.filter(move |entry| !agents.iter().any(|uids| uids.contains(&entry.uid))))
}

/// Returns the processes that hold a port of `block`, for TCP listeners or UDP, in the order of the
/// ports.
///
/// # Errors
/// When the kernel's tables of sockets cannot be read.
pub fn holders(block: PortBlock) -> io::Result<Vec<Holder>> {
    if free(block) {
        return Ok(Vec::new());
    }
    let listening = |entry: &TcpNetEntry| entry.state == TcpState::Listen;
    let streams = table(tcp())?.into_iter().chain(table(tcp6())?).filter(listening);
    let streams = streams.map(|entry| (entry.local_address.port(), entry.inode));
    let datagrams = datagrams()?.map(|entry| (entry.local_address.port(), entry.inode));
    let here = |(port, _): &(u16, u64)| (block.base..=block.last()).contains(port);
    let sockets: BTreeMap<u16, u64> = datagrams.chain(streams).filter(here).collect();
    Ok(sockets.into_iter().map(|(port, inode)| holder(port, inode)).collect())
}

/// Returns the blocks of which no port is in use by any socket, closing connections included.
///
/// # Errors
/// When the kernel's tables of sockets cannot be read.
pub fn unused(blocks: &[PortBlock]) -> io::Result<Vec<PortBlock>> {
    if blocks.is_empty() {
        return Ok(Vec::new());
    }
    let tables = [table(tcp())?, table(tcp6())?];
    let streams = tables.into_iter().flatten().map(|entry| entry.local_address.port());
    let datagrams = datagrams()?.map(|entry| entry.local_address.port());
    let used: BTreeSet<u16> = streams.chain(datagrams).collect();
    let idle = |block: &&PortBlock| used.range(block.base..=block.last()).next().is_none();
    Ok(blocks.iter().filter(idle).copied().collect())
}

fn holder(port: u16, inode: u64) -> Holder {
    let owns = |process: &procfs::process::Process| {
        process.fd().is_ok_and(|mut fds| {
            fds.any(|fd| fd.is_ok_and(|fd| matches!(fd.target, FDTarget::Socket(i) if i == inode)))
        })
    };
    let found =
        all_processes().ok().and_then(|mut all| all.find_map(|process| process.ok().filter(owns)));
    let command = found.as_ref().and_then(|p| p.stat().ok()).map(|stat| stat.comm);
    Holder { port, pid: found.map(|p| p.pid), command: command.unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_list_is_not_empty() {
        assert!(table::<u8>(Err(ProcError::PermissionDenied(None))).is_err());
        assert!(table::<u8>(Err(ProcError::NotFound(None))).unwrap().is_empty());
    }

    #[test]
    fn a_listener_is_named() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let block = PortBlock { base: port, size: 1 };
        let found = holders(block).unwrap();
        assert_eq!(unused(&[block]).unwrap(), []);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].pid, i32::try_from(std::process::id()).ok());
        drop(listener);
        assert!(free(PortBlock { base: port, size: 1 }));
        assert_eq!(holders(PortBlock { base: port, size: 1 }).unwrap(), []);
        let listener = std::net::TcpListener::bind(("::1", port)).unwrap();
        assert_eq!(holders(PortBlock { base: port, size: 1 }).unwrap().len(), 1);
        drop(listener);
        let datagrams = std::net::UdpSocket::bind(("127.0.0.1", port)).unwrap();
        let found = holders(PortBlock { base: port, size: 1 }).unwrap();
        assert_eq!(found[0].pid, i32::try_from(std::process::id()).ok());
        drop(datagrams);
    }
}
