//! Conversions between plain values and the public API.
//!
//! Fields of a request are checked here, while they are parsed.

use std::collections::BTreeMap;

use fleet_core as core;
use fleet_types::{
    AgentClass, ExactVersion, Labels, NodeId, PortBlock, PortRange, ResourceLimits, RuntimeName,
    SecretName, Timestamp,
    letters::steers_terminal,
    limits::{
        COMMAND_WORD_BYTES_MAX, COMMAND_WORDS_MAX, CONFIG_BYTES_MAX, FLEET_SECRETS_MAX,
        PORT_BLOCK_MAX, PRIORITIES,
    },
};
use tonic::Status;

pub use super::pending::pending;
use super::{
    allowed_hosts, bounds, config_text, files, models,
    placement::{self, Stated},
    webhooks,
};
use crate::{error::invalid_field, resource, v1};

/// Returns a time as an API message.
pub fn timestamp(at: Timestamp) -> prost_types::Timestamp {
    let seconds = i64::try_from(at.0 / 1000).unwrap_or(i64::MAX);
    let nanos = i32::try_from(at.0 % 1000).expect("less than 1000") * 1_000_000;
    prost_types::Timestamp { seconds, nanos }
}

/// Returns a duration in milliseconds as an API message.
pub fn duration(ms: u64) -> prost_types::Duration {
    let seconds = i64::try_from(ms / 1000).unwrap_or(i64::MAX);
    let nanos = i32::try_from(ms % 1000).expect("less than 1000") * 1_000_000;
    prost_types::Duration { seconds, nanos }
}

/// Returns labels as an API map.
pub fn labels(labels: &Labels) -> BTreeMap<String, String> {
    labels.iter().map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
}

/// Parses labels. `field` is the path of the request field that contains them.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` if a label is malformed or there are too many labels.
pub fn parse_labels(field: &str, pairs: BTreeMap<String, String>) -> Result<Labels, Status> {
    Labels::new(pairs).map_err(|e| invalid_field("INVALID_LABEL", field, "", e))
}

/// Returns a voter as other nodes know it.
pub fn voter(node: NodeId, address: &core::NodeAddress) -> v1::Member {
    v1::Member {
        node_id: node.0,
        api_address: address.api.clone(),
        peer_address: address.peer.clone(),
        lease_address: address.lease.clone(),
        role: v1::Role::Voter.into(),
    }
}

/// Returns a role as an API value.
pub fn role(role: core::Role) -> v1::Role {
    match role {
        core::Role::Voter => v1::Role::Voter,
        core::Role::Worker => v1::Role::Worker,
    }
}

/// Parses a role. An unspecified role means voter.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` for a number that this release does not know.
pub fn parse_role(field: &str, number: i32) -> Result<core::Role, Status> {
    match v1::Role::try_from(number) {
        Ok(v1::Role::Worker) => Ok(core::Role::Worker),
        Ok(v1::Role::Voter | v1::Role::Unspecified) => Ok(core::Role::Voter),
        Err(_) => {
            let why = "use ROLE_VOTER or ROLE_WORKER";
            Err(invalid_field("ROLE_INVALID", field, &number.to_string(), why))
        }
    }
}

/// Returns a port range as an API message.
pub fn port_range(range: PortRange) -> v1::PortRange {
    v1::PortRange { first: range.first().into(), last: range.last().into() }
}

/// Returns a port block as an API message.
pub fn port_block(block: PortBlock) -> v1::PortBlock {
    v1::PortBlock { base: block.base.into(), size: block.size.into() }
}

