//! The reports about the use of models: usage, the actions of agents, and the problems of budgets.
//!
//! The daemon uses [`add_services`] and [`status`]. The calls to models pass through
//! `fleet_ingress`. The leader counts them in [`fleet_control::leader::Meters`], which belongs to
//! the kernel because an agent's condition, changes, purges and backups depend on the counts.
//!
//! - `standing` compares budgets with the usage.
//! - `usage` is `UsageService`.
//! - `actions` collects the actions of agents from the nodes that have logged them.
//! - [`status`] finds the problems.
#![forbid(unsafe_code)]

mod actions;
mod standing;
pub mod status;
mod usage;

use fleet_api::{Api, with_limits};
use fleet_proto::v1::{
    action_service_server::ActionServiceServer, usage_service_server::UsageServiceServer,
};
use tonic::{codec::CompressionEncoding, service::RoutesBuilder};

pub use crate::standing::Standing;

/// Adds the services to a listener.
pub fn add_services(routes: &mut RoutesBuilder, api: &Api) {
    routes.add_service(with_limits!(UsageServiceServer::new(usage::Service::new(api))));
    let actions = ActionServiceServer::new(actions::Service::new(api));
    routes.add_service(actions.accept_compressed(CompressionEncoding::Gzip));
}
