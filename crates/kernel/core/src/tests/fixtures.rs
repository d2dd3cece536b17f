//! Clusters, agents and commands that several tests use.

use std::{collections::BTreeMap, slice};

use fleet_types::{
    AgentClass, AgentId, FleetName, Labels, LeaseProfile, NodeId, PortRange, Resources,
    RuntimeName, Timestamp, TokenId, Version,
};

use crate::{
    scheduler::{failover, rebalance},
    *,
};

/// Size of a node, with everything else that matters for a placement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    pub(crate) ports: u16,
    pub(crate) memory_gib: u64,
    pub(crate) rack: u8,
    pub(crate) version: u32,
}

pub(crate) fn sized(size: Size) -> NodeReport {
    let rack = ("rack".to_owned(), format!("r{}", size.rack));
    let host = ("host".to_owned(), format!("h{}", size.ports));
    let disk = size.memory_gib.is_multiple_of(2).then(|| ("disk".to_owned(), "ssd".to_owned()));
    NodeReport {
        port_range: PortRange::new(10_240, 10_240 + size.ports).unwrap(),
        runtimes: BTreeMap::from([("exec".parse().unwrap(), format!("{}.0", size.version))]),
        capacity: Resources {
            memory_bytes: size.memory_gib << 30,
            cpu_millis: u64::from(size.ports) * 1_000,
            resting_memory_bytes: 0,
        },
        labels: Labels::new([rack, host].into_iter().chain(disk)).unwrap(),
        unfit: Vec::new(),
        rules: RULES,
        ..report(0)
    }
}

pub(crate) fn register(state: &mut State, node: NodeId, report: NodeReport) {
    let storage = state.nodes()[&node].storage.clone();
    let register = RegisterNode { node, storage, held: None, report };
    apply(state, 1_100, &command(Operation::RegisterNode(register))).unwrap();
}

/// Returns a cluster with nodes of these sizes and two fleets.
pub(crate) fn cluster(sizes: &[Size]) -> (State, Vec<NodeId>) {
    let (mut state, nodes) = with_nodes(sizes.len() as u64);
    for (node, size) in nodes.iter().zip(sizes) {
        register(&mut state, *node, sized(*size));
    }
    for name in 0..2 {
        let (config, labels, wants) = (String::new(), Labels::default(), Wants::default());
        let make = CreateFleet {
            shared: crate::model::Shared::default(),
            fleet: fleet(name),
            config,
            labels,
            wants,
            ports: 0,
            priority: 0,
            secrets: Vec::new(),
            models: crate::model::Models::default(),
            adopts: false,
        };
        apply(&mut state, 1_200, &command(Operation::CreateFleet(make))).unwrap();
    }
    (state, nodes)
}

/// An agent that requests only one port.
pub(crate) const PLAIN: Ask = Ask {
    fleet: 0,
    order: 0,
    memory: 0,
    rack: None,
    disk: false,
    version: 0,
    distinct: false,
    spread: None,
};

/// Request of an agent, described by numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ask {
    pub(crate) fleet: u8,
    pub(crate) order: u32,
    pub(crate) memory: u64,
    pub(crate) rack: Option<u8>,
    /// Says whether the agent requires a node with a certain kind of disk.
    pub(crate) disk: bool,
    pub(crate) version: u32,
    pub(crate) distinct: bool,
    /// Key of the label that the agent is spread by.
    pub(crate) spread: Option<&'static str>,
}

pub(crate) fn asking(ask: Ask) -> AgentSpec {
    let rack = ask.rack.map(|rack| ("rack".to_owned(), format!("r{rack}")));
    let disk = ask.disk.then(|| ("disk".to_owned(), "ssd".to_owned()));
    AgentSpec {
        class: AgentClass::Strict,
        priority: 0,
        wants: Wants {
            requests: Resources {
                memory_bytes: ask.memory << 28,
                cpu_millis: 10,
                resting_memory_bytes: 0,
            },
            node_labels: Labels::new(rack.into_iter().chain(disk)).unwrap(),
            runtime_version: (ask.version > 0)
                .then(|| ask.version.to_string().parse::<Version>().unwrap()),
            distinct_nodes: ask.distinct,
            spread_by: ask.spread.map(ToOwned::to_owned),
            ..Wants::default()
        },
        ..spec(ask.order, 0)
    }
}

