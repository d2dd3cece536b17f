//! Runs a daemon inside a test program, with the caller's host and on the caller's thread.
//!
//! The daemon takes the steps of [`run`](super::run) that need no root. The caller registers the
//! node and renews its lease.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Result;
use fleet_client::Identity;
use fleet_control::{
    data_dir::{DataDir, NodeFile},
    leader::{cluster::keys::Replacement, driver::Driver},
    lease::table::Leases,
};
use fleet_core::scheduler::healing::Signs;
use fleet_definition::Runtimes;
use fleet_ingress::{http_api::HttpApi, models};
use fleet_raft::Threads;
use fleet_runtime::{Config, watchdog::Watchdog};
use fleet_types::{Epoch, NodeId};
use tokio::sync::watch;

use super::{Daemon, assemble, host_services::HostServices, voter::VoterServices};
use crate::membership::certificate::Renewer;

/// A running daemon without guards and without an agent host of its own.
pub struct Embedded {
    daemon: Daemon,
    voter: Option<VoterServices>,
}

impl Embedded {
    /// Starts the node in the configured data directory.
    ///
    /// # Errors
    /// When the directory holds no node, or a port is taken.
    pub async fn start(config: Config, host: HostServices) -> Result<Self> {
        let runtimes: Runtimes = Runtimes::load(&config.runtime_dirs, &config.runtime_variables)?;
        let data: DataDir = DataDir::new(&config.data_dir);
        let me: NodeFile = data.load()?;
        let daemon: Daemon =
            assemble(config, env!("CARGO_PKG_VERSION"), data, me, Watchdog::default())?;
        let leases: Arc<Leases> = Arc::default();
        let voter: Option<VoterServices> = if daemon.me.voter {
            Some(daemon.start_voter(&leases, &runtimes, Threads::Shared).await?)
        } else {
            None
        };
        let (backend, entry, inbox) =
            daemon.listen(voter.as_ref(), host, &leases, Threads::Shared).await?;
        daemon.receive_webhooks(backend.clone(), inbox, voter.as_ref()).await;
        let api: HttpApi = HttpApi::new(backend, daemon.identity.clone());
        let open = |port: u16| std::future::ready(models::bind(port));
        models::listen(&entry, api, daemon.entry_port()?, open, &daemon.stop);
        if let Some(voter) = &voter {
            daemon.bootstrap(voter).await?;
        }
        Ok(Self { daemon, voter })
    }

    /// Returns the state and the keys of a voter, for single steps of a replacement of the key.
    pub fn key_replacement(&self) -> Option<Replacement<'_>> {
        let VoterServices { raft, proposer, api, .. } = self.voter.as_ref()?;
        Some(Replacement { raft, proposer, identity: &api.identity, keyring: &api.secrets.sealing })
    }

    /// Returns the driver of a voter's loops.
    pub fn driver(&self) -> Option<&Driver> {
        Some(&self.voter.as_ref()?.api.driver)
    }

    /// Returns the signs of all nodes, as far as this voter knows them.
    pub fn signs(&self) -> Option<BTreeMap<NodeId, Signs>> {
        let VoterServices { raft, api, .. } = self.voter.as_ref()?;
        Some(raft.read(|state| api.links.signs(state, &api.observed, &api.leases)))
    }

    /// Renews the stored certificate if it is due, as a daemon with the identity `in_use` would.
    /// Returns whether that daemon would have started again by now.
    pub async fn tend_certificate(&self, in_use: &Identity) -> bool {
        let Daemon { data, me, config, .. } = &self.daemon;
        let renewer: Renewer = Renewer {
            data: data.clone(),
            node: me.node,
            identity: in_use.clone(),
            members: watch::channel(me.members.clone()).1,
            life_ms: config.timers.node_certificate_ms,
        };
        renewer.look(renewer.period_ms()).await
    }

    /// Hands the agents over, as the daemon of a machine that shuts down does.
    pub async fn hand_over(&self, epoch: Epoch, stop_agents: impl Future<Output = ()>) {
        let Daemon { identity, me, .. } = &self.daemon;
        let members = watch::channel(me.members.clone()).1;
        super::shutdown::hand_over(identity, members, epoch, stop_agents, me.voter).await;
    }

    /// Stops the listeners and Raft. The other tasks end with the caller's runtime.
    pub async fn stop(&self) {
        self.daemon.stop.cancel();
        if let Some(voter) = &self.voter {
            voter.raft.shutdown().await;
        }
    }
}
