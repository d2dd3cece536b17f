//! Starts or stops an agent. A request for the present state changes nothing.

use fleet_types::AgentId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{AgentOrder, Desired, EventKind, Lifecycle},
    rejection::Rejection,
    rules::RULES_OF_RECORDED_ORDERS,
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

/// Records an order in the history of its agent, unless a voter could not read the event.
pub(super) fn record_order(state: &mut State, context: Context, id: &AgentId, order: AgentOrder) {
    if context.rules >= RULES_OF_RECORDED_ORDERS {
        let node = state.agent(id).and_then(|it| it.placement.as_ref()).map(|it| it.node);
        state.record_event(context.now(), node, Some(id.clone()), EventKind::AgentOrdered(order));
    }
}

impl Apply for SetAgentDesired {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let agent = state.require_agent(&self.agent)?;
        if agent.lifecycle == Lifecycle::Deleting {
            return Err(Rejection::AgentDeleting(self.agent.clone()));
        }
        let uid = agent.uid;
        let order: AgentOrder = match self.desired {
            Desired::Running => AgentOrder::Start,
            Desired::Stopped => AgentOrder::Stop,
        };
        if let Some(agent) = agent.with_postponed(self.desired) {
            state.put_agent(agent);
            record_order(state, context, &self.agent, order);
        } else if agent.desired != self.desired {
            let mut agent = agent.clone();
            agent.desired = self.desired;
            agent.revision = revision;
            state.put_agent(agent);
            record_order(state, context, &self.agent, order);
        }
        state.keep_stopped(&self.agent.fleet, uid);
        Ok(Outcome::Done(revision))
    }
}
