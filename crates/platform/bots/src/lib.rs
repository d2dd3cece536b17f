//! The leader's side of hosted bots: the owner's form, copies of fleets, and erased guests.
//!
//! The daemon uses [`add_services`], [`Erasures`] and [`status`]. The calls that every node
//! answers, such as those for conversations, are in the folder `access` of `fleet_server`.
//!
//! - `hosting` has the owner's form of a bot, and copies, suspends and sums up fleets.
//! - `erasures` remembers erased and blocked guests for the nodes of bots.
//! - [`status`] finds the problems.
#![forbid(unsafe_code)]

mod erasures;
mod hosting;
pub mod status;

use std::sync::Arc;

use fleet_api::{Api, with_limits};
use fleet_proto::v1::hosting_service_server::HostingServiceServer;
use tonic::service::RoutesBuilder;

pub use crate::erasures::Erasures;

/// Adds the service to a listener.
pub fn add_services(routes: &mut RoutesBuilder, api: &Arc<Api>) {
    let hosting = hosting::Service { api: api.clone() };
    routes.add_service(with_limits!(HostingServiceServer::new(hosting)));
}
