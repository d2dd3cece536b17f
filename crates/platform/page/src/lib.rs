//! The server of the page, whose files are in `assets`. It is a client of the public API.
//!
//! Nodes serve the page at the cluster's domain, and `fleet-cluster web` serves it by itself.
//!
//! - `site.rs` checks the requests of browsers, `files.rs` has the assets, and `answers.rs` builds
//!   the answers.
//! - `tickets.rs` issues the read-only links, and `login.rs` sends browsers to a login provider.
//! - `visitors.rs` connects to the cluster with the token of each browser's own grant.
//! - `session.rs` decides who gets the data of `fleets.rs`, `bill.rs` and `data.rs`.
//! - `calls.rs` makes any unary call, and `actions.rs` the calls that stream or wait.
//! - `listener.rs` and `certificate.rs` accept the connections of `fleet-cluster web`.
#![forbid(unsafe_code)]

mod actions;
mod answers;
mod bill;
mod calls;
pub mod certificate;
pub mod chat;
mod data;
mod files;
mod fleets;
pub mod listener;
mod login;
mod session;
mod site;
pub mod tickets;
mod visitors;

use std::time::Duration;

pub use login::Logins;
pub use site::{Own, Site};

/// Most open connections of browsers.
const CONNECTIONS_MAX: usize = 512;

/// Longest time for the handshake of TLS, for a body, and until the next request of a connection.
const REQUEST_MAX: Duration = Duration::from_secs(10);
