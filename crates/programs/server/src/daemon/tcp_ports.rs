//! Listens at the ports of TCP routes.
//!
//! The daemon binds a port only while an agent of this node has a route there, so that other
//! programs keep the remaining ports. The guards hold the listeners between two daemons.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::TcpListener,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use fleet_guard::port::ROUTES_SOCKET;
use fleet_host::Host;
use fleet_ingress::models::{self, Entry};
use fleet_runtime::next_connection;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::model_port;
use crate::access::Agents;

/// Pause between two attempts to bind a port, or to accept.
const PAUSE: Duration = Duration::from_secs(1);

/// Everything that serves the clients of TCP routes.
#[derive(Clone)]
pub(super) struct TcpPorts {
    pub(super) host: Host,
    pub(super) agents: Arc<Agents>,
    pub(super) entry: Arc<Entry>,
}

impl TcpPorts {
    async fn accept(self, listener: tokio::net::TcpListener) {
        loop {
            let (socket, _) =
                next_connection(&listener, "a connection of a TCP route", PAUSE).await;
            let Some(client) = self.host.admit_tcp_client(socket) else { continue };
            let Self { agents, entry, .. } = self.clone();
            fleet_runtime::spawn(async move {
                agents.serve_tcp_client(client, &entry.tcp_problems).await;
            });
        }
    }

    /// Accepts connections until the returned guard is dropped.
    fn listen(&self, listener: TcpListener) -> io::Result<(Arc<TcpListener>, DropGuard)> {
        let accepting =
            self.clone().accept(tokio::net::TcpListener::from_std(listener.try_clone()?)?);
        let stop: CancellationToken = CancellationToken::new();
        fleet_runtime::spawn(stop.clone().run_until_cancelled_owned(accepting));
        Ok((Arc::new(listener), stop.drop_guard()))
    }

    /// Keeps the listeners in step with the routes, and retries a port that another program has.
    pub(super) async fn serve(self, guard_dir: PathBuf) {
        let mut inherited: BTreeMap<u16, TcpListener> =
            model_port::fetch(&guard_dir, ROUTES_SOCKET).await;
        let mut wanted = self.host.tcp_ports();
        let mut open: BTreeMap<u16, (Arc<TcpListener>, DropGuard)> = BTreeMap::new();
        let mut shared: Option<watch::Sender<Vec<Arc<TcpListener>>>> = None;
        loop {
            let ports: BTreeSet<u16> = wanted.borrow_and_update().clone();
            let before: BTreeSet<u16> = open.keys().copied().collect();
            open.retain(|port, _| ports.contains(port));
            let mut unbound: BTreeMap<u16, String> = BTreeMap::new();
            for &port in ports.difference(&before) {
                let listener = inherited.remove(&port).map_or_else(|| models::bind(port), Ok);
                match listener.and_then(|it| self.listen(it)) {
                    Ok(listening) => drop(open.insert(port, listening)),
                    Err(error) => {
                        unbound.insert(port, format!("cannot bind 127.0.0.1:{port}: {error}"));
                    }
                }
            }
            inherited.clear();
            let listeners: Vec<Arc<TcpListener>> = open.values().map(|it| it.0.clone()).collect();
            match &shared {
                None => shared = Some(model_port::share(&guard_dir, ROUTES_SOCKET, listeners)),
                Some(shared) if !open.keys().eq(&before) => drop(shared.send_replace(listeners)),
                Some(_) => {}
            }
            let pause: Duration = if unbound.is_empty() { Duration::MAX } else { PAUSE };
            self.entry.tcp_problems.set_unbound(unbound);
            if let Ok(Err(_)) = timeout(pause, wanted.changed()).await {
                return;
            }
        }
    }
}
