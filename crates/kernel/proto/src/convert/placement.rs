//! Conversions between plain values and the public API for everything about placement: wishes,
//! policies, free room, ports and events.

use std::collections::BTreeMap;

use fleet_core::{
    Cause, Cost, Dimension, EventKind, FULL, Headroom, HomeMode, HomePolicy, Load, Node,
    NodeCapacity, PendingReason, PlacementPolicy, Quarantine, QuarantineCause, Rejection,
    RoleCause, Schedulable, State, Wants,
    model::{AgentOrder, Idle},
    scheduler::rebalance::Move,
};
use fleet_types::{
    Labels, NodeId, Resources,
    limits::{HOME_AGE_S_LONGEST, OVERCOMMIT_PERCENT},
};
use tonic::Status;

use super::api::{count, evidence, parse_labels, port_block, role, timestamp};
use crate::{
    error::invalid_field,
    resource,
    v1::{self, home_policy::Mode},
};

/// Returns resources as an API message.
pub fn resources(r: Resources) -> v1::Resources {
    v1::Resources {
        memory_bytes: r.memory_bytes,
        cpu_millis: r.cpu_millis,
        resting_memory_bytes: r.resting_memory_bytes,
    }
}

/// Returns resources as an API message, or `None` if both amounts are 0.
pub(super) fn stated(r: Resources) -> Option<v1::Resources> {
    (r != Resources::default()).then(|| resources(r))
}

/// Returns the treatment of an idle agent as an API value.
pub fn idle(idle: Option<Idle>) -> v1::agent_spec::Idle {
    match idle {
        None => v1::agent_spec::Idle::Unspecified,
        Some(Idle::Stay) => v1::agent_spec::Idle::Stay,
        Some(Idle::Doze) => v1::agent_spec::Idle::Doze,
        Some(Idle::Sleep) => v1::agent_spec::Idle::Sleep,
        Some(Idle::Stop) => v1::agent_spec::Idle::Stop,
    }
}

/// Parses the treatment of an idle agent; none stands for the default of its runtime.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` for an unknown number.
pub fn parse_idle(number: i32) -> Result<Option<Idle>, Status> {
    match v1::agent_spec::Idle::try_from(number) {
        Ok(v1::agent_spec::Idle::Unspecified) => Ok(None),
        Ok(v1::agent_spec::Idle::Stay) => Ok(Some(Idle::Stay)),
        Ok(v1::agent_spec::Idle::Doze) => Ok(Some(Idle::Doze)),
        Ok(v1::agent_spec::Idle::Sleep) => Ok(Some(Idle::Sleep)),
        Ok(v1::agent_spec::Idle::Stop) => Ok(Some(Idle::Stop)),
        Err(_) => {
            let why = "use IDLE_STAY, IDLE_DOZE, IDLE_SLEEP or IDLE_STOP";
            Err(invalid_field("IDLE_INVALID", "agent.spec.idle", &number.to_string(), why))
        }
    }
}

/// Parses the idle time of an agent with the treatment `idle`, in seconds.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` for a time that is too long, or that would have no effect.
pub fn parse_idle_after(seconds: u32, idle: i32) -> Result<u32, Status> {
    let why: &str = if seconds > fleet_types::limits::IDLE_AFTER_SECONDS_MAX {
        "the idle time is at most one day: state a shorter one, like 5m"
    } else if seconds > 0 && idle != i32::from(v1::agent_spec::Idle::Stop) {
        "only an agent with `idle: stop` has an idle time: state that, or remove `idle_after`"
    } else {
        return Ok(seconds);
    };
    Err(invalid_field("IDLE_INVALID", "agent.spec.idle_after_seconds", &seconds.to_string(), why))
}

/// Returns a load in percent.
pub fn percent(load: Load) -> u32 {
    u32::try_from(load.saturating_mul(100) / FULL).unwrap_or(u32::MAX)
}

pub(super) fn version(wants: &Wants) -> String {
    wants.runtime_version.as_ref().map(ToString::to_string).unwrap_or_default()
}

/// Formats a time span for people, in seconds.
pub fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1_000, ms % 1_000 / 100)
}

