//! Tells which settings an agent runs with, and gives a placed agent another specification.

use alloc::{borrow::Cow, sync::Arc};

use fleet_types::{AgentId, Revision};

use crate::{
    model::{AgentSpec, Fleet, Settings},
    state::{Moment, State},
};

impl State {
    /// Returns the settings of a fleet by their key, which is `Agent::base` for the settings that
    /// an agent runs with.
    pub fn settings<'a>(&self, fleet: &'a Fleet, key: Revision) -> Cow<'a, Settings> {
        if let Some(rollouts) = &fleet.rollouts {
            let known = rollouts.settings.get(&key);
            let known = known.or_else(|| rollouts.settings.get(&fleet.config_revision));
            return known.map_or_else(Cow::default, Cow::Borrowed);
        }
        let old = fleet.old_configs.get(&key).filter(|_| key != fleet.config_revision);
        let values =
            self.fleet_secrets(&fleet.name).map(|it| (it.name.clone(), it.version_at(key)));
        Cow::Owned(Settings {
            config: old.unwrap_or(&fleet.config).clone(),
            secrets: fleet.secrets_at(key).to_vec(),
            secret_values: values.filter(|(_, version)| *version > 0).collect(),
            restart: 0,
        })
    }

    /// Replaces the specification of an agent, whose ports stay the same.
    pub(crate) fn respecify(&mut self, id: &AgentId, spec: Arc<AgentSpec>, now: Moment) {
        let Some(agent) = self.tables.agents.get_mut(id) else { return };
        let placement = agent.placement.clone();
        let node = placement.as_ref().and_then(|placement| self.tables.nodes.get(&placement.node));
        if let Some((node, placement)) = node.zip(placement.as_ref()) {
            self.index.unplace(agent, node, placement.block);
        }
        self.index.remove_agent(&id.fleet, &agent.spec);
        agent.spec = spec;
        agent.revision = now.revision;
        self.index.add_agent(id, &agent.spec, &self.tables.nodes);
        if let Some((node, placement)) = node.zip(placement.as_ref()) {
            if let Some(room) = self.index.rooms.get_mut(&node.id) {
                room.own(&agent.spec, placement.block);
            }
            self.index.place(id, &agent.spec, node);
            self.index.unplaced.remove(id);
            if placement.evicting {
                self.index.leaving.insert(id.clone());
            }
        }
    }
}