/// Returns a node as an API message.
///
/// `lease_age_ms` is the time since the leader last heard from the node, in milliseconds. `votes`
/// tells whether the node has a vote in Raft now.
pub fn node(
    state: &core::State,
    node: &core::Node,
    lease_age_ms: Option<u64>,
    votes: bool,
) -> v1::Node {
    let (report, room) = (node.report.as_ref(), state.room(node.id));
    v1::Node {
        memory: None,
        name: format!("nodes/{}", node.id),
        display_name: node.name.to_string(),
        role: role(node.role).into(),
        state: match node.status {
            core::NodeStatus::Joining => v1::node::State::Joining,
            core::NodeStatus::Active => v1::node::State::Active,
            core::NodeStatus::Fenced => v1::node::State::Fenced,
        }
        .into(),
        schedulable: match node.schedulable {
            core::Schedulable::Open => v1::node::Schedulable::Open,
            core::Schedulable::Cordoned => v1::node::Schedulable::Cordoned,
            core::Schedulable::Draining => v1::node::Schedulable::Draining,
        }
        .into(),
        epoch: node.epoch.0,
        api_address: node.address.api.clone(),
        port_range: report.map(|r| port_range(r.port_range)),
        runtimes: report
            .map(|r| r.runtimes.iter().map(|(k, v)| (k.to_string(), v.clone())).collect())
            .unwrap_or_default(),
        installed_runtimes: report.map(installed_runtimes).unwrap_or_default(),
        labels: report.map(|r| labels(&r.labels)).unwrap_or_default(),
        version: report.map(|r| r.version.clone()).unwrap_or_default(),
        degraded: report.map(|r| r.degraded.clone()).unwrap_or_default(),
        unfit: report.map(|r| r.unfit.clone()).unwrap_or_default(),
        hold: node.hold.map(|hold| duration(hold.lease_ms)),
        hold_ending: node.hold.is_some_and(|hold| hold.ending),
        capacity: report.map(|r| placement::resources(r.capacity)),
        promisable: room.map(|room| placement::resources(room.limit())),
        promised: room.map(|room| placement::resources(room.promised())),
        disk_bytes: report.map_or(0, |r| r.disk_bytes),
        load_percent: placement::percent(room.map_or(0, core::NodeCapacity::load)),
        quarantined_ports: state.quarantined(node.id).map(|kept| u32::from(kept.block.size)).sum(),
        largest_free_block: room.map_or(0, |room| room.ports().largest().into()),
        drain: placement::drain(state, node),
        agents: count(state.placed_on(node.id).len()),
        lease_age: lease_age_ms.map(duration),
        create_time: Some(timestamp(node.joined)),
        revision: node.revision.0,
        free_ports: room.map_or(0, |room| room.ports().free_ports()),
        votes,
        conditions: node.health.conditions.iter().map(super::health::condition).collect(),
        probation_end_time: super::health::probation_end(&node.health),
        folders: Vec::new(),
    }
}

/// Returns a collection's length as an API number.
pub fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

/// Returns a fleet as an API message.
pub fn fleet(state: &core::State, fleet: &core::Fleet) -> v1::Fleet {
    let is_unfinished = core::model::Rollout::is_unfinished;
    let asked = fleet_definition(state, fleet, &state.fleet_spec(fleet));
    let in_force = state.has_change(fleet, is_unfinished);
    let in_force = in_force
        .then(|| fleet_definition(state, fleet, &state.fleet_without(fleet, is_unfinished)));
    v1::Fleet {
        agents: count(state.fleet_agents(&fleet.name).count()),
        create_time: Some(timestamp(fleet.created)),
        unique_id: fleet.unique_id().to_string(),
        revision: fleet.revision.0,
        etag: core::latest_change(fleet).0.to_string(),
        in_force: in_force.filter(|in_force| *in_force != asked).map(Box::new),
        ..asked
    }
}