/// Returns the choice for an agent's HOME as an API message, or `None` if nothing is stated.
pub(super) fn home_policy(policy: HomePolicy) -> Option<v1::HomePolicy> {
    let mode = match policy.mode {
        None => Mode::Unspecified,
        Some(HomeMode::Follow) => Mode::Follow,
        Some(HomeMode::Exact) => Mode::Exact,
        Some(HomeMode::Local) => Mode::Local,
        Some(HomeMode::Loose) => Mode::Loose,
    };
    let message = v1::HomePolicy { mode: mode.into(), copy_age_max_seconds: policy.age_max_s };
    (policy != HomePolicy::default()).then_some(message)
}

/// Parses the choice for an agent's HOME.
fn parse_home_policy(field: &str, policy: v1::HomePolicy) -> Result<HomePolicy, Status> {
    let (mode, age_max_s) = (policy.mode, policy.copy_age_max_seconds);
    let mode = match Mode::try_from(mode) {
        Ok(Mode::Unspecified) => None,
        Ok(Mode::Follow) => Some(HomeMode::Follow),
        Ok(Mode::Exact) => Some(HomeMode::Exact),
        Ok(Mode::Local) => Some(HomeMode::Local),
        Ok(Mode::Loose) => Some(HomeMode::Loose),
        Err(_) => {
            let (field, why) = (format!("{field}.mode"), "use FOLLOW, EXACT, LOOSE or LOCAL");
            return Err(invalid_field("HOME_MODE_INVALID", &field, &mode.to_string(), why));
        }
    };
    if age_max_s > HOME_AGE_S_LONGEST {
        let field = format!("{field}.copy_age_max_seconds");
        let why = format!("use at most {HOME_AGE_S_LONGEST} seconds, which is a year");
        return Err(invalid_field("HOME_AGE_INVALID", &field, &age_max_s.to_string(), why));
    }
    Ok(HomePolicy { mode, age_max_s })
}

/// The placement wishes in a message of the public API. Fleets and agents have the same fields.
pub struct Stated<'a> {
    requests: Option<v1::Resources>,
    node_labels: &'a BTreeMap<String, String>,
    runtime_version: &'a str,
    distinct_nodes: bool,
    spread_by: &'a str,
    home: Option<v1::HomePolicy>,
}

macro_rules! states {
    ($message:ty) => {
        impl<'a> From<&'a $message> for Stated<'a> {
            fn from(from: &'a $message) -> Self {
                Self {
                    requests: from.requests,
                    node_labels: &from.node_labels,
                    runtime_version: &from.runtime_version,
                    distinct_nodes: from.apart,
                    spread_by: &from.spread_by,
                    home: from.home,
                }
            }
        }
    };
}

states!(v1::AgentSpec);
states!(v1::Fleet);

/// Parses placement wishes. `within` is the path of the message that contains them.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field, the value and advice.
pub fn parse_wants(within: &str, stated: &Stated<'_>) -> Result<Wants, Status> {
    let field = |name| format!("{within}.{name}");
    let v1::Resources { memory_bytes, cpu_millis, resting_memory_bytes } =
        stated.requests.unwrap_or_default();
    let requests = Resources { memory_bytes, cpu_millis, resting_memory_bytes };
    requests.check().map_err(|e| {
        let name = format!("{within}.requests.{}", e.what);
        invalid_field("REQUESTS_INVALID", &name, &e.value.to_string(), e)
    })?;
    let version = Some(stated.runtime_version).filter(|text| !text.is_empty());
    let version = version.map(|text| {
        let invalid = |e| invalid_field("VERSION_INVALID", &field("runtime_version"), text, e);
        text.parse().map_err(invalid)
    });
    let spread_by = label_key(&field("spread_by"), stated.spread_by)?;
    Ok(Wants {
        requests,
        node_labels: parse_labels(&field("node_labels"), stated.node_labels.clone())?,
        runtime_version: version.transpose()?,
        version: None,
        distinct_nodes: stated.distinct_nodes,
        spread_by,
        home: parse_home_policy(&field("home"), stated.home.unwrap_or_default())?,
    })
}

