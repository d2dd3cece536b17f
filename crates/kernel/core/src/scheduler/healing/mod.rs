//! Finds the nodes that cannot serve their agents, and decides what the leader does about them.
//!
//! # Problem
//! A node can renew its lease and still fail its customers, for example without an uplink.
//!
//! # Choice
//! `signs.rs` has the measurements. `faults.rs` compares those of the nodes with each other.
//! `conditions.rs` turns lasting faults into the replicated health of each node. `plan.rs` asks
//! for moves of the affected agents, or fences a node that other nodes cannot call.
//!
//! # Guarantees
//! - No agent stops unless another node can start the agent with all acknowledged messages.
//! - No node loses its lease while half of the nodes or more are sick.
//! - Nothing moves for a provider that all nodes miss.
//! - Pinned agents and the agents of held nodes stay.
//! - A node that fails again waits twice as long before agents return. But long probations never
//!   leave the agents to fewer than half of the nodes.

mod conditions;
mod faults;
mod plan;
mod signs;

pub use conditions::{Diagnosis, Pending, Waits, diagnose};
pub use plan::{Facts, Hindrance, Remedy, may_fence, plan, unfit_to_lead};
pub(crate) use plan::{check_mobile, check_policy};
pub use signs::{Call, Check, Signs};
