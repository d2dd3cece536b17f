//! Shares the connections and the memory of a public listener among callers.
//!
//! # Problem
//! Anybody on the internet can open connections and then send nothing, or half a request. With
//! plain limits, such callers would use up the room, and the entry would refuse real webhooks.
//!
//! # Choice
//! A caller counts with the bytes that it has sent, not with those that it announces. When room is
//! short, the entry closes a connection on which it waits for the caller. It chooses the machine
//! with the most such connections, and there the connection that has been silent longest.
//!
//! # Guarantees
//! A request that has arrived completely keeps its connection until the answer has been sent.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio_util::sync::CancellationToken;

use crate::addresses::machine;

/// Most bytes of requests that this node holds at the same time.
const HELD_BYTES_MAX: usize = 64 << 20;

struct Connection {
    machine: IpAddr,
    /// Bytes of its request in memory.
    bytes: usize,
    /// Count of [`Table::clock`] when the caller last sent something; none while the caller waits.
    silent_since: Option<u64>,
    close: CancellationToken,
}

#[derive(Default)]
struct Table {
    connections_max: usize,
    connections: BTreeMap<u64, Connection>,
    bytes: usize,
    /// Rises with each event, and so orders the events and numbers the connections.
    clock: u64,
}

impl Table {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn remove(&mut self, number: u64) {
        if let Some(connection) = self.connections.remove(&number) {
            self.bytes -= connection.bytes;
            connection.close.cancel();
        }
    }

    /// Closes a silent connection with at least `bytes_min` bytes. Returns false if there is none.
    fn close_silent(&mut self, bytes_min: usize) -> bool {
        let silent = self.connections.iter();
        let silent = silent.filter(|(_, it)| it.silent_since.is_some() && it.bytes >= bytes_min);
        let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
        silent.clone().for_each(|(_, it)| *counts.entry(it.machine).or_default() += 1);
        let chosen = silent.max_by_key(|(_, it)| (counts[&it.machine], Reverse(it.silent_since)));
        chosen.map(|(number, _)| *number).map(|number| self.remove(number)).is_some()
    }
}

/// The connections of the entry.
#[derive(Clone)]
pub struct Callers(Arc<Mutex<Table>>);

/// One connection. Dropping this value frees its room.
pub struct Caller {
    /// The caller's address, or its network for IPv6.
    pub machine: IpAddr,
    callers: Callers,
    number: u64,
    /// Cancelled when the connection must make room for others.
    pub close: CancellationToken,
}

impl Callers {
    /// Creates room for a number of connections.
    pub fn new(connections_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Table { connections_max, ..Table::default() })))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().expect("no holder panics")
    }

    /// Makes room for a new connection; none if all connections wait for agents.
    pub fn admit(&self, from: IpAddr) -> Option<Caller> {
        let mut table = self.table();
        if table.connections.len() >= table.connections_max && !table.close_silent(0) {
            return None;
        }
        let number = table.tick();
        let close = CancellationToken::new();
        let connection = Connection {
            machine: machine(from),
            bytes: 0,
            silent_since: Some(number),
            close: close.clone(),
        };
        table.connections.insert(number, connection);
        Some(Caller { machine: machine(from), callers: self.clone(), number, close })
    }
}

impl Caller {
    /// Notes that the caller has sent something, and that the entry holds `bytes` of its request now.
    /// Returns false if there is no room for them.
    pub fn hold(&self, bytes: usize) -> bool {
        let mut table = self.callers.table();
        let now = table.tick();
        let Some(connection) = table.connections.get_mut(&self.number) else { return false };
        connection.silent_since = Some(now);
        let before = std::mem::replace(&mut connection.bytes, bytes);
        table.bytes = table.bytes - before + bytes;
        while table.bytes > HELD_BYTES_MAX && table.close_silent(1) {}
        table.connections.contains_key(&self.number)
    }

    /// Notes that the caller has sent something that takes no memory, or has finished its request.
    pub fn note(&self, is_complete: bool) {
        let mut table = self.callers.table();
        let now = table.tick();
        if let Some(connection) = table.connections.get_mut(&self.number) {
            connection.silent_since = (!is_complete).then_some(now);
        }
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.callers.table().remove(self.number);
    }
}

/// A request with its answer. Dropping this value lets the connection count as silent again.
pub struct Exchange(pub Arc<Caller>);

impl Drop for Exchange {
    fn drop(&mut self) {
        self.0.hold(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_callers_of_the_busiest_machine_make_room() {
        let callers = Callers::new(2_048);
        let admit = |machine: u8| callers.admit([192, 0, 2, machine].into()).unwrap();
        let (slow, waiting) = (admit(1), admit(2));
        waiting.note(true);
        let flood: Vec<Caller> = (0..4_096).map(|_| admit(2)).collect();
        assert!(flood[0].close.is_cancelled());
        assert!(slow.hold(1_000));
        let newest = &flood[flood.len() - 300..];
        assert!(newest.iter().all(|caller| caller.hold(256 << 10)));
        assert!(newest[0].close.is_cancelled(), "its bytes made room");
        assert!(!slow.close.is_cancelled() && !waiting.close.is_cancelled());
        drop((flood, slow));
        assert_eq!(callers.table().bytes, 0);
    }
}
