//! Stored forms of fleets, of agents with their placements and troubles, and of their commands.

use std::collections::BTreeMap;

use fleet_core::{
    commands::{
        AgentDraft, ConfirmStopped, CreateAgents, CreateAll, CreateFleet, DeleteAgent,
        DeleteAgents, DeleteFleet, EvictAgents, Eviction, NoteTroubles, Parked, PlaceAgents,
        QuarantinePorts, ReleasePorts, ReportDoubleRun, ReportParked, ReportRestarted,
        ReportVersions, RestartAgent, Restarted, RunningVersion, SetAgentDesired, TroubleNote,
    },
    model::{
        Agent, AgentSpec, Build, Crashes, Evidence, Failure, Fleet, HomePolicy, KeeperSetback,
        Placement, Search, Setup, Troubles, Wants,
    },
};
use fleet_types::{AgentId, Epoch, FleetName, Generation, NodeId, Revision, SecretName};

use super::{
    Malformed, Result,
    cluster::{get_block, put_block},
    homes::{get_moves, put_moves},
    pair::{Stored, get},
};
use crate::storage::{self as wire, evidence::Kind};

pair!(AgentId => wire::AgentRef { fleet, agent });
required!(AgentId => wire::AgentRef, "agent");

pub(super) fn put_id(id: &AgentId) -> (String, String) {
    (id.fleet.put(), id.agent.put())
}

pub(super) fn get_id(fleet: String, agent: String) -> Result<AgentId> {
    get(wire::AgentRef { fleet, agent })
}

pair!(Fleet => wire::FleetRecord {
    name,
    config,
    labels,
    wants,
    ports as "ports",
    priority,
    config_revision,
    change,
    rollouts,
    secrets,
    shared,
    models,
    created => created_ms,
    born,
    revision,
    (old_configs, old_secrets) => (old_configs) by (put_old_configs, get_old_configs),
});

type OldConfigs = BTreeMap<Revision, String>;
type OldSecrets = BTreeMap<Revision, Vec<SecretName>>;

fn put_old_configs(configs: &OldConfigs, secrets: &OldSecrets) -> Vec<wire::OldConfig> {
    let one = |(revision, config): (&Revision, &String)| wire::OldConfig {
        revision: revision.0,
        config: config.clone(),
        secrets: secrets.get(revision).map_or_else(Vec::new, Stored::put),
        has_secrets: secrets.contains_key(revision),
    };
    configs.iter().map(one).collect()
}

fn get_old_configs(stored: Vec<wire::OldConfig>) -> Result<(OldConfigs, OldSecrets)> {
    let (mut configs, mut secrets) = (OldConfigs::new(), OldSecrets::new());
    for old in stored {
        configs.insert(Revision(old.revision), old.config);
        if old.has_secrets {
            secrets.insert(Revision(old.revision), get(old.secrets)?);
        }
    }
    Ok((configs, secrets))
}

pair!(Wants => wire::Wants {
    requests,
    node_labels,
    runtime_version,
    version,
    distinct_nodes => apart,
    spread_by,
    (home) => (home_mode, home_age_max_s) by (put_home_policy, get_home_policy),
});
omitted_if_default!(Wants => wire::Wants);

fn put_home_policy(HomePolicy { mode, age_max_s }: &HomePolicy) -> (u32, u32) {
    (mode.put(), *age_max_s)
}

fn get_home_policy(mode: u32, age_max_s: u32) -> Result<HomePolicy> {
    Ok(HomePolicy { mode: get(mode)?, age_max_s })
}

pair!(AgentSpec => wire::AgentSpec {
    runtime,
    config,
    command,
    environment,
    secret_environment,
    secrets,
    files,
    shared,
    model,
    tokens_per_day,
    quota,
    network,
    allowed_hosts,
    idle,
    idle_after_seconds,
    description,
    setup,
    build,
    bot,
    stored_paths,
    limit_senders,
    open_ports as "open port",
    public_paths as "public path",
    public_sockets as "public path",
    host_names as "public path",
    ports as "block size",
    labels,
    limits,
    class,
    priority,
    (wants) => (wants, node_labels) by (put_wants, get_wants),
});
required!(AgentSpec => wire::AgentSpec, "spec");

fn put_wants(wants: &Wants) -> (Option<wire::Wants>, BTreeMap<String, String>) {
    (wants.put(), BTreeMap::new())
}

/// Decodes the wishes of an agent. Earlier releases stored the wanted labels beside the others.
fn get_wants(wants: Option<wire::Wants>, node_labels: BTreeMap<String, String>) -> Result<Wants> {
    let mut wants: Wants = get(wants)?;
    if !node_labels.is_empty() {
        wants.node_labels = get(node_labels)?;
    }
    Ok(wants)
}

impl Stored<Box<wire::AgentSpec>> for AgentSpec {
    fn put(&self) -> Box<wire::AgentSpec> {
        Box::new(<Self as Stored<wire::AgentSpec>>::put(self))
    }

    fn get(stored: Box<wire::AgentSpec>) -> Result<Self> {
        get(*stored)
    }
}

pair!(Build => wire::Build { step, inputs, variables });
pair!(Setup => wire::Setup { command, timeout_seconds });
optional!(Setup => wire::Setup, Setup { command: String::new(), timeout_seconds: 0 });

