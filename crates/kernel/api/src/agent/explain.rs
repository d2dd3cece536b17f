//! Explains why an agent is on its node, why other nodes do not suit the agent, and what to do
//! about that.

use fleet_core::{
    Agent, AgentSpec, EventKind, Evidence, FULL, Lifecycle, Node, NodeCapacity, NodeStatus,
    PendingReason, Shortfall, State, is_small,
    scheduler::{
        explain::{Obstacle, Verdict, explain, remedies},
        pending::waits_for,
        rating::Objection,
    },
};
use fleet_proto::{
    convert::{api as convert, health::describe, placement::cause},
    resource,
    v1::{ExplainAgentRequest, ExplainAgentResponse, NodeVerdict, Remedy},
};
use fleet_types::{NodeId, Resources};
use tonic::Status;

use crate::Api;

/// Returns the stable code of an obstacle.
fn reason(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::NotUp(_) => "NOT_UP",
        Obstacle::NotOpen(_) => "NOT_OPEN",
        Obstacle::NoRuntime => "NO_RUNTIME",
        Obstacle::NoLabels => "NO_LABELS",
        Obstacle::OldRuntime => "OLD_RUNTIME",
        Obstacle::NoVersion => "NO_VERSION",
        Obstacle::Sick => "SICK",
        Obstacle::Unfit => "UNFIT",
        Obstacle::NoSandbox => "NO_SANDBOX",
        Obstacle::NotApart => "NOT_APART",
        Obstacle::NoRoom(Shortfall::Ports(_)) => "NO_PORTS",
        Obstacle::NoRoom(Shortfall::Memory(_) | Shortfall::RestingMemory(_)) => "NO_MEMORY",
        Obstacle::NoRoom(Shortfall::Cpu(_)) => "NO_CPU",
    }
}

/// Returns why a node cannot keep strict agents.
fn unfit(node: Option<&Node>) -> String {
    let report = node.and_then(|node| node.report.as_ref());
    report.map(|report| report.unfit.join(", ")).unwrap_or_default()
}

/// Returns the runtime version that an agent asks for.
fn version(spec: &AgentSpec) -> String {
    spec.wants.runtime_version.as_ref().map(ToString::to_string).unwrap_or_default()
}

/// Returns the versions of an agent's runtime that a node has.
fn installed(node: Option<&Node>, spec: &AgentSpec) -> String {
    let report = node.and_then(|node| node.report.as_ref());
    let versions = report.into_iter().flat_map(|report| report.versions(&spec.runtime));
    versions.collect::<Vec<_>>().join(", ")
}

/// Describes an obstacle on a node.
fn why(node: Option<&Node>, spec: &AgentSpec, obstacle: Obstacle) -> String {
    match obstacle {
        Obstacle::NotUp(NodeStatus::Fenced) => "the node is out of reach and was fenced".into(),
        Obstacle::NotUp(_) => "the node has not registered yet".into(),
        Obstacle::NotOpen(_) => {
            "the node is cordoned or drained; `fleet-cluster node uncordon` opens it".into()
        }
        Obstacle::NoRuntime => format!("runtime {} cannot run there", spec.runtime),
        Obstacle::NoLabels => format!("the node does not have {}", convert::node_labels(spec)),
        Obstacle::Sick => "the node is sick".into(),
        Obstacle::Unfit => format!("the node takes no strict agents: {}", unfit(node)),
        Obstacle::NoSandbox => "the node cannot confine the commands of guests".into(),
        Obstacle::OldRuntime => match installed(node, spec).as_str() {
            "-" => format!("runtime {} has no version there", spec.runtime),
            found => format!("runtime {} has version {found}", spec.runtime),
        },
        Obstacle::NoVersion => format!(
            "the agent runs version {} of runtime {}, and the node has {}",
            convert::exact_version(spec),
            spec.runtime,
            installed(node, spec)
        ),
        Obstacle::NotApart => {
            "another agent of its fleet is there, and the two must not share a node".into()
        }
        Obstacle::NoRoom(Shortfall::Ports(free)) => {
            format!("no block of {} ports is free, although {free} ports are", spec.ports)
        }
        Obstacle::NoRoom(Shortfall::Memory(left) | Shortfall::RestingMemory(left)) => {
            format!("only {} is not reserved yet", convert::memory(left))
        }
        Obstacle::NoRoom(Shortfall::Cpu(left)) => {
            format!("only {} are not reserved yet", convert::cores(left))
        }
    }
}