/// Returns a definition of a fleet as an API message without the fields for output.
pub fn fleet_definition(
    state: &core::State,
    fleet: &core::Fleet,
    spec: &core::model::FleetSpec,
) -> v1::Fleet {
    let shared = state.bundle(&fleet.name, &spec.shared.environment);
    v1::Fleet {
        name: resource::fleet(&fleet.name),
        config_json: spec.settings.config.clone(),
        labels: labels(&spec.labels),
        requests: placement::stated(spec.wants.requests),
        node_labels: labels(&spec.wants.node_labels),
        runtime_version: placement::version(&spec.wants),
        apart: spec.wants.distinct_nodes,
        spread_by: spec.wants.spread_by.clone().unwrap_or_default(),
        home: placement::home_policy(spec.wants.home),
        ports: spec.ports.into(),
        priority: spec.priority,
        secrets: spec.settings.secrets.iter().map(ToString::to_string).collect(),
        files: files::reference(&spec.shared.files),
        models: models::routes(&spec.models),
        tokens_per_day: spec.models.tokens_per_day,
        tokens_per_month: spec.models.quota.tokens_per_month,
        cost_per_day: super::usage::cost_limit(spec.models.quota.cost_per_day),
        cost_per_month: super::usage::cost_limit(spec.models.quota.cost_per_month),
        calls_per_minute: spec.models.quota.calls_per_minute,
        prices: super::usage::prices(&spec.models.prices),
        bounds: spec.models.bounds.as_ref().map(bounds::show),
        network: bounds::default_network(&spec.models.defaults),
        allowed_hosts: spec.models.defaults.allowed_hosts.as_ref().map(allowed_hosts::show),
        limits: bounds::default_limits(spec.models.defaults.limits),
        chat_repeats: v1::ChatRepeats::from(spec.models.repeats_chats).into(),
        trials_ignore_chats: spec.models.trials_ignore_chats,
        currency: spec.models.currency.clone(),
        contact: spec.models.contact.clone(),
        callers: spec.models.callers.iter().map(ToString::to_string).collect(),
        values_hidden: false,
        environment: shared.iter().flat_map(|bundle| &bundle.environment).cloned().collect(),
        agents: 0,
        create_time: None,
        unique_id: String::new(),
        revision: 0,
        etag: String::new(),
        in_force: None,
    }
}

/// Returns the failover policy as an API message.
pub fn move_policy(policy: core::MovePolicy) -> v1::MovePolicy {
    use v1::move_policy::Rule;
    let rule = match policy.rule {
        core::MoveRule::Automatic => Rule::Automatic,
        core::MoveRule::Always => Rule::Always,
        core::MoveRule::Never => Rule::Never,
    };
    v1::MovePolicy {
        rule: rule.into(),
        lost_percent_max: policy.lost_percent().into(),
        heal: Some(policy.heals),
        retry_parked: Some(policy.retries_parked),
    }
}

/// Describes in words the evidence that allowed a placement.
pub fn evidence(evidence: &core::Evidence) -> String {
    match evidence {
        core::Evidence::First => "first placement".into(),
        core::Evidence::LeaseExpired { waited_ms } => {
            format!("the lease of the old node ran out; the leader had waited {waited_ms} ms")
        }
        core::Evidence::ConfirmedEmpty => "the old node confirmed that nothing of it ran".into(),
        core::Evidence::Asserted { by } => {
            let who = if by.is_empty() { "an operator" } else { by };
            format!("{who} stated that the old node is off")
        }
    }
}

/// Formats an amount of memory for people.
pub fn memory(bytes: u64) -> String {
    format!("{} MiB of memory", bytes >> 20)
}

/// Formats an amount of processor time for people.
pub fn cores(millis: u64) -> String {
    format!("{}.{:03} cores", millis / 1_000, millis % 1_000)
}

/// Formats the node labels that an agent requires.
pub fn node_labels(spec: &core::AgentSpec) -> String {
    let labels = spec.wants.node_labels.iter().map(|(key, value)| format!("{key}={value}"));
    labels.collect::<Vec<_>>().join(" and ")
}

/// Returns an agent's class as an API value.
pub fn class(class: AgentClass) -> v1::agent_spec::Class {
    match class {
        AgentClass::Strict => v1::agent_spec::Class::Strict,
        AgentClass::Sticky => v1::agent_spec::Class::Sticky,
        AgentClass::Pinned => v1::agent_spec::Class::Pinned,
    }
}

