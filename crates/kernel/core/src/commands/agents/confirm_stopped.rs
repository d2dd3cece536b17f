//! Handles a host's confirmation that an agent has stopped.
//!
//! An agent that was being deleted is gone now. An agent that was moving gets its next placement.

use fleet_types::{AgentId, Epoch, Generation, NodeId, StateNumber, Timestamp};

use crate::{
    commands::{Apply, Context, Outcome, agents::evict_agents::keep_choice},
    model::{Evidence, HomeMode, HomeSource, Lifecycle, PendingReason},
    rejection::Rejection,
    rules::{RULES_OF_HOME_COPIES, RULES_OF_MOVES_IN_PLACE},
    state::State,
};

/// Confirms that an agent has stopped on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfirmStopped {
    /// The agent.
    pub agent: AgentId,
    /// Generation of the stopped agent.
    pub generation: Generation,
    /// Node that confirms.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// Next node of a moving agent, chosen by the leader.
    pub next: Option<NodeId>,
    /// Set if the node has not fetched the agent's HOME yet, so that the agent never ran there.
    pub has_not_arrived: bool,
    /// Number of the HOME that the node hands over; zeros if the log stores none.
    pub home_number: StateNumber,
}

impl Apply for ConfirmStopped {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { rules, revision, .. } = context;
        state.require_epoch(self.node, self.epoch)?;
        let agent = state.require_agent(&self.agent)?;
        let placement = agent.placement.as_ref().filter(|placement| placement.node == self.node);
        let Some(placement) = placement.filter(|_| agent.generation == self.generation) else {
            let current = agent.generation;
            return Err(Rejection::StaleGeneration { agent: self.agent.clone(), current });
        };
        let deleting = agent.lifecycle == Lifecycle::Deleting;
        let home_follows = agent.spec.wants.home.mode() != HomeMode::Local;
        if !agent.is_ending() && !placement.evicting {
            return Err(Rejection::NotStopping(self.agent.clone()));
        }
        let now = context.now();
        let home_lost = Some(placement.home_lost).filter(|left| *left != Timestamp(0));
        // The newest HOME is still where the agent was to fetch it.
        let source = placement.home.or(placement.expects_home.then_some(self.node));
        let unfetched = source.filter(|_| self.has_not_arrived);
        let number: StateNumber = unfetched.map_or(self.home_number, |_| placement.home_number);
        let former = agent.former;
        let chosen: Option<NodeId> = placement.chosen;
        let evidence = unfetched.map_or(Evidence::ConfirmedEmpty, |_| placement.evidence.clone());
        state.unplace(&self.agent, evidence, now);
        if unfetched.is_some() {
            state.keep_former(&self.agent, former);
        } else if rules >= RULES_OF_HOME_COPIES {
            state.note_left(&self.agent, home_lost.unwrap_or(now.at));
        }
        if deleting {
            state.remove_agent(rules, &self.agent, now);
            return Ok(Outcome::Done(revision));
        }
        if home_lost.is_some() {
            // The leader chooses a copy next, because the node has no HOME to hand over.
            state.wait(&self.agent, PendingReason::HomeAway, now);
            return Ok(Outcome::Done(revision));
        }
        state.place(&self.agent, self.next, now);
        if let Some(chosen) = chosen {
            keep_choice(state, &self.agent, chosen);
        }
        if rules >= RULES_OF_HOME_COPIES && home_follows {
            let source = HomeSource { node: unfetched.unwrap_or(self.node), behind_ms: 0, number };
            if rules >= RULES_OF_MOVES_IN_PLACE {
                state.note_chosen_home(rules, &self.agent, Some(source), false, now);
            } else {
                state.note_home_source(&self.agent, source, false, now);
            }
        }
        Ok(Outcome::Done(revision))
    }
}
