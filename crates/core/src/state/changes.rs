//! Gives an agent another specification while it has a placement.

use alloc::sync::Arc;

use fleet_types::AgentId;

use crate::{
    model::{Agent, AgentSpec, Fleet},
    state::{Moment, State},
};

impl State {
    /// Returns the fleet configuration that an agent runs with. During a change, this may be an
    /// earlier one.
    pub fn base_config<'a>(&self, fleet: &'a Fleet, agent: &Agent) -> &'a str {
        let old = fleet.old_configs.get(&agent.base);
        old.filter(|_| agent.base != fleet.config_revision).unwrap_or(&fleet.config)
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
        self.index.add_agent(&id.fleet, &agent.spec, &self.tables.nodes);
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
