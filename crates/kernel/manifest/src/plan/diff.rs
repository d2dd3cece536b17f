//! Compares the fleets and agents of manifests with those of the cluster.
//!
//! The cluster itself decides which definitions differ, in [`update`](super::update).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use fleet_client::{
    lookup::{display_agent, find_fleet},
    wait::has_exited,
};
use fleet_proto::{
    convert::{files::reference, models::parse_models},
    v1::{
        Agent, AgentSpec, Fleet, FleetBounds, ManifestStep,
        agent::{DesiredState, State},
        agent_condition::Reason,
    },
};
use fleet_text::words::last;

use super::{
    Options, at_stake::AtStake, schedules::Schedules, sets::Sets, unstated, update::Update,
};
use crate::{
    format::{Contents, file::same_text},
    session::{Note, Session},
    words::limits::{name_limits, name_new_routes, warn_of_lost_limits},
};

/// An existing agent that the manifest states with fields that no agent can change.
pub struct Fixed {
    /// Name of the agent in its fleet.
    pub id: String,
    /// Fields that differ, each with the agent's value and the stated one.
    pub fields: Vec<(&'static str, [String; 2])>,
    /// Name of the agent's node; empty while the agent waits for a node.
    pub node: String,
}

/// A fleet of a manifest, compared with the fleet of the same name in the cluster.
#[derive(Default)]
pub struct Compared {
    /// Name of the manifest's file.
    pub file: String,
    /// Lines of the agents in the file.
    pub lines: BTreeMap<String, usize>,
    /// Name of the fleet.
    pub name: String,
    /// The fleet as the manifest states it.
    pub fleet: Fleet,
    /// The bounds that the fleet has in the cluster.
    pub present_bounds: Option<FleetBounds>,
    /// The stated bounds, if they must wait for the other steps. `fleet` then has wider ones.
    pub final_bounds: Option<FleetBounds>,
    /// True if agents must shrink or go before the bounds have room for the other steps.
    pub lacks_room: bool,
    /// True if the cluster has a fleet of that name.
    pub exists: bool,
    /// Agents of the manifest that do not exist yet.
    pub missing: Vec<(String, Agent)>,
    /// Agents that exist, as the manifest states them.
    pub existing: Vec<Agent>,
    /// Names of the existing agents that run, and are to go on.
    pub running: Vec<String>,
    /// Names of the existing agents that are down after an exit, or may be in a crash loop.
    pub down: Vec<String>,
    /// Names of the parked agents that `--retry` restarts.
    pub retried: Vec<String>,
    /// True if an agent is stopped although the manifest does not say so.
    pub has_stopped_by_hand: bool,
    /// The uid and the etag of each existing agent, by `FLEET/NAME`.
    pub versions: BTreeMap<String, (u32, String)>,
    /// The values that stay although the manifest does not state them.
    pub unstated_values: Vec<ManifestStep>,
    /// The options of the plan.
    pub options: Options,
    /// Agents that exist and would have to be created anew.
    pub fixed: Vec<Fixed>,
    /// Names of agents that the manifest wants to run, or to be stopped, unlike now.
    pub switched: Vec<(String, DesiredState)>,
    /// Names of agents that exist and that the manifest does not state.
    pub unstated: Vec<String>,
    /// The work that the deletion of those agents concerns.
    pub at_stake: AtStake,
    /// Agents of the manifest that the cluster is deleting.
    pub deleting: Vec<String>,
    /// Agents that the manifest states wrongly, with the reason.
    pub wrong: Vec<(String, String)>,
    /// Changes that the manifest makes to the fleet and its existing agents.
    pub update: Update,
    /// Files that the manifest states for the fleet and its agents.
    pub sets: Sets,
    /// Changes that the manifest makes to the schedules of the fleet.
    pub schedules: Schedules,
}

impl Compared {
    /// Returns where the manifest states an agent, such as `shop.yaml, line 7`.
    pub fn place(&self, agent: &str) -> String {
        match self.lines.get(agent) {
            Some(line) => format!("{}, line {line}", self.file),
            None => self.file.clone(),
        }
    }

