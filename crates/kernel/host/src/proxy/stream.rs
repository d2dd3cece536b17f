//! A connection of the daemon that sends only while its agent has a lease.
//!
//! The kernel's lease on network traffic covers only the agents' own sockets.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use fleet_mutants::{Mutant, planted};
use fleet_types::Epoch;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use super::slots::Slot;
use crate::lease::guard::Guard;

/// Pause between probes of a silent server. The agent's own probes reach only the proxy.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// A connection to an allowed host.
pub struct LeasedStream {
    stream: TcpStream,
    guard: Guard,
    epoch: Epoch,
    _slot: Arc<Slot>,
}

impl LeasedStream {
    pub(super) fn new(
        stream: TcpStream,
        guard: Guard,
        epoch: Epoch,
        slot: Arc<Slot>,
    ) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let socket = SockRef::from(&stream);
        socket.set_tcp_keepalive(
            &TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE),
        )?;
        // The kernel then discards unsent data when the connection is cut or the daemon dies.
        socket.set_linger(Some(Duration::ZERO))?;
        Ok(Self { stream, guard, epoch, _slot: slot })
    }

    /// Reads the clock, because a daemon that was paused learns late that the lease has ended.
    fn check_lease(&self) -> io::Result<()> {
        match self.guard.current() {
            Some(lease) if lease.epoch == self.epoch => Ok(()),
            _ if planted(Mutant::KilledIsNotSilent) => Ok(()),
            _ => Err(io::Error::other("the agent's lease has ended")),
        }
    }
}

impl AsyncRead for LeasedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for LeasedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_lease()?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_lease()?;
        // The agent has finished, and its last bytes must still arrive.
        SockRef::from(&self.stream).set_linger(None)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl Drop for LeasedStream {
    fn drop(&mut self) {
        if self.check_lease().is_err() {
            // The option fails only on a socket that sends nothing any more.
            let _ = SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
        }
    }
}