/// Returns the placement policy as an API message.
pub fn policy(policy: PlacementPolicy) -> v1::PlacementPolicy {
    v1::PlacementPolicy {
        memory_percent: policy.memory_percent.into(),
        cpu_percent: policy.cpu_percent.into(),
        rebalance: policy.rebalance,
        moves_at_once: policy.moves_max.into(),
        voters: policy.voters.into(),
        voters_spread_by: policy.voters_spread_by.unwrap_or_default(),
    }
}

/// Parses a placement policy.
///
/// This function checks percentages and the label key. The state machine checks the ranges of the
/// other numbers.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` if a percentage is out of range, the label key is malformed, or a
/// number is too large for its type.
pub fn parse_policy(policy: v1::PlacementPolicy) -> Result<PlacementPolicy, Status> {
    let too_large = |reason, field: &str, value: u32| {
        let field = format!("placement_policy.{field}");
        invalid_field(reason, &field, &value.to_string(), "is too large")
    };
    let percent = |field, value: u32| {
        let reason = "OVERCOMMIT_PERCENT_INVALID";
        let percent = u16::try_from(value).map_err(|_| too_large(reason, field, value))?;
        if OVERCOMMIT_PERCENT.contains(&percent) {
            return Ok(percent);
        }
        let why = Rejection::OvercommitPercent(percent);
        Err(invalid_field(reason, &format!("placement_policy.{field}"), &value.to_string(), why))
    };
    let moves = policy.moves_at_once;
    let voters = policy.voters;
    let voters_spread_by =
        label_key("placement_policy.voters_spread_by", &policy.voters_spread_by)?;
    Ok(PlacementPolicy {
        memory_percent: percent("memory_percent", policy.memory_percent)?,
        cpu_percent: percent("cpu_percent", policy.cpu_percent)?,
        rebalance: policy.rebalance,
        moves_max: u16::try_from(moves)
            .map_err(|_| too_large("REBALANCE_MOVES_INVALID", "moves_at_once", moves))?,
        voters: u8::try_from(voters)
            .map_err(|_| too_large("VOTER_COUNT_INVALID", "voters", voters))?,
        voters_spread_by,
    })
}

/// Parses the key of a label. Returns `None` if the text is empty.
fn label_key(field: &str, key: &str) -> Result<Option<String>, Status> {
    if key.is_empty() {
        return Ok(None);
    }
    Labels::new([(key.to_owned(), String::new())])
        .map_err(|e| invalid_field("INVALID_LABEL", field, key, e))?;
    Ok(Some(key.to_owned()))
}

/// Returns the headroom for further agents as an API message.
pub fn headroom(room: Headroom) -> v1::Headroom {
    let what = match room.of {
        Dimension::Memory => "memory_bytes",
        Dimension::Cpu => "cpu_millis",
        Dimension::Ports => "ports",
        Dimension::RestingMemory => "resting_memory_bytes",
    };
    v1::Headroom {
        what: what.into(),
        asked: room.asked,
        has: room.has,
        left: room.has.saturating_sub(room.asked),
        largest_node: format!("nodes/{}", room.largest),
    }
}

/// Returns the name of a node, or its number if the node was removed.
pub fn node_name(state: &State, id: NodeId) -> String {
    let removed = || format!("{id} (removed)");
    state.nodes().get(&id).map_or_else(removed, |node| node.name.to_string())
}

/// Returns a planned move as an API message.
pub fn agent_move(state: &State, it: &Move) -> v1::AgentMove {
    v1::AgentMove {
        agent: resource::agent(&it.agent),
        from_node: format!("nodes/{}", it.from),
        from_display_name: node_name(state, it.from),
        to_node: format!("nodes/{}", it.to),
        to_display_name: node_name(state, it.to),
    }
}

