//! Edits of definitions, files and secrets, and their way to the agents.
//!
//! Read `change_fleet.rs` and `edit.rs` first.

pub(crate) mod change_fleet;
pub(super) mod claim_fleets;
pub(crate) mod delete_secret;
pub(crate) mod edit;
pub(crate) mod roll_agents;
pub(crate) mod set_secret;
pub(crate) mod steer_change;
pub(crate) mod store_bundles;