pub(crate) fn value_of(state: &State, node: NodeId, key: &str) -> Option<String> {
    let report = state.nodes()[&node].report.as_ref()?;
    report.labels.get(key).map(ToOwned::to_owned)
}

pub(crate) fn rack_of(state: &State, node: NodeId) -> Option<String> {
    value_of(state, node, "rack")
}

pub(crate) fn create(
    state: &mut State,
    index: u64,
    fleet: FleetName,
    name: &str,
    node: Option<NodeId>,
    spec: AgentSpec,
    admission: Admission,
) -> Result<Outcome, Rejection> {
    let name = name.parse().unwrap();
    let draft = AgentDraft { name, spec, desired: Desired::Running, node };
    let create = CreateAgents { fleet, agents: vec![draft], admission };
    apply(state, index, &command(Operation::CreateAgents(create)))
}

pub(crate) fn lose(state: &mut State, node: NodeId) {
    let epoch = state.nodes()[&node].epoch;
    let fence =
        failover::fence(state, node, epoch, Evidence::ConfirmedEmpty, AgentClass::Strict, 0, None);
    apply(state, 3_000, &command(Operation::FenceNode(fence))).unwrap();
}

/// Confirms that an agent has stopped. It moves to `next` or, without that, to any node with room.
pub(crate) fn stopped(state: &mut State, agent: &AgentId, next: Option<NodeId>) {
    let of = &state.agents()[agent];
    let (node, generation) = (of.placement.as_ref().unwrap().node, of.generation);
    let (agent, epoch) = (agent.clone(), state.nodes()[&node].epoch);
    let stopped = ConfirmStopped {
        agent,
        generation,
        node,
        epoch,
        next,
        has_not_arrived: false,
        home_number: fleet_types::StateNumber::default(),
    };
    apply(state, 3_002, &command(Operation::ConfirmStopped(stopped))).unwrap();
}

pub(crate) fn drains(
    state: &State,
    now: Timestamp,
    arriving: &rebalance::Arriving,
) -> Vec<EvictAgents> {
    use crate::scheduler::moves::{Facts, plan};
    plan(state, &Facts::of_sound_cluster(now, arriving)).commands()
}

pub(crate) fn carry_out(state: &mut State, it: &rebalance::Move) {
    let evict = rebalance::carry_out(state, slice::from_ref(it), Cause::Rebalance);
    apply(state, 3_001, &command(Operation::EvictAgents(evict))).unwrap();
    stopped(state, &it.agent, Some(it.to));
}

/// Deletes an agent, and confirms that it has stopped.
pub(crate) fn delete(state: &mut State, pick: usize) {
    let Some(agent) = state.agents().keys().nth(pick % state.agents().len().max(1)).cloned() else {
        return;
    };
    let placed = state.agents()[&agent].placement.is_some();
    let delete = DeleteAgent { agent: agent.clone() };
    apply(state, 3_004, &command(Operation::DeleteAgent(delete))).unwrap();
    if placed {
        stopped(state, &agent, None);
    }
}

pub(crate) fn address(node: u64) -> NodeAddress {
    let at = |port: u16| format!("10.0.0.{node}:{port}");
    NodeAddress { api: at(1), peer: at(2), lease: at(3) }
}

fn exec() -> RuntimeName {
    "exec".parse().unwrap()
}

pub(crate) fn init() -> Operation {
    Operation::InitCluster(InitCluster {
        cluster: "0123456789abcdef".parse().unwrap(),
        profile: LeaseProfile::Default,
        node: NodeId(1),
        name: "n1".parse().unwrap(),
        address: address(1),
        storage: "s1".into(),
    })
}

