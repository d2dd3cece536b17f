//! Conversions of records to and from their stored form.

use std::{collections::BTreeMap, sync::Arc};

use fleet_core as core;
use fleet_types::{
    AgentId, Epoch, Generation, NodeId, PortRange, Resources, Revision, RuntimeName, SecretName,
    Timestamp,
};
use prost::Message;

use super::old_settings;
use super::*;
use crate::storage as wire;

pub(super) fn put_move_policy(policy: core::MovePolicy) -> wire::MovePolicy {
    let lost_percent_max = policy.lost_percent_max.into();
    wire::MovePolicy {
        rule: put_rule(policy.rule),
        lost_percent_max,
        is_healing_off: !policy.heals,
        retries_parked: policy.retries_parked,
    }
}

pub(super) fn get_move_policy(policy: wire::MovePolicy) -> Result<core::MovePolicy> {
    let lost_percent_max = u8::try_from(policy.lost_percent_max);
    let lost_percent_max = lost_percent_max.map_err(|_| Malformed::Field("share of nodes"))?;
    Ok(core::MovePolicy {
        rule: get_rule(policy.rule)?,
        lost_percent_max,
        heals: !policy.is_healing_off,
        retries_parked: policy.retries_parked,
    })
}

pub(super) fn put_placement_policy(policy: &core::PlacementPolicy) -> wire::PlacementPolicy {
    wire::PlacementPolicy {
        memory_percent: policy.memory_percent.into(),
        cpu_percent: policy.cpu_percent.into(),
        rebalance: policy.rebalance,
        moves_max: policy.moves_max.into(),
        voters: policy.voters.into(),
        voters_spread_by: policy.voters_spread_by.clone().unwrap_or_default(),
    }
}

pub(super) fn get_placement_policy(p: wire::PlacementPolicy) -> Result<core::PlacementPolicy> {
    let narrow = |value| port("placement policy", value);
    Ok(core::PlacementPolicy {
        memory_percent: narrow(p.memory_percent)?,
        cpu_percent: narrow(p.cpu_percent)?,
        rebalance: p.rebalance,
        moves_max: narrow(p.moves_max)?,
        voters: u8::try_from(p.voters).map_err(|_| Malformed::Field("voters"))?,
        voters_spread_by: Some(p.voters_spread_by).filter(|key| !key.is_empty()),
    })
}

fn put_resources(r: Resources) -> Option<wire::Resources> {
    let Resources { memory_bytes, cpu_millis, resting_memory_bytes } = r;
    (r != Resources::default()).then_some(wire::Resources {
        memory_bytes,
        cpu_millis,
        resting_memory_bytes,
    })
}

fn get_resources(r: Option<wire::Resources>) -> Resources {
    let wire::Resources { memory_bytes, cpu_millis, resting_memory_bytes } = r.unwrap_or_default();
    Resources { memory_bytes, cpu_millis, resting_memory_bytes }
}

pub(super) fn put_drain(drain: core::Drain) -> wire::Drain {
    let deadline_ms = drain.deadline.map_or(0, |at| at.0);
    wire::Drain { moves_max: drain.moves_max, deadline_ms }
}

pub(super) fn get_drain(drain: wire::Drain) -> core::Drain {
    let deadline = (drain.deadline_ms != 0).then_some(Timestamp(drain.deadline_ms));
    core::Drain { moves_max: drain.moves_max, deadline }
}

/// Encodes placement wishes, or returns `None` if there are none.
///
/// Records without wishes thus keep the bytes that earlier releases wrote.
pub(super) fn put_wants(w: &core::Wants) -> Option<wire::Wants> {
    (*w != core::Wants::default()).then(|| wire::Wants {
        requests: put_resources(w.requests),
        node_labels: pairs(&w.node_labels),
        runtime_version: w.runtime_version.as_ref().map(ToString::to_string).unwrap_or_default(),
        apart: w.distinct_nodes,
        spread_by: w.spread_by.clone().unwrap_or_default(),
        home_mode: w.home.mode.map_or(0, put_home_mode),
        home_age_max_s: w.home.age_max_s,
        version: w.version.as_ref().map(ToString::to_string).unwrap_or_default(),
    })
}

