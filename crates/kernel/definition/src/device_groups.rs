//! Finds the groups of the machine that the node's configuration gives to an agent.
//!
//! No manifest can ask for a group, because a group such as `disk` would give a deployer the
//! machine.

use fleet_types::AgentId;

use crate::launch_plan::NodeContext;

impl NodeContext {
    /// Returns the names of the groups that an agent has beside its own.
    pub(crate) fn groups_for(&self, id: &AgentId) -> Vec<String> {
        let names: [String; 2] = [id.fleet.to_string(), id.to_string()];
        let given = self.device_groups.iter();
        let given = given.filter(|(_, members)| members.iter().any(|it| names.contains(it)));
        given.map(|(group, _)| group.clone()).collect()
    }
}
