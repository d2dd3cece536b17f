//! Loses a leader on slow machines.

use std::time::Duration;

use serde_json::Value;

use crate::{Cluster, host_of, until};

/// Number of agents, so that each of three nodes gets two.
const AGENTS: u32 = 6;

/// The effect of a lost leader.
pub struct LeaderLoss {
    /// Number of agents that ran on the other nodes.
    pub bystanders: usize,
    /// Number of those agents whose process has ended.
    pub ended: usize,
}

impl Cluster {
    /// Forms three voters with the default profile and a few agents. Then delays each sync, and each
    /// round trip between the voters.
    pub fn slowed(sync: Duration, round_trip: Duration) -> Self {
        let hosts: Self = if round_trip.is_zero() { Self::hosts(3) } else { Self::distant(3) };
        let cluster: Self = hosts.with_machine_faults().form(3, "default");
        cluster.ok(&["fleet", "create", "f"]);
        (1..=AGENTS).for_each(|number| cluster.create_sleeper(&format!("f/a{number}")));
        until(30, "a copy of each HOME", || {
            cluster.agents()?.iter().all(|it| it["homeCopies"][0].is_object()).then_some(())
        });
        (1..=3).for_each(|host| cluster.delay_syncs(host, sync));
        if !round_trip.is_zero() {
            cluster.set_round_trip(round_trip);
        }
        cluster
    }

    /// Returns all agents, once each is ready on another host than `avoided`.
    pub fn wait_all_ready(&self, avoided: Option<u32>) -> Vec<Value> {
        until(30, "all agents ready", || {
            let is_ready =
                |it: &Value| it["state"] == "STATE_READY" && Some(host_of(it)) != avoided;
            self.agents().filter(|agents| agents.iter().all(is_ready))
        })
    }

    /// Cuts the leader's power, and waits until all agents run on the other nodes.
    pub fn lose_leader(&mut self) -> LeaderLoss {
        let mut bystanders: Vec<Value> = self.wait_all_ready(None);
        let leader: u32 = self.leader();
        bystanders.retain(|agent| host_of(agent) != leader);
        self.point_at(&[leader % 3 + 1, (leader + 1) % 3 + 1]);
        self.power_off(leader);
        let ended: usize = count_ended(&bystanders, &self.wait_all_ready(Some(leader)));
        LeaderLoss { bystanders: bystanders.len(), ended }
    }
}

/// Returns how many agents of `before` have another process in `after`.
fn count_ended(before: &[Value], after: &[Value]) -> usize {
    let is_same = |old: &Value, new: &Value| {
        ["name", "generation", "pid"].iter().all(|key| !old[key].is_null() && old[key] == new[key])
    };
    before.iter().filter(|old| !after.iter().any(|new| is_same(old, new))).count()
}
