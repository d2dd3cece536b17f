//! Compares the fleets and agents of manifests with those of the cluster.
//!
//! The cluster itself decides which definitions differ, in [`update`](super::update).

use std::collections::BTreeMap;

use anyhow::Result;
use fleet_client::lookup::{display_agent, find_fleet};
use fleet_proto::{
    convert::files::reference,
    v1::{
        Agent, AgentSpec, Fleet,
        agent::{DesiredState, State},
        agent_condition::Reason,
    },
};
use fleet_text::words::last;

use super::{schedules::Schedules, sets::Sets, update::Update};
use crate::{
    format::{Contents, file::same_text},
    session::{Note, Session},
    words::limits::{name_limits, name_new_routes, warn_of_lost_limits},
};

/// An existing agent that the manifest states with fields that no agent can change.
pub struct Fixed {
    /// Name of the agent in its fleet.
    pub id: String,
    /// Fields that differ.
    pub fields: Vec<&'static str>,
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
    /// True if the cluster has a fleet of that name.
    pub exists: bool,
    /// Agents of the manifest that do not exist yet.
    pub missing: Vec<(String, Agent)>,
    /// Agents that exist, as the manifest states them.
    pub existing: Vec<Agent>,
    /// Names of the existing agents that wait for their first node, or start there.
    pub unstarted: Vec<String>,
    /// Names of the existing agents that wait for a restart after an exit, or are parked.
    pub down: Vec<String>,
    /// Names of the other existing agents that do not serve, or that no probe has found ready.
    pub doubtful: Vec<String>,
    /// Agents that exist and would have to be created anew.
    pub fixed: Vec<Fixed>,
    /// Names of agents that the manifest wants to run, or to be stopped, unlike now.
    pub switched: Vec<(String, DesiredState)>,
    /// Names of agents that exist and that the manifest does not state.
    pub unstated: Vec<String>,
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

/// Returns whether a finding can last although the agent is ready.
fn needs_owner(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::BudgetSpent
            | Reason::PriceMissing
            | Reason::ModelFailing
            | Reason::ChannelFailing
            | Reason::ChannelNotLinked
    )
}

/// Returns the fields in which a stated specification differs although no agent can change them.
fn fixed(stated: &AgentSpec, there: &AgentSpec) -> Vec<&'static str> {
    let differ = [
        ("runtime", stated.runtime != there.runtime),
        ("class", stated.class() != there.class()),
        ("ports", stated.ports != there.ports),
    ];
    differ.into_iter().filter_map(|(field, differs)| differs.then_some(field)).collect()
}

impl Compared {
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
        warn_of_lost_limits(note, &display_agent(&there.name), &self.fleet, &present, &spec);
        crate::words::bots::warn_of_changes(note, &display_agent(&there.name), &present, &spec);
        crate::words::bots::warn_of_overwritten_edits(note, &there, &spec);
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
        if is_switch_stated && stated.desired_state() != there.desired_state() {
            self.switched.push((there.name.clone(), stated.desired_state()));
        }
        if let (0, State::Pending) | (1, State::Provisioning | State::Starting) =
            (there.generation, there.state())
        {
            self.unstarted.push(there.name.clone());
        }
        let serves = there.condition.as_ref().is_none_or(|condition| condition.serving);
        if let Some(condition) = there.condition.as_ref().filter(|it| needs_owner(it.reason())) {
            let name = display_agent(&there.name);
            note(format!("warning: agent {name} does not serve now: {}", condition.message));
        }
        match there.state() {
            _ if there.desired_state() == DesiredState::Stopped => {}
            State::BackingOff | State::CrashLooping => self.down.push(there.name.clone()),
            // An agent without a probe looks ready between its exits.
            State::Ready if serves && !there.has_no_probe => {}
            _ => self.doubtful.push(there.name.clone()),
        }
        let (name, etag) = (there.name, there.etag);
        self.existing.push(Agent { name, etag, spec: Some(spec), ..Agent::default() });
    }
}

/// Compares a fleet of a manifest with the fleet in the cluster, and takes its sets of files.
pub(crate) async fn compare(session: &Session<'_>, contents: &mut Contents) -> Result<Compared> {
    let Contents { stated, sets, of_fleet, of_agents } = contents;
    let found = find_fleet(session.client, &stated.name).await?;
    let mut there: BTreeMap<String, Agent> = if found.is_some() {
        let agents = session.list_agents(&stated.name).await?.into_iter();
        agents.map(|agent| (display_agent(&agent.name), agent)).collect()
    } else {
        BTreeMap::new()
    };
    let mut compared = Compared {
        file: stated.file.clone(),
        lines: stated.entry.lines.clone(),
        name: stated.name.clone(),
        exists: found.is_some(),
        sets: Sets::new(std::mem::take(sets)),
        fleet: stated.entry.fleet(&found.clone().unwrap_or_default()),
        ..Compared::default()
    };
    if let Some(present) = &found {
        session.count(present)?;
        name_new_routes(session.note, &stated.name, present, &compared.fleet);
    }
    name_limits(session.note, &stated.name, found.as_ref(), &compared.fleet);
    if stated.entry.files.is_some() {
        let files = reference(of_fleet);
        compared.sets.compare(&stated.name, compared.fleet.files.as_ref(), files.as_ref());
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
    let unstated = there.into_values().filter(|agent| !agent.deleting);
    compared.unstated = unstated.map(|agent| agent.name).collect();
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
        assert_eq!(compared.fixed[0].fields, ["runtime", "class", "ports"]);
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
