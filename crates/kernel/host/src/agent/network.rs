//! Opens the ports of new TCP routes for a running agent whose network is limited.

use fleet_proto::host::Assignment;

use crate::{
    agent::Task,
    lease::network::{self, route_ports},
};

impl Task {
    /// Limits the network again if the routes have other ports than those of `before`.
    pub(super) fn follow_route_ports(&self, before: &Assignment) {
        let has_changed: bool = route_ports(before) != route_ports(&self.assignment);
        // Without a group there is no process, and the next launch sets the limits.
        if !has_changed || !self.group.path().exists() {
            return;
        }
        if let Err(error) = network::limit(&self.node.context, &self.assignment, &self.group, true)
        {
            tracing::warn!(agent = %self.id, %error, "its TCP routes need a restart");
        }
    }
}
