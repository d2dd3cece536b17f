//! The public API, with one file or folder for each service.
//!
//! The code here runs only on the leader, because the gate forwards calls that reach another node.
//! A method parses its request, then reads the state with [`Api::read`] or commits a command with
//! [`Api::change`]. Read `fleet.rs` first, which is the simplest service.
//!
//! - `backup/`, `cluster.rs`, `node/`, `fleet.rs`, `agent/`, `home.rs`, `event.rs`, `token.rs`
//!   and `join.rs` are the services, with `grant.rs`, `audit.rs`, `usage.rs`, `task/` and
//!   `schedule.rs`.
//! - `action.rs` collects the actions of agents from the nodes that have logged them.
//! - `erasures.rs` remembers erased and blocked guests for the nodes of bots.
//! - `hosting/` has the owner's form of a bot, and copies, suspends and sums up fleets.
//! - `manifest/` plans, applies and exports manifests, as a client of the other services.
//! - `models.rs` checks the model routes in definitions, and `key_trials.rs` tries their keys.
//! - `review/` finds the keys and the files that a runtime would refuse or ignore.
//! - `status/` finds the problems of the cluster, serves the metrics, and sends notifications.
//! - `wait.rs` awaits agents, changes and purges. `replacement/` replaces HOMEs step by step.
//! - `domain/` orders the certificate of the cluster's domain, and logs people in.
//! - `paging.rs` splits lists into pages.
#![forbid(unsafe_code)]

mod action;
mod agent;
mod audit;
mod backup;
mod budgets;
mod change;
mod cluster;
mod domain;
mod erasures;
mod event;
mod files;
mod fleet;
mod grant;
mod home;
mod home_files;
mod home_waits;
mod hosting;
mod interruption;
mod join;
mod key_trials;
mod manifest;
mod models;
mod node;
mod paging;
mod replacement;
mod review;
mod schedule;
mod secret;
pub mod shutdown;
mod status;
mod task;
mod token;
mod update_rule;
mod usage;
mod wait;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use fleet_client::Identity;
use fleet_control::{
    auth::{pki::Authority, request_ids::stored_id},
    data_dir::VoterSecrets,
    leader::{Copies, Meters, Observed, cluster::links::Links, driver::Driver},
    lease::table::Leases,
    proposer::{Proposer, not_leader},
};
use fleet_core::{Operation, Outcome, Request as Idempotency, State};
use fleet_definition::Runtimes;
use fleet_proto::{
    host::{
        shutdown_service_server::ShutdownServiceServer, site_service_server::SiteServiceServer,
    },
    v1::{self, manifest_service_server::ManifestServiceServer},
};
use fleet_raft::{Node, ReadError};
use fleet_types::{Revision, Timestamp, limits};
use prost::Name;
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tonic::{Status, codec::CompressionEncoding, service::RoutesBuilder};

pub use crate::status::remedies::remedy;
use crate::status::{notifier, overview};

/// Everything that the services share.
pub struct Api {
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
    /// The nodes whose orderly shutdown is complete.
    pub finished_nodes: shutdown::FinishedNodes,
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
    /// The last term in which this node led and had applied all entries of earlier leaders; 0
    /// before the first.
    pub settled: AtomicU64,
    /// Locks for the calls that begin changes.
    pub change_turns: change::ChangeTurns,
    /// The tokens that the hosts have counted.
    pub meters: Arc<Meters>,
    /// Wakes and watches the leader's loops.
    pub driver: Arc<Driver>,
    /// The latest picture of the cluster.
    pub board: overview::Board,
    /// The results of the latest notifications.
    pub deliveries: notifier::Deliveries,
    /// The agents whose guests are not kept apart.
    pub shared_bots: status::shared_bots::SharedBots,
    /// The schemas that the nodes have sent for the configurations of their runtimes.
    pub schemas: review::Schemas,
    /// The open challenge and the logins under way at the cluster's domain.
    pub site: domain::Memory,
}

/// Returns a call's idempotency key with the fingerprint of its content. The fingerprint covers the
/// kind of the message, because many calls have the same fields.
fn idempotency<T: Name>(request_id: &str, content: &T) -> Result<Option<Idempotency>, Status> {
    let Some(id) = stored_id(request_id)? else { return Ok(None) };
    Ok(Some(Idempotency { id, fingerprint: fingerprint(content) }))
}

/// Returns a number that two messages share only when their kind and content are the same.
fn fingerprint<T: Name>(content: &T) -> u64 {
    let hash = Sha256::new_with_prefix(T::full_name()).chain_update(content.encode_to_vec());
    let hash = hash.finalize();
    let (first, _) = hash.split_at(8);
    u64::from_be_bytes(first.try_into().expect("8 bytes"))
}

/// Returns false if a record with this time of creation is not the one that a request has created.
///
/// A repeated creation must not return the successor, because its caller would take the successor's
/// id for its own.
fn is_made_by(state: &State, request: Option<&Idempotency>, created: Timestamp) -> bool {
    let known = request.and_then(|it| state.requests().get(&it.id));
    known.is_none_or(|it| it.at == created || it.at == Timestamp(0))
}

