//! The way of a new definition to the agents of a fleet.

use alloc::{string::String, vec::Vec};

use fleet_types::{Labels, Revision, SecretName, Timestamp};

use crate::model::{Models, Shared, Wants};

/// State of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeState {
    /// The agents get their new definitions.
    Running,
    /// All agents have their new definitions and are well.
    Done,
    /// An agent did not become ready, or an operator stopped the change.
    Stopped,
    /// Later changes have taken over everything that the change stated.
    Replaced,
    /// An operator took the change back.
    Undone,
}

/// Cost of a new definition for an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cost {
    /// The agent goes on.
    None,
    /// The agent goes on, and takes its new configuration while it runs.
    Live,
    /// The agent is restarted on its node.
    Restart,
    /// The agent moves to another node.
    Move,
}

/// Everything that the owner of a fleet can change, with its configuration by number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FleetDefinition {
    /// Identifies the configuration, see [`Fleet::config_revision`](crate::Fleet::config_revision).
    pub config_revision: Revision,
    /// Labels of the fleet.
    pub labels: Labels,
    /// Placement wishes for new agents that do not state their own.
    pub wants: Wants,
    /// Block size for new agents that do not state one, in ports.
    pub ports: u16,
    /// Priority for new agents that do not state one.
    pub priority: i32,
    /// Secrets that the agents get, sorted by name.
    pub secrets: Vec<SecretName>,
    /// Files and variables that the fleet gives all its agents.
    pub shared: Shared,
    /// Model routes and the budget of the fleet.
    pub models: Models,
}

/// The only change of a fleet under rules before version 9.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Revision at which the change began. It identifies the change.
    pub since: Revision,
    /// Time at which the change began.
    pub begun: Timestamp,
    /// Largest number of agents that may be down at the same time; 0 for a tenth of the fleet.
    pub at_once: u16,
    /// State of the change.
    pub state: ChangeState,
    /// Reason why the change has stopped; empty otherwise.
    pub why: String,
    /// Definition of the fleet before the change.
    pub before: FleetDefinition,
}
