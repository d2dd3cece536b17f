//! The public API, with one file or folder for each service.
//!
//! The code here runs only on the leader, because the gate forwards calls that reach another node.
//! A method parses its request, then reads the state with [`Store::read`] or commits a command
//! with [`Store::change`]. Read `token.rs` first, which is a simple service.
//!
//! The crates `fleet_tasks`, `fleet_models` and `fleet_bots` add further services, and build on the
//! public items here.
//!
//! - `backup/`, `cluster.rs`, `node/`, `fleet.rs`, `agent/`, `home.rs`, `event.rs`, `token.rs`,
//!   `join.rs`, `grant.rs` and `audit.rs` are the services.
//! - `manifest/` plans, applies and exports manifests, as a client of the other services.
//! - `models.rs` checks the model routes in definitions, and `key_trials.rs` tries their keys.
//! - `review/` finds the keys and the files that a runtime would refuse or ignore.
//! - `status/` finds the problems of the cluster, serves the metrics, and sends notifications.
//! - `wait.rs` awaits agents, changes and purges. `replacement/` replaces HOMEs step by step.
//! - `domain/` orders the certificate of the cluster's domain, and logs people in.
//! - `paging.rs` splits lists into pages, and `store.rs` reads and changes the state.
//!
//! `crates/dev/xtask/src/folders.rs` has the order in which these files may import each other.
#![forbid(unsafe_code)]

mod agent;
mod audit;
mod backup;
pub mod budgets;
mod change;
mod cluster;
mod domain;
mod event;
mod files;
mod fleet;
mod grant;
mod home;
mod home_files;
mod home_waits;
mod interruption;
mod join;
mod key_trials;
mod manifest;
mod models;
mod node;
mod node_names;
pub mod paging;
mod replacement;
mod review;
mod secret;
mod shutdown;
pub mod status;
pub mod store;
mod token;
pub mod update_rule;
mod wait;

use std::sync::Arc;

use fleet_client::Identity;
use fleet_control::{
    auth::pki::Authority,
    data_dir::VoterSecrets,
    leader::{Copies, Meters, Observed, cluster::links::Links, driver::Driver},
    lease::table::Leases,
    proposer::Proposer,
};
use fleet_definition::Runtimes;
use fleet_proto::{
    host::{
        shutdown_service_server::ShutdownServiceServer, site_service_server::SiteServiceServer,
    },
    v1::{
        self, audit_service_server::AuditServiceServer, event_service_server::EventServiceServer,
        grant_service_server::GrantServiceServer, join_service_server::JoinServiceServer,
        manifest_service_server::ManifestServiceServer, token_service_server::TokenServiceServer,
    },
};
use fleet_raft::Node;
use fleet_types::limits;
use tokio::sync::watch;
use tonic::{codec::CompressionEncoding, service::RoutesBuilder};

pub use crate::{
    agent::{features::takes_messages, logs::unmasked, sharing::SHARING_REMEDY},
    audit::name_changes,
};
use crate::{
    status::{notifier, overview},
    store::Store,
};

/// Everything that the API uses. A service that needs only a few of these fields has a struct of
/// its own, with clones of them.
pub struct Api {
    /// Reads and changes the replicated state.
    pub store: Store,
    /// This node's Raft instance.
    pub raft: Node,
    /// Proposes commands to Raft.
    pub proposer: Proposer,
    /// The leader's record of leases, which shows when each node last renewed.
    pub leases: Arc<Leases>,
    /// The hosts' reports on their agents.
    pub observed: Arc<Observed>,
    /// The HOMEs and copies that the hosts have.
    pub copies: Arc<Copies>,
    /// The blocked ports and wrong clocks that the leader has found.
    pub links: Arc<Links>,
    /// The runtime definitions, for the sizes of port blocks and for reserved settings.
    pub runtimes: Runtimes,
    /// The certificate authority, which signs the certificates of joining nodes.
    pub authority: Authority,
    /// The secrets that a joining voter receives.
    pub secrets: VoterSecrets,
    /// This node's certificate, with which it calls hosts.
    pub identity: Identity,
    /// Why this node cannot be called at the address that it advertises; none while it can be
    /// called.
    pub unreached: watch::Receiver<Option<String>>,
    /// Locks for the calls that begin changes.
    pub change_turns: change::ChangeTurns,
    /// The tokens that the hosts have counted.
    pub meters: Arc<Meters>,
    /// Wakes and watches the leader's loops.
    pub driver: Arc<Driver>,
    /// The latest picture of the cluster.
    pub board: Arc<overview::Board>,
    /// The results of the latest notifications.
    pub deliveries: Arc<notifier::Deliveries>,
    /// The schemas that the nodes have sent for the configurations of their runtimes.
    pub schemas: review::Schemas,
    /// The open challenge and the logins under way at the cluster's domain.
    pub site: domain::Memory,
    /// The parts of the status that come from the platform.
    pub platform: Box<dyn status::PlatformStatus>,
}