pub(super) fn get_wants(w: Option<wire::Wants>) -> Result<core::Wants> {
    let w = w.unwrap_or_default();
    let oldest = Some(w.runtime_version).filter(|text| !text.is_empty());
    let version = Some(w.version).filter(|text| !text.is_empty());
    Ok(core::Wants {
        requests: get_resources(w.requests),
        node_labels: labels(w.node_labels)?,
        runtime_version: oldest.map(|text| parse("version", &text)).transpose()?,
        version: version.map(|text| parse("version", &text)).transpose()?,
        distinct_nodes: w.apart,
        spread_by: Some(w.spread_by).filter(|key| !key.is_empty()),
        home: core::HomePolicy {
            mode: if w.home_mode == 0 { None } else { Some(get_home_mode(w.home_mode)?) },
            age_max_s: w.home_age_max_s,
        },
    })
}

pub(super) fn put_address(a: &core::NodeAddress) -> wire::NodeAddress {
    wire::NodeAddress { api: a.api.clone(), peer: a.peer.clone(), lease: a.lease.clone() }
}

pub(super) fn get_address(a: Option<wire::NodeAddress>) -> Result<core::NodeAddress> {
    let a = need("address", a)?;
    Ok(core::NodeAddress { api: a.api, peer: a.peer, lease: a.lease })
}

pub(super) fn put_versions<'a>(
    versions: impl IntoIterator<Item = (&'a RuntimeName, &'a Vec<String>)>,
) -> Vec<wire::RuntimeVersions> {
    let put = |(runtime, versions): (&RuntimeName, &Vec<String>)| wire::RuntimeVersions {
        runtime: runtime.to_string(),
        versions: versions.clone(),
    };
    versions.into_iter().map(put).collect()
}

pub(super) fn get_versions(
    versions: Vec<wire::RuntimeVersions>,
) -> Result<BTreeMap<RuntimeName, Vec<String>>> {
    let versions = versions.into_iter();
    versions.map(|it| Ok((parse("runtime", &it.runtime)?, it.versions))).collect()
}

pub(super) fn put_report(r: &core::NodeReport) -> wire::NodeReport {
    wire::NodeReport {
        port_first: r.port_range.first().into(),
        port_last: r.port_range.last().into(),
        runtimes: r.runtimes.iter().map(|(k, v)| (k.to_string(), v.clone())).collect(),
        labels: pairs(&r.labels),
        version: r.version.clone(),
        rules: r.rules,
        boot: r.boot.clone(),
        degraded: r.degraded.clone(),
        unfit: r.unfit.clone(),
        capacity: put_resources(r.capacity),
        disk_bytes: r.disk_bytes,
        swap_bytes: r.swap_bytes,
        older_versions: put_versions(&r.older_versions),
    }
}

pub(super) fn get_report(r: wire::NodeReport) -> Result<core::NodeReport> {
    let (first, last) = (port("port", r.port_first)?, port("port", r.port_last)?);
    let runtimes = r.runtimes.into_iter();
    Ok(core::NodeReport {
        port_range: PortRange::new(first, last).map_err(|_| Malformed::Field("port range"))?,
        runtimes: runtimes.map(|(k, v)| Ok((parse("runtime", &k)?, v))).collect::<Result<_>>()?,
        older_versions: get_versions(r.older_versions)?,
        capacity: get_resources(r.capacity),
        disk_bytes: r.disk_bytes,
        swap_bytes: r.swap_bytes,
        labels: labels(r.labels)?,
        version: r.version,
        rules: r.rules,
        boot: r.boot,
        degraded: r.degraded,
        unfit: r.unfit,
    })
}

pub(super) fn put_evidence(e: &core::Evidence) -> wire::Evidence {
    use wire::evidence::Kind;
    let kind = match e {
        core::Evidence::First => Kind::First(true),
        core::Evidence::LeaseExpired { waited_ms } => Kind::LeaseExpiredMs(*waited_ms),
        core::Evidence::ConfirmedEmpty => Kind::ConfirmedEmpty(true),
        core::Evidence::Asserted { by } => Kind::AssertedBy(by.clone()),
    };
    wire::Evidence { kind: Some(kind) }
}

pub(super) fn get_evidence(e: Option<wire::Evidence>) -> Result<core::Evidence> {
    use wire::evidence::Kind;
    Ok(match need("evidence", e.and_then(|e| e.kind))? {
        Kind::First(_) => core::Evidence::First,
        Kind::LeaseExpiredMs(waited_ms) => core::Evidence::LeaseExpired { waited_ms },
        Kind::ConfirmedEmpty(_) => core::Evidence::ConfirmedEmpty,
        Kind::Asserted(_) => core::Evidence::Asserted { by: String::new() },
        Kind::AssertedBy(by) => core::Evidence::Asserted { by },
    })
}

