//! Restarts an agent on its node. A stopped agent starts.

use fleet_types::AgentId;

use crate::{
    commands::{Apply, Context, Outcome, agents::set_agent_desired::record_order},
    model::{AgentOrder, Desired, Lifecycle},
    rejection::Rejection,
    state::State,
};

/// Restarts an agent on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestartAgent {
    /// The agent.
    pub agent: AgentId,
}

impl Apply for RestartAgent {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let mut agent = state.require_agent(&self.agent)?.clone();
        if agent.lifecycle == Lifecycle::Deleting {
            return Err(Rejection::AgentDeleting(self.agent.clone()));
        }
        record_order(state, context, &self.agent, AgentOrder::Restart);
        if let Some(agent) = agent.with_postponed(Desired::Running) {
            state.put_agent(agent);
            return Ok(Outcome::Done(revision));
        }
        agent.desired = Desired::Running;
        agent.restarts += 1;
        agent.revision = revision;
        state.put_agent(agent);
        Ok(Outcome::Done(revision))
    }
}
