//! Dismisses losses, and records which agents without a list have acknowledged uncopied writes.

use alloc::vec::Vec;

use fleet_types::{AgentId, Generation, limits::EVICTIONS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    rejection::Rejection,
    state::State,
};

/// News about the writes of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WritesNote {
    /// Acknowledgements leave without a copy, or are about to.
    Uncopied,
    /// A copy has all acknowledged writes.
    Copied,
    /// An operator has taken note of the loss.
    Dismissed,
}

/// Stores the same news for several agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoteWrites {
    /// The agents. The command ignores those that have another generation by now.
    pub agents: Vec<(AgentId, Generation)>,
    /// The news.
    pub note: WritesNote,
}

impl Apply for NoteWrites {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if self.agents.len() > EVICTIONS_MAX {
            return Err(Rejection::LimitReached { what: "agents", limit: EVICTIONS_MAX });
        }
        for (id, generation) in &self.agents {
            if state.agent(id).is_some_and(|agent| agent.generation == *generation) {
                state.change_writes(id, |writes| match self.note {
                    WritesNote::Uncopied => {
                        writes.are_uncopied = true;
                        writes.list = None;
                    }
                    WritesNote::Copied => writes.are_uncopied &= writes.list.is_some(),
                    WritesNote::Dismissed => {
                        writes.loss = None;
                        writes.newer_on = None;
                    }
                });
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}
