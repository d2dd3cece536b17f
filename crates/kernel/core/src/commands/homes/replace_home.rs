//! Begins and advances the replacement of a HOME.
//!
//! The entry that stops the agent also stores whether the agent runs afterwards, and the entry that
//! ends the installation starts the agent. So no death of a caller or a leader leaves it stopped.

use alloc::boxed::Box;

use fleet_types::AgentId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Desired, Lifecycle, NewHome, Replacement, ReplacementProgress, ReplacementStage},
    rejection::Rejection,
    state::State,
};

/// Stops an agent, so that the leader can replace its HOME.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplaceHome {
    /// The agent.
    pub agent: AgentId,
    /// See [`Replacement::id`].
    pub id: u64,
    /// Origin of the new HOME.
    pub source: NewHome,
    /// True if a stopped agent starts with the new HOME, too.
    pub starts: bool,
}

impl Apply for ReplaceHome {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut agent = state.require_agent(&self.agent)?.clone();
        if agent.lifecycle == Lifecycle::Deleting {
            return Err(Rejection::AgentDeleting(self.agent.clone()));
        }
        if agent.is_getting_home() {
            return Err(Rejection::HomeBeingReplaced(self.agent.clone()));
        }
        let runs = agent.desired == Desired::Running;
        agent.replacement = Some(Box::new(Replacement {
            id: self.id,
            source: self.source.clone(),
            progress: ReplacementProgress::default(),
            runs_after_success: runs || self.starts,
            runs_after_failure: runs,
        }));
        if runs {
            agent.desired = Desired::Stopped;
            agent.revision = context.revision;
        }
        state.put_agent(agent);
        Ok(Outcome::Done(context.revision))
    }
}

/// Records the next stage of a replacement. Changes nothing if that replacement is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvanceReplacement {
    /// The agent.
    pub agent: AgentId,
    /// See [`Replacement::id`].
    pub id: u64,
    /// The new stage.
    pub progress: ReplacementProgress,
}

impl Apply for AdvanceReplacement {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let done = Ok(Outcome::Done(context.revision));
        let mut agent = state.require_agent(&self.agent)?.clone();
        let was_held = agent.is_getting_home() && agent.lifecycle == Lifecycle::Live;
        let open = agent.replacement.as_mut().filter(|it| it.id == self.id && it.is_open());
        let Some(replacement) = open else { return done };
        let runs = match self.progress.stage {
            ReplacementStage::Installing => return done,
            ReplacementStage::Failed => replacement.runs_after_failure,
            _ => replacement.runs_after_success,
        };
        replacement.progress = self.progress.clone();
        if was_held && runs {
            agent.desired = Desired::Running;
            agent.revision = context.revision;
        }
        state.put_agent(agent);
        done
    }
}