/// Returns the progress of a node's drain, or `None` if the node is not being drained.
pub(super) fn drain(state: &State, node: &Node) -> Option<v1::Drain> {
    if node.schedulable != Schedulable::Draining {
        return None;
    }
    let pace = node.drain.unwrap_or_default();
    let agents = state.placed_on(node.id);
    let left = agents.len();
    let leaving = agents.filter_map(|id| state.agent(id)?.placement.as_ref());
    Some(v1::Drain {
        moves_at_once: pace.moves_max,
        deadline: pace.deadline.map(timestamp),
        agents_left: count(left),
        agents_leaving: count(leaving.filter(|placement| placement.evicting).count()),
        homes_left: 0,
        waits_for: Vec::new(),
        obstacle: String::new(),
    })
}

fn kept(kept: &Quarantine) -> v1::NodePorts {
    let message = match &kept.cause {
        QuarantineCause::Freed => "an agent had them; its sockets may not be gone yet".into(),
        QuarantineCause::Foreign(by) => by.clone(),
    };
    v1::NodePorts {
        block: Some(port_block(kept.block)),
        r#use: v1::node_ports::Use::Quarantined.into(),
        agent: String::new(),
        message,
        since: Some(timestamp(kept.since)),
    }
}

/// Returns all ports of a node, sorted by port number.
pub fn ports(state: &State, node: NodeId) -> v1::ListNodePortsResponse {
    let agents = state.placed_on(node).filter_map(|id| state.agent(id));
    let owned = agents.filter_map(|agent| {
        Some(v1::NodePorts {
            block: Some(port_block(agent.placement.as_ref()?.block)),
            r#use: v1::node_ports::Use::Owned.into(),
            agent: resource::agent(&agent.id),
            ..v1::NodePorts::default()
        })
    });
    let ports = state.room(node).map(NodeCapacity::ports);
    let free = ports.into_iter().flat_map(|ports| ports.free_blocks()).map(|block| v1::NodePorts {
        block: Some(port_block(block)),
        r#use: v1::node_ports::Use::Free.into(),
        ..v1::NodePorts::default()
    });
    let mut all: Vec<_> = owned.chain(free).chain(state.quarantined(node).map(kept)).collect();
    all.sort_by_key(|ports| ports.block.map(|block| block.base));
    let (free, in_pieces) =
        ports.map_or((0, 0), |ports| (ports.free_ports(), ports.free_in_pieces()));
    v1::ListNodePortsResponse {
        ports: all,
        owned: state.room(node).map_or(0, NodeCapacity::ports_owned),
        free,
        quarantined: state.quarantined(node).map(|kept| u32::from(kept.block.size)).sum(),
        fragmentation_percent: in_pieces * 100 / free.max(1),
    }
}

/// Describes in words why an agent was asked to leave its node.
pub fn cause(cause: Cause) -> &'static str {
    match cause {
        Cause::Operator | Cause::Choice => "an operator moves it",
        Cause::Drain => "its node is being drained",
        Cause::Rebalance => {
            "another node has more room or fewer small agents, or its fleet is spread anew"
        }
        Cause::UnfitNode => "it is strict, and its node cannot keep that",
        Cause::PortsTaken => {
            "something else listens on its ports, and its node has no others, or takes no agents"
        }
        Cause::SickNode => "its node is sick",
        Cause::Failure => "it fails on its node, and tries another one",
        Cause::Shutdown => "the machine of its node shuts down",
        Cause::DrainOverdue => "its node is being drained, and the deadline for that has passed",
    }
}

/// Describes in words why an agent had no node.
///
/// The text does not depend on the agent's spec, because the agent may have been deleted since.
fn was_pending(reason: PendingReason) -> &'static str {
    match reason {
        PendingReason::NoNode => "no node was up and open for placements",
        PendingReason::NoRuntime => "no open node had its runtime",
        PendingReason::NoPorts => "no open node that suited it had a block of ports free for it",
        PendingReason::NoMemory => "no open node that suited it had the memory left",
        PendingReason::NoCpu => "no open node that suited it had the processor time left",
        PendingReason::OldRuntime => "no open node had its runtime in the version it asks for",
        PendingReason::NoVersion => "no open node had the version of its runtime that it runs",
        PendingReason::NotApart => "every open node had another of its fleet",
        PendingReason::NoLabels => "no open node had the labels it asks for",
        PendingReason::NoFitNode => "no open node kept strict agents",
        PendingReason::NoSandbox => "no open node could confine its sandbox",
        PendingReason::MovesPaused => "its node was lost while agents were not moved",
        PendingReason::HomeOld => {
            "the copies of its HOME were older than it allows, damaged, or may have lacked messages"
        }
        PendingReason::HomeAway => "its HOME was missing, and no copy was found yet",
        PendingReason::NodesAwaited => "an earlier copy could still run on a silent node",
        PendingReason::RoomKept => {
            "the room for it was just taken, or kept for agents on their way"
        }
    }
}