/// Parses an agent's class. An unspecified class means strict. Returns `None` for an unknown
/// number.
pub fn parse_class(number: i32) -> Option<AgentClass> {
    Some(match v1::agent_spec::Class::try_from(number).ok()? {
        v1::agent_spec::Class::Unspecified | v1::agent_spec::Class::Strict => AgentClass::Strict,
        v1::agent_spec::Class::Sticky => AgentClass::Sticky,
        v1::agent_spec::Class::Pinned => AgentClass::Pinned,
    })
}

/// Returns an agent's desired state as an API value.
pub fn desired_state(desired: core::Desired) -> v1::agent::DesiredState {
    match desired {
        core::Desired::Running => v1::agent::DesiredState::Running,
        core::Desired::Stopped => v1::agent::DesiredState::Stopped,
    }
}

/// Parses a desired state. An unspecified state means running.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` for a number that this release does not know. A newer client may use
/// that number for a state in which the agent must not run.
pub fn parse_desired_state(field: &str, number: i32) -> Result<core::Desired, Status> {
    use v1::agent::DesiredState;
    match DesiredState::try_from(number) {
        Ok(DesiredState::Unspecified | DesiredState::Running) => Ok(core::Desired::Running),
        Ok(DesiredState::Stopped) => Ok(core::Desired::Stopped),
        Err(_) => {
            let why = "use DESIRED_STATE_RUNNING or DESIRED_STATE_STOPPED";
            Err(invalid_field("DESIRED_STATE_INVALID", field, &number.to_string(), why))
        }
    }
}

/// Returns an agent's spec as an API message.
pub fn agent_spec(spec: &core::AgentSpec) -> v1::AgentSpec {
    v1::AgentSpec {
        runtime: spec.runtime.to_string(),
        config_json: spec.config.clone(),
        command: spec.command.clone(),
        environment: spec.environment.iter().cloned().collect(),
        ports: spec.ports.into(),
        labels: labels(&spec.labels),
        limits: (spec.limits != ResourceLimits::default()).then(|| spec.limits.into()),
        class: class(spec.class).into(),
        priority: spec.priority,
        node_labels: labels(&spec.wants.node_labels),
        requests: placement::stated(spec.wants.requests),
        runtime_version: placement::version(&spec.wants),
        apart: spec.wants.distinct_nodes,
        spread_by: spec.wants.spread_by.clone().unwrap_or_default(),
        home: placement::home_policy(spec.wants.home),
        secret_environment: secret_environment(spec),
        secrets: spec.secrets.iter().map(ToString::to_string).collect(),
        files: files::reference(&spec.files),
        public_paths: webhooks::ports_by_path(&spec.public_paths),
        public_sockets: webhooks::ports_by_path(&spec.public_sockets),
        host_names: webhooks::ports_by_path(&spec.host_names),
        stored_paths: spec.stored_paths.to_vec(),
        limit_senders: spec.limit_senders,
        open_ports: spec.open_ports.iter().copied().map(u32::from).collect(),
        version: exact_version(spec),
        model: spec.model.clone(),
        tokens_per_day: spec.tokens_per_day,
        tokens_per_month: spec.quota.tokens_per_month,
        cost_per_day: super::usage::cost_limit(spec.quota.cost_per_day),
        cost_per_month: super::usage::cost_limit(spec.quota.cost_per_month),
        calls_per_minute: spec.quota.calls_per_minute,
        network: models::network(spec.network),
        allowed_hosts: spec.allowed_hosts.as_ref().map(allowed_hosts::show),
        idle: placement::idle(spec.idle).into(),
        idle_after_seconds: spec.idle_after_seconds,
        description: spec.description.clone(),
        bot: spec.bot.as_deref().map(super::bots::bot),
        setup: spec.setup.as_deref().map(super::setup::show),
        build: spec.build.as_deref().map(super::build::show),
    }
}