    /// Returns the names within the fleet of the agents that `--prune` deletes.
    pub(crate) fn pruned_agents(&self) -> impl Iterator<Item = &str> {
        self.unstated.iter().filter(|_| self.options.prune.is_some()).map(|name| last(name))
    }

    /// Returns the specifications of all agents that the manifest states, with their names.
    pub fn specs(&self) -> impl Iterator<Item = (&str, &AgentSpec)> {
        let existing = self.existing.iter().map(|agent| (last(&agent.name), agent));
        let missing = self.missing.iter().map(|(id, agent)| (id.as_str(), agent));
        existing.chain(missing).filter_map(|(id, agent)| Some((id, agent.spec.as_ref()?)))
    }
}

/// Removes variables from the environment of an agent that have no effect, because the server
/// refuses a definition with them. Only agents of older releases have such variables.
pub fn forget_ignored_environment(agent: &mut Agent) {
    if let Some(spec) = &mut agent.spec {
        spec.environment.retain(|name, _| !agent.ignored_environment.contains(name));
    }
}

/// Returns whether a finding is part of an ordinary start or stop.
fn passes_soon(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Stopped
            | Reason::Starting
            | Reason::Stopping
            | Reason::Moving
            | Reason::Unknown
            | Reason::ChannelConnecting
    )
}

/// Returns the fields in which a stated specification differs although no agent can change them.
fn fixed(stated: &AgentSpec, there: &AgentSpec) -> Vec<(&'static str, [String; 2])> {
    let fields = [
        ("runtime", [there, stated].map(|it| it.runtime.clone())),
        ("class", [there, stated].map(|it| format!("{:?}", it.class()).to_lowercase())),
        ("ports", [there, stated].map(|it| it.ports.to_string())),
    ];
    fields.into_iter().filter(|(_, [present, stated])| present != stated).collect()
}

impl Compared {
    /// Decides whether an existing agent is to run, and says why it does not serve now.
    fn compare_state(&mut self, note: Note<'_>, stated: Option<DesiredState>, there: &Agent) {
        let name = display_agent(&there.name);
        if let Some(stated) = stated.filter(|it| *it != there.desired_state()) {
            self.switched.push((there.name.clone(), stated));
            return;
        }
        if there.desired_state() == DesiredState::Stopped {
            self.has_stopped_by_hand |= stated.is_none();
            self.unstated_values.extend(
                stated
                    .is_none()
                    .then(|| unstated::step(name, &["stopped"], "--reset starts the agent")),
            );
            return;
        }
        self.running.push(there.name.clone());
        let is_parked = there.state() == State::CrashLooping;
        // Each call may start an agent that stops while it is idle.
        let stops: bool = there
            .spec
            .as_ref()
            .is_some_and(|it| it.idle() == fleet_proto::v1::agent_spec::Idle::Stop);
        if is_parked && self.options.retry {
            self.retried.push(there.name.clone());
        } else if is_parked || has_exited(there) || there.starts > 2 && !stops {
            self.down.push(there.name.clone());
        }
        if let Some(it) =
            there.condition.as_ref().filter(|it| !it.serving && !passes_soon(it.reason()))
        {
            let advice = if is_parked { "; --retry starts it again" } else { "" };
            note(format!("warning: agent {name} does not serve now: {}{advice}", it.message));
        }
    }

