//! `MachineService` of the scripted host. It opens no connection, and answers as a test says.

use std::collections::BTreeMap;

use fleet_proto::{
    host::{self, Echoed, machine_service_server::MachineService},
    v1::InstalledRuntime,
};
use fleet_types::NodeId;
use tonic::Status;

use super::{ScriptedHost, lease::installed};

/// The faults of a machine whose daemon runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sickness {
    /// A runtime that is no longer installed.
    pub lacks_runtime: Option<&'static str>,
    /// The node reaches no provider. Providers on loopback are never tried.
    pub lacks_uplink: bool,
    /// No call reaches the host, while its own calls get out.
    pub is_blocked: bool,
    /// Large packets to and from the host vanish.
    pub loses_large_frames: bool,
    /// Files of another program have filled the disk of HOMEs.
    pub is_disk_full: bool,
    /// The host reports its disk, and neither renews its lease nor registers.
    pub is_disk_read_only: bool,
    /// The host registers as one of a release before the oldest peer.
    pub is_outdated: bool,
    /// The host registers as one of the oldest peer's release.
    pub has_older_rules: bool,
    /// A fleet that the host reports as held back.
    pub holds_back: Option<&'static str>,
    /// Reported duration of a sync, in milliseconds.
    pub sync_ms: u64,
}

fn no_machine<T>() -> Result<T, Status> {
    Err(Status::unimplemented("a scripted host has no machine"))
}

fn unanswered(address: String) -> (String, String) {
    (address, "no answer".into())
}

impl ScriptedHost {
    fn sickness_of(&self, node: NodeId) -> Sickness {
        self.world.sickness.borrow().get(&node).copied().unwrap_or_default()
    }

    pub(super) fn sickness(&self) -> Sickness {
        self.sickness_of(self.me.node)
    }

    pub(crate) fn set_sickness(&self, sickness: Sickness) {
        self.world.sickness.send_modify(|all| all.extend([(self.me.node, sickness)]));
        // The report on unused ports also carries the runtimes.
        self.quarantined.send_modify(|_| {});
    }

    pub(super) fn installed(&self) -> Vec<InstalledRuntime> {
        let lacking = self.sickness().lacks_runtime;
        installed().into_iter().filter(|it| Some(it.name.as_str()) != lacking).collect()
    }

    /// Returns the addresses to which the network drops this node's packets, after a real timeout.
    async fn find_blocked(&self, mut addresses: Vec<String>) -> BTreeMap<String, String> {
        addresses.retain(|address| !self.world.switch.reaches(self.me.node, address));
        if !addresses.is_empty() {
            tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        }
        addresses.into_iter().map(unanswered).collect()
    }

    /// Fails if the leader's orders do not reach the host.
    pub(super) fn check_callable(&self) -> Result<(), Status> {
        let sickness = self.sickness();
        if sickness.is_blocked || sickness.loses_large_frames {
            return Err(Status::unavailable("no answer"));
        }
        Ok(())
    }
}

#[fleet_proto::service]
impl MachineService for ScriptedHost {
    async fn get_schema(
        &self,
        _: host::GetSchemaRequest,
    ) -> Result<host::GetSchemaResponse, Status> {
        Ok(host::GetSchemaResponse::default())
    }

    async fn try_node(
        &self,
        request: host::TryNodeRequest,
    ) -> Result<host::TryNodeResponse, Status> {
        self.connected().await;
        let node = NodeId(request.node_id);
        let other = self.sickness_of(node);
        let mut response = host::TryNodeResponse::default();
        let ports = [request.api_address, request.peer_address, request.lease_address];
        if other.is_blocked || self.world.silent.borrow().contains(&node) {
            response.blocked = ports.map(unanswered).into();
        } else if other.loses_large_frames || self.sickness().loses_large_frames {
            if other.loses_large_frames {
                // A real witness waits for two echoes that never return.
                tokio::time::sleep(std::time::Duration::from_millis(2_500)).await;
            }
            response.set_echoed(Echoed::OnlyInSmallPackets);
        } else {
            response.blocked = self.find_blocked(ports.into()).await;
            response.set_echoed(Echoed::Returned);
        }
        Ok(response)
    }

    async fn try_providers(
        &self,
        request: host::TryProvidersRequest,
    ) -> Result<host::TryProvidersResponse, Status> {
        self.connected().await;
        let addresses = request.addresses.into_iter();
        let is_cut = |address: &String| {
            self.sickness().lacks_uplink || self.world.scripts.lacks_provider(self.me.node, address)
        };
        let unreached = addresses.filter(is_cut).map(unanswered).collect();
        Ok(host::TryProvidersResponse { unreached })
    }

    async fn read_load(&self, _: host::ReadLoadRequest) -> Result<host::ReadLoadResponse, Status> {
        self.connected().await;
        let Sickness { is_disk_full, sync_ms, holds_back, .. } = self.sickness();
        Ok(host::ReadLoadResponse {
            full_disk: is_disk_full
                .then(|| r#"/var/lib/fleets shares its disk with "/dump""#.into()),
            sync_ms: Some(sync_ms),
            held_back: holds_back.map(|it| (it.into(), "turns".into())).into_iter().collect(),
            ..Default::default()
        })
    }

    async fn try_ports(
        &self,
        request: host::TryPortsRequest,
    ) -> Result<host::TryPortsResponse, Status> {
        Ok(host::TryPortsResponse {
            blocked: self.find_blocked(request.addresses).await,
            time_ms: fleet_runtime::clock::now().0,
            node_display_name: self.me.name.to_string(),
            own_certificate: None,
        })
    }

    async fn echo(&self, _: host::EchoRequest) -> Result<host::EchoResponse, Status> {
        no_machine()
    }

    async fn get_readiness(
        &self,
        _: host::GetReadinessRequest,
    ) -> Result<host::GetReadinessResponse, Status> {
        no_machine()
    }
}
