//! The loops that place and move agents. Read `placing.rs` first.
//!
//! - `placing.rs` places waiting agents.
//! - `hosts/` assigns agents to the hosts, and receives their reports.
//! - `evictions.rs` asks agents to leave their nodes, for drains and balance. `balance.rs` finds
//!   the idle agents for the latter.
//! - `relocation.rs` lets failing agents try other nodes.

pub(super) mod balance;
pub(super) mod evictions;
pub(super) mod hosts;
pub(super) mod placing;
pub(super) mod relocation;
