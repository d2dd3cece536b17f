//! Stores what the leader has learned about failing agents, so that the next leader goes on.

use alloc::{boxed::Box, vec::Vec};

use fleet_types::{AgentId, Generation, limits::EVICTIONS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::Troubles,
    rejection::Rejection,
    rules::{RULES_OF_CRASHES, needed_if},
    state::State,
};

/// The leader's knowledge about one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TroubleNote {
    /// The agent.
    pub agent: AgentId,
    /// Its uid, because a later agent may have the same name.
    pub uid: u32,
    /// The generation whose trial is over, if there is one.
    pub passed: Option<Generation>,
    /// All its troubles.
    pub troubles: Troubles,
}

/// Replaces the troubles of several agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoteTroubles {
    /// The notes. Those on agents that no longer exist are ignored.
    pub notes: Vec<TroubleNote>,
}

impl Apply for NoteTroubles {
    fn min_rules(&self) -> u32 {
        let has_crashes = |TroubleNote { troubles, .. }: &TroubleNote| {
            troubles.crashes.is_some() || troubles.failure.as_ref().is_some_and(|it| it.ran_ms > 0)
        };
        needed_if(self.notes.iter().any(has_crashes), RULES_OF_CRASHES)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if self.notes.len() > EVICTIONS_MAX {
            return Err(Rejection::LimitReached { what: "notes", limit: EVICTIONS_MAX });
        }
        for TroubleNote { agent, uid, passed, troubles } in &self.notes {
            let Some(mut agent) = state.agent(agent).filter(|it| it.uid == *uid).cloned() else {
                continue;
            };
            agent.troubles = (*troubles != Troubles::default()).then(|| Box::new(troubles.clone()));
            if let Some(placement) = &mut agent.placement {
                placement.is_trial_over |= *passed == Some(agent.generation);
            }
            // The revision stays, because the troubles do not concern the agent's host.
            state.put_agent(agent);
        }
        Ok(Outcome::Done(context.revision))
    }
}
