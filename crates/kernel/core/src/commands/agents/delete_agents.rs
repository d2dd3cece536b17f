//! Deletes several agents as [`super::delete_agent`] deletes one. Agents that do not exist are
//! ignored, so that an interrupted deletion can be repeated.

use alloc::vec::Vec;

use fleet_types::{AgentId, Timestamp, limits::AGENTS_PER_CALL_MAX};

use crate::{
    commands::{Apply, Context, DeleteAgent, Outcome},
    rejection::Rejection,
    rules::RULES_OF_KEPT_WEBHOOKS,
    state::State,
};

/// Deletes several agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteAgents {
    /// The agents. Names of agents that do not exist are ignored.
    pub agents: Vec<AgentId>,
    /// Time for which each agent may finish its running task, in milliseconds.
    pub finish_ms: u64,
}

impl DeleteAgents {
    fn delete(&self, state: &mut State, id: &AgentId, context: Context) -> Result<(), Rejection> {
        let is_patient: bool = self.finish_ms > 0;
        let Some(agent) = state.agent(id).filter(|it| !(is_patient && it.is_finishing())) else {
            return Ok(());
        };
        let finishes: bool =
            is_patient && state.takes_tasks(agent) && state.running_task(id).is_some();
        DeleteAgent { agent: id.clone() }.apply(state, context)?;
        if let Some(mut agent) = state.agent(id).filter(|_| finishes).cloned() {
            let finish_by: Timestamp = context.at.plus_ms(self.finish_ms);
            agent.placement.iter_mut().for_each(|it| it.finish_by = finish_by);
            state.put_agent(agent);
        }
        Ok(())
    }
}

impl Apply for DeleteAgents {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if self.agents.len() > AGENTS_PER_CALL_MAX {
            return Err(Rejection::LimitReached {
                what: "agents a call",
                limit: AGENTS_PER_CALL_MAX,
            });
        }
        // A refusal must come before the first deletion.
        if context.rules >= RULES_OF_KEPT_WEBHOOKS {
            self.agents.iter().try_for_each(|id| state.check_no_webhooks(id))?;
        }
        for agent in &self.agents {
            self.delete(state, agent, context)?;
        }
        Ok(Outcome::Done(context.revision))
    }
}
