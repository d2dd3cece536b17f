//! Handles a host's confirmation that an agent has stopped.
//!
//! An agent that was being deleted is gone now. An agent that was moving gets its next placement.

use fleet_types::{AgentId, Epoch, Generation, NodeId};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Evidence, HomeMode, HomeSource, Lifecycle},
    rejection::Rejection,
    rules::{RULES_OF_FIRST_RELEASE, RULES_OF_HOME_COPIES},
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
}

impl Apply for ConfirmStopped {
    fn min_rules(&self) -> u32 {
        RULES_OF_FIRST_RELEASE
    }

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
        if !deleting && !placement.evicting {
            return Err(Rejection::NotStopping(self.agent.clone()));
        }
        let now = context.now();
        state.unplace(&self.agent, Evidence::ConfirmedEmpty, now);
        if deleting {
            state.remove_agent(rules, &self.agent, now);
            return Ok(Outcome::Done(revision));
        }
        if rules >= RULES_OF_HOME_COPIES {
            state.note_left(&self.agent, &Evidence::ConfirmedEmpty, now);
        }
        state.place(&self.agent, self.next, now);
        if rules >= RULES_OF_HOME_COPIES && home_follows {
            let source = HomeSource { node: self.node, behind_ms: 0 };
            state.note_home_source(&self.agent, source, now);
        }
        Ok(Outcome::Done(revision))
    }
}
