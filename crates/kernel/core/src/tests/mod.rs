//! Tests that need more than one folder.
//!
//! `fixtures.rs` builds clusters, agents and commands. `naive_planner.rs` is the reference for the
//! planner. `properties.rs` runs random histories, with the steps of `random_steps.rs`.
//! `steps.rs` turns each step into a command.

mod balance;
mod bounds;
mod change;
mod change_contents;
mod change_histories;
pub(crate) mod copy_lists;
mod drain;
pub(crate) mod explain;
mod fixed_hosts;
pub(crate) mod fixtures;
pub(crate) mod fleet_distribution;
mod healing;
mod home_choice;
mod homes;
mod hosting;
mod lives;
pub(crate) mod loss_check;
pub(crate) mod moves;
mod naive_planner;
mod old_settings;
pub(crate) mod placement;
pub(crate) mod properties;
mod protections;
mod random_steps;
pub(crate) mod rebalance;
mod recovery;
pub(crate) mod refusals;
pub(crate) mod requests;
mod resting;
mod sandboxes;
mod secrets;
mod shares;
pub(crate) mod small_agents;
mod steps;
mod tasks;
mod versions;
mod webhooks;