    /// Takes a runtime that does not exist for a mistake, so that nobody deletes its agent for it.
    pub(super) async fn find_unknown_runtimes(&mut self, session: &Session<'_>) -> Result<()> {
        let stated = |it: &Fixed| {
            it.fields.iter().find(|(field, _)| *field == "runtime").map(|(_, [_, new])| new.clone())
        };
        if self.fixed.iter().all(|it| stated(it).is_none()) {
            return Ok(());
        }
        let runtimes = crate::runtimes::list(session.client).await?;
        let known: Vec<String> = runtimes.into_iter().map(|it| it.name).collect();
        self.fixed.retain(|it| {
            let Some(name) = stated(it).filter(|name| !known.contains(name)) else { return true };
            let why = format!("there is no runtime {name}; the runtimes are: {}", known.join(", "));
            self.wrong.push((it.id.clone(), why));
            false
        });
        Ok(())
    }

    /// Names the models whose calls a budget in money would refuse.
    fn warn_of_missing_prices(&self, note: Note<'_>) {
        let Ok(models) = parse_models(&self.fleet) else { return };
        let has_budget = |spec: &AgentSpec| {
            models.quota.limits_cost()
                || !spec.cost_per_day.is_empty()
                || !spec.cost_per_month.is_empty()
        };
        let used: BTreeSet<_> = self
            .specs()
            .filter(|(_, it)| has_budget(it))
            .filter_map(|(_, it)| it.model.split_once('/'))
            .collect();
        for (route, model) in used.into_iter().filter(|it| models.prices.of(it.0, it.1).is_none()) {
            note(format!(
                "warning: agents of fleet {} cannot call {route}/{model}, because a budget in \
                 money needs its price: add it to `prices`",
                self.name
            ));
        }
    }

    /// Compares an agent of the manifest with the existing agent of the same name.
    fn add(
        &mut self,
        note: Note<'_>,
        id: &str,
        stated: &Agent,
        is_switch_stated: bool,
        mut there: Agent,
    ) {
        forget_ignored_environment(&mut there);
        let present = there.spec.clone().unwrap_or_default();
        let mut spec = stated.spec.clone().unwrap_or_default();
        same_text(&mut spec.config_json, &present.config_json);
        crate::words::bots::keep_edits(note, &there, &mut spec, self.options.reset);
        warn_of_lost_limits(note, &display_agent(&there.name), &self.fleet, &present, &spec);
        crate::words::bots::warn_of_changes(note, &display_agent(&there.name), &present, &spec);
        // Another default of the fleet or the runtime concerns only new agents.
        if spec.ports == 0 {
            spec.ports = present.ports;
        }
        let fields = fixed(&spec, &present);
        if !fields.is_empty() {
            let node = there.placement.unwrap_or_default().node_display_name;
            self.fixed.push(Fixed { id: id.into(), fields, node });
            return;
        }
        self.compare_state(
            note,
            (is_switch_stated || self.options.reset).then(|| stated.desired_state()),
            &there,
        );
        let (name, etag) = (there.name, there.etag);
        self.existing.push(Agent { name, etag, spec: Some(spec), ..Agent::default() });
    }
}