/// Returns the stable code of an event about a HOME, and its description in words.
fn about_home(state: &State, event: &fleet_core::Event) -> (&'static str, String) {
    match &event.what {
        EventKind::HomeLeftBehind => {
            let home = event.node.map_or_else(String::new, |node| node_name(state, node));
            let why = "the agent could not go there, or no node has that HOME or a copy any more";
            ("HOME_LEFT_BEHIND", format!("starts without its earlier HOME of {home}: {why}"))
        }
        EventKind::HomeCopyUsed { copy, former, behind_ms, is_whole } => {
            let lost = match former.0 {
                0 => "its last HOME".to_owned(),
                _ => format!("the HOME on {}", node_name(state, *former)),
            };
            // A state of unknown age counts as one of 1970.
            let behind = match *behind_ms > event.at.0 / 2 {
                true => "much".to_owned(),
                false => format!("up to {}", seconds(*behind_ms)),
            };
            let copy = node_name(state, *copy);
            let has = if *is_whole { "no acknowledged write is missing, but " } else { "" };
            let text = format!(
                "continues with the copy of its HOME on {copy}; {has}{lost} may be {behind} newer"
            );
            ("HOME_COPY_USED", text)
        }
        EventKind::HomeLost => {
            let node = event.node.map_or_else(String::new, |node| node_name(state, node));
            ("HOME_LOST", format!("{node} lacks its newest HOME, so it looks for a copy"))
        }
        EventKind::NewerStateFound => {
            let node = event.node.map_or_else(String::new, |node| node_name(state, node));
            let way = "`fleet-cluster agent home list` shows that state, and `agent home restore` takes it";
            ("HOME_WRITES_FOUND", format!("{node} is back with writes that its HOME lacks; {way}"))
        }
        _ => ("HOME_ACCEPTED", "an operator lets it start with any copy of its HOME".into()),
    }
}

/// Returns the stable code of an event about a change, and its description in words.
fn about_change(event: &fleet_core::Event) -> (&'static str, String) {
    match &event.what {
        EventKind::AgentChanged { cost } => {
            let text = match cost {
                Cost::None => "has a new definition, and goes on",
                Cost::Live => "gets a new configuration while it runs",
                Cost::Restart => "has a new definition, and is restarted for it",
                Cost::Move => "has a new definition, and moves for it",
            };
            ("AGENT_CHANGED", text.into())
        }
        EventKind::ChangeStopped { why } => {
            ("CHANGE_STOPPED", format!("has its previous definition again: {why}"))
        }
        EventKind::ChangeHeld { number, why } => {
            ("CHANGE_STOPPED", format!("change {number} of its fleet has stopped: {why}"))
        }
        _ => ("", String::new()),
    }
}

fn length_in_words(length_ms: u64) -> String {
    match length_ms / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min", seconds / 3_600, seconds / 60 % 60),
    }
}

/// Describes a time without a majority in words.
fn without_majority(length_ms: u64) -> String {
    format!("the cluster had no majority for at least {}", length_in_words(length_ms))
}

