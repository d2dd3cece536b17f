//! Simulation of whole clusters with every kind of fault.
//!
//! One seed determines a run: who leads, which messages are late or doubled, which machines stop,
//! and how fast their clocks run. Replicas apply the real [`fleet_core`], nodes supervise agents
//! with the real [`fleet_supervision`], and leaders wait as the real [`fleet_types::LeaseTiming`]
//! says. Time, network and disks are simulated.
//!
//! A run has two phases. During the first phase faults happen, and all [`invariants`] are checked
//! after every step. Then the faults end, and every agent must be placed and running within a time
//! limit.
//!
//! The simulation leaves out Raft's log and the guard's kernel timer. The log is assumed to be one
//! ordered sequence. Several nodes may believe to lead, but only a leader with a quorum may grant
//! leases.
//!
//! [`copies`] has acknowledgements and disks that go back, [`homes`] the names that agents inherit,
//! [`moves`] the failures and moves of agents, and [`tasks`] their queues.
#![forbid(unsafe_code)]

pub mod copies;
pub mod founding;
pub mod homes;
pub mod invariants;
mod leader;
pub mod lease;
mod mistake;
pub mod moves;
mod node;
mod quorum;
pub mod tasks;
mod world;

pub use invariants::Broken;
pub use mistake::Mistake;
pub use world::{Options, Report, run};