/// Tells how to make room on a node. `is_too_small` says that the agent asks for more than the node
/// may promise in all.
fn free(missing: &str, is_too_small: bool) -> String {
    if is_too_small {
        "request less, or let agents reserve more than the node has (`fleet-cluster placement set`)"
            .into()
    } else {
        format!("free {missing}, or let agents reserve more (`fleet-cluster placement set`)")
    }
}

/// Tells how to remove an obstacle. `limit` is all that the node may promise to agents.
fn way_out(
    node: Option<&Node>,
    limit: Option<Resources>,
    spec: &AgentSpec,
    obstacle: Obstacle,
) -> String {
    let name = node.map(|node| node.name.to_string()).unwrap_or_default();
    let asked = spec.needed();
    match obstacle {
        Obstacle::NotUp(_) => {
            "bring it back: `systemctl start fleet-cluster` there also starts its guards".into()
        }
        Obstacle::NotOpen(_) => format!("`fleet-cluster node uncordon {name}`"),
        Obstacle::NoRuntime => format!("install runtime {}", spec.runtime),
        Obstacle::NoLabels => format!("give it {} in its config", convert::node_labels(spec)),
        Obstacle::OldRuntime => {
            format!("install version {} or newer of runtime {}", version(spec), spec.runtime)
        }
        Obstacle::NoVersion => format!(
            "install version {} of runtime {} there, too",
            convert::exact_version(spec),
            spec.runtime
        ),
        Obstacle::Sick => format!("repair the fault that `fleet-cluster node get {name}` shows"),
        Obstacle::Unfit => format!("fix this: {}", unfit(node)),
        Obstacle::NoSandbox => "run Linux 6.12 or newer there, with Landlock switched on".into(),
        Obstacle::NotApart => "move or delete the other agent of its fleet".into(),
        Obstacle::NoRoom(Shortfall::Ports(_)) => {
            let ports = spec.ports;
            format!("free a block of {ports} ports; `fleet-cluster port list {name}` shows them")
        }
        Obstacle::NoRoom(Shortfall::Memory(left)) => {
            let missing = convert::memory(asked.memory_bytes.saturating_sub(left));
            free(&missing, limit.is_some_and(|it| it.memory_bytes < asked.memory_bytes))
        }
        Obstacle::NoRoom(Shortfall::RestingMemory(left)) => {
            let resting = spec.needed().resting_memory_bytes;
            let missing = convert::memory(resting.saturating_sub(left));
            free(&missing, limit.is_some_and(|it| it.resting_memory_bytes < resting))
        }
        Obstacle::NoRoom(Shortfall::Cpu(left)) => {
            let missing = convert::cores(asked.cpu_millis.saturating_sub(left));
            free(&missing, limit.is_some_and(|it| it.cpu_millis < asked.cpu_millis))
        }
    }
}

/// Lists the things that a node must have to run an agent.
fn needs(spec: &AgentSpec) -> String {
    let version = match convert::exact_version(spec) {
        exact if exact.is_empty() => version(spec),
        exact => exact,
    };
    let mut all = vec![format!("runtime {} {version}", spec.runtime).trim_end().to_owned()];
    let asked = spec.wants.requests;
    all.extend(spec.wants.node_labels.iter().next().map(|_| convert::node_labels(spec)));
    all.extend(spec.has_sandbox().then(|| "Linux 6.12 with Landlock".into()));
    all.extend((asked.memory_bytes > 0).then(|| convert::memory(asked.memory_bytes)));
    all.extend((asked.cpu_millis > 0).then(|| convert::cores(asked.cpu_millis)));
    all.push(format!("{} ports", spec.ports));
    all.join(", ")
}

/// Explains why an agent is on its node.
fn why_here(state: &State, agent: &Agent) -> String {
    let Some(placement) = &agent.placement else { return String::new() };
    let evidence = convert::evidence(&placement.evidence);
    let least = match is_small(&agent.spec) {
        true => "the node with the fewest small agents for its size",
        false => "the least full node",
    };
    let chosen = match &agent.spec.wants.spread_by {
        None => format!("on {least} of the nodes that suited the agent"),
        Some(key) => format!("in the {key} with the fewest agents of its fleet, on {least}"),
    };
    let is_back = agent.former.is_some_and(|(former, _)| former == placement.node);
    match (&placement.evidence, left_for(state, agent)) {
        _ if placement.is_chosen() => format!(
            "an operator chose this node, so no rebalance moves the agent until `fleet-cluster \
             agent move {} --release`; {evidence}",
            agent.id
        ),
        (Evidence::ConfirmedEmpty, Some(why)) => format!("moved ({why}); {evidence}"),
        (Evidence::First, _) if is_back => {
            format!("{evidence}, on the node with the HOME of the previous agent of that name")
        }
        (Evidence::First, _) => format!("{evidence}, {chosen}"),
        _ if is_back => format!("{evidence}; the agent is back on its previous node"),
        _ => {
            let but = "not counting nodes that had already taken their share of the lost agents";
            format!("{evidence}; the agent was placed again {chosen}, {but}")
        }
    }
}

