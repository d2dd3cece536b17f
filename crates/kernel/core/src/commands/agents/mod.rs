//! The creation, placement, move and deletion of agents, and what hosts report about agents.
//!
//! Read `create_agents.rs` first. A move is `evict_agents.rs` followed by `confirm_stopped.rs`.

pub(crate) mod admission;
pub(crate) mod confirm_stopped;
pub(crate) mod create_agents;
pub(crate) mod create_all;
pub(crate) mod create_fleet;
pub(crate) mod delete_agent;
pub(crate) mod delete_agents;
pub(crate) mod delete_fleet;
pub(crate) mod evict_agents;
pub(super) mod note_troubles;
pub(crate) mod place_agents;
pub(crate) mod quarantine_ports;
pub(crate) mod release_ports;
pub(crate) mod report_double_run;
pub(crate) mod report_parked;
pub(crate) mod report_restarted;
pub(crate) mod report_versions;
pub(crate) mod restart_agent;
pub(crate) mod set_agent_desired;
pub(super) mod set_bans;
