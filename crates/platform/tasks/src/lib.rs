//! Tasks, schedules and approvals. Their records and commands are in `fleet_core`.
//!
//! The daemon uses [`start_loops`], [`Tasks`] and [`status`].
//!
//! # How to read the crate
//!
//! A file may import only from its own folder and from folders that stand before it in this list:
//!
//! - `cron`: computes the times of schedules.
//! - `leader`: gives tasks to agents, moves their files, and fires schedules.
//! - `service`: `TaskService` and `ScheduleService`.
//! - `calls`: has the bots' nodes make the approved calls of tools.
//! - `results`: passes results on to conversations and notifiers.
//! - [`status`]: finds the problems.
#![forbid(unsafe_code)]

mod calls;
mod cron;
mod leader;
mod results;
mod service;
pub mod status;

use std::sync::Arc;

use fleet_api::{
    Api,
    status::{Board, Deliveries},
    store::Store,
    with_limits,
};
use fleet_client::Identity;
use fleet_control::{
    data_dir::VoterSecrets,
    leader::{Copies, Meters, Observed, driver::Driver},
    lease::table::Leases,
    proposer::Proposer,
};
use fleet_definition::Runtimes;
use fleet_proto::v1::{
    schedule_service_server::ScheduleServiceServer, task_service_server::TaskServiceServer,
};
use fleet_raft::Node;
use tonic::service::RoutesBuilder;

pub use crate::leader::start_loops;

/// Serves the calls about tasks and schedules. [`Api`] explains the fields.
pub struct Tasks {
    store: Store,
    raft: Node,
    proposer: Proposer,
    secrets: VoterSecrets,
    identity: Identity,
    runtimes: Runtimes,
    observed: Arc<Observed>,
    leases: Arc<Leases>,
    copies: Arc<Copies>,
    meters: Arc<Meters>,
    driver: Arc<Driver>,
    board: Arc<Board>,
    deliveries: Arc<Deliveries>,
}

impl Tasks {
    /// Takes the parts of a voter's API that tasks use.
    pub fn new(api: &Api) -> Self {
        Self {
            store: api.store.clone(),
            raft: api.raft.clone(),
            proposer: api.proposer.clone(),
            secrets: api.secrets.clone(),
            identity: api.identity.clone(),
            runtimes: api.runtimes.clone(),
            observed: api.observed.clone(),
            leases: api.leases.clone(),
            copies: api.copies.clone(),
            meters: api.meters.clone(),
            driver: api.driver.clone(),
            board: api.board.clone(),
            deliveries: api.deliveries.clone(),
        }
    }

    /// Starts to pass results on and to make approved calls, whenever this node leads.
    pub fn start_delivering(self: &Arc<Self>) {
        fleet_runtime::spawn(results::keep_passing_on(self.clone()));
        fleet_runtime::spawn(calls::keep_calling(self.clone()));
    }

    /// Adds the services to a listener.
    pub fn add_services(self: &Arc<Self>, routes: &mut RoutesBuilder) {
        routes.add_service(with_limits!(TaskServiceServer::from_arc(self.clone())));
        routes.add_service(with_limits!(ScheduleServiceServer::from_arc(self.clone())));
    }
}
