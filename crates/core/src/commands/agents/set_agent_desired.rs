//! Starts or stops an agent. A request for the present state changes nothing.

use fleet_types::AgentId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Desired, Lifecycle},
    rejection::Rejection,
    state::State,
};

/// Sets the state that the owner wants for an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAgentDesired {
    /// The agent.
    pub agent: AgentId,
    /// The wanted state.
    pub desired: Desired,
}

impl Apply for SetAgentDesired {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let agent = state.require_agent(&self.agent)?;
        if agent.lifecycle == Lifecycle::Deleting {
            return Err(Rejection::AgentDeleting(self.agent.clone()));
        }
        let uid = agent.uid;
        if let Some(agent) = agent.with_postponed(self.desired) {
            state.put_agent(agent);
        } else if agent.desired != self.desired {
            let mut agent = agent.clone();
            agent.desired = self.desired;
            agent.revision = revision;
            state.put_agent(agent);
        }
        state.keep_stopped(&self.agent.fleet, uid);
        Ok(Outcome::Done(revision))
    }
}