pub(super) fn put_spec(s: &core::AgentSpec) -> wire::AgentSpec {
    wire::AgentSpec {
        runtime: s.runtime.to_string(),
        config: s.config.clone(),
        command: s.command.clone(),
        environment: s.environment.iter().cloned().collect(),
        ports: s.ports.into(),
        labels: pairs(&s.labels),
        limits: Some(bounds::put_limits(s.limits)),
        class: put_class(s.class),
        priority: s.priority,
        node_labels: BTreeMap::new(),
        wants: put_wants(&s.wants),
        secret_environment: secret_variables(&s.secret_environment),
        secrets: s.secrets.iter().map(ToString::to_string).collect(),
        files: s.files.clone(),
        shared: bundles::put_shared(&s.shared),
        model: s.model.clone(),
        tokens_per_day: s.tokens_per_day,
        quota: super::usage::put_quota(s.quota),
        network: put_network(s.network),
        allowed_hosts: s.allowed_hosts.as_ref().map(bounds::put_hosts),
        idle: s.idle.map_or(0, put_idle),
        idle_after_seconds: s.idle_after_seconds,
        description: s.description.clone(),
        setup: s.setup.as_deref().map(crate::convert::setup::put),
        build: s.build.as_deref().map(crate::convert::build::put),
        bot: s.bot.as_deref().map(super::bots::put_bot),
        stored_paths: s.stored_paths.to_vec(),
        limit_senders: s.limit_senders,
        open_ports: s.open_ports.iter().copied().map(u32::from).collect(),
        public_paths: crate::convert::webhooks::ports_by_path(&s.public_paths),
        public_sockets: crate::convert::webhooks::ports_by_path(&s.public_sockets),
        host_names: crate::convert::webhooks::ports_by_path(&s.host_names),
    }
}

fn secret_variables(by_variable: &[(String, SecretName)]) -> BTreeMap<String, String> {
    by_variable.iter().map(|(variable, name)| (variable.clone(), name.to_string())).collect()
}

pub(super) fn get_spec(s: Option<wire::AgentSpec>) -> Result<core::AgentSpec> {
    let s = need("spec", s)?;
    let mut wants = get_wants(s.wants)?;
    if !s.node_labels.is_empty() {
        wants.node_labels = labels(s.node_labels)?;
    }
    let secret = |(variable, name): (String, String)| Ok((variable, parse("secret", &name)?));
    let public = |(path, number): (String, u32)| Ok((path, port("public path", number)?));
    Ok(core::AgentSpec {
        runtime: parse("runtime", &s.runtime)?,
        config: s.config,
        command: s.command,
        environment: s.environment.into_iter().collect(),
        secret_environment: s.secret_environment.into_iter().map(secret).collect::<Result<_>>()?,
        secrets: secret_names(&s.secrets)?.into(),
        files: s.files,
        shared: bundles::get_shared(s.shared),
        model: s.model,
        tokens_per_day: s.tokens_per_day,
        quota: super::usage::get_quota(s.quota),
        network: get_network(s.network)?,
        allowed_hosts: bounds::get_hosts(s.allowed_hosts)?,
        idle: (s.idle > 0).then(|| get_idle(s.idle)).transpose()?,
        idle_after_seconds: s.idle_after_seconds,
        description: s.description,
        setup: s.setup.map(crate::convert::setup::get).map(Box::new),
        build: s.build.map(crate::convert::build::get),
        bot: s.bot.map(super::bots::get_bot).transpose()?.map(Box::new),
        stored_paths: s.stored_paths.into(),
        limit_senders: s.limit_senders,
        open_ports: s.open_ports.iter().map(|it| port("open port", *it)).collect::<Result<_>>()?,
        public_paths: s.public_paths.into_iter().map(public).collect::<Result<_>>()?,
        public_sockets: s.public_sockets.into_iter().map(public).collect::<Result<_>>()?,
        host_names: s.host_names.into_iter().map(public).collect::<Result<_>>()?,
        ports: port("block size", s.ports)?,
        labels: labels(s.labels)?,
        limits: bounds::get_limits(s.limits),
        class: get_class(s.class)?,
        priority: s.priority,
        wants,
    })
}

pub(super) fn some_spec(spec: Option<wire::AgentSpec>) -> Result<Option<Arc<core::AgentSpec>>> {
    spec.map(|spec| Ok(Arc::new(get_spec(Some(spec))?))).transpose()
}

pub(super) fn put_definition(d: &core::FleetDefinition) -> wire::FleetDefinition {
    wire::FleetDefinition {
        config_revision: d.config_revision.0,
        labels: pairs(&d.labels),
        wants: put_wants(&d.wants),
        ports: d.ports.into(),
        priority: d.priority,
        secrets: d.secrets.iter().map(ToString::to_string).collect(),
        shared: bundles::put_shared(&d.shared),
        models: models::put_models(&d.models),
    }
}