/// Starts the tasks that watch the cluster while this node leads, or hears no leader.
pub fn start_watching(api: &Arc<Api>, timers: fleet_runtime::Timers) {
    fleet_runtime::spawn(overview::keep_current(api.clone(), timers));
    fleet_runtime::spawn(replacement::keep_carrying(api.clone()));
    fleet_runtime::spawn(domain::keep_certified(api.clone()));
    fleet_runtime::spawn(notifier::watch_majority(api.clone(), timers));
}

/// Starts the task that tells the notifiers of problems while this node leads.
pub fn start_notifying(api: &Arc<Api>, timers: fleet_runtime::Timers) {
    fleet_runtime::spawn(notifier::keep_telling(api.clone(), timers));
}

/// Gives a gRPC server the compression and the sizes of messages of the public API. An optional
/// second argument replaces the most bytes of a request.
///
/// This is a macro because the generated servers share no trait for these settings.
#[macro_export]
macro_rules! with_limits {
    ($server:expr) => {
        $crate::with_limits!($server, ::fleet_types::limits::MESSAGE_BYTES_MAX)
    };
    ($server:expr, $bytes_max:expr) => {
        $server
            .accept_compressed(::tonic::codec::CompressionEncoding::Gzip)
            .max_decoding_message_size($bytes_max)
            .max_encoding_message_size(4 * ::fleet_types::limits::MESSAGE_BYTES_MAX)
    };
}

/// Adds the services to a listener.
pub fn add_services(routes: &mut RoutesBuilder, api: &Arc<Api>) {
    macro_rules! add {
        ($bytes_max:expr; $($server:ident :: $name:ident),+) => {$(
            routes.add_service(with_limits!(v1::$server::$name::from_arc(api.clone()), $bytes_max));
        )+};
    }
    routes.add_service(ShutdownServiceServer::new(shutdown::Service::new(api)));
    routes.add_service(SiteServiceServer::from_arc(api.clone()));
    // Anybody may call this service, so its messages must be small.
    routes.add_service(with_limits!(JoinServiceServer::new(join::Service::new(api)), 64 << 10));
    routes.add_service(with_limits!(TokenServiceServer::new(token::Service::new(api))));
    routes.add_service(with_limits!(GrantServiceServer::new(grant::Service::new(api))));
    routes.add_service(with_limits!(AuditServiceServer::new(audit::Service::new(api))));
    routes.add_service(with_limits!(EventServiceServer::new(event::Service::new(api))));
    // Accept large calls here, so that a call for too many agents is refused with the number of
    // agents.
    add!(4 * limits::MESSAGE_BYTES_MAX; agent_service_server::AgentServiceServer);
    add!(
        limits::MESSAGE_BYTES_MAX;
        cluster_service_server::ClusterServiceServer,
        domain_service_server::DomainServiceServer,
        node_service_server::NodeServiceServer,
        fleet_service_server::FleetServiceServer,
        home_service_server::HomeServiceServer,
        change_service_server::ChangeServiceServer,
        secret_service_server::SecretServiceServer,
        backup_service_server::BackupServiceServer,
        notifier_service_server::NotifierServiceServer
    );
    routes.add_service(
        v1::wait_service_server::WaitServiceServer::new(wait::Service::new(api.clone()))
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(4 * limits::MESSAGE_BYTES_MAX),
    );
    routes.add_service(
        ManifestServiceServer::new(manifest::Manifests::new(api.clone()))
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(4 * limits::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(4 * limits::MESSAGE_BYTES_MAX),
    );
    overview::add_services(routes, api);
}
