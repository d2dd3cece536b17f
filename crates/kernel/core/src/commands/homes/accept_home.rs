//! Allows an agent that waits for its HOME to start with any copy, or with an empty HOME.
//!
//! The permission ends with the next placement. An agent that has a node does not need it, so
//! nothing changes then.

use fleet_types::AgentId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::EventKind,
    rejection::Rejection,
    rules::RULES_OF_OUTCOMES,
    state::State,
};

/// Allows an agent to start with any copy of its HOME.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptHome {
    /// The agent.
    pub agent: AgentId,
}

impl Apply for AcceptHome {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let mut agent = state.require_agent(&self.agent)?.clone();
        if agent.placement.is_none() && !agent.takes_any_home {
            agent.takes_any_home = true;
            agent.revision = revision;
            let next = agent.generation.next();
            state.put_agent(agent);
            if context.rules >= RULES_OF_OUTCOMES {
                state.change_writes(&self.agent, |writes| writes.accepted = next);
            }
            let now = context.now();
            state.record_event(now, None, Some(self.agent.clone()), EventKind::HomeAccepted);
        }
        Ok(Outcome::Done(revision))
    }
}
