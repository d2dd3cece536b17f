//! Keeps the daemon's listeners for agents open while no daemon runs.
//!
//! A guard lives as long as its agents, so it holds a copy of the listener's file descriptor. The
//! kernel then queues the calls of agents for the next daemon, and lets nobody else bind the port.
//! The guard accepts no connection of an agent.
//!
//! The daemon connects to the socket [`SOCKET`] beside the guard's main socket. The guard sends one
//! message, with the listener if it has one. The daemon may then send the listener that it uses.
//!
//! The listeners of TCP routes travel in the same way at [`ROUTES_SOCKET`]. They have a socket of
//! their own, because each message replaces all listeners of its socket.
//!
//! A guard that replaces its program closes its copy, because the new program would not know the
//! descriptor, and would block the port for ever. The daemon then sends the listener again.

use std::{
    io,
    net::TcpListener,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
    time::Duration,
};

/// Name of the socket for the listener for models.
pub const SOCKET: &str = "port";
/// Name of the socket for the listeners of TCP routes. It is no longer than the name of the main
/// socket, because the path of a socket is limited.
pub const ROUTES_SOCKET: &str = "routes";
/// Text of each message. A single byte cannot arrive in parts.
const MESSAGE: char = 'L';
/// Longest time for which the daemon waits for a guard, which may be paused.
const TIMEOUT: Duration = Duration::from_millis(250);

/// The guard's side. No method blocks, because the guard must stay ready to renew its lease.
#[derive(Default)]
pub struct Holder {
    listeners: Vec<OwnedFd>,
    daemon: Option<UnixStream>,
}

impl Holder {
    /// Offers the listeners to a new daemon, which replaces the previous daemon.
    pub fn greet(&mut self, daemon: UnixStream) {
        let held: Vec<BorrowedFd<'_>> = self.listeners.iter().map(AsFd::as_fd).collect();
        let sent: io::Result<()> = daemon
            .set_nonblocking(true)
            .and_then(|()| fleet_init::send(&daemon, &MESSAGE, held.as_slice()));
        self.daemon = sent.is_ok().then_some(daemon);
    }

    /// Returns the connection to poll; none while no daemon is connected.
    pub fn daemon(&self) -> Option<BorrowedFd<'_>> {
        self.daemon.as_ref().map(AsFd::as_fd)
    }

    /// Takes the listeners that the daemon has sent, or notes that the daemon has gone.
    pub fn receive(&mut self) {
        match self.daemon.as_ref().map(fleet_init::receive::<char>) {
            Some(Ok(Some((_, sent)))) => self.listeners = sent,
            Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {}
            _ => self.daemon = None,
        }
    }
}

fn connect(socket: &Path) -> io::Result<(UnixStream, Vec<OwnedFd>)> {
    let guard: UnixStream = UnixStream::connect(socket)?;
    guard.set_read_timeout(Some(TIMEOUT))?;
    let (_, held) = fleet_init::receive::<char>(&guard)?.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((guard, held))
}

/// Returns the listeners of the guard at `socket`, if a guard answers there. This blocks.
pub fn fetch(socket: &Path) -> Vec<TcpListener> {
    connect(socket).into_iter().flat_map(|it| it.1).map(TcpListener::from).collect()
}

/// Lets the guard at `socket` hold exactly these listeners. This blocks.
///
/// The returned connection ends when the guard no longer holds the listeners.
///
/// # Errors
/// When no guard answers there.
pub fn deposit(socket: &Path, listeners: &[BorrowedFd<'_>]) -> io::Result<UnixStream> {
    let guard: UnixStream = connect(socket)?.0;
    fleet_init::send(&guard, &MESSAGE, listeners)?;
    Ok(guard)
}
