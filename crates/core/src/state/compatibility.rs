//! Lets an upgraded cluster keep the behaviours that it had.
//!
//! Problem: releases 0.3.0, 0.4.0 and 0.5.0 promised opposite things, and stored no choice.
//!
//! Choice: the oldest voter shows the previous release. The entry that ends an upgrade
//! stores the settings, because no later entry could tell where the cluster came from.
//!
//! Guarantee: no entry of a released log has this effect, because all voters must report rules
//! that no such release knows.

use fleet_types::Revision;

use crate::{
    model::{Cluster, Compatibility, Role},
    rules::{RULES_OF_CLAIMS, RULES_OF_COMPATIBILITY, RULES_OF_REVERSALS},
    state::State,
};

impl State {
    /// Returns the behaviours of earlier releases that are in force.
    pub fn compatibility(&self) -> Compatibility {
        let stored = self.cluster().map(|cluster| cluster.compatibility).unwrap_or_default();
        match self.rules() {
            ..RULES_OF_REVERSALS => Compatibility::THIRD_RELEASE.with_fourth_release(),
            RULES_OF_REVERSALS => stored.with_fourth_release(),
            _ => stored,
        }
    }

    /// Stores the earlier behaviours if a command has upgraded or removed the last voter with
    /// `earlier_rules`.
    pub(crate) fn keep_earlier_behaviours(&mut self, earlier_rules: u32, revision: Revision) {
        let has_report: bool =
            self.nodes().values().any(|node| node.role == Role::Voter && node.report.is_some());
        let leaves_third =
            earlier_rules < RULES_OF_REVERSALS && self.rules() >= RULES_OF_COMPATIBILITY;
        let leaves_fourth =
            earlier_rules < RULES_OF_COMPATIBILITY && self.rules() >= RULES_OF_CLAIMS;
        if has_report
            && (leaves_third || leaves_fourth)
            && let Some(cluster) = self.cluster().cloned()
        {
            let kept =
                if leaves_third { Compatibility::THIRD_RELEASE } else { cluster.compatibility };
            let compatibility = if leaves_fourth { kept.with_fourth_release() } else { kept };
            self.put_cluster(Cluster { compatibility, revision, ..cluster });
        }
    }
}