/// Returns the names of secrets by the environment variables that get their values.
fn secret_environment(spec: &core::AgentSpec) -> BTreeMap<String, String> {
    let names = spec.secret_environment.iter();
    names.map(|(variable, name)| (variable.clone(), name.to_string())).collect()
}

/// Returns the version of its runtime that an agent runs; an empty text if it has none.
pub fn exact_version(spec: &core::AgentSpec) -> String {
    spec.wants.version.as_ref().map(ToString::to_string).unwrap_or_default()
}

/// Parses the version of its runtime that an agent should run.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field, the value and advice.
fn parse_exact_version(version: &str) -> Result<Option<ExactVersion>, Status> {
    let invalid = |e| invalid_field("VERSION_INVALID", "agent.spec.version", version, e);
    let stated = Some(version).filter(|version| !version.is_empty());
    stated.map(|version| version.parse().map_err(invalid)).transpose()
}

/// Returns the runtimes of a node with all their versions as API messages.
pub fn installed_runtimes(report: &core::NodeReport) -> Vec<v1::InstalledRuntime> {
    let installed = |name| v1::InstalledRuntime {
        name: ToString::to_string(name),
        versions: report.versions(name).map(ToOwned::to_owned).collect(),
    };
    report.runtimes.keys().map(installed).collect()
}

/// Parses the runtimes that a host reports, each with its versions, the newest first.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` for a name that is not valid.
pub fn parse_installed(
    runtimes: Vec<v1::InstalledRuntime>,
) -> Result<core::InstalledRuntimes, Status> {
    let parse = |runtime: v1::InstalledRuntime| {
        let invalid = |e| invalid_field("INVALID_NAME", "installed", &runtime.name, e);
        Ok((runtime.name.parse().map_err(invalid)?, runtime.versions))
    };
    runtimes.into_iter().map(parse).collect()
}

/// Returns the state of an agent as far as it is known without a report from its host.
pub fn agent_state(state: &core::State, agent: &core::Agent) -> v1::agent::State {
    let paused = Some(core::PendingReason::MovesPaused);
    match agent.pending {
        None => v1::agent::State::Unknown,
        // Check the reason again, because failover may have been resumed since it was stored.
        it if it == paused && core::scheduler::pending::waits_for(state, agent) == paused => {
            v1::agent::State::Fenced
        }
        Some(_) => v1::agent::State::Pending,
    }
}

/// Returns why no host reports on an agent, in words.
pub fn why_unreported(state: &core::State, agent: &core::Agent) -> String {
    let name = |node| state.nodes().get(&node).map_or_else(String::new, |n| n.name.to_string());
    let lost = matches!(
        agent.evidence,
        core::Evidence::LeaseExpired { .. } | core::Evidence::Asserted { .. }
    );
    match (core::scheduler::pending::waits_for(state, agent), agent.former) {
        (Some(reason), Some((node, _))) if lost => {
            let (why, proof) = (pending(reason, &agent.spec), evidence(&agent.evidence));
            format!("{why}; it was on {}: {proof}", name(node))
        }
        (Some(reason), _) => pending(reason, &agent.spec),
        (None, _) => {
            let node = agent.placement.as_ref().and_then(|p| state.nodes().get(&p.node));
            match node.filter(|node| node.status == core::NodeStatus::Fenced) {
                Some(node) => format!("its node {} is out of reach", node.name),
                None => "its node has not reported yet".into(),
            }
        }
    }
}