pub(super) fn get_definition(d: wire::FleetDefinition) -> Result<core::FleetDefinition> {
    Ok(core::FleetDefinition {
        config_revision: Revision(d.config_revision),
        labels: labels(d.labels)?,
        wants: get_wants(d.wants)?,
        ports: port("block size", d.ports)?,
        priority: d.priority,
        secrets: secret_names(&d.secrets)?,
        shared: bundles::get_shared(d.shared),
        models: models::get_models(d.models)?,
    })
}

fn put_change(c: &core::Change) -> wire::ChangeRecord {
    wire::ChangeRecord {
        since: c.since.0,
        begun_ms: c.begun.0,
        at_once: c.at_once.into(),
        state: put_change_state(c.state),
        why: c.why.clone(),
        before: Some(put_definition(&c.before)),
    }
}

fn get_change(c: wire::ChangeRecord) -> Result<Box<core::Change>> {
    Ok(Box::new(core::Change {
        since: Revision(c.since),
        begun: Timestamp(c.begun_ms),
        at_once: port("agents at once", c.at_once)?,
        state: get_change_state(c.state)?,
        why: c.why,
        before: get_definition(need("definition", c.before)?)?,
    }))
}

fn put_node(n: &core::Node) -> wire::NodeRecord {
    wire::NodeRecord {
        id: n.id.0,
        name: n.name.to_string(),
        address: Some(put_address(&n.address)),
        role: put_role(n.role),
        storage: n.storage.clone(),
        token: n.token.as_ref().map(ToString::to_string).unwrap_or_default(),
        status: put_status(n.status),
        schedulable: put_schedulable(n.schedulable),
        epoch: n.epoch.0,
        report: n.report.as_ref().map(put_report),
        hold: n.hold.map(|hold| wire::Hold {
            lease_ms: hold.lease_ms,
            since: hold.since.0,
            ending: hold.ending,
        }),
        drain: n.drain.map(put_drain),
        may_vote: n.may_vote,
        is_shut_down: n.is_shut_down,
        is_revoked: n.is_revoked,
        health: health::put(&n.health),
        joined_ms: n.joined.0,
        revision: n.revision.0,
    }
}

fn get_node(n: wire::NodeRecord) -> Result<core::Node> {
    Ok(core::Node {
        id: NodeId(n.id),
        name: parse("node name", &n.name)?,
        address: get_address(n.address)?,
        role: get_role(n.role)?,
        storage: n.storage,
        token: if n.token.is_empty() { None } else { Some(parse("token id", &n.token)?) },
        status: get_status(n.status)?,
        schedulable: get_schedulable(n.schedulable)?,
        epoch: Epoch(n.epoch),
        report: n.report.map(get_report).transpose()?,
        hold: n.hold.map(|hold| core::Hold {
            lease_ms: hold.lease_ms,
            since: Revision(hold.since),
            ending: hold.ending,
        }),
        drain: n.drain.map(get_drain),
        may_vote: n.may_vote,
        is_shut_down: n.is_shut_down,
        is_revoked: n.is_revoked,
        health: health::get(n.health)?,
        joined: Timestamp(n.joined_ms),
        revision: Revision(n.revision),
    })
}

