//! The commands that prepare an agent before it starts.

use alloc::{string::String, vec::Vec};

use fleet_types::limits::SETUP_TIMEOUT_S;

/// Command that prepares an agent on each new node, and after a change of its inputs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// Lines for the shell.
    pub command: String,
    /// Longest run time, in seconds; 0 for the default.
    pub timeout_seconds: u32,
}

impl Setup {
    /// Returns the timeout in force, in seconds.
    pub fn seconds_max(&self) -> u64 {
        if self.timeout_seconds == 0 { SETUP_TIMEOUT_S } else { self.timeout_seconds }.into()
    }
}

/// Command that makes a read-only folder from stated inputs, while the agent may run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    /// The command and its timeout.
    pub step: Setup,
    /// Paths of the agent's files and folders that the command gets.
    pub inputs: Vec<String>,
    /// Names of the agent's variables that the command gets.
    pub variables: Vec<String>,
}
