//! Lets an upgraded cluster keep the behaviours that it had.
//!
//! Problem: releases 0.3.0 and 0.4.0 promised opposite things, and neither stored its choice.
//!
//! Choice: the oldest voter shows the previous release. The entry that ends an upgrade from 0.3.0
//! stores the settings, because no later entry could tell where the cluster came from.
//!
//! Guarantee: no entry of a released log has this effect, because all voters must report rules
//! that no such release knows.

use fleet_types::Revision;

use crate::{
    model::{Cluster, Compatibility, Role},
    rules::{RULES_OF_COMPATIBILITY, RULES_OF_REVERSALS},
    state::State,
};

impl State {
    /// Returns the behaviours of release 0.3.0 that are in force.
    pub fn compatibility(&self) -> Compatibility {
        if self.rules() < RULES_OF_REVERSALS {
            return Compatibility::ALL;
        }
        self.cluster().map(|cluster| cluster.compatibility).unwrap_or_default()
    }

    /// Stores the earlier behaviours if a command has upgraded or removed the last voter of 0.3.0.
    pub(crate) fn keep_earlier_behaviours(&mut self, revision: Revision) {
        let has_report: bool =
            self.nodes().values().any(|node| node.role == Role::Voter && node.report.is_some());
        if has_report
            && self.rules() >= RULES_OF_COMPATIBILITY
            && let Some(cluster) = self.cluster().cloned()
        {
            self.put_cluster(Cluster { compatibility: Compatibility::ALL, revision, ..cluster });
        }
    }
}