/// Returns an agent as an API message, without the observations of its host.
pub fn agent(state: &core::State, agent: &core::Agent) -> v1::Agent {
    let name = |node| state.nodes().get(&node).map_or_else(String::new, |n| n.name.to_string());
    let placement = agent.placement.as_ref().map(|p| v1::Placement {
        node: format!("nodes/{}", p.node),
        node_display_name: name(p.node),
        port_block: Some(port_block(p.block)),
        place_time: Some(timestamp(p.placed)),
        evidence: evidence(&p.evidence),
        evicting: p.evicting,
        is_chosen: p.is_chosen(),
        next_node: p.next.map(|node| format!("nodes/{node}")).unwrap_or_default(),
        next_node_display_name: p.next.map(name).unwrap_or_default(),
    });
    // Generation 0 tells clients that a HOME stays behind, which an inherited HOME does not.
    let former =
        agent.former.filter(|(_, generation)| generation.0 > 0 || agent.inherits.is_none());
    let pending_fields = super::change::pending_fields(state, agent);
    v1::Agent {
        sleep_obstacle: String::new(),
        features: Vec::new(),
        owner_edited_keys: super::hosting::owner_edited_keys(agent),
        replaced_digests: super::hosting::replaced_digests(agent),
        webhooks: None,
        home_replacement: None,
        condition: None,
        name: resource::agent(&agent.id),
        spec: Some(bounds::spec_of(state, agent, agent.wanted())),
        desired_state: desired_state(agent.desired).into(),
        state: agent_state(state, agent).into(),
        state_message: why_unreported(state, agent),
        placement,
        generation: agent.generation.0,
        uid: agent.uid,
        unique_id: agent.unique_id().to_string(),
        home: home(&agent.id),
        deleting: agent.lifecycle == core::Lifecycle::Deleting,
        create_time: Some(timestamp(agent.created)),
        revision: agent.revision.0,
        pid: 0,
        starts: 0,
        running_version: String::new(),
        double_run: String::new(),
        channels: Vec::new(),
        missing_tuning: Vec::new(),
        refused_hosts: Vec::new(),
        model_properties: None,
        own_config_keys: Vec::new(),
        config_notice: String::new(),
        ignored_environment: Vec::new(),
        home_copies: Vec::new(),
        uncopied_answers: None,
        newer_home_node: String::new(),
        waits_for_home: core::scheduler::pending::waits_for_home(agent),
        etag: agent.stated.0.to_string(),
        change_pending: !pending_fields.is_empty(),
        spec_in_force: (*agent.wanted() != agent.spec)
            .then(|| bounds::spec_of(state, agent, &agent.spec)),
        pending_fields,
        has_no_probe: false,
        extra_start_seconds: 0,
        values_hidden: false,
        from_fleet: None,
        load: None,
        former_placement: former.map(|(node, generation)| v1::FormerPlacement {
            node: format!("nodes/{node}"),
            node_display_name: name(node),
            generation: generation.0,
        }),
    }
}

/// Directory that contains the HOMEs of all agents.
pub const HOMES: &str = "/var/lib/fleets";

/// Returns the path of an agent's HOME.
///
/// The absolute path is the same on every node, because OpenClaw stores absolute paths in its
/// state.
pub fn home(id: &fleet_types::AgentId) -> String {
    format!("{HOMES}/{}/{}", id.fleet, id.agent)
}

/// Converts resource limits. A limit that the caller did not set is 0.
pub fn limits(limits: Option<v1::ResourceLimits>) -> ResourceLimits {
    limits.unwrap_or_default().into()
}

/// Parses the size of a port block. Returns 0 if the caller set none.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field, the value and advice.
pub fn parse_ports(field: &str, ports: u32) -> Result<u16, Status> {
    let stated = u16::try_from(ports).ok();
    stated.filter(|n| *n == 0 || n.is_power_of_two() && *n <= PORT_BLOCK_MAX).ok_or_else(|| {
        let why = format!("{ports} is not a power of two up to {PORT_BLOCK_MAX}");
        invalid_field("PORT_BLOCK_SIZE_INVALID", field, &ports.to_string(), why)
    })
}

/// Checks that a priority is within the allowed range.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field, the value and advice.
pub fn check_priority(field: &str, priority: i32) -> Result<(), Status> {
    if PRIORITIES.contains(&priority) {
        return Ok(());
    }
    let why = format!("use {} to {}", PRIORITIES.start(), PRIORITIES.end());
    Err(invalid_field("PRIORITY_INVALID", field, &priority.to_string(), why))
}

