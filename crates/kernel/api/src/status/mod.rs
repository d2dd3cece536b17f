//! Finds out how the cluster is doing, and tells its operators.
//!
//! Read `problems.rs` first, which finds the problems that `status` lists.
//!
//! - `sick_nodes.rs` describes the conditions of nodes.
//! - `absent_nodes.rs` describes the nodes that are fenced or have moved.
//! - `maintenance.rs` follows a drain to its end, and advises to open closed nodes.
//! - `way_back.rs` advises on agents whose nodes fail to fetch their HOMEs.
//! - `clock_problems.rs` names wrong clocks.
//! - `voter_problems.rs` and `differing_voters.rs` find the problems of consensus.
//! - `memory_problems.rs` finds the problems about memory and swap.
//! - `disk_problems.rs` finds the problems about the room on disks.
//! - `held_fleets.rs` names the fleets that have reached their share of a node.
//! - `route_problems.rs` finds the problems about model routes.
//! - `runtime_problems.rs` compares the runtime definitions of the nodes.
//! - `guest_problems.rs` finds the bots that fail some of their guests.
//! - `absences.rs` finds the agents that have not served for long.
//! - `returns.rs` remembers when agents served again after a loss.
//! - `platform.rs` asks the crates of the platform for their problems.
//! - `causes.rs` links problems to their causes.
//! - `listing.rs` limits the problems in an answer.
//! - `remedies.rs` says what to do about the things that a node lacks.
//! - `agent_counts.rs` counts the agents in each state.
//! - `overview/` serves the stream of changes and the metrics, and `notifier/` tells of problems.

mod absences;
pub(crate) mod absent_nodes;
pub(crate) mod agent_counts;
pub(crate) mod causes;
pub(crate) mod clock_problems;
mod crashes;
pub(crate) mod differing_voters;
pub(crate) mod disk_problems;
pub(crate) mod domain_problems;
pub(crate) mod guest_problems;
pub(crate) mod held_fleets;
pub(crate) mod listing;
pub(crate) mod maintenance;
pub(crate) mod memory_problems;
pub(crate) mod notifier;
pub(crate) mod overview;
mod platform;
pub(crate) mod problems;
pub(crate) mod remedies;
pub(crate) mod returns;
pub(crate) mod route_problems;
pub(crate) mod runtime_problems;
pub(crate) mod sick_nodes;
mod uncopied;
pub(crate) mod voter_problems;
mod way_back;

pub use self::{
    notifier::{Deliveries, Life, Note, cut, hears_calls, takes_texts, waits_of},
    overview::Board,
    platform::PlatformStatus,
    problems::{about, problem},
    remedies::remedy,
};
