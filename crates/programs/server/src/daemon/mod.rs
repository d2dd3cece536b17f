//! A node's daemon, from start to end.
//!
//! [`run`] does these steps:
//!
//! 1. Lock the data directory, and read who this node is.
//! 2. On a voter, open Raft and start the tasks of the leader.
//! 3. Connect to the guards, open the agent host, and adopt running agents.
//! 4. Bind the listeners.
//! 5. Register with the leader, and renew the lease.
//! 6. Wait for a signal, a failure or a change of the node's role.
//! 7. Hand the agents over if they must stop (`shutdown.rs`), or else let their open calls to
//!    models end. Then hand leadership over.
//!
//! # Long-running tasks
//!
//! - `leader::Leader::run`: the tasks of the leader, while this node leads.
//! - `proposer::run`: puts waiting commands into log entries.
//! - `membership::node_session::Session::run`: keeps the node registered.
//! - `network::reachability::watch_own_address`: checks whether other nodes can call this node.
//! - One task for each listener. The one for leases has a thread of its own.
//! - A task that stores the list of voters whenever the list changes.
//! - `membership::certificate::Renewer::run`: renews the node's certificate.
//! - `models::listen`: serves model routes, tasks and MCP to the node's agents.

pub mod advertise;
mod agent_host;
pub(crate) mod check;
pub(crate) mod embedded;
pub(crate) mod encryption;
mod groups;
pub(crate) mod host_services;
mod listeners;
mod machine;
mod model_port;
mod platform;
mod reflection;
pub mod restore;
pub mod setup;
mod shutdown;
mod tcp_ports;
mod voter;

use std::{net::IpAddr, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail};
use fleet_client::{Identity, OwnNode};
use fleet_control::{
    backup::repository::remove_interrupted,
    data_dir::{DataDir, NodeFile, lock},
    lease::table::Leases,
    network::reachability,
};
use fleet_definition::Runtimes;
use fleet_host::{Host, cut_logs, egress, guard::Guard, renewal::Renewal, reserved_ports::reserve};
use fleet_ingress::{http_api::HttpApi, models};
use fleet_process::{capacity, disk_bytes, lacking};
use fleet_proto::{
    convert::{
        api::{HOMES, labels, port_range},
        placement::resources,
    },
    host::{NodeAddresses, RegisterRequest},
};
use fleet_raft::Threads;
use fleet_runtime::{Config, OnShutdown, journal, stop_signal, telemetry, watchdog::Watchdog};
use fleet_types::{AgentClass, ConfirmedRevision, Epoch, HostPort, LeaseTiming};
use futures::future::LocalBoxFuture;
use sd_notify::NotifyState;
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use self::{groups::AgentGroups, voter::VoterServices};
use crate::membership::{certificate::Renewer, node_session::Session, role_change};

/// Longest time to hand leadership over on a clean stop.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time to wait for Raft to shut down.
const RAFT_STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a failed write to the data directory.
const STORE_RETRY: Duration = Duration::from_secs(5);

/// Longest time for which a daemon goes on starting after a request to stop.
///
/// A daemon can hand its agents over only after it has adopted them and has registered.
const START_GRACE: Duration = Duration::from_secs(3);

/// The reason why a daemon ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The daemon was told to stop.
    Stopped,
    /// The daemon must start again, because its node has another role. Its agents go on.
    RoleChanged,
    /// The daemon must start again and end all its agents, because the cluster was recovered.
    Recovered,
    /// The daemon must start again without a vote, because the cluster goes on without its node.
    Removed,
    /// The daemon must start again to use its node's new certificate. Its agents go on.
    Renewed,
}

