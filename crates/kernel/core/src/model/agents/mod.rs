//! Agents and their fleets. Read `agent.rs` first.

pub(super) mod agent;
pub(super) mod fleet;
pub(super) mod setup;
pub(super) mod spec;
pub(super) mod troubles;