/// Compares a fleet of a manifest with the fleet in the cluster.
pub(crate) async fn compare(
    session: &Session<'_>,
    contents: &Contents,
    options: Options,
) -> Result<Compared> {
    let Contents { stated, sets, of_fleet, of_agents } = contents;
    let found = find_fleet(session.client, &stated.name).await?;
    let agents =
        if found.is_some() { session.list_agents(&stated.name).await? } else { Vec::new() };
    let mut there: BTreeMap<String, Agent> =
        agents.into_iter().map(|agent| (display_agent(&agent.name), agent)).collect();
    let present = found.clone().unwrap_or_default();
    let mut compared = Compared {
        options,
        versions: there
            .iter()
            .map(|(name, it)| (name.clone(), (it.uid, it.etag.clone())))
            .collect(),
        file: stated.file.clone(),
        lines: stated.entry.lines.clone(),
        name: stated.name.clone(),
        exists: found.is_some(),
        present_bounds: present.bounds.clone(),
        sets: Sets::new(sets.clone()),
        fleet: if options.reset {
            unstated::reset(&stated.entry, &present)
        } else {
            stated.entry.fleet(&present)
        },
        ..Compared::default()
    };
    if let Some(present) = &found {
        session.count(present)?;
        name_new_routes(session.note, &stated.name, present, &compared.fleet);
    }
    name_limits(session.note, &stated.name, found.as_ref(), &compared.fleet);
    compared.unstated_values.extend(unstated::of_fleet(stated, &compared.fleet));
    if stated.entry.files.is_some() || options.reset {
        let files = reference(of_fleet);
        compared.sets.compare(&stated.name, present.files.as_ref(), files.as_ref());
        compared.fleet.files = files;
    }
    for ((id, entry), digest) in stated.entry.agents.iter().zip(of_agents) {
        let name = format!("{}/{id}", stated.name);
        let there = there.remove(&name);
        let files = reference(digest);
        let present = there.as_ref().and_then(|there| there.spec.as_ref()?.files.as_ref());
        compared.sets.compare(&name, present, files.as_ref());
        let agent = entry.agent().map(|mut agent| {
            let spec = agent.spec.get_or_insert_default();
            spec.files = files;
            if let Some((bot, there)) = entry.bot.as_ref().zip(there.as_ref()) {
                bot.keep_owner_keys(crate::words::bots::working_bot(there), spec.bot.as_mut());
            }
            let skills = there.as_ref().and_then(|there| there.spec.as_ref()?.skills());
            compared.sets.compare(&name, skills, spec.skills());
            agent
        });
        match (agent, there) {
            (Err(why), _) => compared.wrong.push((id.clone(), format!("{why:#}"))),
            (Ok(agent), None) => compared.missing.push((id.clone(), agent)),
            (Ok(_), Some(there)) if there.deleting => compared.deleting.push(id.clone()),
            (Ok(agent), Some(there)) => {
                compared.add(session.note, id, &agent, entry.stopped.is_some(), there);
            }
        }
    }
    let unstated: Vec<Agent> = there.into_values().filter(|agent| !agent.deleting).collect();
    compared.at_stake = AtStake::read(session, stated, &unstated).await?;
    compared.unstated = unstated.into_iter().map(|agent| agent.name).collect();
    compared.warn_of_missing_prices(session.note);
    Ok(compared)
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::agent_spec::Class;

    use super::*;

    fn agent(spec: AgentSpec, desired: DesiredState) -> Agent {
        Agent { spec: Some(spec), desired_state: desired.into(), ..Agent::default() }
    }

    #[test]
    fn an_agent_that_cannot_change_is_named() {
        let spec = |runtime: &str, class: Class, ports| AgentSpec {
            runtime: runtime.into(),
            class: class.into(),
            ports,
            ..AgentSpec::default()
        };
        let there = agent(spec("exec", Class::Strict, 4), DesiredState::Running);
        let mut compared = Compared::default();
        let mut add = |id: &str, stated| {
            compared.add(&drop, id, &agent(stated, DesiredState::Running), false, there.clone());
        };
        add("same", spec("exec", Class::Strict, 0));
        add("other", spec("openclaw", Class::Pinned, 8));
        assert_eq!(compared.existing[0].spec.as_ref().unwrap().ports, 4, "the present number");
        assert_eq!(compared.existing.len(), 1);
        let line = compared.refused().next().unwrap().detail;
        let expected = "the file states runtime openclaw instead of exec, class pinned instead of \
                        strict, ports 8 instead of 4, but an agent keeps its runtime, its class";
        assert!(line.starts_with(expected), "{line}");
    }

    #[test]
    fn an_agent_that_somebody_stopped_stays_stopped_unless_the_manifest_says_otherwise() {
        let stated = agent(AgentSpec::default(), DesiredState::Running);
        let there = agent(AgentSpec::default(), DesiredState::Stopped);
        let mut compared = Compared::default();
        compared.add(&drop, "a", &stated, false, there.clone());
        assert!(compared.switched.is_empty());
        compared.add(&drop, "a", &stated, true, there);
        assert_eq!(compared.switched[0].1, DesiredState::Running);
    }
}
