//! Places agents that wait for a node.
//!
//! The state may have changed since the leader chose the nodes. An agent that has a placement by
//! now is ignored. If the chosen node has no room any more, the agent goes on waiting, and the
//! leader chooses again.

use alloc::vec::Vec;

use fleet_types::{AgentId, NodeId};

use crate::{
    commands::{Apply, Context, Outcome},
    model::HomePlan,
    rejection::Rejection,
    state::State,
};

/// Places agents that wait for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlaceAgents {
    /// Agents with the nodes that the leader chose for them.
    pub moves: Vec<(AgentId, NodeId)>,
    /// HOMEs with which these agents continue, and agents that wait for theirs.
    pub homes: HomePlan,
}

impl Apply for PlaceAgents {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let now = context.now();
        for (id, node) in &self.moves {
            if state.agent(id).is_none_or(|agent| agent.placement.is_some()) {
                continue;
            }
            state.place(id, Some(*node), now);
            let (source, is_loss) = (self.homes.sources.get(id), self.homes.losses.contains(id));
            state.note_chosen_home(context.rules, id, source.copied(), is_loss, now);
            if is_loss {
                state.note_loss(id, now);
            }
        }
        for (id, reason) in &self.homes.waiting {
            state.wait(id, *reason, now);
        }
        Ok(Outcome::Done(context.revision))
    }
}
