//! The loops that count usage, try models and purge fleets.
//!
//! - `usage.rs` commits the tokens that agents have used, and `ledger.rs` sums them up.
//! - `budgets.rs` compares these sums with the budgets.
//! - `trials.rs` lets nodes try new keys, and the models of bots.
//! - `purges.rs` carries the purges of fleets through.

pub(super) mod budgets;
pub(super) mod ledger;
pub(super) mod purges;
mod refusals;
pub mod trials;
pub(super) mod usage;
