//! Limits the number of connections and calls, so that no machine can take all of them.

use std::{
    collections::HashMap,
    io,
    net::IpAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
};

use fleet_client::{addresses::machine, network::Socket};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::{Connected, TcpConnectInfo};

/// The largest numbers of slots in use.
#[derive(Clone, Copy)]
pub struct SlotLimits {
    /// For all machines together.
    pub total: usize,
    /// For each machine.
    pub per_machine: usize,
}

/// The number of slots that each machine uses.
#[derive(Clone, Default)]
pub struct Slots(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// A slot in use. Dropping this value frees the slot.
pub struct Slot {
    machine: IpAddr,
    slots: Slots,
}

/// A connection that uses a slot for as long as it is open.
pub struct LimitedConnection {
    stream: Box<dyn Socket>,
    ends: TcpConnectInfo,
    _slot: Slot,
}

impl Slots {
    /// Takes a slot for the machine at `address`, if a slot is free.
    pub fn take(&self, address: IpAddr, limits: SlotLimits) -> Option<Slot> {
        let machine = machine(address);
        let mut taken = self.0.lock().expect("no holder panics");
        if taken.values().sum::<usize>() >= limits.total {
            return None;
        }
        let own = taken.entry(machine).or_default();
        if *own >= limits.per_machine {
            return None;
        }
        *own += 1;
        Some(Slot { machine, slots: self.clone() })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.slots.0.lock().expect("no holder panics");
        if let Some(own) = taken.get_mut(&self.machine) {
            *own -= 1;
            if *own == 0 {
                taken.remove(&self.machine);
            }
        }
    }
}

impl LimitedConnection {
    /// Wraps a connection, which holds `slot` until the connection is dropped.
    pub fn new(stream: Box<dyn Socket>, ends: TcpConnectInfo, slot: Slot) -> Self {
        Self { stream, ends, _slot: slot }
    }
}

impl Connected for LimitedConnection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.ends.clone()
    }
}

impl AsyncRead for LimitedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_machine_takes_only_its_own_slots() {
        let (slots, limits) = (Slots::default(), SlotLimits { total: 3, per_machine: 2 });
        let take = |address: &str| slots.take(address.parse().unwrap(), limits);
        let held = [take("2001:db8::1"), take("2001:db8::2")];
        assert!(held.iter().all(Option::is_some));
        assert!(take("2001:db8::3").is_none(), "the address is in the same network");
        let other = take("127.0.0.1");
        assert!(other.is_some() && take("192.0.2.1").is_none(), "all three slots are taken");
        drop((held, other));
        assert!(slots.0.lock().unwrap().is_empty());
    }
}
