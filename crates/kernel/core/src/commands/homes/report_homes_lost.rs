//! Records that a node no longer has the HOMEs of agents that are placed on it.
//!
//! The agents leave the node like agents that move, so that their host first confirms that nothing
//! of them runs. Then the leader chooses a HOME for each agent, as after the loss of a node.

use alloc::vec::Vec;

use fleet_types::{AgentId, Epoch, Generation, NodeId, Timestamp, limits::EVICTIONS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Agent, EventKind, Lifecycle},
    rejection::Rejection,
    state::State,
};

/// An agent whose HOME is missing on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostHome {
    /// The agent.
    pub agent: AgentId,
    /// Generation of the agent.
    pub generation: Generation,
    /// Time until which the agent may have run in the HOME.
    pub left: Timestamp,
}

/// Reports HOMEs that a node has lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportHomesLost {
    /// Node that reports.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// The agents. The command ignores agents that have another placement by now.
    pub agents: Vec<LostHome>,
}

impl ReportHomesLost {
    /// Returns whether the state has yet to learn that `node` lacks the HOME of this generation.
    pub fn is_news(agent: &Agent, node: NodeId, generation: Generation) -> bool {
        let placement = agent.placement.as_ref().filter(|placement| placement.node == node);
        let is_current = agent.generation == generation && agent.lifecycle == Lifecycle::Live;
        is_current && placement.is_some_and(|placement| placement.home_lost == Timestamp(0))
    }
}

impl Apply for ReportHomesLost {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_epoch(self.node, self.epoch)?;
        if self.agents.len() > EVICTIONS_MAX {
            return Err(Rejection::LimitReached { what: "evictions", limit: EVICTIONS_MAX });
        }
        for lost in &self.agents {
            let agent = state.agent(&lost.agent);
            let agent = agent.filter(|agent| Self::is_news(agent, self.node, lost.generation));
            let Some(mut agent) = agent.cloned() else { continue };
            let Some(placement) = agent.placement.as_mut() else { continue };
            placement.home_lost = lost.left.max(Timestamp(1));
            placement.evicting = true;
            placement.next = None;
            agent.revision = context.revision;
            agent.change_writes(|writes| {
                if let Some(list) = writes.list.as_mut() {
                    list.is_home_lost |= list.generation == lost.generation;
                }
            });
            state.put_agent(agent);
            let agent = Some(lost.agent.clone());
            state.record_event(context.now(), Some(self.node), agent, EventKind::HomeLost);
        }
        Ok(Outcome::Done(context.revision))
    }
}
