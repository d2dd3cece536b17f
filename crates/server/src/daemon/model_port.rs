//! Shares the listener for models with the guards, so that the port stays open between two daemons.

use std::{
    io,
    net::TcpListener,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use fleet_guard::port;
use fleet_ingress::models;
use fleet_types::AgentClass;
use tokio::{io::AsyncReadExt, net::UnixStream, task::spawn_blocking};

/// Pause between two attempts to give the listener to a guard.
const PAUSE: Duration = Duration::from_millis(100);

/// Most looks of a stopping daemon for a guard with the listener.
const HOLDER_LOOKS_MAX: u32 = 5;

fn sockets_below(guard_dir: &Path) -> [PathBuf; 3] {
    AgentClass::ALL.map(|class| guard_dir.join(class.as_str()).join(port::SOCKET))
}

/// Returns the listener of the previous daemon, or binds the port. From then on, each guard below
/// `guard_dir` gets a copy.
pub(super) async fn open(guard_dir: PathBuf, number: u16) -> io::Result<TcpListener> {
    let sockets: [PathBuf; 3] = sockets_below(&guard_dir);
    let asked: [PathBuf; 3] = sockets.clone();
    // The node's address may have changed since the previous daemon.
    let has_port = move |it: &TcpListener| it.local_addr().is_ok_and(|it| it.port() == number);
    let held: Option<TcpListener> =
        spawn_blocking(move || asked.iter().filter_map(|it| port::fetch(it)).find(has_port))
            .await?;
    let listener: TcpListener = held.map_or_else(|| models::bind(number), Ok)?;
    let copy: Arc<TcpListener> = Arc::new(listener.try_clone()?);
    for socket in sockets {
        fleet_runtime::spawn(keep_deposited(socket, copy.clone()));
    }
    Ok(listener)
}

/// Waits until a guard holds the listener. An upgrade makes the guards drop their copies just
/// before it stops the daemon, and the kernel would then refuse the calls of agents.
pub(super) async fn await_holder(guard_dir: &Path) {
    for _ in 0..HOLDER_LOOKS_MAX {
        let sockets = sockets_below(guard_dir);
        let is_held = spawn_blocking(move || sockets.iter().any(|it| port::fetch(it).is_some()));
        if is_held.await.unwrap_or(false) {
            return;
        }
        tokio::time::sleep(2 * PAUSE).await;
    }
}

async fn keep_deposited(socket: PathBuf, listener: Arc<TcpListener>) {
    loop {
        if let Err(error) = deposit(&socket, listener.clone()).await {
            tracing::trace!(%error, ?socket, "this guard does not hold the port for models");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Gives the listener to a guard. Returns when the guard has ended or has replaced its program.
async fn deposit(socket: &Path, listener: Arc<TcpListener>) -> io::Result<()> {
    let socket: PathBuf = socket.to_owned();
    let guard: std::os::unix::net::UnixStream =
        spawn_blocking(move || port::deposit(&socket, &listener)).await??;
    guard.set_nonblocking(true)?;
    UnixStream::from_std(guard)?.read_u8().await.map(drop)
}
