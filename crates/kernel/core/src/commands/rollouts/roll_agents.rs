//! Gives agents the definitions that their owner has stated.
//!
//! The leader chooses the agents and knows the cost. An agent whose definition has changed again
//! since the leader's decision is ignored.

use alloc::{string::String, vec::Vec};

use fleet_types::{AgentId, NodeId, Revision};

use crate::{
    commands::{Apply, Context, Outcome, agents::evict_agents, replay::single_change},
    model::{Cause, ChangeState, Cost, EventKind},
    rejection::Rejection,
    state::{
        Moment, State,
        fleet_draft::{Definition, EARLIER_CHANGE, FleetDraft},
    },
};

/// An agent that gets its new definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolledAgent {
    /// The agent.
    pub agent: AgentId,
    /// Number of the change whose parts the agent gets; 0 for the single change of earlier rules.
    pub change: u64,
    /// True if the agent was unwell before, so that it can show nothing about the change.
    pub skips_trial: bool,
    /// Revision at which the owner last changed the agent's definition or the numbered change.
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

impl FleetDraft<'_> {
    /// Returns the position of an agent in `agents`.
    pub(crate) fn position(&self, id: &AgentId) -> Option<usize> {
        self.agents.binary_search_by(|agent| agent.id.cmp(id)).ok()
    }

    /// Makes a definition the one that an agent runs with. The definition that is asked for stays.
    pub(crate) fn give(&mut self, position: usize, definition: Definition, now: Moment) {
        let base = self.key_of(definition.settings);
        let agent = self.agents[position].to_mut();
        agent.asked = Some(agent.wanted().clone()).filter(|asked| *asked != definition.spec);
        agent.spec = definition.spec;
        agent.base = base;
        agent.rolled = now.revision;
        agent.revision = now.revision;
    }

    /// Gives an agent the parts of a change. Returns whether the agent notices a difference; none
    /// if the leader's decision is outdated.
    fn roll(&mut self, rolled: &RolledAgent, now: Moment) -> Option<bool> {
        let number = rolled.change.max(EARLIER_CHANGE);
        let change = self.rollouts.get(number).filter(|it| it.state == ChangeState::Running)?;
        let position = self.position(&rolled.agent)?;
        let agent = &self.agents[position];
        let stated = if rolled.change == 0 { agent.stated } else { agent.stated.max(change.since) };
        let pending = self.pending(agent).into_iter().filter(|(_, owner)| *owner == number);
        let parts: Vec<String> = pending.map(|(part, _)| part).collect();
        if stated != rolled.stated || parts.is_empty() {
            return None;
        }
        let before = self.before_trials(agent);
        let new = self.with_change(agent, number);
        let is_upgrade = new.spec.wants.version > agent.spec.wants.version;
        let is_noticed = rolled.cost != Cost::None || new.spec != agent.spec;
        let base_before = self.key_of(before.settings);
        self.give(position, new, now);
        let agent = self.agents[position].to_mut();
        (agent.before, agent.base_before) = (Some(before.spec), base_before);
        agent.restarts += u64::from(rolled.cost == Cost::Restart);
        if is_upgrade {
            agent.upgraded = now.at;
        }
        let edits = agent.edits.get_or_insert_default();
        if rolled.cost != Cost::None && !rolled.skips_trial {
            edits.on_trial.extend(parts);
            edits.tried = now.revision;
        }
        Some(is_noticed)
    }
}

impl Apply for RollAgents {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let now = context.now();
        for agents in self.agents.chunk_by(|one, next| one.agent.fleet == next.agent.fleet) {
            let name = &agents[0].agent.fleet;
            if single_change::applies(state, name, context) {
                single_change::roll_agents(&Self { agents: agents.to_vec() }, state, context)?;
                continue;
            }
            let Some(fleet) = state.fleets().get(name) else { continue };
            let mut draft = state.draft(fleet);
            let noticed: Vec<&RolledAgent> =
                agents.iter().filter(|rolled| draft.roll(rolled, now) == Some(true)).collect();
            let drafted = draft.finish();
            state.store(drafted, now);
            for RolledAgent { agent: id, cost, to, .. } in noticed {
                let node = state.agent(id).and_then(|it| it.placement.as_ref()).map(|it| it.node);
                let what = EventKind::AgentChanged { cost: *cost };
                state.record_event(now, node, Some(id.clone()), what);
                if *cost == Cost::Move {
                    evict_agents::evict(state, id, *to, Cause::Operator, now);
                }
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}
