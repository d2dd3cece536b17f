//! Records for tests. Every build has them, because a feature would compile this crate twice.

use std::{collections::BTreeMap, sync::Arc};

use fleet_core::{
    Agent, AgentSpec, Command, Desired, Evidence, InitCluster, Lifecycle, NodeAddress, NodeReport,
    Operation, PendingReason, RegisterNode, State, apply,
};
use fleet_types::{
    Generation, Labels, LeaseProfile, NodeId, PortRange, Resources, Revision, Timestamp,
};

/// The only node of [`state`].
pub(crate) const NODE: NodeId = NodeId(1);

/// Returns the state of a cluster with one registered node.
pub fn state() -> State {
    let address = NodeAddress { api: "a:1".into(), peer: "a:2".into(), lease: "a:3".into() };
    let init = InitCluster {
        cluster: "0123456789abcdef".parse().expect("an id"),
        profile: LeaseProfile::Default,
        node: NODE,
        name: "n1".parse().expect("a name"),
        address,
        storage: "s1".into(),
    };
    let report = NodeReport {
        port_range: PortRange::new(10_240, 10_500).expect("a range"),
        runtimes: BTreeMap::new(),
        older_versions: BTreeMap::new(),
        capacity: Resources::default(),
        disk_bytes: 0,
        swap_bytes: 0,
        labels: Labels::default(),
        version: "0".into(),
        boot: "b".into(),
        degraded: Vec::new(),
        unfit: Vec::new(),
        rules: fleet_core::RULES,
    };
    let register = RegisterNode { node: NODE, storage: "s1".into(), held: None, report };
    let mut state = State::default();
    let operations = [Operation::InitCluster(init), Operation::RegisterNode(register)];
    for (index, operation) in (1..).zip(operations) {
        let command = Command {
            at: Timestamp(1),
            request: None,
            operation,
            audit: None,
            by_admin: false,
            planned_at: None,
            if_ids: Vec::new(),
        };
        apply(&mut state, index, &command).expect("an outcome");
    }
    state
}

/// Returns the only node of [`state`].
#[cfg(test)]
pub(crate) fn registered_node() -> fleet_core::Node {
    state().nodes()[&NODE].clone()
}

/// Returns an agent that waits for a node.
pub fn agent(number: usize) -> Agent {
    let spec = AgentSpec::new("exec".parse().expect("a name"), 1);
    Agent {
        id: format!("f/a{number}").parse().expect("a name"),
        spec: Arc::new(spec),
        desired: Desired::Running,
        lifecycle: Lifecycle::Live,
        restarts: 0,
        uid: 70_000,
        generation: Generation(0),
        placement: None,
        pending: Some(PendingReason::NoNode),
        evidence: Evidence::First,
        streak: None,
        writes: None,
        troubles: None,
        former: None,
        left: Timestamp(0),
        takes_any_home: false,
        replacement: None,
        inherits: None,
        asked: None,
        before: None,
        edits: None,
        stated: Revision(0),
        rolled: Revision(0),
        base: Revision(0),
        base_before: Revision(0),
        upgraded: Timestamp(0),
        created: Timestamp(0),
        revision: Revision(1),
    }
}