fn put_agent(a: &core::Agent) -> wire::AgentRecord {
    wire::AgentRecord {
        fleet: a.id.fleet.to_string(),
        agent: a.id.agent.to_string(),
        spec: Some(put_spec(&a.spec)),
        desired: put_desired(a.desired),
        lifecycle: put_lifecycle(a.lifecycle),
        restarts: a.restarts,
        uid: a.uid,
        generation: a.generation.0,
        placement: a.placement.as_ref().map(|p| wire::PlacementRecord {
            node: p.node.0,
            port_base: p.block.base.into(),
            port_size: p.block.size.into(),
            evicting: p.evicting,
            evidence: Some(put_evidence(&p.evidence)),
            placed_ms: p.placed.0,
            next: p.next.map_or(0, |node| node.0),
            taken_by: p.taken_by.as_deref().unwrap_or_default().into(),
            parked_revision: p.parked.as_ref().map_or(0, |parked| parked.0.0),
            parked_epoch: p.parked.as_ref().map_or(0, |parked| parked.1.0),
            restarted_ms: p.restarted.0,
            expects_home: p.expects_home,
            home_number: super::writes::put_number(p.home_number),
            chosen: p.chosen.map(|node| node.0),
            home_node: p.home.map_or(0, |node| node.0),
            home_lost_ms: p.home_lost.0,
            is_trial_over: p.is_trial_over,
            finish_by_ms: p.finish_by.0,
        }),
        pending: a.pending.map_or(0, put_pending),
        evidence: Some(put_evidence(&a.evidence)),
        created_ms: a.created.0,
        revision: a.revision.0,
        troubles: a.troubles.as_deref().map(super::troubles::put),
        writes: a.writes.as_deref().map(super::writes::put),
        streak: a.streak.as_deref().map(super::tasks::put_streak),
        former: a.former.map(|(node, generation)| wire::FormerPlacement {
            node: node.0,
            generation: generation.0,
        }),
        stated: a.stated.0,
        asked: a.asked.as_deref().map(put_spec).map(Box::new),
        before: a.before.as_deref().map(put_spec).map(Box::new),
        edits: a.edits.as_deref().map(rollouts::put_edits),
        base: a.base.0,
        base_before: a.base_before.0,
        upgraded_ms: a.upgraded.0,
        rolled: a.rolled.0,
        left_ms: a.left.0,
        takes_any_home: a.takes_any_home,
        replacement: a.replacement.as_deref().map(super::replacements::put),
        inherits: a.inherits.map(homes::put_predecessor),
    }
}

fn get_agent(a: wire::AgentRecord) -> Result<core::Agent> {
    let placement = |p: wire::PlacementRecord| -> Result<core::Placement> {
        Ok(core::Placement {
            node: NodeId(p.node),
            block: block(p.port_base, p.port_size)?,
            evicting: p.evicting,
            next: some_node(p.next),
            taken_by: Some(p.taken_by).filter(|by| !by.is_empty()).map(Into::into),
            parked: (p.parked_revision > 0)
                .then(|| Box::new((Revision(p.parked_revision), Epoch(p.parked_epoch)))),
            restarted: Timestamp(p.restarted_ms),
            evidence: get_evidence(p.evidence)?,
            placed: Timestamp(p.placed_ms),
            home: some_node(p.home_node),
            expects_home: p.expects_home,
            home_number: super::writes::get_number(p.home_number),
            chosen: p.chosen.map(NodeId),
            home_lost: Timestamp(p.home_lost_ms),
            is_trial_over: p.is_trial_over,
            finish_by: Timestamp(p.finish_by_ms),
        })
    };
    Ok(core::Agent {
        id: AgentId { fleet: parse("fleet", &a.fleet)?, agent: parse("agent", &a.agent)? },
        spec: Arc::new(get_spec(a.spec)?),
        desired: get_desired(a.desired)?,
        lifecycle: get_lifecycle(a.lifecycle)?,
        restarts: a.restarts,
        uid: a.uid,
        generation: Generation(a.generation),
        placement: a.placement.map(placement).transpose()?,
        pending: if a.pending == 0 { None } else { Some(get_pending(a.pending)?) },
        evidence: get_evidence(a.evidence)?,
        troubles: a.troubles.map(super::troubles::get).transpose()?.map(Box::new),
        writes: a.writes.map(super::writes::get).map(Box::new),
        streak: a.streak.map(super::tasks::get_streak).transpose()?.map(Box::new),
        former: a.former.map(|former| (NodeId(former.node), Generation(former.generation))),
        stated: Revision(a.stated),
        asked: some_spec(a.asked.map(|spec| *spec))?,
        before: some_spec(a.before.map(|spec| *spec))?,
        edits: a.edits.map(rollouts::get_edits).transpose()?,
        base: Revision(a.base),
        base_before: Revision(a.base_before),
        upgraded: Timestamp(a.upgraded_ms),
        rolled: Revision(a.rolled),
        left: Timestamp(a.left_ms),
        takes_any_home: a.takes_any_home,
        replacement: a.replacement.map(super::replacements::get).transpose()?,
        inherits: a.inherits.map(homes::get_predecessor),
        created: Timestamp(a.created_ms),
        revision: Revision(a.revision),
    })
}

fn put_quarantine(q: &core::Quarantine) -> wire::QuarantineRecord {
    wire::QuarantineRecord {
        node: q.node.0,
        port_base: q.block.base.into(),
        port_size: q.block.size.into(),
        foreign: match &q.cause {
            core::QuarantineCause::Freed => String::new(),
            core::QuarantineCause::Foreign(by) => by.clone(),
        },
        since_ms: q.since.0,
        revision: q.revision.0,
    }
}