/// Returns the stable code of an event about a machine or a daemon, and its description in words.
fn about_machine(news: fleet_core::model::NodeNews) -> (&'static str, String) {
    use fleet_core::model::NodeNews;
    match news {
        NodeNews::Elected { term } => ("LEADER_ELECTED", format!("leads in term {term}")),
        NodeNews::DaemonStarted => ("DAEMON_STARTED", "its daemon has started".into()),
        NodeNews::Rebooted => ("NODE_REBOOTED", "its machine has booted again".into()),
        NodeNews::ClockStepped { by_ms } => {
            let direction = if by_ms > 0 { "ahead" } else { "back" };
            // Half a second more rounds the measurement.
            let length = length_in_words(by_ms.unsigned_abs().saturating_add(500));
            ("CLOCK_STEPPED", format!("its clock has jumped {direction} by {length}"))
        }
    }
}

/// Describes a time without a majority, and how many agents it has ended.
pub fn outage(length_ms: u64, agents: u64) -> String {
    let effect: String = match agents {
        0 => String::new(),
        1 => ", which ended 1 agent".into(),
        _ => format!(", which ended {agents} agents"),
    };
    without_majority(length_ms) + &effect
}

fn asked_to_leave(why: fleet_core::Cause) -> String {
    format!("asked to leave: {}", cause(why))
}

/// Returns the stable code of an event and its description in words.
#[expect(clippy::too_many_lines, reason = "one arm for each kind of event")]
fn told(state: &State, event: &fleet_core::Event) -> (&'static str, String) {
    match &event.what {
        EventKind::AgentPlaced { generation, evidence: proof } => {
            ("AGENT_PLACED", format!("placed at generation {generation}: {}", evidence(proof)))
        }
        EventKind::AgentPending { reason } => {
            ("AGENT_PENDING", format!("has no place: {}", was_pending(*reason)))
        }
        EventKind::AgentEvicted { cause: why } => ("AGENT_EVICTED", asked_to_leave(*why)),
        EventKind::AgentKept => ("AGENT_KEPT", "stays after all".into()),
        EventKind::AgentOrdered(order) => {
            let verb: &str = match order {
                AgentOrder::Start => "start",
                AgentOrder::Stop => "stop",
                AgentOrder::Restart => "restart",
            };
            ("AGENT_ORDERED", format!("was told to {verb}"))
        }
        EventKind::AgentDeleted => ("AGENT_DELETED", "deleted".into()),
        EventKind::HomeLeftBehind
        | EventKind::HomeCopyUsed { .. }
        | EventKind::HomeAccepted
        | EventKind::NewerStateFound
        | EventKind::HomeLost => about_home(state, event),
        EventKind::AgentChanged { .. }
        | EventKind::ChangeStopped { .. }
        | EventKind::ChangeHeld { .. } => about_change(event),
        EventKind::NodeAdmitted { role: as_role } => {
            ("NODE_ADMITTED", format!("admitted as {}", role_name(*as_role)))
        }
        EventKind::NodeRegistered { epoch } => {
            ("NODE_REGISTERED", format!("registered under epoch {epoch}"))
        }
        EventKind::NodeNews(news) => about_machine(*news),
        EventKind::NodeFenced { evidence: proof, agents } => {
            ("NODE_FENCED", format!("fenced; {agents} agents left it: {}", evidence(proof)))
        }
        EventKind::NodeScheduling { schedulable } => {
            let what = match schedulable {
                Schedulable::Open => "takes agents",
                Schedulable::Cordoned => "takes no new agents",
                Schedulable::Draining => "begins a drain",
            };
            ("NODE_SCHEDULING", what.into())
        }
        EventKind::FleetPurged { fleet } => ("FLEET_PURGED", format!("fleet {fleet} purged")),
        EventKind::SettingsMigrated { settings } => {
            let names: String = settings.join(", ");
            ("SETTINGS_MIGRATED", format!("the upgrade has ended {names}; see the upgrade notes"))
        }
        EventKind::NodeRemoved { name } => {
            ("NODE_REMOVED", format!("{name} removed").trim().into())
        }
        EventKind::RoleChanged { role: now, cause } => {
            ("ROLE_CHANGED", format!("made {}: {}", role_name(*now), role_cause(*cause)))
        }
        EventKind::NodeHeld { lease_ms } => {
            ("NODE_HELD", format!("has leases of {} s for a time", lease_ms / 1_000))
        }
        EventKind::Outage { length_ms, agents } => ("MAJORITY_LOST", outage(*length_ms, *agents)),
        EventKind::AgentEnded { outage_ms } => {
            ("AGENT_ENDED", format!("ended, because {}", without_majority(*outage_ms)))
        }
        EventKind::ConditionBegan(it) => ("CONDITION_BEGAN", super::health::describe(it)),
        EventKind::ConditionEnded { kind } => {
            ("CONDITION_ENDED", format!("no longer {}", super::health::fault(*kind)))
        }
        EventKind::Probation { length_ms } => {
            ("NODE_PROBATION", format!("gets agents back after {} s of health", length_ms / 1_000))
        }
        EventKind::HoldEnded => ("HOLD_ENDED", "has leases of the usual length again".into()),
        EventKind::AgentRunsTwice { generation, former, line, .. } => {
            let before = former.map_or_else(String::new, |(node, former)| {
                let who = match former.0 {
                    0 => "an earlier agent of its name".into(),
                    _ => format!("generation {former}"),
                };
                format!(", before it {who} on {}", node_name(state, node))
            });
            let what = "says another copy of its session is live";
            ("AGENT_RUNS_TWICE", format!("at generation {generation}{before}, {what}: {line}"))
        }
        EventKind::AgentRestarted { start, why } => {
            ("AGENT_RESTARTED", format!("started again after start {start}: {why}"))
        }
        EventKind::AgentKilled { why } => ("AGENT_KILLED", format!("got SIGKILL, because {why}")),
        EventKind::AgentParked { start: 0, why } => ("AGENT_PARKED", format!("not started: {why}")),
        EventKind::AgentParked { start, why } => {
            ("AGENT_PARKED", format!("not started again after start {start}: {why}"))
        }
        EventKind::PortsQuarantined { block, by } => {
            ("PORTS_QUARANTINED", format!("no agent can use ports {block}: {by}"))
        }
        EventKind::PortsReleased { block } => {
            let why = "nothing listens there any more";
            ("PORTS_RELEASED", format!("ports {block} are for agents again: {why}"))
        }
    }
}

