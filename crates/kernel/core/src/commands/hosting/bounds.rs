//! Keeps fleets within their bounds.
//!
//! # Problem
//! A change reaches agents one after the other, and can stop, fail or be undone. A check of the new
//! definitions alone would let a deployer shrink one agent, stop that change, and grow another.
//!
//! # Choice
//! An agent counts with every specification that it can have without a further edit. Only the
//! creation of agents and an edit add specifications, so only these two need a check.
//!
//! # Guarantees
//! - The agents of a fleet are within its bounds at all times, whoever has sent the commands.
//! - No agent of a fleet with bounds gets the key of a route.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec::Vec,
};

use fleet_types::{AgentName, FleetName, HostList, HostPattern, SecretName, units::rounded_size};

use super::host_names;
#[cfg(test)]
use crate::mistakes::Mistake;
use crate::{
    commands::{AgentDraft, ChangeFleet},
    model::{
        Agent, AgentSpec, Bounds, ChangeState, Desired, Fleet, Lifecycle, Models, Network,
        Settings, Summed,
    },
    rejection::{FleetRejection, Rejection},
    state::{State, fleet_draft::FleetDraft},
};

/// Way out for an agent that breaks a bound only with a specification that it is to lose.
const FINISH_FIRST: &str = "first change the agents alone and let that change finish";

impl Summed {
    /// Returns the key of the bound, and the key of the limit that counts towards the bound.
    fn keys(self) -> (&'static str, &'static str) {
        match self {
            Self::Memory => ("memory_bytes", "`limits.memory_bytes` (--memory)"),
            Self::Cpu => ("cpu_millis", "`limits.cpu_millis` (--cpus)"),
            Self::Disk => ("disk_bytes", "`limits.home_bytes` (--home-size)"),
        }
    }

    fn in_words(self, amount: u64) -> String {
        match self {
            Self::Memory | Self::Disk => rounded_size(amount),
            Self::Cpu => format!("{}.{:03} cores", amount / 1_000, amount % 1_000),
        }
    }

    fn exceeded(self, bounds: &Bounds, excess: String) -> FleetRejection {
        FleetRejection::exceeded(self.keys().0, self.in_words(self.bound(bounds)), excess)
    }
}

/// Checks a list of allowed hosts. `excess` words a refusal from its cause and the way out.
pub(super) fn check_hosts(
    bounds: &Bounds,
    hosts: Option<&HostList>,
    excess: impl Fn(String, &str) -> String,
) -> Result<(), FleetRejection> {
    let Some(hosts) = hosts else { return Ok(()) };
    let refuse = |key, bound: &str, has: String, advice: &str| {
        Err(FleetRejection::exceeded(key, bound, excess(has, advice)))
    };
    let mut entries = hosts.entries().iter();
    match (&bounds.allowed_hosts, bounds.network) {
        (Some(most), _) => entries.find(|it| !most.covers(it)).map_or(Ok(()), |host| {
            let bound = format!("[{:.200}]", most.texts().join(", "));
            refuse("allowed_hosts", &bound, format!("the host {host}"), "remove the host")
        }),
        (None, Network::All) => Ok(()),
        (None, Network::Internet) => {
            entries.find(|it| !HostPattern::Any.covers(it)).map_or(Ok(()), |host| {
                refuse("network", "internet", format!("the address {host}"), "allow a name instead")
            })
        }
        (None, Network::Local) => {
            refuse("network", "local", "`allowed_hosts`".into(), "remove the list")
        }
    }
}

/// Checks one specification. `is_wanted` is false for a specification that the agent is to lose.
fn check_spec(
    bounds: &Bounds,
    name: &AgentName,
    spec: &AgentSpec,
    is_wanted: bool,
) -> Result<(), FleetRejection> {
    let excess = |has: String, advice: &str| match is_wanted {
        true => format!("agent {name} would have {has}: {advice}"),
        false => format!("agent {name} may still run with {has}: {FINISH_FIRST}"),
    };
    if spec.priority > bounds.priority {
        let excess: String = excess(format!("priority {}", spec.priority), "lower its priority");
        return Err(FleetRejection::exceeded("priority", bounds.priority, excess));
    }
    if spec.network.is_wider_than(bounds.network) {
        let has: String = format!("the network {}", spec.network.as_str());
        let excess: String = excess(has, "narrow its network");
        return Err(FleetRejection::exceeded("network", bounds.network.as_str(), excess));
    }
    if let Some((host, _)) = spec.host_names.iter().find(|it| !bounds.allows_host_name(&it.0)) {
        let bound: String = format!("[{:.200}]", bounds.host_names.join(", "));
        let excess: String = excess(format!("the host name {host}"), "remove the name");
        return Err(FleetRejection::exceeded("host_names", bound, excess));
    }
    check_hosts(bounds, spec.allowed_hosts.as_ref(), excess)?;
    if bounds.allowed_hosts.is_some() {
        // The proxy lets a bot reach the servers of its channels, which the deployer chooses.
        for (_, channel) in spec.bot.iter().flat_map(|bot| &bot.channels) {
            check_hosts(bounds, Some(&HostList::of_server(&channel.server)), excess)?;
        }
    }
    match Summed::ALL.into_iter().find(|it| it.bound(bounds) > 0 && it.claim(spec).is_none()) {
        Some(of) => {
            let advice: String = format!("give the agent {}", of.keys().1);
            Err(of.exceeded(bounds, excess("no such limit".into(), &advice)))
        }
        None => Ok(()),
    }
}

