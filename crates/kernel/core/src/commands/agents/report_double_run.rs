//! Records that an agent logged another live copy of its session.
//!
//! The event names the present and the previous node of the agent, so that an operator knows where
//! to look for the other copy.

use alloc::string::String;

use fleet_types::{AgentId, Epoch, Generation, NodeId};

use crate::{
    commands::{Apply, Context, Outcome},
    model::EventKind,
    rejection::Rejection,
    state::State,
};

/// Records that an agent logged another live copy of its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportDoubleRun {
    /// The agent.
    pub agent: AgentId,
    /// Generation of the agent.
    pub generation: Generation,
    /// Number of its start since the placement. Each start is recorded once.
    pub start: u32,
    /// Node that reports.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// Line that the agent logged.
    pub line: String,
}

impl Apply for ReportDoubleRun {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_epoch(self.node, self.epoch)?;
        let agent = state.require_agent(&self.agent)?;
        let here = agent.placement.as_ref().is_some_and(|placement| placement.node == self.node);
        if !here || agent.generation != self.generation {
            let current = agent.generation;
            return Err(Rejection::StaleGeneration { agent: self.agent.clone(), current });
        }
        if !state.told_of_double_run(&self.agent, self.generation, self.start) {
            let (generation, start, former) = (self.generation, self.start, agent.former);
            let what =
                EventKind::AgentRunsTwice { generation, start, former, line: self.line.clone() };
            let now = context.now();
            state.record_event(now, Some(self.node), Some(self.agent.clone()), what);
        }
        Ok(Outcome::Done(context.revision))
    }
}