/// Parses an agent's spec.
///
/// `block_size` returns the port block size of a runtime, or `None` for an unknown runtime. The
/// function uses this size if the caller set none.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field, the value and advice.
pub fn parse_agent_spec(
    spec: Option<v1::AgentSpec>,
    block_size: impl Fn(&RuntimeName) -> Option<u16>,
) -> Result<core::AgentSpec, Status> {
    let spec = spec.ok_or_else(|| {
        invalid_field("SPEC_MISSING", "agent.spec", "", "give at least a runtime")
    })?;
    let field = "agent.spec.runtime";
    let runtime: RuntimeName =
        spec.runtime.parse().map_err(|e| invalid_field("INVALID_NAME", field, &spec.runtime, e))?;
    let Some(default_ports) = block_size(&runtime) else {
        let why = format!("there is no runtime {runtime}");
        return Err(invalid_field("RUNTIME_UNKNOWN", field, &spec.runtime, why));
    };
    let ports = match parse_ports("agent.spec.ports", spec.ports)? {
        0 => default_ports,
        stated => stated,
    };
    check_words("agent.spec.command", spec.command.iter())?;
    check_variables("agent.spec.environment", &spec.environment)?;
    let limits = limits(spec.limits);
    limits.check().map_err(|e| {
        invalid_field("LIMITS_INVALID", "agent.spec.limits", &e.value.to_string(), e)
    })?;
    let class = parse_class(spec.class).ok_or_else(|| {
        let (field, value) = ("agent.spec.class", spec.class.to_string());
        invalid_field("CLASS_INVALID", field, &value, "use STRICT, STICKY or PINNED")
    })?;
    check_priority("agent.spec.priority", spec.priority)?;
    let wants = core::Wants {
        version: parse_exact_version(&spec.version)?,
        ..placement::parse_wants("agent.spec", &Stated::from(&spec))?
    };
    let secret_environment = parse_secret_environment(&spec)?;
    let public = |field, paths| webhooks::parse_public_paths(field, paths, ports);
    let public_paths = public("agent.spec.public_paths", &spec.public_paths)?;
    let public_sockets = public("agent.spec.public_sockets", &spec.public_sockets)?;
    let hosts = spec.allowed_hosts.as_ref();
    Ok(core::AgentSpec {
        runtime,
        quota: super::usage::parse_agent_quota(&spec)?,
        config: parse_config("agent.spec.config_json", spec.config_json)?,
        command: spec.command,
        environment: spec.environment.into_iter().collect(),
        secret_environment,
        secrets: parse_own_secrets(&spec.secrets)?,
        files: files::digest_of(spec.files.as_ref()).into(),
        shared: core::model::Shared::default(),
        model: models::parse_model(&spec.model)?,
        tokens_per_day: spec.tokens_per_day,
        network: allowed_hosts::parse_network("agent.spec", spec.network, hosts)?,
        allowed_hosts: allowed_hosts::parse("agent.spec", hosts)?,
        idle: placement::parse_idle(spec.idle)?,
        idle_after_seconds: placement::parse_idle_after(spec.idle_after_seconds, spec.idle)?,
        description: super::tasks::parse_description(&spec.description)?,
        setup: spec.setup.map(super::setup::parse).transpose()?,
        build: spec.build.map(super::build::parse).transpose()?,
        bot: spec.bot.map(super::bots::parse).transpose()?.map(Box::new),
        public_paths,
        public_sockets,
        host_names: webhooks::parse_host_names(&spec.host_names, ports)?,
        stored_paths: webhooks::parse_stored_paths(&spec.stored_paths)?,
        limit_senders: spec.limit_senders,
        open_ports: super::open_ports::parse(&spec.open_ports)?,
        ports,
        labels: parse_labels("agent.spec.labels", spec.labels)?,
        limits,
        class,
        priority: spec.priority,
        wants,
    })
}

