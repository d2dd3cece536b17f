//! Shares the listeners for agents with the guards, so that their ports outlast a daemon.

use std::{
    collections::BTreeMap,
    io,
    net::TcpListener,
    os::fd::AsFd,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use fleet_guard::port;
use fleet_ingress::models;
use fleet_types::AgentClass;
use tokio::{io::AsyncReadExt, net::UnixStream, sync::watch, task::spawn_blocking};

/// Pause between two attempts to give the listeners to a guard.
const PAUSE: Duration = Duration::from_millis(100);

/// Most looks of a stopping daemon for a guard with the listeners.
const HOLDER_LOOKS_MAX: u32 = 5;

type Listeners = Vec<Arc<TcpListener>>;

fn sockets_below(guard_dir: &Path, name: &str) -> [PathBuf; 3] {
    AgentClass::ALL.map(|class| guard_dir.join(class.as_str()).join(name))
}

/// Returns the listeners that the guards hold at their sockets `name`, by port.
pub(super) async fn fetch(guard_dir: &Path, name: &str) -> BTreeMap<u16, TcpListener> {
    let sockets: [PathBuf; 3] = sockets_below(guard_dir, name);
    let with_port = |it: TcpListener| Some((it.local_addr().ok()?.port(), it));
    let fetch =
        move || sockets.iter().flat_map(|it| port::fetch(it)).filter_map(with_port).collect();
    spawn_blocking(fetch).await.unwrap_or_default()
}

/// Gives each guard a copy of `listeners`, and of all that the returned sender replaces them by.
pub(super) fn share(
    guard_dir: &Path,
    name: &str,
    listeners: Listeners,
) -> watch::Sender<Listeners> {
    let shared: watch::Sender<Listeners> = watch::Sender::new(listeners);
    for socket in sockets_below(guard_dir, name) {
        fleet_runtime::spawn(keep_deposited(socket, shared.subscribe()));
    }
    shared
}

/// Returns the previous daemon's listener for models, or binds the port. From then on, each guard
/// below `guard_dir` gets a copy.
pub(super) async fn open(guard_dir: PathBuf, number: u16) -> io::Result<TcpListener> {
    // The node's address may have changed since the previous daemon.
    let held: Option<TcpListener> = fetch(&guard_dir, port::SOCKET).await.remove(&number);
    let listener: TcpListener = held.map_or_else(|| models::bind(number), Ok)?;
    share(&guard_dir, port::SOCKET, vec![Arc::new(listener.try_clone()?)]);
    Ok(listener)
}

/// Waits until a guard holds listeners at its socket `name`. An upgrade makes the guards drop their
/// copies just before it stops the daemon, and the kernel would then refuse the calls of agents.
pub(super) async fn await_holder(guard_dir: &Path, name: &str) {
    for _ in 0..HOLDER_LOOKS_MAX {
        if !fetch(guard_dir, name).await.is_empty() {
            return;
        }
        tokio::time::sleep(2 * PAUSE).await;
    }
}

async fn keep_deposited(socket: PathBuf, mut listeners: watch::Receiver<Listeners>) {
    loop {
        let present: Listeners = listeners.borrow_and_update().clone();
        let deposited = async {
            if let Err(error) = deposit(&socket, present).await {
                tracing::trace!(%error, ?socket, "this guard does not hold the ports for agents");
            }
            tokio::time::sleep(PAUSE).await;
        };
        tokio::select! {
            () = deposited => {}
            Ok(()) = listeners.changed() => {}
        }
    }
}

/// Gives the listeners to a guard. Returns when the guard has ended or has replaced its program.
async fn deposit(socket: &Path, listeners: Listeners) -> io::Result<()> {
    let socket: PathBuf = socket.to_owned();
    let give = move || port::deposit(&socket, &Vec::from_iter(listeners.iter().map(AsFd::as_fd)));
    let guard: std::os::unix::net::UnixStream = spawn_blocking(give).await??;
    guard.set_nonblocking(true)?;
    UnixStream::from_std(guard)?.read_u8().await.map(drop)
}