/// Returns labels that some nodes have and some agents require.
fn labels(rack: bool, disk: bool) -> Vec<(String, String)> {
    let label = |(has, key, value): (bool, &str, &str)| has.then(|| (key.into(), value.into()));
    let all = [(rack, "rack", "r1"), (disk, "disk", "d1")];
    all.into_iter().filter_map(label).collect()
}

pub(crate) fn report(ports: u16) -> NodeReport {
    let mut labels = labels(ports % 2 == 1, ports.is_multiple_of(3));
    labels.push(("host".into(), format!("h{ports}")));
    NodeReport {
        port_range: PortRange::new(10_240, 10_240 + ports).unwrap(),
        runtimes: BTreeMap::from([(exec(), format!("{}.0", ports % 4))]),
        capacity: Resources {
            memory_bytes: u64::from(ports % 3) << 30,
            cpu_millis: 0,
            resting_memory_bytes: 0,
        },
        older_versions: BTreeMap::new(),
        disk_bytes: 0,
        swap_bytes: 0,
        labels: Labels::new(labels).unwrap(),
        version: "0".into(),
        boot: "b".into(),
        degraded: Vec::new(),
        rules: RULES,
        unfit: if ports % 5 == 4 { vec!["its clock".into()] } else { Vec::new() },
    }
}

pub(crate) const NOW: Timestamp = Timestamp(1_000);

pub(crate) fn command(operation: Operation) -> Command {
    Command {
        at: NOW,
        request: None,
        operation,
        audit: None,
        by_admin: false,
        planned_at: None,
        if_ids: Vec::new(),
    }
}

pub(crate) fn fleet(name: u8) -> FleetName {
    format!("f{name}").parse().unwrap()
}

/// Returns an agent with 2 to the power of `order` ports.
pub(crate) fn spec(order: u32, number: u8) -> AgentSpec {
    AgentSpec {
        class: AgentClass::ALL[usize::from(number) % 3],
        priority: i32::from(number) % 5,
        wants: Wants {
            requests: Resources {
                memory_bytes: u64::from(number % 4) << 28,
                cpu_millis: 0,
                resting_memory_bytes: 0,
            },
            node_labels: Labels::new(labels(number % 7 == 5, number % 14 > 9)).unwrap(),
            runtime_version: None,
            distinct_nodes: number % 11 == 4,
            spread_by: match number % 9 {
                1 => Some("rack".to_owned()),
                2 => Some("host".to_owned()),
                _ => None,
            },
            ..Wants::default()
        },
        ..AgentSpec::new(exec(), 1 << order)
    }
}

/// Returns a cluster with this many registered nodes, in the order of their numbers.
pub(crate) fn with_nodes(count: u64) -> (State, Vec<NodeId>) {
    let mut state = State::default();
    let mut run = |operation| {
        let index = 1 + state.nodes().len() as u64 * 10 + state.tokens().len() as u64;
        apply(&mut state, index, &command(operation)).unwrap();
    };
    run(init());
    let token: TokenId = "0123456789ab".parse().unwrap();
    let secret_sha256 = [7; 32];
    let (role, ttl_ms, uses) = (Role::Voter, 10_000, 100);
    run(Operation::CreateToken(CreateToken {
        token: token.clone(),
        secret_sha256,
        role,
        ttl_ms,
        uses,
    }));
    for n in 2..=count {
        let (name, storage) = (format!("n{n}").parse().unwrap(), format!("s{n}"));
        let (token, address) = (token.clone(), address(n));
        run(Operation::AdmitNode(AdmitNode { token, secret_sha256, name, address, storage }));
    }
    let nodes: Vec<Node> = state.nodes().values().cloned().collect();
    for Node { id: node, storage, .. } in nodes.clone() {
        let register = RegisterNode { node, storage, held: None, report: report(255) };
        apply(&mut state, 1_000, &command(Operation::RegisterNode(register))).unwrap();
    }
    (state, nodes.iter().map(|node| node.id).collect())
}
