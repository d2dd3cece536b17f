//! Gives agents the definitions that their owner has stated.
//!
//! The leader chooses the agents and knows the cost. An agent whose definition has changed again
//! since the leader's decision is ignored.

use alloc::vec::Vec;

use fleet_types::{AgentId, NodeId, Revision};

use crate::{
    commands::{Apply, Context, Outcome, change_fleet::latest_change, evict_agents},
    model::{Agent, Cause, Cost, EventKind, Fleet, Lifecycle},
    rejection::Rejection,
    rules::{RULES_OF_CHANGES, RULES_OF_JOINED_CHANGES, RULES_OF_LIVE_CHANGES},
    state::State,
};

/// An agent that gets its new definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolledAgent {
    /// The agent.
    pub agent: AgentId,
    /// Revision at which the owner last changed the definition.
    pub stated: Revision,
    /// Cost for the agent.
    pub cost: Cost,
    /// Node that the agent should move to, if it has to move.
    pub to: Option<NodeId>,
}

/// Gives agents their new definitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollAgents {
    /// The agents.
    pub agents: Vec<RolledAgent>,
}

/// Returns whether an agent does not have its latest definition yet.
pub fn waits_for_change(fleet: &Fleet, agent: &Agent) -> bool {
    let is_old = agent.asked.is_some() || agent.base != fleet.config_revision;
    is_old && agent.lifecycle == Lifecycle::Live
}

impl Apply for RollAgents {
    fn min_rules(&self) -> u32 {
        let has_live = self.agents.iter().any(|agent| agent.cost == Cost::Live);
        if has_live { RULES_OF_LIVE_CHANGES } else { RULES_OF_CHANGES }
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { rules, revision, at } = context;
        let now = context.now();
        for RolledAgent { agent: id, stated, cost, to } in &self.agents {
            let Some(fleet) = state.fleets().get(&id.fleet).cloned() else { continue };
            let Some(mut agent) = state.agent(id).cloned() else { continue };
            if agent.stated != *stated || !waits_for_change(&fleet, &agent) {
                continue;
            }
            // An agent that got its present definition in the same change may have a bad one.
            let is_again = agent.before.is_some() && agent.rolled >= latest_change(&fleet);
            if !is_again || rules < RULES_OF_JOINED_CHANGES {
                (agent.before, agent.base_before) = (Some(agent.spec.clone()), agent.base);
            }
            (agent.base, agent.rolled) = (fleet.config_revision, revision);
            let spec = agent.asked.take();
            if spec.as_ref().is_some_and(|new| new.wants.version > agent.spec.wants.version) {
                agent.upgraded = at;
            }
            agent.restarts += u64::from(*cost == Cost::Restart);
            agent.revision = revision;
            let node = agent.placement.as_ref().map(|placement| placement.node);
            state.put_agent(agent);
            if let Some(spec) = spec {
                state.respecify(id, spec, now);
            }
            state.record_event(
                now,
                node,
                Some(id.clone()),
                EventKind::AgentChanged { cost: *cost },
            );
            if *cost == Cost::Move {
                evict_agents::evict(state, id, *to, Cause::Operator, now);
            }
        }
        Ok(Outcome::Done(revision))
    }
}