fn get_quarantine(q: wire::QuarantineRecord) -> Result<core::Quarantine> {
    let foreign = Some(q.foreign).filter(|by| !by.is_empty());
    Ok(core::Quarantine {
        node: NodeId(q.node),
        block: block(q.port_base, q.port_size)?,
        cause: foreign.map_or(core::QuarantineCause::Freed, core::QuarantineCause::Foreign),
        since: Timestamp(q.since_ms),
        revision: Revision(q.revision),
    })
}

fn put_home(home: &core::Home) -> wire::HomeRecord {
    wire::HomeRecord {
        fleet: home.agent.fleet.to_string(),
        agent: home.agent.agent.to_string(),
        node: home.node.0,
        left_ms: home.left.0,
        last: (home.last.uid != 0).then(|| homes::put_predecessor(home.last)),
        revision: home.revision.0,
    }
}

fn get_home(home: &wire::HomeRecord) -> Result<core::Home> {
    let (fleet, agent) = (parse("fleet", &home.fleet)?, parse("agent", &home.agent)?);
    let agent = AgentId { fleet, agent };
    let left = Timestamp(home.left_ms);
    let last = home.last.map(homes::get_predecessor).unwrap_or_default();
    Ok(core::Home { agent, node: NodeId(home.node), left, last, revision: Revision(home.revision) })
}

fn put_token(t: &core::JoinToken) -> wire::TokenRecord {
    wire::TokenRecord {
        id: t.id.to_string(),
        secret_sha256: t.secret_sha256.to_vec(),
        role: put_role(t.role),
        expires_ms: t.expires.0,
        uses_left: t.uses_left,
        created_ms: t.created.0,
        revision: t.revision.0,
    }
}

fn put_secret(secret: &core::Secret) -> wire::SecretRecord {
    wire::SecretRecord {
        fleet: secret.fleet.to_string(),
        name: secret.name.to_string(),
        version: secret.version,
        salt: secret.salt.clone(),
        sealed: secret.sealed.clone(),
        set_ms: secret.set.0,
        revision: secret.revision.0,
        earlier: secret.earlier.iter().map(put_secret_value).collect(),
    }
}

fn put_secret_value(value: &core::SecretValue) -> wire::SecretValue {
    let (salt, sealed) = (value.salt.clone(), value.sealed.clone());
    wire::SecretValue { version: value.version, salt, sealed, revision: value.revision.0 }
}

fn get_secret_value(value: wire::SecretValue) -> core::SecretValue {
    let wire::SecretValue { version, salt, sealed, revision } = value;
    core::SecretValue { version, salt, sealed, revision: Revision(revision) }
}

fn get_secret(secret: wire::SecretRecord) -> Result<core::Secret> {
    Ok(core::Secret {
        fleet: parse("fleet", &secret.fleet)?,
        name: parse("secret", &secret.name)?,
        version: secret.version,
        salt: secret.salt,
        sealed: secret.sealed,
        set: Timestamp(secret.set_ms),
        revision: Revision(secret.revision),
        earlier: secret.earlier.into_iter().map(get_secret_value).collect(),
    })
}

/// Encodes the record that has this key in a state; none if there is no such record.
///
/// The most frequent kinds need no copy of the record.
pub fn encode_record_in(state: &core::State, key: &core::Key) -> Option<Vec<u8>> {
    use wire::record::Kind;
    let kind: Kind = match key {
        core::Key::Agent(id) => Kind::Agent(put_agent(state.agent(id)?)),
        core::Key::Event(serial) => Kind::Event(events::put_event(state.events().get(serial)?)),
        core::Key::Audit(serial) => {
            Kind::Audit(access::put_entry(state.audit_entries().get(serial)?))
        }
        _ => return state.record(key).as_ref().map(encode_record),
    };
    Some(wire::Record { kind: Some(kind) }.encode_to_vec())
}

