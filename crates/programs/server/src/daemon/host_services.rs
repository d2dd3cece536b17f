//! The host's part of the listeners.

use std::{path::Path, sync::Arc};

use fleet_control::{auth::membership::Membership, network::echo::Witness};
use fleet_host::{
    Attempts, Host, Logs, Readiness, home_service::HomeService, service::Service as HostService,
    task_files::TaskFiles,
};
use fleet_proto::{
    convert::api::HOMES,
    home::home_copy_service_server::HomeCopyServiceServer,
    host::{
        agent_host_service_server::AgentHostServiceServer,
        attempt_service_server::AttemptServiceServer, log_service_server::LogServiceServer,
        machine_service_server::MachineServiceServer,
        task_file_service_server::TaskFileServiceServer,
    },
};
use fleet_types::{ConfirmedRevision, limits};
use tokio::sync::watch;
use tonic::service::RoutesBuilder;

use super::{Daemon, machine, voter::VoterServices};
use crate::{access::LocalHost, membership::reported::reported_to};

/// A host as the listeners see it.
pub struct HostServices {
    /// Reaches the agents of this node.
    pub host: Arc<dyn LocalHost>,
    /// The leader's last report about the cluster.
    pub membership: Arc<dyn Membership>,
    /// The revision in the latest grant of the host's lease.
    pub confirmed: watch::Receiver<ConfirmedRevision>,
    /// The host's services at the listener for peers.
    pub peer: RoutesBuilder,
    /// The host's services at the listener of the API.
    pub api: RoutesBuilder,
}

impl Daemon {
    /// Returns the services of the real host.
    pub(super) fn host_services(&self, voter: Option<&VoterServices>, host: &Host) -> HostServices {
        let machine: MachineServiceServer<machine::Service> =
            MachineServiceServer::new(machine::Service {
                name: self.me.name.clone(),
                version: self.version,
                host: Readiness::begin(host),
                raft: voter.map(|voter| voter.raft.clone()),
                registered: self.ready.subscribe(),
                told: self.told.clone(),
                agents: host.clone(),
                data: self.data.path().to_owned(),
                witness: Witness::new(self.identity.clone()),
                own_certificate: self.own_certificate.subscribe(),
            });
        let mut peer: RoutesBuilder = RoutesBuilder::default();
        peer.add_service(machine.clone());
        peer.add_service(
            AgentHostServiceServer::new(HostService::new(host.clone()))
                .max_decoding_message_size(limits::ASSIGNMENT_BYTES_MAX),
        );
        let mut api: RoutesBuilder = RoutesBuilder::default();
        api.add_service(machine);
        api.add_service(
            HomeCopyServiceServer::new(HomeService::new(host.clone()))
                .max_decoding_message_size(limits::ASSIGNMENT_BYTES_MAX),
        );
        let files: TaskFiles = TaskFiles::open(self.data.path(), Path::new(HOMES));
        api.add_service(TaskFileServiceServer::new(files.clone()));
        api.add_service(AttemptServiceServer::new(Attempts::new(
            host.clone(),
            self.data.path(),
            files,
        )));
        api.add_service(LogServiceServer::new(Logs { host: host.clone() }));
        HostServices {
            host: Arc::new(host.clone()),
            membership: reported_to(host),
            confirmed: self.confirmed.subscribe(),
            peer,
            api,
        }
    }
}
