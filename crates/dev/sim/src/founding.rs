//! Makes the commands with which every simulated cluster begins.

use std::collections::BTreeMap;

use fleet_core::{
    AdmitNode, CreateFleet, CreateToken, InitCluster, MovePolicy, MoveRule, Node, NodeAddress,
    NodeReport, Operation, RegisterNode, Role, SetMovePolicy, Wants,
};
use fleet_types::{Labels, LeaseProfile, NodeId, PortRange, Resources, RuntimeName, TokenId};

/// Returns the runtime of all simulated agents.
pub fn exec() -> RuntimeName {
    "exec".parse().expect("a runtime name")
}

fn address() -> NodeAddress {
    NodeAddress { api: "a:1".into(), peer: "a:2".into(), lease: "a:3".into() }
}

/// Returns the commands that create a cluster, the fleet `f` and this number of nodes.
pub fn found(machines: u64) -> Vec<Operation> {
    let mut operations = vec![
        Operation::InitCluster(InitCluster {
            cluster: "0123456789abcdef".parse().expect("a cluster id"),
            profile: LeaseProfile::Default,
            node: NodeId(1),
            name: "n1".parse().expect("a node name"),
            address: address(),
            storage: "s1".into(),
        }),
        Operation::CreateFleet(CreateFleet {
            shared: fleet_core::model::Shared::default(),
            fleet: "f".parse().expect("a fleet name"),
            config: String::new(),
            labels: Labels::default(),
            wants: Wants::default(),
            ports: 0,
            priority: 0,
            secrets: Vec::new(),
            models: fleet_core::model::Models {
                callers: vec!["f".parse().expect("a fleet name")],
                ..Default::default()
            },
            adopts: false,
        }),
    ];
    for n in 2..=machines {
        let token = format!("{n:012x}").parse::<TokenId>().expect("a token id");
        operations.push(Operation::CreateToken(CreateToken {
            token: token.clone(),
            secret_sha256: [1; 32],
            role: Role::Voter,
            ttl_ms: 60_000,
            uses: 1,
        }));
        operations.push(Operation::AdmitNode(AdmitNode {
            token,
            secret_sha256: [1; 32],
            name: format!("n{n}").parse().expect("a node name"),
            address: address(),
            storage: format!("s{n}"),
        }));
    }
    operations
}

/// Returns the command that sets [`MoveRule::Always`].
pub fn always_move() -> Operation {
    let policy = MovePolicy { rule: MoveRule::Always, ..MovePolicy::default() };
    Operation::SetMovePolicy(SetMovePolicy { policy })
}

/// Returns the command with which a node gets a new epoch.
pub fn register(node: &Node) -> Operation {
    let report = NodeReport {
        port_range: PortRange::new(10_240, 10_751).expect("a port range"),
        runtimes: BTreeMap::from([(exec(), "-".to_owned())]),
        older_versions: BTreeMap::new(),
        capacity: Resources::default(),
        disk_bytes: 0,
        swap_bytes: 0,
        labels: Labels::default(),
        version: "sim".into(),
        boot: "boot".into(),
        degraded: Vec::new(),
        unfit: Vec::new(),
        rules: fleet_core::RULES,
    };
    let storage = node.storage.clone();
    Operation::RegisterNode(RegisterNode { node: node.id, storage, held: None, report })
}