/// Encodes a record for storage.
#[expect(clippy::too_many_lines, reason = "one arm a kind of record")]
pub fn encode_record(record: &core::Record) -> Vec<u8> {
    use wire::record::Kind;
    let kind = match record {
        core::Record::Cluster(c) => Kind::Cluster(wire::ClusterRecord {
            id: c.id.to_string(),
            profile: c.profile.to_string(),
            next_uid: c.next_uid,
            created_ms: c.created.0,
            revision: c.revision.0,
            moves: Some(put_move_policy(c.moves)),
            placement: Some(put_placement_policy(&c.placement)),
            backed_up_ms: c.backed_up.0,
            separates_fleets: c.separates_fleets,
            compatibility: old_settings::put(c.compatibility),
            certificates_ended_ms: c.certificates_ended.map_or(0, |at| at.0),
            recovery: c.recovery.number,
            awaited_nodes: c.recovery.awaited.iter().map(|node| node.0).collect(),
            lapsed_nodes: c.recovery.lapsed.iter().map(|node| node.0).collect(),
        }),
        core::Record::Node(n) => Kind::Node(put_node(n)),
        core::Record::Fleet(f) => Kind::Fleet(wire::FleetRecord {
            name: f.name.to_string(),
            config: f.config.clone(),
            labels: pairs(&f.labels),
            wants: put_wants(&f.wants),
            ports: f.ports.into(),
            priority: f.priority,
            config_revision: f.config_revision.0,
            old_configs: f
                .old_configs
                .iter()
                .map(|(revision, config)| wire::OldConfig {
                    revision: revision.0,
                    config: config.clone(),
                    secrets: f
                        .old_secrets
                        .get(revision)
                        .into_iter()
                        .flatten()
                        .map(ToString::to_string)
                        .collect(),
                    has_secrets: f.old_secrets.contains_key(revision),
                })
                .collect(),
            change: f.change.as_deref().map(put_change),
            rollouts: f.rollouts.as_deref().map(rollouts::put_rollouts),
            secrets: f.secrets.iter().map(ToString::to_string).collect(),
            shared: bundles::put_shared(&f.shared),
            models: models::put_models(&f.models),
            created_ms: f.created.0,
            born: f.born.0,
            revision: f.revision.0,
        }),
        core::Record::Agent(a) => Kind::Agent(put_agent(a)),
        core::Record::Token(t) => Kind::Token(put_token(t)),
        core::Record::Request(r) => Kind::Request(wire::RequestRecord {
            id: r.id.to_string(),
            fingerprint: r.fingerprint,
            serial: r.serial,
            revision: r.revision.0,
            at_ms: r.at.0,
        }),
        core::Record::Quarantine(q) => Kind::Quarantine(put_quarantine(q)),
        core::Record::Event(e) => Kind::Event(events::put_event(e)),
        core::Record::Purge(purge) => Kind::Purge(homes::put_purge(purge)),
        core::Record::Bundle(bundle) => Kind::Bundle(bundles::put_bundle(bundle)),
        core::Record::Backups(it) => Kind::Backups(backups::put_backups(it)),
        core::Record::Site(it) => Kind::Site(site::put_value(it)),
        core::Record::Notifier(it) => Kind::Notifier(notifiers::put_notifier(it)),
        core::Record::Task(it) => Kind::Task(super::tasks::put_task(it)),
        core::Record::TaskText(it) => Kind::TaskText(super::tasks::put_text(it)),
        core::Record::Schedule(it) => Kind::Schedule(super::tasks::put_schedule(it)),
        core::Record::Webhook(it) => Kind::Webhook(super::webhooks::put_webhook(it)),
        core::Record::Tenancy(it) => Kind::Tenancy(bounds::put_tenancy(it)),
        core::Record::WebhookCounts(agent, it) => {
            Kind::WebhookCounts(super::webhooks::put_counts(agent, it))
        }
        core::Record::Grant(grant) => Kind::Grant(access::put_grant(grant)),
        core::Record::Audit(entry) => Kind::Audit(access::put_entry(entry)),
        core::Record::Usage(usage) => Kind::Usage(super::usage::put_usage(usage)),
        core::Record::MonthlyUsage(usage) => Kind::MonthlyUsage(super::usage::put_usage(usage)),
        core::Record::Home(home) => Kind::Home(put_home(home)),
        core::Record::Secret(secret) => Kind::Secret(put_secret(secret)),
    };
    wire::Record { kind: Some(kind) }.encode_to_vec()
}