impl Api {
    /// Returns whether a request was carried out before. The things that such a request names may
    /// be gone.
    async fn is_done(&self, request_id: &str, content: &impl Name) -> Result<bool, Status> {
        Ok(self.done_at(request_id, content).await?.is_some())
    }

    /// Returns the revision at which a request was carried out; none for a new request.
    async fn done_at(
        &self,
        request_id: &str,
        content: &impl Name,
    ) -> Result<Option<Revision>, Status> {
        let Some(key) = idempotency(request_id, content)? else { return Ok(None) };
        let known = |state: &State| {
            let known = state.requests().get(&key.id)?;
            (known.fingerprint == key.fingerprint).then_some(known.revision)
        };
        self.read(known).await
    }

    /// Returns once reads see the state as it is now or later.
    async fn linearize(&self) -> Result<(), Status> {
        self.raft.linearize().await.map_err(|error| match error {
            ReadError::NotLeader { leader } => not_leader(leader),
            ReadError::NoQuorum(_) => not_leader(None),
        })
    }

    /// Reads the state for a command that this node will commit.
    ///
    /// Once per term, waits until the entries of earlier leaders are applied. After that the local
    /// state is current, because this node applies its own entries before it answers. A former
    /// leader may see an old state here, but cannot commit anything.
    async fn read_to_commit<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, Status> {
        let term = self.raft.status().term;
        if self.settled.load(Ordering::Relaxed) != term {
            Box::pin(self.linearize()).await?;
            self.settled.store(term, Ordering::Relaxed);
        }
        Ok(self.raft.read(read))
    }

    /// Reads the state as it is now or later, never as it was.
    async fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, Status> {
        self.linearize().await?;
        Ok(self.raft.read(read))
    }

    /// Commits an operation under a call's idempotency key.
    async fn change(
        &self,
        request_id: &str,
        content: &impl Name,
        operation: Operation,
    ) -> Result<Outcome, Status> {
        let key = idempotency(request_id, content)?;
        let build: fleet_control::proposer::Build = Box::new(move |_| Ok(operation));
        self.proposer.commit(key, content.encoded_len(), build).await
    }
}

/// Starts the tasks that watch the cluster while this node leads, or hears no leader.
pub fn start_watching(api: &Arc<Api>, timers: fleet_runtime::Timers) {
    fleet_runtime::spawn(overview::keep_current(api.clone(), timers));
    fleet_runtime::spawn(replacement::keep_carrying(api.clone()));
    fleet_runtime::spawn(domain::keep_certified(api.clone()));
    fleet_runtime::spawn(notifier::watch_majority(api.clone(), timers));
    fleet_runtime::spawn(notifier::keep_passing_on(api.clone()));
    fleet_runtime::spawn(task::keep_calling(api.clone()));
    fleet_runtime::spawn(notifier::keep_telling(api.clone(), timers));
}

/// Adds the services to a listener.
pub fn add_services(routes: &mut RoutesBuilder, api: &Arc<Api>) {
    macro_rules! add {
        ($bytes_max:expr; $($server:ident :: $name:ident),+) => {$(
            routes.add_service(
                v1::$server::$name::from_arc(api.clone())
                    .accept_compressed(CompressionEncoding::Gzip)
                    .max_decoding_message_size($bytes_max)
                    .max_encoding_message_size(4 * limits::MESSAGE_BYTES_MAX),
            );
        )+};
    }
    routes.add_service(ShutdownServiceServer::from_arc(api.clone()));
    routes.add_service(SiteServiceServer::from_arc(api.clone()));
    // Anybody may call this service, so its messages must be small.
    add!(64 << 10; join_service_server::JoinServiceServer);
    // Accept large calls here, so that a call for too many agents is refused with the number of
    // agents.
    add!(4 * limits::MESSAGE_BYTES_MAX; agent_service_server::AgentServiceServer);
    add!(
        limits::MESSAGE_BYTES_MAX;
        cluster_service_server::ClusterServiceServer,
        domain_service_server::DomainServiceServer,
        event_service_server::EventServiceServer,
        node_service_server::NodeServiceServer,
        fleet_service_server::FleetServiceServer,
        home_service_server::HomeServiceServer,
        hosting_service_server::HostingServiceServer,
        change_service_server::ChangeServiceServer,
        secret_service_server::SecretServiceServer,
        backup_service_server::BackupServiceServer,
        token_service_server::TokenServiceServer,
        grant_service_server::GrantServiceServer,
        audit_service_server::AuditServiceServer,
        usage_service_server::UsageServiceServer,
        task_service_server::TaskServiceServer,
        schedule_service_server::ScheduleServiceServer,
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
    routes.add_service(
        v1::action_service_server::ActionServiceServer::new(action::Service::new(api.clone()))
            .accept_compressed(CompressionEncoding::Gzip),
    );
    overview::add_services(routes, api);
}
