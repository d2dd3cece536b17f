//! Deletes an agent.
//!
//! A running agent must stop first, so its record stays until the host confirms that. A repeated
//! deletion changes nothing, except that it ends the time in which an agent finishes its task.

use fleet_types::AgentId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::Lifecycle,
    rejection::Rejection,
    rules::RULES_OF_KEPT_WEBHOOKS,
    state::State,
};

/// Deletes an agent that has no stored webhooks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteAgent {
    /// The agent.
    pub agent: AgentId,
}

impl Apply for DeleteAgent {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if context.rules >= RULES_OF_KEPT_WEBHOOKS {
            state.check_no_webhooks(&self.agent)?;
        }
        self.with_webhooks(state, context)
    }
}

impl DeleteAgent {
    /// Deletes the agent together with its stored webhooks.
    pub(crate) fn with_webhooks(
        &self,
        state: &mut State,
        context: Context,
    ) -> Result<Outcome, Rejection> {
        let Context { rules, revision, .. } = context;
        let mut agent = state.require_agent(&self.agent)?.clone();
        if agent.placement.is_none() {
            state.remove_agent(rules, &self.agent, context.now());
        } else if agent.lifecycle == Lifecycle::Live {
            agent.lifecycle = Lifecycle::Deleting;
            agent.revision = revision;
            state.put_agent(agent);
            state.release_tasks_of(&self.agent, context.at);
        } else {
            state.end_finishing(&self.agent, revision);
        }
        Ok(Outcome::Done(revision))
    }
}