/// Returns why an agent was asked to leave its previous node, if it was asked to.
fn left_for(state: &State, agent: &Agent) -> Option<&'static str> {
    let events = state.events().values().rev();
    let events = events.filter(|event| event.agent.as_ref() == Some(&agent.id));
    let came = |what: &EventKind| match what {
        EventKind::AgentPlaced { generation, .. } => *generation == agent.generation,
        _ => false,
    };
    let before = events.skip_while(|event| !came(&event.what)).skip(1).map(|event| &event.what);
    let mut since_placed = before.take_while(|what| {
        !matches!(
            what,
            EventKind::AgentPlaced { .. } | EventKind::AgentKept | EventKind::AgentDeleted
        )
    });
    since_placed.find_map(|what| match what {
        EventKind::AgentEvicted { cause: why } => Some(cause(*why)),
        EventKind::PortsQuarantined { .. } => Some("another program listened on its ports"),
        _ => None,
    })
}

/// Describes a placed agent that is leaving its node, or whose node is out of reach.
fn standing(state: &State, agent: &Agent, node: Option<&Node>) -> String {
    let name = |id| state.nodes().get(&id).map_or_else(String::new, |node| node.name.to_string());
    let next = agent.placement.as_ref().and_then(|placement| placement.next);
    let leaves = agent.placement.as_ref().is_some_and(|placement| placement.evicting);
    let going = match (agent.lifecycle, next.filter(|_| leaves)) {
        (Lifecycle::Deleting, _) => "; it is being deleted".into(),
        (_, Some(next)) => format!("; it is moving to {}", name(next)),
        _ if leaves => "; it is leaving for any node with room".into(),
        _ => String::new(),
    };
    match node.filter(|node| node.status == NodeStatus::Fenced) {
        Some(node) => format!(
            "{going}; but the node is out of reach, and the agent may still run there: wait, bring \
             the node back, or if its machine has no power, `fleet-cluster node confirm-dead {}`",
            node.name
        ),
        None => going,
    }
}

/// Compares a node that suits an agent with the agent's current node.
///
/// The comparison decides nothing if the agent has no node, or if its fleet `is_spread` by a label.
/// The text then says which node would be chosen.
fn compared(state: &State, agent: &Agent, id: NodeId, is_spread: bool) -> String {
    const STAYS: &str = "a placed agent changes its node only if it is moved, for example by a \
                         rebalance";
    let is_small = is_small(&agent.spec);
    // An agent that is leaving its node does not go back there.
    let placement = agent.placement.as_ref().filter(|it| !it.evicting && !is_spread);
    if placement.is_some_and(fleet_core::Placement::is_chosen) {
        return "the agent stays on the node that an operator chose".into();
    }
    let here = placement.and_then(|placement| state.room(placement.node));
    let Some((here, there)) = here.zip(state.room(id)) else {
        return match is_small {
            true => {
                "among suitable nodes, the one with the fewest small agents for its size is chosen"
                    .into()
            }
            false => "among suitable nodes, the least full one is chosen".into(),
        };
    };
    let (own, other) = (here.small_agents(), there.small_agents());
    match (is_small, there.rank(&agent.spec) < here.rank(&agent.spec)) {
        (true, true) if there.load() < here.load() => format!(
            "it is less full now than the agent's node, and has {other} small agents instead of \
             {own}; {STAYS}"
        ),
        (true, true) => {
            format!("it has {other} small agents, and the agent's node has {own}; {STAYS}")
        }
        (true, false) => {
            "for its size, it has at least as many small agents as the agent's node".into()
        }
        (false, true) => {
            format!("it is less full now than the agent's node; {STAYS}")
        }
        (false, false) => "it is at least as full as the agent's node".into(),
    }
}

/// Returns the reason why a node that takes agents may not serve them.
fn doubt(node: &Node, objection: Option<Objection>) -> Option<String> {
    if let Some(condition) = node.health.conditions.iter().find(|it| it.kind.is_sickness()) {
        return Some(format!("but the node is sick: it {}", describe(condition)));
    }
    let why: &str = match objection? {
        Objection::Distrusted => "it has failed recently",
        Objection::Fails => "such agents have failed there",
        Objection::Unasked => "the agent's node cannot call it",
        Objection::Late => "it has not kept up with the agent's HOME",
        Objection::Unreachable => "it cannot call the agent's node",
    };
    Some(format!("but the node is the last choice, because {why}"))
}