/// Decodes a stored record.
///
/// # Errors
/// Returns an error if the bytes are not a record.
#[expect(clippy::too_many_lines, reason = "one arm a kind of record")]
pub fn decode_record(bytes: &[u8]) -> Result<core::Record> {
    use wire::record::Kind;
    Ok(match need("record", wire::Record::decode(bytes)?.kind)? {
        Kind::Cluster(c) => core::Record::Cluster(core::Cluster {
            id: parse("cluster id", &c.id)?,
            profile: parse("profile", &c.profile)?,
            next_uid: c.next_uid,
            moves: c.moves.map(get_move_policy).transpose()?.unwrap_or_default(),
            placement: c.placement.map(get_placement_policy).transpose()?.unwrap_or_default(),
            created: Timestamp(c.created_ms),
            backed_up: Timestamp(c.backed_up_ms),
            separates_fleets: c.separates_fleets,
            compatibility: old_settings::get(c.compatibility.unwrap_or_default()),
            certificates_ended: Some(Timestamp(c.certificates_ended_ms)).filter(|at| at.0 > 0),
            recovery: core::Recovery {
                number: c.recovery,
                awaited: c.awaited_nodes.into_iter().map(NodeId).collect(),
                lapsed: c.lapsed_nodes.into_iter().map(NodeId).collect(),
            },
            revision: Revision(c.revision),
        }),
        Kind::Node(n) => core::Record::Node(Box::new(get_node(n)?)),
        Kind::Fleet(f) => core::Record::Fleet(Box::new(core::Fleet {
            name: parse("fleet", &f.name)?,
            config: f.config,
            labels: labels(f.labels)?,
            wants: get_wants(f.wants)?,
            ports: port("ports", f.ports)?,
            priority: f.priority,
            config_revision: Revision(f.config_revision),
            old_secrets: f
                .old_configs
                .iter()
                .filter(|old| old.has_secrets)
                .map(|old| Ok((Revision(old.revision), secret_names(&old.secrets)?)))
                .collect::<Result<_>>()?,
            old_configs: f
                .old_configs
                .into_iter()
                .map(|old| (Revision(old.revision), old.config))
                .collect(),
            change: f.change.map(get_change).transpose()?,
            rollouts: f.rollouts.map(rollouts::get_rollouts).transpose()?,
            secrets: secret_names(&f.secrets)?,
            shared: bundles::get_shared(f.shared),
            models: models::get_models(f.models)?,
            created: Timestamp(f.created_ms),
            born: Revision(f.born),
            revision: Revision(f.revision),
        })),
        Kind::Agent(a) => core::Record::Agent(Box::new(get_agent(a)?)),
        Kind::Token(token) => core::Record::Token(get_token(&token)?),
        Kind::Request(r) => core::Record::Request(core::RequestRecord {
            id: parse("request id", &r.id)?,
            fingerprint: r.fingerprint,
            serial: r.serial,
            revision: Revision(r.revision),
            at: Timestamp(r.at_ms),
        }),
        Kind::Quarantine(q) => core::Record::Quarantine(get_quarantine(q)?),
        Kind::Event(e) => core::Record::Event(Box::new(events::get_event(e)?)),
        Kind::Purge(purge) => core::Record::Purge(homes::get_purge(purge)?),
        Kind::Bundle(bundle) => core::Record::Bundle(bundles::get_bundle(bundle)?),
        Kind::Backups(it) => core::Record::Backups(Box::new(backups::get_backups(it)?)),
        Kind::Task(it) => core::Record::Task(super::tasks::get_task(it)?.into()),
        Kind::TaskText(it) => core::Record::TaskText(super::tasks::get_text(it)?),
        Kind::Schedule(it) => core::Record::Schedule(super::tasks::get_schedule(it)?.into()),
        Kind::Webhook(it) => core::Record::Webhook(super::webhooks::get_webhook(it)?),
        Kind::Tenancy(it) => core::Record::Tenancy(Box::new(bounds::get_tenancy(it)?)),
        Kind::WebhookCounts(it) => super::webhooks::get_counts(it)?,
        Kind::Site(it) => core::Record::Site(site::get_value(it)?),
        Kind::Notifier(it) => core::Record::Notifier(notifiers::get_notifier(it)?),
        Kind::Grant(grant) => core::Record::Grant(Box::new(access::get_grant(&grant)?)),
        Kind::Audit(entry) => core::Record::Audit(Box::new(access::get_entry(entry)?)),
        Kind::Usage(usage) => core::Record::Usage(super::usage::get_usage(&usage)?),
        Kind::MonthlyUsage(usage) => core::Record::MonthlyUsage(super::usage::get_usage(&usage)?),
        Kind::Home(home) => core::Record::Home(get_home(&home)?),
        Kind::Secret(secret) => core::Record::Secret(get_secret(secret)?),
    })
}

fn get_token(t: &wire::TokenRecord) -> Result<core::JoinToken> {
    Ok(core::JoinToken {
        id: parse("token id", &t.id)?,
        secret_sha256: hash(&t.secret_sha256)?,
        role: get_role(t.role)?,
        expires: Timestamp(t.expires_ms),
        uses_left: t.uses_left,
        created: Timestamp(t.created_ms),
        revision: Revision(t.revision),
    })
}