/// Checks the `present` agents of a fleet together with `new` agents.
fn check_agents(
    bounds: &Bounds,
    present: &[&Agent],
    new: &[&AgentDraft],
) -> Result<(), FleetRejection> {
    let count: usize = present.len() + new.len();
    if bounds.agents > 0 && count > bounds.agents as usize {
        let excess: String = format!("the fleet would have {count} agents: delete agents first");
        return Err(FleetRejection::exceeded("agents", bounds.agents, excess));
    }
    new.iter().try_for_each(|it| check_spec(bounds, &it.name, &it.spec, true))?;
    for agent in present {
        for spec in agent.possible_specs() {
            let is_wanted: bool = core::ptr::eq(spec, agent.wanted().as_ref());
            check_spec(bounds, &agent.id.agent, spec, is_wanted)?;
        }
    }
    for of in Summed::ALL.into_iter().filter(|it| it.bound(bounds) > 0) {
        let added: u64 =
            new.iter().filter_map(|it| of.claim(&it.spec)).fold(0, u64::saturating_add);
        let peak: u64 = of.peak(present.iter().copied()).saturating_add(added);
        if peak > of.bound(bounds) {
            let wanted = present.iter().filter_map(|it| of.claim(it.wanted()));
            let advice: String = match wanted.fold(added, u64::saturating_add) > of.bound(bounds) {
                true => format!("lower {} or the requests of an agent", of.keys().1),
                false => "first lower limits alone and let that change finish".into(),
            };
            let excess: String = format!("its agents could use {}: {advice}", of.in_words(peak));
            return Err(of.exceeded(bounds, excess));
        }
    }
    Ok(())
}

/// Refuses a fleet with `models` if `is_exposed` returns true for the key of a route.
fn check_keys(
    state: &State,
    fleet: &FleetName,
    models: &Models,
    is_exposed: impl Fn(&SecretName) -> bool,
) -> Result<(), Rejection> {
    let former = state.tenancy(fleet).into_iter().flat_map(|it| &it.keys);
    let keys: BTreeSet<&SecretName> = models.secrets().chain(former).collect();
    match keys.into_iter().find(|key| is_exposed(key)) {
        Some(key) => Err(FleetRejection::KeyExposed(key.as_str().into()).of(fleet)),
        None => Ok(()),
    }
}

/// Checks the settings that a fleet gives its agents.
pub(in crate::commands) fn check_defaults(
    state: &State,
    fleet: &FleetName,
    models: &Models,
    priority: i32,
    secrets: &[SecretName],
) -> Result<(), Rejection> {
    let Some(bounds) = &models.bounds else { return Ok(()) };
    if priority > bounds.priority {
        let excess: String = format!("the fleet's `priority` would be {priority}: lower it");
        return Err(FleetRejection::exceeded("priority", bounds.priority, excess).of(fleet));
    }
    if models.default_network().is_wider_than(bounds.network) {
        let network: &str = models.default_network().as_str();
        let excess: String = format!("the fleet's `network` would be {network}: narrow it");
        return Err(FleetRejection::exceeded("network", bounds.network.as_str(), excess).of(fleet));
    }
    let excess = |has: String, advice: &str| format!("the fleet would have {has}: {advice}");
    check_hosts(bounds, models.default_hosts(), excess).map_err(|it| it.of(fleet))?;
    check_keys(state, fleet, models, |key| secrets.contains(key))
}