/// Describes for people whether a node suits an agent, and why.
pub(super) fn shown(
    state: &State,
    agent: &Agent,
    id: NodeId,
    verdict: &Verdict,
    objection: Option<Objection>,
) -> NodeVerdict {
    let node = state.nodes().get(&id);
    let (suits, reason, message) = match verdict {
        Verdict::Here { agents, load } => {
            let (full, why) = (load * 100 / FULL, why_here(state, agent));
            let standing = standing(state, agent, node);
            let message = format!(
                "the agent is here, besides {agents} others; the node is {full} % full: {why}{standing}"
            );
            (true, "PLACED", message)
        }
        Verdict::Suits { agents, load, of_fleet } => {
            let full = load * 100 / FULL;
            let compared = compared(state, agent, id, of_fleet.is_some());
            let why = match (of_fleet, &agent.spec.wants.spread_by) {
                (Some(count), Some(key)) => {
                    let under = format!("{count} agents of its fleet are in this {key}");
                    format!("{under}; in the {key} with the fewest, {compared}")
                }
                _ => compared,
            };
            let why: String = node.and_then(|it| doubt(it, objection)).unwrap_or(why);
            let message = format!(
                "the agent could run here, besides {agents} others; the node is {full} % full; {why}"
            );
            (true, "SUITS", message)
        }
        Verdict::Hindered(obstacles) => {
            let all = obstacles.iter().map(|o| why(node, &agent.spec, *o));
            let first = obstacles.first().map_or("", |first| reason(*first));
            (false, first, all.collect::<Vec<_>>().join("; "))
        }
    };
    let left_home = agent.home_left_behind() == Some(id);
    let message = if left_home {
        format!("{message}; the HOME of the previous agent of that name is there")
    } else {
        message
    };
    NodeVerdict {
        node: format!("nodes/{id}"),
        node_display_name: node.map(|node| node.name.to_string()).unwrap_or_default(),
        suits,
        reason: reason.into(),
        message,
    }
}

/// Returns the steps that would let a waiting agent be placed.
fn help(state: &State, agent: &Agent) -> Vec<Remedy> {
    if agent.placement.is_some() {
        return Vec::new();
    }
    let remedy = |(id, obstacles): (NodeId, Vec<Obstacle>)| {
        let node = state.nodes().get(&id);
        let name = node.map(|node| node.name.to_string()).unwrap_or_default();
        let limit = state.room(id).map(NodeCapacity::limit);
        let steps = obstacles.iter().map(|o| way_out(node, limit, &agent.spec, *o));
        Remedy {
            node: format!("nodes/{id}"),
            reasons: obstacles.iter().map(|o| reason(*o).into()).collect(),
            message: format!("{name}: {}", steps.collect::<Vec<_>>().join(", and ")),
            node_display_name: name,
        }
    };
    let general = |reason: &str, message: String| {
        let reasons = vec![reason.into()];
        Remedy { reasons, message, ..Remedy::default() }
    };
    match waits_for(state, agent) {
        Some(PendingReason::MovesPaused) => {
            let what =
                "bring its node back, or `fleet-cluster failover always` to place it elsewhere";
            return vec![general("MOVES_PAUSED", what.into())];
        }
        Some(PendingReason::RoomKept) => {
            let what = "wait until moving agents have arrived, or join another node with";
            return vec![general("ROOM_KEPT", format!("{what} {}", needs(&agent.spec)))];
        }
        _ => {}
    }
    let mut all: Vec<Remedy> = remedies(state, agent).into_iter().map(remedy).collect();
    if !all.is_empty() || state.nodes().is_empty() {
        let what = format!("or join another node with {}", needs(&agent.spec));
        all.push(general("NEW_NODE", what));
    }
    all
}

impl Api {
    /// Explains the placement of an agent, node by node.
    pub(super) async fn explain(
        &self,
        request: ExplainAgentRequest,
    ) -> Result<ExplainAgentResponse, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let agent = self.agent(id.clone()).await?;
        let found = self.raft.read(|state| {
            let agent = state.agent(&id)?;
            let verdicts = explain(state, agent);
            let shown = verdicts.iter().map(|(node, verdict)| {
                shown(state, agent, *node, verdict, self.copies.rate(state, agent, *node))
            });
            Some((shown.collect(), help(state, agent)))
        });
        let (verdicts, help) = found.unwrap_or_default();
        Ok(ExplainAgentResponse { agent: Some(agent), verdicts, help })
    }
}
