//! The failures of an agent and the setbacks of its keepers, stored for the next leader.

use alloc::vec::Vec;

use fleet_types::{NodeId, Revision, Timestamp};

use crate::model::Agent;

/// The troubles of one agent. Most agents have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Troubles {
    /// The agent's present failure, or its recent moves because of one.
    pub failure: Option<Failure>,
    /// The nodes that have not kept up with the agent's HOME.
    pub setbacks: Vec<KeeperSetback>,
}

/// The way in which an agent fails on a node. A later way replaces an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Symptom {
    /// The agent has not failed by itself. Its node may lack the HOME.
    #[default]
    None,
    /// A channel has not connected yet.
    Connecting,
    /// A process that was ready fails its probe. A fresh process may serve.
    Unready,
    /// Any other failure.
    Other,
    /// The agent's messages keep failing.
    Messages,
}

/// The failure of one definition of an agent, from node to node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The value of [`Agent::rolled`], because one definition says nothing about the next.
    pub definition: Revision,
    /// The node on which the leader has last seen the agent.
    pub node: NodeId,
    /// Beginning of the failure on that node; none if the agent does not fail there.
    pub since: Option<Timestamp>,
    /// The way in which the agent fails there.
    pub symptom: Symptom,
    /// The value of [`Agent::restarts`] if messages kept failing, and none has had a reply since.
    pub awaits_reply: Option<u64>,
    /// Number of moves since the agent last served for long.
    pub moves: u32,
    /// The moves after which the agent has not served yet.
    pub search: Option<Search>,
}

/// The search of a failing agent for a node on which it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search {
    /// Beginning of the first failure.
    pub began: Timestamp,
    /// The nodes that the agent has left.
    pub tried: Vec<NodeId>,
    /// Those of the tried nodes that get a ban if the agent serves elsewhere.
    pub blamed: Vec<NodeId>,
    /// True if the first failure followed a move.
    pub follows_move: bool,
}

/// Makes a node the last choice for the HOME of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeeperSetback {
    /// The node.
    pub node: NodeId,
    /// End of the setback.
    pub until: Timestamp,
    /// Number of the node's setbacks for this agent, this one included.
    pub count: u32,
}

impl Agent {
    /// Returns the stored failure of the agent's present definition.
    pub fn failure(&self) -> Option<&Failure> {
        self.troubles.as_ref()?.failure.as_ref().filter(|it| it.definition == self.rolled)
    }
}
