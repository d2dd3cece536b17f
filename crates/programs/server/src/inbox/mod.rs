//! Stores webhooks while their agents are away, delivers them later, and counts failures.
//!
//! The queues are part of the replicated state, so a request that got its 202 is on the disks of a
//! majority of the voters.
//!
//! - `client.rs` serves the listener of any node, and finds a voter that answers.
//! - `service.rs` answers on voters, and passes calls on to the leader. Read this file first.
//! - `rate.rs` limits how fast strangers can write to the log.
//! - `delivery.rs` runs on the leader, and sends the stored requests to their agents.
//! - `turns.rs` decides which request of an agent comes next, and when.
//!
//! This folder may import `access`.

mod client;
mod delivery;
mod rate;
mod service;
mod signatures;
mod turns;

pub(crate) use client::Client;
pub(crate) use delivery::Courier;
pub(crate) use service::Service;
