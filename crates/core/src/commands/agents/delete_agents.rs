//! Deletes several agents as [`super::delete_agent`] deletes one. Agents that do not exist are
//! ignored, so that an interrupted deletion can be repeated.

use alloc::vec::Vec;

use fleet_types::{AgentId, limits::AGENTS_PER_CALL_MAX};

use crate::{
    commands::{Apply, Context, DeleteAgent, Outcome},
    rejection::Rejection,
    rules::RULES_OF_TOGETHER,
    state::State,
};

/// Deletes several agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteAgents {
    /// The agents. Names of agents that do not exist are ignored.
    pub agents: Vec<AgentId>,
}

impl Apply for DeleteAgents {
    fn min_rules(&self) -> u32 {
        RULES_OF_TOGETHER
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if self.agents.len() > AGENTS_PER_CALL_MAX {
            return Err(Rejection::LimitReached {
                what: "agents a call",
                limit: AGENTS_PER_CALL_MAX,
            });
        }
        for agent in &self.agents {
            if state.agent(agent).is_some() {
                DeleteAgent { agent: agent.clone() }.apply(state, context)?;
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}
