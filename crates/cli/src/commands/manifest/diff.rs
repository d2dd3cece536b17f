//! Compares the fleets and agents of manifests with those of the cluster.
//!
//! The cluster itself decides which definitions differ, in [`update`](super::update).

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use fleet_client::Client;
use fleet_proto::v1::{
    Agent, AgentSpec, Fleet,
    agent::{DesiredState, State},
};

use super::{
    Stated,
    file::same_text,
    schedules::Schedules,
    sets::{Sets, check_known},
    update::Update,
};
use crate::{
    commands::change::forget_ignored_environment,
    commands::models::{
        has_recent_fleet_setting, has_recent_setting, name_new_routes, warn_of_lost_limits,
    },
    lookup::{display_agent, find_fleet, list_agents},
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
        let existing = self.existing.iter().map(|agent| (crate::output::last(&agent.name), agent));
        let missing = self.missing.iter().map(|(id, agent)| (id.as_str(), agent));
        existing.chain(missing).filter_map(|(id, agent)| Some((id, agent.spec.as_ref()?)))
    }

    /// Returns whether the manifest states something that a leader of version 0.2.0 does not know.
    fn needs_new_leader(&self) -> bool {
        self.fleet.files.is_some()
            || !self.fleet.environment.is_empty()
            || has_recent_fleet_setting(&self.fleet)
            || self.specs().any(|(_, spec)| has_recent_setting(spec))
            || self.specs().any(|(_, spec)| spec.files.is_some() || !spec.secrets.is_empty())
    }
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
    fn add(&mut self, id: &str, stated: &Agent, is_switch_stated: bool, mut there: Agent) {
        forget_ignored_environment(&mut there);
        let present = there.spec.clone().unwrap_or_default();
        let mut spec = stated.spec.clone().unwrap_or_default();
        same_text(&mut spec.config_json, &present.config_json);
        warn_of_lost_limits(&display_agent(&there.name), &self.fleet, &present, &spec);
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
        let (name, etag) = (there.name, there.etag);
        self.existing.push(Agent { name, etag, spec: Some(spec), ..Agent::default() });
    }
}

async fn compare_one(client: &Client, stated: &Stated) -> Result<Compared> {
    let found = find_fleet(client, &stated.name).await?;
    let mut there: BTreeMap<String, Agent> = if found.is_some() {
        let agents = list_agents(client, Some(&stated.name)).await?.agents.into_iter();
        agents.map(|agent| (display_agent(&agent.name), agent)).collect()
    } else {
        BTreeMap::new()
    };
    let mut compared = Compared {
        file: stated.file.clone(),
        lines: stated.entry.lines.clone(),
        name: stated.name.clone(),
        exists: found.is_some(),
        fleet: stated.entry.fleet(&found.clone().unwrap_or_default()),
        ..Compared::default()
    };
    if let Some(present) = &found {
        name_new_routes(&stated.name, present, &compared.fleet);
    }
    if let Some(files) = &stated.entry.files {
        let files = compared.sets.read(Some(files), &stated.entry, &stated.directory);
        let files = files.with_context(|| format!("{}: fleet {}", stated.file, stated.name))?;
        compared.sets.compare(&stated.name, compared.fleet.files.as_ref(), files.as_ref());
        compared.fleet.files = files;
    }
    for (id, entry) in &stated.entry.agents {
        let name = format!("{}/{id}", stated.name);
        let there = there.remove(&name);
        let files = compared.sets.read(entry.files.as_ref(), &stated.entry, &stated.directory);
        let files = files.with_context(|| format!("{}: {name}", compared.place(id)))?;
        let present = there.as_ref().and_then(|there| there.spec.as_ref()?.files.as_ref());
        compared.sets.compare(&name, present, files.as_ref());
        let agent = entry.agent().map(|mut agent| {
            agent.spec.get_or_insert_default().files = files;
            agent
        });
        match (agent, there) {
            (Err(why), _) => compared.wrong.push((id.clone(), format!("{why:#}"))),
            (Ok(agent), None) => compared.missing.push((id.clone(), agent)),
            (Ok(_), Some(there)) if there.deleting => compared.deleting.push(id.clone()),
            (Ok(agent), Some(there)) => {
                compared.add(id, &agent, entry.stopped.is_some(), there);
            }
        }
    }
    let unstated = there.into_values().filter(|agent| !agent.deleting);
    compared.unstated = unstated.map(|agent| agent.name).collect();
    Ok(compared)
}

/// Compares the fleets of manifests with those of the cluster.
pub async fn compare(client: &Client, stated: &[Stated]) -> Result<Vec<Compared>> {
    let mut all = Vec::with_capacity(stated.len());
    for fleet in stated {
        all.push(compare_one(client, fleet).await?);
    }
    if all.iter().flat_map(Compared::specs).any(|(_, spec)| !spec.stored_paths.is_empty()) {
        crate::commands::models::check_stored_paths_known(client).await?;
    }
    if all.iter().flat_map(Compared::specs).any(|(_, spec)| !spec.open_ports.is_empty()) {
        crate::commands::models::check_open_ports_known(client).await?;
    }
    for compared in &all {
        crate::commands::routes::check_options_known(client, &compared.fleet).await?;
        crate::commands::bounds::check_known(client, &compared.fleet).await?;
    }
    if all.iter().any(|it| {
        crate::commands::budgets::needs_bills(Some(&it.fleet), it.specs().map(|(_, spec)| spec))
    }) {
        crate::commands::models::check_bills_known(client).await?;
    }
    if all.iter().any(Compared::needs_new_leader) {
        check_known(client).await?;
    }
    Ok(all)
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
            compared.add(id, &agent(stated, DesiredState::Running), false, there.clone());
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
        compared.add("a", &stated, false, there.clone());
        assert!(compared.switched.is_empty());
        compared.add("a", &stated, true, there);
        assert_eq!(compared.switched[0].1, DesiredState::Running);
    }
}