/// Checks new agents for a fleet that has or gets `models`.
pub(in crate::commands) fn check_new_agents(
    state: &State,
    fleet: &FleetName,
    models: &Models,
    new: &[&AgentDraft],
) -> Result<(), Rejection> {
    let Some(bounds) = &models.bounds else { return Ok(()) };
    let present: Vec<&Agent> = state.fleet_agents(fleet).collect();
    check_agents(bounds, &present, new).map_err(|it| it.of(fleet))?;
    // New agents get nothing of a stopped change, and so may get secrets that the change removes.
    let first =
        |it: &Fleet| state.fleet_without(it, |it| it.state == ChangeState::Stopped).settings;
    let settings: Settings = state.fleets().get(fleet).map(first).unwrap_or_default();
    check_keys(state, fleet, models, |key| {
        new.iter().any(|it| settings.value_for(&it.spec, key).is_some())
    })
}

/// Checks a fleet after an edit or an undo.
pub(in crate::commands) fn check_edited(
    state: &State,
    draft: &FleetDraft<'_>,
) -> Result<(), Rejection> {
    host_names::check(state, draft.agents.iter().flat_map(|it| host_names::claims_of(it)))?;
    let Fleet { name, models, priority, secrets, .. } = &draft.fleet;
    let Some(bounds) = &models.bounds else { return Ok(()) };
    check_defaults(state, name, models, *priority, secrets)?;
    let stopping = state.fleet_agents(name).filter(|it| it.lifecycle == Lifecycle::Deleting);
    let present: Vec<&Agent> = draft.agents.iter().map(|it| &**it).chain(stopping).collect();
    #[cfg(test)]
    let present = if Mistake::BoundsIgnoreEdits.is_planted() { Vec::new() } else { present };
    check_agents(bounds, &present, &[]).map_err(|it| it.of(name))?;
    check_keys(state, name, models, |key| draft.is_secret_used(key))
}

/// Returns the amounts that a fleet needs while the agents of `op` change or are created.
fn peak_of_change(state: &State, op: &ChangeFleet) -> Bounds {
    let mut specs: BTreeMap<&AgentName, Vec<&AgentSpec>> = BTreeMap::new();
    for agent in state.fleet_agents(&op.fleet) {
        specs.insert(&agent.id.agent, agent.possible_specs().collect());
    }
    for stated in &op.agents {
        specs.entry(&stated.name).or_default().push(&stated.spec);
    }
    let sum = |of: Summed| {
        let peaks = specs.values().filter_map(|all| all.iter().filter_map(|it| of.claim(it)).max());
        peaks.fold(0, u64::saturating_add)
    };
    Bounds {
        agents: u32::try_from(specs.len()).unwrap_or(u32::MAX),
        memory_bytes: sum(Summed::Memory),
        cpu_millis: sum(Summed::Cpu),
        disk_bytes: sum(Summed::Disk),
        ..Bounds::default()
    }
}

/// Checks a fleet as it is once its changes are done, all agents of `op` exist, and the `pruned`
/// agents are gone. Returns the amounts that the fleet needs until those agents are gone.
///
/// # Errors
/// Returns the [`Rejection`] that names the bound.
pub fn check_end_state(
    state: &State,
    op: &ChangeFleet,
    pruned: &[String],
) -> Result<Bounds, Rejection> {
    let ChangeFleet { fleet, models, .. } = op;
    let Some(bounds) = &models.bounds else { return Ok(Bounds::default()) };
    check_defaults(state, fleet, models, op.priority, &op.secrets)?;
    let pruned: BTreeSet<&str> = pruned.iter().map(String::as_str).collect();
    let staying = state.live_agents(fleet).filter(|it| !pruned.contains(it.id.agent.as_str()));
    let mut specs: BTreeMap<&AgentName, &AgentSpec> =
        staying.map(|it| (&it.id.agent, it.wanted().as_ref())).collect();
    specs.extend(op.agents.iter().map(|it| (&it.name, &it.spec)));
    let draft = |(name, spec): (&AgentName, &AgentSpec)| AgentDraft {
        name: name.clone(),
        spec: spec.clone(),
        desired: Desired::Running,
        node: None,
    };
    let drafts: Vec<AgentDraft> = specs.into_iter().map(draft).collect();
    check_agents(bounds, &[], &Vec::from_iter(&drafts)).map_err(|it| it.of(fleet))?;
    Ok(peak_of_change(state, op))
}

/// Checks that a fleet may have `more` waiting tasks.
pub(in crate::commands) fn check_tasks(
    state: &State,
    fleet: &FleetName,
    more: usize,
) -> Result<(), Rejection> {
    let most: u32 =
        state.fleets().get(fleet).and_then(Fleet::bounds).map_or(0, |it| it.waiting_tasks);
    let count: usize = state.count_waiting_tasks(fleet) as usize + more;
    if most > 0 && count > most as usize {
        let excess: String = format!("{count} tasks would wait: try again later, cancel tasks");
        return Err(FleetRejection::exceeded("waiting_tasks", most, excess).of(fleet));
    }
    Ok(())
}
