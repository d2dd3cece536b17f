//! gRPC service of the host. Leaders assign agents and watch them with it.

use std::{pin::Pin, sync::Arc, time::Duration};

use fleet_proto::{
    convert::api::port_block,
    error::status,
    host::{
        AssignRequest, AssignResponse, BackUpHomesRequest, BackUpHomesResponse,
        CheckRepositoryRequest, CheckRepositoryResponse, DownloadHomeRequest, DownloadHomeResponse,
        DropBackupFilesRequest, DropBackupFilesResponse, ExportHomeRequest, ExportHomeResponse,
        ImportHomeRequest, ImportHomeResponse, ListPointsRequest, ListPointsResponse, Observation,
        Pace, RestorePointRequest, RestorePointResponse, SyncBuildsRequest, SyncBuildsResponse,
        SyncHomesRequest, SyncHomesResponse, TidyHomeRequest, TidyHomeResponse,
        WatchObservedRequest, WatchObservedResponse, agent_host_service_server::AgentHostService,
    },
};
use fleet_types::{Epoch, NodeId, PortBlock, Principal};
use futures::{Stream, StreamExt, stream};
use tokio::{
    runtime::Handle,
    sync::{
        Mutex, OwnedMutexGuard,
        broadcast::error::{RecvError, TryRecvError},
        watch,
    },
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use crate::host::versions::Software;
use crate::{access::logs::blocking, assignments::freshness::AssignError, backup, host::Host};

/// Observations sent in one message.
const OBSERVATIONS_PER_MESSAGE: usize = 500;
/// Wait for further observations before a message is sent. A starting agent changes its state
/// several times in a row, and sending can wait until it has had the processor.
const GATHER: Duration = Duration::from_millis(5);

/// Implementation of the service for one host.
pub struct Service {
    host: Host,
    /// Runtime of the agents' tasks. The thread that serves a call must not be blocked.
    runtime: Handle,
    /// Keeps the orders for copies in sequence, even if a caller hangs up.
    syncing: Arc<Mutex<()>>,
    /// Does the same for the orders for builds.
    syncing_builds: Arc<Mutex<()>>,
}

impl Service {
    /// Serves `host`. Call this in the async runtime that runs the agents' tasks. Every request
    /// must carry a [`Principal`].
    pub fn new(host: Host) -> Self {
        let (syncing, syncing_builds) = Default::default();
        Self { host, runtime: Handle::current(), syncing, syncing_builds }
    }
}

fn from_nodes_only<T>(request: &Request<T>) -> Result<(), Status> {
    match request.extensions().get::<Principal>() {
        Some(Principal::Node(_)) => Ok(()),
        _ => Err(Status::permission_denied("only nodes of the cluster may call this")),
    }
}

/// Returns the status with which a host refuses a call of a leader.
pub fn refused(error: &AssignError) -> Status {
    let (code, reason) = match error {
        AssignError::WrongNode(_) => (Code::FailedPrecondition, "WRONG_NODE"),
        AssignError::StaleEpoch(_) => (Code::FailedPrecondition, "STALE_EPOCH"),
        AssignError::StaleTerm(_) => (Code::FailedPrecondition, "STALE_TERM"),
        AssignError::Late => (Code::Aborted, "LATE"),
        AssignError::Malformed(_) => (Code::InvalidArgument, "MALFORMED"),
        AssignError::Busy(_) => (Code::Unavailable, "AGENT_BEHIND"),
        AssignError::Ledger(_) | AssignError::OldHomes(_) => (Code::Unavailable, "LEDGER_FAILED"),
        AssignError::Group(_) | AssignError::PortFilter(_) => {
            (Code::Unavailable, "CONTROL_GROUP_FAILED")
        }
    };
    let source = std::error::Error::source(error).map(|e| format!(": {e}")).unwrap_or_default();
    status(code, reason, format!("{error}{source}"), &[])
}

type Watch = Pin<Box<dyn Stream<Item = Result<WatchObservedResponse, Status>> + Send>>;

fn message(
    host: &Host,
    observations: &[Arc<Observation>],
) -> Result<WatchObservedResponse, Status> {
    let observations = observations.iter().map(|it| (**it).clone()).collect();
    let paces = host.paces().into_iter().map(|(runtime, start, at_once)| {
        let start_ms = u64::try_from(start.as_millis()).unwrap_or(u64::MAX);
        (runtime, Pace { start_ms, at_once })
    });
    let paces = paces.collect();
    Ok(WatchObservedResponse { observations, paces, ..WatchObservedResponse::default() })
}

/// Returns a message about the node itself: its unused ports and its runtimes.
fn about_node(
    ports: &mut watch::Receiver<Vec<PortBlock>>,
    installed: &mut watch::Receiver<Software>,
) -> Result<WatchObservedResponse, Status> {
    let unused = ports.borrow_and_update().iter().map(|block| port_block(*block)).collect();
    let Software { runtimes: installed, channels, tuning, definitions } =
        installed.borrow_and_update().clone();
    Ok(WatchObservedResponse {
        unused,
        installed,
        channels,
        tuning,
        definitions,
        ..WatchObservedResponse::default()
    })
}

/// Asks a watcher that was too slow to watch again, which begins with a full list.
fn lagged() -> Result<WatchObservedResponse, Status> {
    Err(Status::out_of_range("too slow; watch again"))
}

#[fleet_proto::service]
impl AgentHostService for Service {
    async fn assign(&self, request: Request<AssignRequest>) -> Result<AssignResponse, Status> {
        from_nodes_only(&request)?;
        let (host, request) = (self.host.clone(), request.into_inner());
        let assigned = blocking(&self.runtime, move || host.assign(request)).await?;
        assigned.map_err(|e| refused(&e))?;
        Ok(AssignResponse {})
    }

    type WatchObservedStream = Watch;

    async fn watch_observed(
        &self,
        request: Request<WatchObservedRequest>,
    ) -> Result<Watch, Status> {
        from_nodes_only(&request)?;
        let about = request.into_inner();
        self.host
            .check(about.term, NodeId(about.node_id), Epoch(about.epoch))
            .map_err(|e| refused(&e))?;
        let (all, changes) = self.host.observed().watch();
        let first = all.chunks(OBSERVATIONS_PER_MESSAGE).map(|part| message(&self.host, part));
        let first: Vec<_> = first.collect();
        let mut ports = self.host.unused_ports();
        ports.mark_changed();
        let watch = (self.host.clone(), changes, ports, self.host.installed());
        let rest =
            stream::unfold(watch, |(host, mut changes, mut ports, mut installed)| async move {
                let received = tokio::select! {
                    received = changes.recv() => received,
                    Ok(()) = ports.changed() => {
                        let about = about_node(&mut ports, &mut installed);
                        return Some((about, (host, changes, ports, installed)));
                    }
                    Ok(()) = installed.changed() => {
                        let about = about_node(&mut ports, &mut installed);
                        return Some((about, (host, changes, ports, installed)));
                    }
                };
                let mut news = match received {
                    Ok(observation) => vec![observation],
                    Err(RecvError::Lagged(_)) => {
                        return Some((lagged(), (host, changes, ports, installed)));
                    }
                    Err(RecvError::Closed) => return None,
                };
                tokio::time::sleep(GATHER).await;
                while news.len() < OBSERVATIONS_PER_MESSAGE {
                    match changes.try_recv() {
                        Ok(observation) => news.push(observation),
                        Err(TryRecvError::Lagged(_)) => {
                            return Some((lagged(), (host, changes, ports, installed)));
                        }
                        Err(_) => break,
                    }
                }
                Some((message(&host, &news), (host, changes, ports, installed)))
            });
        Ok(Box::pin(stream::iter(first).chain(rest)))
    }

    async fn sync_homes(
        &self,
        request: Request<SyncHomesRequest>,
    ) -> Result<SyncHomesResponse, Status> {
        from_nodes_only(&request)?;
        let turn: OwnedMutexGuard<()> = self.syncing.clone().lock_owned().await;
        let host: Host = self.host.clone();
        // On a voter, Raft's thread serves this call, and thousands of orders would delay commits.
        let sync = move || {
            let _turn: OwnedMutexGuard<()> = turn;
            host.sync_homes(request.into_inner())
        };
        let synced: Result<SyncHomesResponse, AssignError> = self
            .runtime
            .spawn_blocking(sync)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        synced.map_err(|e| refused(&e))
    }

    async fn sync_builds(
        &self,
        request: Request<SyncBuildsRequest>,
    ) -> Result<SyncBuildsResponse, Status> {
        from_nodes_only(&request)?;
        // A disk that hangs must not collect a thread for each call.
        let turn: OwnedMutexGuard<()> = self.syncing_builds.clone().lock_owned().await;
        let (host, request) = (self.host.clone(), request.into_inner());
        let synced = blocking(&self.runtime, move || (host.sync_builds(request), turn).0).await?;
        synced.map_err(|e| refused(&e))
    }

    async fn list_points(
        &self,
        request: Request<ListPointsRequest>,
    ) -> Result<ListPointsResponse, Status> {
        from_nodes_only(&request)?;
        self.host.list_points(request.into_inner().agent).await
    }

    async fn tidy_home(
        &self,
        request: Request<TidyHomeRequest>,
    ) -> Result<TidyHomeResponse, Status> {
        from_nodes_only(&request)?;
        self.host.tidy_home(request.into_inner()).await
    }

    async fn restore_point(
        &self,
        request: Request<RestorePointRequest>,
    ) -> Result<RestorePointResponse, Status> {
        from_nodes_only(&request)?;
        self.host.restore_point(request.into_inner()).await
    }

    type ExportHomeStream = ReceiverStream<Result<ExportHomeResponse, Status>>;

    async fn export_home(
        &self,
        request: Request<ExportHomeRequest>,
    ) -> Result<Self::ExportHomeStream, Status> {
        from_nodes_only(&request)?;
        let parts = self.host.export_home(request.into_inner())?;
        Ok(ReceiverStream::new(parts))
    }

    async fn import_home(
        &self,
        request: Request<Streaming<ImportHomeRequest>>,
    ) -> Result<ImportHomeResponse, Status> {
        from_nodes_only(&request)?;
        self.host.import_home(request.into_inner()).await
    }

    async fn check_repository(
        &self,
        request: Request<CheckRepositoryRequest>,
    ) -> Result<CheckRepositoryResponse, Status> {
        from_nodes_only(&request)?;
        backup::check(request.into_inner()).await
    }

    async fn back_up_homes(
        &self,
        request: Request<BackUpHomesRequest>,
    ) -> Result<BackUpHomesResponse, Status> {
        from_nodes_only(&request)?;
        let (host, runtime) = (self.host.clone(), self.runtime.clone());
        backup::back_up(host, runtime, request.into_inner()).await
    }

    async fn download_home(
        &self,
        request: Request<DownloadHomeRequest>,
    ) -> Result<DownloadHomeResponse, Status> {
        from_nodes_only(&request)?;
        backup::download_home(self.host.clone(), request.into_inner()).await
    }

    async fn drop_backup_files(
        &self,
        request: Request<DropBackupFilesRequest>,
    ) -> Result<DropBackupFilesResponse, Status> {
        from_nodes_only(&request)?;
        backup::drop_files(self.host.clone()).await?;
        Ok(DropBackupFilesResponse {})
    }
}