fn role_cause(cause: RoleCause) -> &'static str {
    match cause {
        RoleCause::Operator => "an operator says so",
        RoleCause::VoterGone => "a voter is gone for long",
        RoleCause::Gone => "it is gone for long or cannot vote, and enough others do",
        RoleCause::TooFew => "fewer nodes vote than should",
        RoleCause::TooMany => "more nodes vote than should",
        RoleCause::Spread => "voters are spread over the values of a label",
    }
}

fn role_name(of: fleet_core::Role) -> &'static str {
    match role(of) {
        v1::Role::Voter => "voter",
        v1::Role::Worker | v1::Role::Unspecified => "worker",
    }
}

/// Returns an event as an API message.
pub fn event(state: &State, event: &fleet_core::Event) -> v1::Event {
    let (reason, message) = told(state, event);
    v1::Event {
        name: format!("events/{}", event.serial),
        event_time: Some(timestamp(event.at)),
        revision: event.revision.0,
        reason: reason.into(),
        message,
        node: event.node.map(|id| format!("nodes/{id}")).unwrap_or_default(),
        node_display_name: event
            .node
            .and_then(|id| state.nodes().get(&id))
            .map_or_else(String::new, |node| node.name.to_string()),
        agent: event.agent.as_ref().map(resource::agent).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::{Revision, Timestamp};

    use super::*;

    #[test]
    fn only_a_whole_copy_is_said_to_have_each_acknowledged_write() {
        for is_whole in [true, false] {
            let (copy, former) = (NodeId(1), NodeId(2));
            let event = fleet_core::Event {
                serial: 1,
                at: Timestamp(1_000_000),
                revision: Revision(1),
                node: None,
                agent: None,
                what: EventKind::HomeCopyUsed { copy, former, behind_ms: 7_200, is_whole },
            };
            let (_, text) = about_home(&State::default(), &event);
            assert_eq!(text.contains("no acknowledged write is missing"), is_whole, "{text}");
            assert!(text.ends_with("may be up to 7.2 s newer"), "{text}");
        }
    }
}
