//! `MachineService`, which tries ports, measures the load, and says whether this daemon is ready.

use fleet_control::network::{
    echo::Witness,
    ports::{ADDRESSES_MAX, try_ports},
    providers::try_providers,
};
use fleet_host::Readiness;
use fleet_proto::{
    convert::api::{HOMES, count},
    host::{
        EchoRequest, EchoResponse, GetReadinessRequest, GetReadinessResponse, GetSchemaRequest,
        GetSchemaResponse, OwnCertificate, ReadLoadRequest, ReadLoadResponse, TryNodeRequest,
        TryNodeResponse, TryPortsRequest, TryPortsResponse, TryProvidersRequest,
        TryProvidersResponse, machine_service_server::MachineService,
    },
};
use fleet_raft::Node;
use fleet_runtime::clock;
use fleet_types::NodeName;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::encryption;

/// Most awaited agents that an answer names.
const NAMED_MAX: usize = 5;

/// Serves `MachineService` on every node.
pub(super) struct Service {
    pub(super) name: NodeName,
    pub(super) version: &'static str,
    pub(super) host: Readiness,
    /// This node's Raft instance; none on a worker.
    pub(super) raft: Option<Node>,
    /// True once the leader has registered this daemon.
    pub(super) registered: watch::Receiver<bool>,
    /// Cancelled once somebody has asked the daemon to end.
    pub(super) told: CancellationToken,
    /// The host, which measures its agents.
    pub(super) agents: fleet_host::Host,
    /// The data directory.
    pub(super) data: std::path::PathBuf,
    pub(super) witness: Witness,
    pub(super) own_certificate: watch::Receiver<Option<OwnCertificate>>,
}

impl Service {
    /// Returns why the node does not take part in its cluster; none if it does.
    fn absence(&self) -> Option<&'static str> {
        if self.told.is_cancelled() {
            Some("the daemon is stopping")
        } else if !*self.registered.borrow() {
            Some("no leader has registered the node and granted it a lease")
        } else if !self.host.has_own_lease() {
            Some("no leader renews the node's lease")
        } else if self.raft.as_ref().is_some_and(|raft| raft.leader().is_none()) {
            Some("this voter knows no leader")
        } else {
            None
        }
    }
}

/// Returns whether the file of the running program was replaced or removed; see `proc_pid_exe(5)`.
fn is_replaced() -> bool {
    let program = std::fs::read_link("/proc/self/exe").unwrap_or_default();
    program.to_string_lossy().ends_with(" (deleted)")
}

fn limited(addresses: Vec<String>) -> Result<Vec<String>, Status> {
    if addresses.len() > ADDRESSES_MAX {
        return Err(Status::invalid_argument(format!("at most {ADDRESSES_MAX} addresses")));
    }
    Ok(addresses)
}

#[fleet_proto::service]
impl MachineService for Service {
    async fn try_ports(&self, request: TryPortsRequest) -> Result<TryPortsResponse, Status> {
        let addresses = limited(request.addresses)?;
        let time_ms = clock::now().0;
        let blocked = try_ports(addresses).await;
        let node_display_name = self.name.to_string();
        let own_certificate = self.own_certificate.borrow().clone();
        Ok(TryPortsResponse { blocked, time_ms, node_display_name, own_certificate })
    }

    async fn echo(&self, request: EchoRequest) -> Result<EchoResponse, Status> {
        Ok(EchoResponse { payload: request.payload })
    }

    async fn try_node(&self, request: TryNodeRequest) -> Result<TryNodeResponse, Status> {
        Ok(self.witness.try_node(request).await)
    }

    async fn get_schema(&self, request: GetSchemaRequest) -> Result<GetSchemaResponse, Status> {
        let GetSchemaRequest { runtime, version } = request;
        let host = self.agents.clone();
        let read = move || host.runtimes().read_schema(&runtime, &version).unwrap_or_default();
        let schema_json = tokio::task::spawn_blocking(read).await.map_err(std::io::Error::other)?;
        Ok(GetSchemaResponse { schema_json })
    }

    async fn try_providers(
        &self,
        request: TryProvidersRequest,
    ) -> Result<TryProvidersResponse, Status> {
        let unreached = try_providers(limited(request.addresses)?).await;
        Ok(TryProvidersResponse { unreached })
    }

    async fn read_load(&self, _: ReadLoadRequest) -> Result<ReadLoadResponse, Status> {
        let host = self.agents.clone();
        let disks = [("data", self.data.clone()), ("homes", HOMES.into())];
        let measure = move || {
            let folders = disks.iter().map(|(_, path)| encryption::report(path)).collect();
            let free = disks.into_iter().filter_map(|(name, path)| {
                Some((name.to_owned(), fleet_process::disk_use(&path)?.free_share()?))
            });
            ReadLoadResponse { disks_free: free.collect(), folders, ..host.measure() }
        };
        let load = tokio::task::spawn_blocking(measure).await;
        load.map_err(|_| Status::unavailable("the node is stopping"))
    }

    async fn get_readiness(&self, _: GetReadinessRequest) -> Result<GetReadinessResponse, Status> {
        let agents = self.host.agents();
        let unassigned = agents.is_none().then_some("the leader has not sent the node's agents");
        let agents = agents.unwrap_or_default();
        let first_awaited = agents.awaited.iter().take(NAMED_MAX).map(|(agent, state)| {
            let state = state.as_str_name().trim_start_matches("STATE_");
            format!("{agent} ({})", state.to_lowercase().replace('_', "-"))
        });
        Ok(GetReadinessResponse {
            version: self.version.into(),
            is_replaced: is_replaced(),
            absence: self.absence().or(unassigned).unwrap_or_default().into(),
            agents: count(agents.all),
            agents_awaited: count(agents.awaited.len()),
            first_awaited: first_awaited.collect(),
            agents_parked: count(agents.parked_before),
        })
    }
}
