//! Removes the variables that only a host may set from the agents of a manifest.

use super::AgentEntry;

/// Variables that the host sets for each agent. The API refuses a new agent that sets one of them,
/// but an earlier version took and exported them.
const SET_BY_HOST: [&str; 10] = [
    "HOME",
    "USER",
    "LOGNAME",
    "TMPDIR",
    "PORT_BASE",
    "PORT_COUNT",
    "OPENCLAW_HOME",
    "OPENCLAW_OAUTH_DIR",
    "OPENCLAW_PROFILE",
    "OPENCLAW_STATE_DIR",
];

impl AgentEntry {
    /// Removes the variables that the host sets for each agent, and returns their names.
    ///
    /// OpenClaw's variables are free for agents of other runtimes.
    pub fn remove_variables_of_the_host(&mut self) -> Vec<String> {
        let is_openclaw: bool = self.runtime == "openclaw";
        let is_removed = |name: &String| {
            SET_BY_HOST.contains(&name.as_str()) && (is_openclaw || !name.starts_with("OPENCLAW_"))
        };
        let removed: Vec<String> =
            self.environment.keys().filter(|name| is_removed(name)).cloned().collect();
        self.environment.retain(|name, _| !removed.contains(name));
        removed
    }
}
