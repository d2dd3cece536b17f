//! The loops that place and move agents. Read `placing.rs` first.
//!
//! - `placing.rs` places waiting agents.
//! - `hosts/` assigns agents to the hosts, and receives their reports.
//! - `moves.rs` is the one loop that asks agents to leave their nodes. `balance.rs` finds the idle
//!   agents for the balance, and `ongoing.rs` follows the moves that have begun.
//! - `relocation.rs` follows failing agents, and asks for their moves through `requests.rs`.
//! - `turns.rs` lets moves and restarts wait for the work of an agent.

pub(super) mod balance;
pub(super) mod hosts;
pub(super) mod moves;
pub(super) mod ongoing;
pub(super) mod placing;
pub(super) mod relocation;
pub(super) mod requests;
pub(super) mod turns;