/// A running node, with everything that its parts share.
struct Daemon {
    config: Config,
    /// Version of the program, which the node reports to the cluster.
    version: &'static str,
    data: DataDir,
    me: NodeFile,
    identity: Identity,
    timing: LeaseTiming,
    stop: CancellationToken,
    /// Cancelled once somebody has asked this process to end, also before its last restart.
    told: CancellationToken,
    /// Cancelled once the start is complete, and the daemon can end in an orderly way.
    started: CancellationToken,
    /// Why this node cannot be called at the address that it advertises; none while it can be
    /// called.
    unreached: watch::Sender<Option<String>>,
    /// The certificate of the public listener; none until the listener has read its files.
    own_certificate: watch::Sender<Option<fleet_proto::host::OwnCertificate>>,
    /// True once the node is registered and holds a lease.
    ready: watch::Sender<bool>,
    /// The revision in the latest grant of the lease.
    confirmed: watch::Sender<ConfirmedRevision>,
    watchdog: Watchdog,
}

/// Runs the node in the configured data directory until the daemon has to stop.
///
/// The process must have called [`stop_signal::hold`].
///
/// # Errors
/// When the node cannot start, or has to stop because its storage failed.
#[inline(never)]
pub fn run(config: Config, version: &'static str) -> LocalBoxFuture<'static, Result<Ended>> {
    // Rust compiles an async function in the crate that polls it. The box keeps the daemon out of
    // the command line's crate, which is hardly optimised.
    Box::pin(start_and_run(config, version))
}

async fn start_and_run(config: Config, version: &'static str) -> Result<Ended> {
    // Start the watchdog before the storage opens, because opening may take a while.
    let watchdog = start_watchdog()?;
    encryption::check_encryption(&config)?;
    let data = DataDir::new(&config.data_dir);
    let me = data.load()?;
    // Lock the guards' directory, too. A daemon with other data would treat all agents of these
    // guards as orphans.
    let _locks = [lock(&config.data_dir)?, lock(&config.guard_dir)?];
    remove_interrupted(data.path()).context("removing the files of an interrupted backup")?;
    assemble(config, version, data, me, watchdog)?.run().await
}

/// Reads the node's keys, and creates everything that the parts of the daemon share.
fn assemble(
    config: Config,
    version: &'static str,
    data: DataDir,
    me: NodeFile,
    watchdog: Watchdog,
) -> Result<Daemon> {
    let mut identity = data.identity(&me.cluster)?;
    if me.voter && !data.is_removed() {
        identity = data.authority(&me.cluster)?.issue_voter(me.node)?;
    }
    identity.own =
        Some(OwnNode { node: me.node, ip: reachability::local_address(listen_ip(&me)?) });
    let timing = fleet_control::lease::timing(me.profile);
    let stop = CancellationToken::new();
    let unreached = watch::Sender::new(None);
    let told = watch_stop_signal()?;
    let started = CancellationToken::new();
    let ready = watch::Sender::new(false);
    journal::name_nodes([(me.node, me.name.clone())]);
    Ok(Daemon {
        config,
        version,
        data,
        me,
        identity,
        timing,
        stop,
        told,
        started,
        unreached,
        own_certificate: watch::Sender::new(None),
        ready,
        confirmed: watch::Sender::default(),
        watchdog,
    })
}

/// Returns a token that SIGTERM or SIGINT cancels.
fn watch_stop_signal() -> Result<CancellationToken> {
    let requested = stop_signal::requested().context("the daemon cannot watch for signals")?;
    let told: CancellationToken = CancellationToken::new();
    let cancelled: CancellationToken = told.clone();
    fleet_runtime::spawn(async move {
        requested.await;
        cancelled.cancel();
    });
    Ok(told)
}

/// Returns the IP address that the node's listeners bind.
fn listen_ip(me: &NodeFile) -> Result<IpAddr> {
    let malformed = || format!("node.json: listen: {:?} is not an IP address", me.listen);
    me.listen.parse().with_context(malformed)
}

/// Feeds the service manager's watchdog, if the service manager asks for that.
fn start_watchdog() -> Result<Watchdog> {
    let watchdog = Watchdog::default();
    if let Some(patience) = sd_notify::watchdog_enabled() {
        // Ignore a failure here. The service manager then takes the daemon for hung, which makes
        // the failure visible.
        let feed = || drop(sd_notify::notify(&[NotifyState::Watchdog]));
        watchdog.start(patience, feed).context("no thread for the watchdog")?;
    }
    Ok(watchdog)
}

impl Daemon {
    async fn run(self) -> Result<Ended> {
        let ends_on_panic = telemetry::end_on_panic();
        let runtimes = Runtimes::load(&self.config.runtime_dirs, &self.config.runtime_variables)?;
        cut_logs(&self.data.logs(), self.config.log_bytes_max);
        let leases = Arc::new(Leases::default());
        let votes = self.me.voter && !self.data.is_removed();
        let voter = if votes {
            Some(self.start_voter(&leases, &runtimes, Threads::Own).await?)
        } else {
            None
        };
        let removed = async {
            match &voter {
                Some(voter) => voter.raft.removed().await,
                None => std::future::pending().await,
            }
        };
        let ended = tokio::select! {
            ended = self.serve(voter.as_ref(), &leases, runtimes) => ended,
            () = self.abandon_slow_start() => Ok(Ended::Stopped),
            () = removed => {
                tracing::error!("the cluster goes on without this node, which does not vote again");
                self.data.note_removed().map(|()| Ended::Removed).map_err(Into::into)
            }
        };
        // From here on, threads end one after the other, and tasks that still need them may panic.
        // Such a panic must not end the process early.
        drop(ends_on_panic);
        self.stop.cancel();
        // RocksDB must be closed before the process ends, for whatever reason the process ends.
        if let Some(voter) = voter
            && tokio::time::timeout(RAFT_STOP_TIMEOUT, voter.raft.shutdown()).await.is_err()
        {
            tracing::warn!("Raft did not stop in time");
        }
        ended
    }

    /// Returns if the start is still incomplete some time after a request to stop.
    async fn abandon_slow_start(&self) {
        self.told.cancelled().await;
        if tokio::time::timeout(START_GRACE, self.started.cancelled()).await.is_ok() {
            std::future::pending::<()>().await;
        }
    }

    async fn serve(
        &self,
        voter: Option<&VoterServices>,
        leases: &Arc<Leases>,
        runtimes: Runtimes,
    ) -> Result<Ended> {
        let range = self.config.port_range()?;
        runtimes.available().1.into_iter().for_each(|why| tracing::info!("{why}"));
        let groups = AgentGroups::find(&self.config)?;
        let leased = egress::can_be_leased(&groups.own()?);
        if let Err(why) = &leased {
            tracing::warn!(
                why,
                "no egress lease on this kernel; falling back to tcp_orphan_retries"
            );
        }
        let mut guards = Vec::new();
        for class in AgentClass::ALL {
            guards.push(self.guard(class, leased.is_ok()).await?);
        }
        groups.thaw();
        let host = self.host(runtimes, &groups, &guards).await?;

        let (backend, entry, inbox) =
            self.listen(voter, self.host_services(voter, &host), leases, Threads::Own).await?;
        let webhooks = self.receive_webhooks(backend.clone(), inbox, voter).await;
        self.watch_own_address();
        let degraded = self.prepare_network(&host, &leased, range);
        let calls: models::Listening = self.serve_agents(&host, backend, &entry)?;
        let about = self.about(&host, degraded)?;
        if let Some(voter) = voter {
            self.bootstrap(voter).await?;
        }
        let recovery = watch::Sender::new(self.me.recovery);
        let mut recovered = recovery.subscribe();
        let (ready, session, epoch) = self.hold_lease(&host, guards, about, webhooks, recovery)?;
        fleet_runtime::spawn(egress::keep_refusing());
        let remembering = self.remember_members(&host);
        let later = async {
            recovered.wait_for(|number| *number > self.me.recovery).await.map(|number| *number)
        };
        let ended = tokio::select! {
            stopped = self.until_stopped(voter, ready) => stopped.map(|()| Ended::Stopped)?,
            secrets = role_change::changed(&self.me, &self.identity, &host) => {
                // Stop this task first. Otherwise it could overwrite the new role with the old one.
                remembering.abort();
                let _ = remembering.await;
                let members = host.members().borrow().clone();
                let me = NodeFile { members, ..self.me.clone() };
                self.data.change_role(&me, secrets.as_ref())?;
                tracing::info!(node.id = me.node.0, votes = secrets.is_some(), "role changed");
                Ended::RoleChanged
            }
            () = self.tend_certificates(&host) => Ended::Renewed,
            Ok(number) = later => {
                remembering.abort();
                let _ = remembering.await;
                let members = host.members().borrow().clone();
                let me = NodeFile { members, recovery: number, ..self.me.clone() };
                self.data.forget_agents(&me)?;
                tracing::warn!("the cluster was recovered: all agents here end, and start again");
                Ended::Recovered
            }
        };
        // Stop registering. The lease is still renewed while the agents stop, but no new lease is
        // requested.
        session.abort();
        self.end(voter, &host, &calls, ended, epoch).await;
        entry.save_counters().await;
        Ok(ended)
    }

    /// Serves the calls and the TCP routes of agents, on the listeners that the guards hold.
    fn serve_agents(
        &self,
        host: &Host,
        agents: Arc<crate::access::Agents>,
        entry: &Arc<models::Entry>,
    ) -> Result<models::Listening> {
        let guard_dir: std::path::PathBuf = self.config.guard_dir.clone();
        let api: HttpApi = HttpApi::new(agents.clone(), self.identity.clone());
        let ports = tcp_ports::TcpPorts { host: host.clone(), agents, entry: entry.clone() };
        let serving = ports.serve(guard_dir.clone());
        fleet_runtime::spawn(self.stop.clone().run_until_cancelled_owned(serving));
        let open = move |port: u16| model_port::open(guard_dir.clone(), port);
        Ok(models::listen(entry, api, self.entry_port()?, open, &self.stop))
    }

    /// Restricts the network for agents. Returns everything that this node lacks, in words.
    fn prepare_network(
        &self,
        host: &Host,
        leased: &Result<(), String>,
        range: fleet_types::PortRange,
    ) -> Vec<String> {
        let reserved = self.config.data_dir.join("reserved-ports");
        let restricted = egress::restrict(leased, &self.config.blocked_addresses);
        let degraded = lacking().into_iter().chain(host.degraded());
        let degraded = degraded.chain(restricted).chain(reserve(range, &reserved));
        degraded.inspect(|why| tracing::warn!(why, "this node is degraded")).collect()
    }

    /// Returns the port on loopback at which agents call models.
    fn entry_port(&self) -> Result<u16> {
        let api = HostPort::parse_stored(&self.me.address.api).context("node.json: address")?;
        Ok(api.port().saturating_add(models::PORT_OFFSET))
    }

    /// Stores whether certificates are ended, and renews this node's certificate. Returns when the
    /// daemon must start again to use its new certificate.
    async fn tend_certificates(&self, host: &Host) {
        let data = self.data.clone();
        let store = move |have_ended: bool| Ok(data.note_certificates_ended(have_ended)?);
        fleet_runtime::spawn(keep_stored(host.certificates_ended(), store, STORE_RETRY));
        let renewer = Renewer {
            data: self.data.clone(),
            node: self.me.node,
            identity: self.identity.clone(),
            members: host.members(),
            life_ms: self.config.timers.node_certificate_ms,
        };
        renewer.run().await;
    }

    /// Returns the facts with which the node registers.
    fn about(&self, host: &Host, degraded: Vec<String>) -> Result<RegisterRequest> {
        let installed = host.installed().borrow().runtimes.clone();
        let newest = installed.iter().map(|it| (it.name.clone(), it.versions[0].clone()));
        let mut capacity = capacity();
        capacity.memory_bytes = self.memory_settings().share_of(capacity.memory_bytes);
        Ok(RegisterRequest {
            node_id: self.me.node.0,
            storage_id: self.me.storage.clone(),
            port_range: Some(port_range(self.config.port_range()?)),
            runtimes: newest.collect(),
            installed,
            labels: labels(&self.config.labels()?),
            version: self.version.into(),
            rules: fleet_core::RULES,
            recovery: self.me.recovery,
            boot_id: boot_id(),
            held_epoch: 0,
            degraded,
            unfit: Vec::new(),
            capacity: Some(resources(capacity)),
            swap_bytes: self.memory_settings().placeable_swap_bytes(),
            disk_bytes: disk_bytes(Path::new(HOMES)),
            addresses: Some(NodeAddresses {
                api: self.me.address.api.clone(),
                peer: self.me.address.peer.clone(),
                lease: self.me.address.lease.clone(),
            }),
        })
    }

    fn watch_own_address(&self) {
        let (identity, address) = (self.identity.clone(), self.me.address.peer.clone());
        let unreached = self.unreached.clone();
        fleet_runtime::spawn(reachability::watch_own_address(
            identity,
            self.me.node,
            address,
            unreached,
        ));
    }

    /// Starts to register the node and to renew its lease.
    ///
    /// The returned receiver tells when the node holds its first lease. Renewal goes on until the
    /// returned sender of the epoch is dropped.
    fn hold_lease(
        &self,
        host: &Host,
        guards: Vec<Guard>,
        about: RegisterRequest,
        webhooks: watch::Receiver<Option<String>>,
        recovery: watch::Sender<u32>,
    ) -> Result<(watch::Receiver<bool>, tokio::task::AbortHandle, watch::Sender<Epoch>)> {
        let (epoch, epochs) = watch::channel(Epoch(0));
        let (refused, refusals) = mpsc::channel(16);
        let (ready, readiness) = (self.ready.clone(), self.ready.subscribe());
        let own_ms = watch::Sender::new(self.timing.lease_ms);
        let guard = guards[AgentClass::Strict as usize].clone();
        for guard in guards {
            Renewal {
                identity: self.identity.clone(),
                node: self.me.node,
                timing: self.timing,
                members: host.members(),
                epoch: epochs.clone(),
                guard,
                disk: host.disk().clone(),
                answers: host.lease_listener(),
                refused: refused.clone(),
                own_ms: own_ms.clone(),
                confirmed: self.confirmed.clone(),
                watchdog: self.watchdog.clone(),
            }
            .start()?;
        }
        host.write_lists(self.identity.clone());
        let session = Session {
            identity: self.identity.clone(),
            host: host.clone(),
            guard,
            disk: host.disk().clone(),
            about,
            webhooks,
            epoch: epoch.clone(),
            refused: refusals,
            ready,
            recovery,
        };
        Ok((readiness, fleet_runtime::spawn(session.run()).abort_handle(), epoch))
    }

    /// Stores the members on disk whenever they change, so that the node finds its cluster after a
    /// restart.
    fn remember_members(&self, host: &Host) -> JoinHandle<()> {
        let (data, me, mut members) = (self.data.clone(), self.me.clone(), host.members());
        fleet_runtime::spawn(async move {
            while members.changed().await.is_ok() {
                let members = members.borrow_and_update().clone();
                if let Err(error) = data.save(&NodeFile { members, ..me.clone() }) {
                    tracing::warn!(%error, "could not store the list of voters");
                }
            }
        })
    }

    async fn until_stopped(
        &self,
        voter: Option<&VoterServices>,
        mut ready: watch::Receiver<bool>,
    ) -> Result<()> {
        let mut registered: watch::Receiver<bool> = ready.clone();
        let told = async {
            let _ = tokio::time::timeout(START_GRACE, registered.wait_for(|ready| *ready)).await;
            self.told.cancelled().await;
        };
        self.started.cancel();
        let failed = async {
            match voter {
                Some(voter) => voter.raft.failed().await,
                None => std::future::pending().await,
            }
        };
        tokio::pin!(failed);
        let tell_manager = |state: &[NotifyState<'_>]| {
            if let Err(error) = sd_notify::notify(state) {
                tracing::warn!(%error, "could not notify the service manager");
            }
        };
        let announce = async {
            // `systemctl status` shows this text while a machine that started without its cluster
            // waits.
            tell_manager(&[NotifyState::Status("waits for the cluster to grant it a lease")]);
            // The wait fails only when the sender is gone, and the session holds the sender.
            let _ = ready.wait_for(|ready| *ready).await;
            tracing::info!(node.id = self.me.node.0, "this node is ready");
            tell_manager(&[NotifyState::Ready, NotifyState::Status("")]);
            std::future::pending::<()>().await
        };
        tokio::select! {
            () = told => Ok(()),
            () = self.stop.cancelled() => bail!("a listener failed"),
            why = &mut failed => bail!("node {} must stop: raft storage failed: {why}", self.me.node),
            () = announce => Ok(()),
        }
    }

    /// Hands the agents over if they must stop, and then leadership. The lease is renewed until
    /// this function drops `epoch`.
    async fn end(
        &self,
        voter: Option<&VoterServices>,
        host: &Host,
        calls: &models::Listening,
        ended: Ended,
        epoch: watch::Sender<Epoch>,
    ) {
        tracing::info!(?ended, "stopping the daemon");
        let on_shutdown = match self.config.on_shutdown {
            OnShutdown::Keep if ended == Ended::Stopped && system_stops() => OnShutdown::Stop,
            configured => configured,
        };
        if ended == Ended::Stopped && on_shutdown == OnShutdown::Stop {
            let stop = host.stop_for_shutdown();
            shutdown::hand_over(
                &self.identity,
                host.members(),
                host.epoch(),
                stop,
                voter.is_some(),
            )
            .await;
        }
        // Agents that stop need their models until their end, so the listener stays for them.
        if matches!(ended, Ended::RoleChanged | Ended::Renewed)
            || (ended == Ended::Stopped && on_shutdown == OnShutdown::Keep)
        {
            calls.drain().await;
            model_port::await_holder(&self.config.guard_dir, fleet_guard::port::SOCKET).await;
            if !host.tcp_ports().borrow().is_empty() {
                let socket: &str = fleet_guard::port::ROUTES_SOCKET;
                model_port::await_holder(&self.config.guard_dir, socket).await;
            }
        }
        if let Some(voter) = voter {
            voter.raft.transfer_leadership(HANDOVER_TIMEOUT).await;
        }
        match on_shutdown {
            // The next start ends the agents, because the node has forgotten their assignments.
            _ if ended == Ended::Recovered => {}
            _ if matches!(ended, Ended::RoleChanged | Ended::Renewed) => {
                tracing::info!("the agents keep running")
            }
            OnShutdown::Keep => tracing::info!("the agents keep running"),
            OnShutdown::Stop => host.stop_all().await,
            OnShutdown::Kill => {
                epoch.send_replace(Epoch(0));
                host.kill_all().await;
            }
        }
    }
}

/// Stores each value of `ended`, and repeats a failed write after `pause`.
async fn keep_stored(
    mut ended: watch::Receiver<bool>,
    mut store: impl FnMut(bool) -> Result<()>,
    pause: Duration,
) {
    loop {
        let have_ended: bool = *ended.borrow_and_update();
        if let Err(error) = store(have_ended) {
            tracing::warn!(%error, "could not store whether certificates are ended; trying again");
            tokio::time::sleep(pause).await;
        } else if ended.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether the service manager is shutting the whole system down.
fn system_stops() -> bool {
    let asked = std::process::Command::new("systemctl").arg("is-system-running").output();
    asked.is_ok_and(|said| said.stdout.trim_ascii() == b"stopping")
}

/// Returns the kernel's boot id; empty when it cannot be read.
fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_write_of_the_end_of_certificates_is_repeated() {
        let (_, ended) = watch::channel(true);
        let mut writes: Vec<bool> = Vec::new();
        let store = |have_ended: bool| {
            writes.push(have_ended);
            anyhow::ensure!(writes.len() > 2, "the disk is full");
            Ok(())
        };
        keep_stored(ended, store, Duration::ZERO).await;
        assert_eq!(writes, [true; 3]);
    }
}