/// Checks the number, the names and the values of environment variables.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the variable's name. The value stays out, because it may be
/// secret.
pub fn check_variables(field: &str, variables: &BTreeMap<String, String>) -> Result<(), Status> {
    let is_refused = |letter: char| letter == '=' || steers_terminal(letter);
    for (name, value) in variables {
        let why = if name.is_empty() || name.len() > 128 || name.contains(is_refused) {
            let name: String = name.chars().take(128).collect();
            format!(
                "{name:?} is no name of a variable: use 1 to 128 bytes, without '=' and without \
                 control characters"
            )
        } else if value.len() > COMMAND_WORD_BYTES_MAX {
            format!(
                "{name} has {} bytes, and at most {COMMAND_WORD_BYTES_MAX} are possible: put long texts into `files`",
                value.len()
            )
        } else if value.contains('\0') {
            format!("{name} holds a NUL, which no variable can hold")
        } else {
            continue;
        };
        return Err(invalid_field("ENVIRONMENT_INVALID", field, name, why));
    }
    check_words(field, variables.values())
}

/// Reads the names of the secrets that only this agent gets, and sorts them.
fn parse_own_secrets(names: &[String]) -> Result<Box<[SecretName]>, Status> {
    let field = "agent.spec.secrets";
    let parse =
        |name: &String| name.parse().map_err(|e| invalid_field("INVALID_NAME", field, name, e));
    let mut parsed = names.iter().map(parse).collect::<Result<Vec<SecretName>, Status>>()?;
    parsed.sort();
    parsed.dedup();
    if parsed.len() > FLEET_SECRETS_MAX {
        let why = format!("an agent names at most {FLEET_SECRETS_MAX} secrets");
        return Err(invalid_field("LIMIT_REACHED", field, &parsed.len().to_string(), why));
    }
    Ok(parsed.into())
}

/// Reads the environment variables that get the values of secrets.
fn parse_secret_environment(spec: &v1::AgentSpec) -> Result<Box<[(String, SecretName)]>, Status> {
    let field = "agent.spec.secret_environment";
    check_variables(field, &spec.secret_environment)?;
    let parse = |(variable, name): (&String, &String)| {
        if spec.environment.contains_key(variable) {
            let why = "is in `environment`, too: leave it out there";
            return Err(invalid_field("ENVIRONMENT_INVALID", field, variable, why));
        }
        let name = name.parse().map_err(|e| invalid_field("INVALID_NAME", field, name, e))?;
        Ok((variable.clone(), name))
    };
    spec.secret_environment.iter().map(parse).collect()
}

pub(super) fn check_words<'a>(
    field: &str,
    words: impl ExactSizeIterator<Item = &'a String>,
) -> Result<(), Status> {
    if words.len() > COMMAND_WORDS_MAX {
        let why = format!("more than {COMMAND_WORDS_MAX} entries");
        return Err(invalid_field("LIMIT_REACHED", field, &words.len().to_string(), why));
    }
    for word in words {
        if word.len() > COMMAND_WORD_BYTES_MAX || word.contains('\0') {
            let why =
                format!("an entry is longer than {COMMAND_WORD_BYTES_MAX} bytes or holds a NUL");
            return Err(invalid_field("COMMAND_INVALID", field, word, why));
        }
    }
    Ok(())
}

/// Parses an agent's or a fleet's configuration, which is empty or a JSON object.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the position of the error in the JSON text.
pub fn parse_config(field: &str, text: String) -> Result<String, Status> {
    if text.len() > CONFIG_BYTES_MAX {
        let why = format!("{} bytes; at most {CONFIG_BYTES_MAX} are possible", text.len());
        return Err(invalid_field("LIMIT_REACHED", field, "", why));
    }
    if text.is_empty() {
        return Ok(text);
    }
    match config_text::check(&text) {
        Ok(()) => Ok(text),
        Err(why) => Err(invalid_field("CONFIG_INVALID", field, &text, why)),
    }
}

#[cfg(test)]
mod tests;