pair!(Agent => wire::AgentRecord {
    spec,
    desired,
    lifecycle,
    restarts,
    uid,
    generation,
    placement,
    pending,
    evidence,
    troubles,
    writes,
    streak,
    former,
    stated,
    asked,
    before,
    edits,
    base,
    base_before,
    upgraded => upgraded_ms,
    rolled,
    left => left_ms,
    takes_any_home,
    replacement,
    inherits,
    created => created_ms,
    revision,
    (id) => (fleet, agent) by (put_id, get_id),
});
tuple!((NodeId, Generation) => wire::FormerPlacement { node, generation });

pair!(Placement => wire::PlacementRecord {
    node,
    evicting,
    next,
    taken_by,
    restarted => restarted_ms,
    evidence,
    placed => placed_ms,
    home => home_node,
    expects_home,
    home_number,
    chosen,
    home_lost => home_lost_ms,
    is_trial_over,
    finish_by => finish_by_ms,
    (block) => (port_base, port_size) by (put_block, get_block),
    (parked) => (parked_revision, parked_epoch) by (put_parked, get_parked),
});

fn put_parked(parked: &Option<Box<(Revision, Epoch)>>) -> (u64, u64) {
    parked.as_deref().map_or((0, 0), |(revision, epoch)| (revision.0, epoch.0))
}

fn get_parked(revision: u64, epoch: u64) -> Result<Option<Box<(Revision, Epoch)>>> {
    Ok((revision > 0).then(|| Box::new((Revision(revision), Epoch(epoch)))))
}

impl Stored<Option<wire::Evidence>> for Evidence {
    fn put(&self) -> Option<wire::Evidence> {
        let kind: Kind = match self {
            Self::First => Kind::First(true),
            Self::LeaseExpired { waited_ms } => Kind::LeaseExpiredMs(*waited_ms),
            Self::ConfirmedEmpty => Kind::ConfirmedEmpty(true),
            Self::Asserted { by } => Kind::AssertedBy(by.clone()),
        };
        Some(wire::Evidence { kind: Some(kind) })
    }

    fn get(stored: Option<wire::Evidence>) -> Result<Self> {
        Ok(match stored.and_then(|it| it.kind).ok_or(Malformed::Field("evidence"))? {
            Kind::First(_) => Self::First,
            Kind::LeaseExpiredMs(waited_ms) => Self::LeaseExpired { waited_ms },
            Kind::ConfirmedEmpty(_) => Self::ConfirmedEmpty,
            Kind::Asserted(_) => Self::Asserted { by: String::new() },
            Kind::AssertedBy(by) => Self::Asserted { by },
        })
    }
}

pair!(Troubles => wire::Troubles { failure, setbacks, crashes });
required!(Troubles => wire::Troubles, "troubles");
pair!(Failure => wire::AgentFailure {
    definition,
    node,
    since => since_ms,
    symptom,
    awaits_reply,
    moves,
    ran_ms,
    search,
});
pair!(Search => wire::NodeSearch { began => began_ms, tried, blamed, follows_move });
pair!(KeeperSetback => wire::KeeperSetback { node, until => until_ms, count });
pair!(Crashes => wire::AgentCrashes {
    definition,
    restarts,
    count,
    first => first_ms,
    last => last_ms,
    longest_gap_ms,
    is_cured,
});

pair!(CreateFleet => wire::CreateFleet {
    fleet,
    config,
    labels,
    wants,
    ports as "ports",
    priority,
    secrets,
    shared,
    models,
    adopts,
});
transparent!(DeleteFleet { fleet } => String);

pair!(CreateAll => wire::CreateAll { fleets, agents, admission });
tuple!((FleetName, Vec<AgentDraft>) => wire::FleetDrafts { fleet, agents });
pair!(CreateAgents => wire::CreateAgents { agents, admission, fleet });
pair!(AgentDraft => wire::AgentDraft { name, spec, desired, node });

pair!(SetAgentDesired => wire::SetAgentDesired { agent, desired });
transparent!(RestartAgent { agent } => wire::AgentRef);
transparent!(DeleteAgent { agent } => wire::AgentRef);
pair!(DeleteAgents => wire::DeleteAgents { agents, finish_ms });

pair!(PlaceAgents => wire::PlaceAgents {
    (moves, homes) => (moves, awaited) by (put_moves, get_moves),
});
pair!(EvictAgents => wire::EvictAgents { agents, cause });
pair!(Eviction => wire::Eviction { agent, generation, to });
pair!(ConfirmStopped => wire::ConfirmStopped {
    agent,
    generation,
    node,
    epoch,
    next,
    has_not_arrived,
    home_number,
});

pair!(QuarantinePorts => wire::QuarantinePorts { agent, generation, node, epoch, by });
pair!(ReleasePorts => wire::ReleasePorts { node, epoch, blocks });

pair!(ReportDoubleRun => wire::ReportDoubleRun { agent, generation, start, node, epoch, line });
pair!(ReportParked => wire::ReportParked { node, epoch, agents });
pair!(Parked => wire::Parked { agent, revision, start, why });
pair!(ReportRestarted => wire::ReportRestarted { node, epoch, agents, killed });
pair!(Restarted => wire::Restarted { agent, generation, start, ended => ended_ms, why });
pair!(ReportVersions => wire::ReportVersions { node, epoch, installed, running });
pair!(RunningVersion => wire::RunningVersion { agent, generation, version });
pair!(NoteTroubles => wire::NoteTroubles { notes });
pair!(TroubleNote => wire::note_troubles::Note { agent, uid, passed, troubles });
