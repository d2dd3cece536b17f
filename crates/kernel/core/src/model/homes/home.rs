//! Rules for the HOMEs of agents that change nodes.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{
    AgentId, Epoch, Generation, NodeId, Revision, StateNumber, Timestamp, limits::HOME_AGE_MAX_S,
};

use crate::{
    model::PendingReason,
    rules::{RULES_OF_HELD_ANSWERS, needed_if},
};

/// Decides with which HOME an agent starts on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HomeMode {
    /// With the newest copy, unless the copy is too old or may lack acknowledged writes.
    Follow,
    /// With the newest copy, unless the copy is too old. Acknowledgements wait only for a time.
    Loose,
    /// Only with its newest HOME. Otherwise the agent waits.
    Exact,
    /// With what the node has, or with an empty HOME. There are no copies.
    Local,
}

/// The owner's choice for the HOME of an agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HomePolicy {
    /// The rule; none if it is not stated.
    pub mode: Option<HomeMode>,
    /// Largest age of a copy with which the agent starts by itself, in seconds; 0 if not stated.
    pub age_max_s: u32,
}

impl HomePolicy {
    /// Fills what is not stated from `others`.
    #[must_use]
    pub fn or(self, others: Self) -> Self {
        let age_max_s = if self.age_max_s == 0 { others.age_max_s } else { self.age_max_s };
        Self { mode: self.mode.or(others.mode), age_max_s }
    }

    /// Returns the rule in force.
    pub fn mode(self) -> HomeMode {
        self.mode.unwrap_or(HomeMode::Follow)
    }

    /// Returns the oldest rules version whose voters can read this choice.
    pub fn min_rules(self) -> u32 {
        needed_if(self.mode == Some(HomeMode::Loose), RULES_OF_HELD_ANSWERS)
    }

    /// Returns the largest age of a copy in force, in milliseconds.
    pub fn age_max_ms(self) -> u64 {
        let seconds = if self.age_max_s == 0 { HOME_AGE_MAX_S } else { self.age_max_s };
        u64::from(seconds) * 1_000
    }
}

/// A node that has the HOME with which an agent continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HomeSource {
    /// The node.
    pub node: NodeId,
    /// Largest time by which this HOME is older than the newest one, in milliseconds.
    pub behind_ms: u64,
    /// Number of the state; zeros if the log stores none.
    pub number: StateNumber,
}

/// The keepers that have every write which an agent has acknowledged.
///
/// The list outlasts a move. The next node stores a list of its own before its first
/// acknowledgement, so until then each state of a later generation has all those writes, too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyList {
    /// Generation under which the agent's node stored the list; 0 before any acknowledgement.
    pub generation: Generation,
    /// Epoch in which that node stored the list.
    pub epoch: Epoch,
    /// Number of that node's call.
    pub stamp: u64,
    /// The keepers.
    pub nodes: Vec<NodeId>,
    /// True if the HOME of that generation is gone, or has gone back to an earlier state. For an exact
    /// agent, the next registration of its node ends that.
    pub is_home_lost: bool,
    /// The highest number of that generation with which the agent has been placed since. A HOME with
    /// a lower number has gone back.
    pub chosen: StateNumber,
}

/// The record of where an agent's writes are, and of those that are at risk or lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    /// The whole copies; none if the agent may have run on a node of a release before 0.7.0 since.
    pub list: Option<CopyList>,
    /// The node that has returned with writes which the agent lacks. An operator dismisses this
    /// note.
    pub newer_on: Option<NodeId>,
    /// Number of the latest state with such writes.
    pub given_up: StateNumber,
    /// True if the newest HOME may have acknowledged writes that no copy has.
    pub are_uncopied: bool,
    /// The node that may have writes which the agent lacks, and the time at which the agent went on
    /// without them. An operator dismisses this note.
    pub loss: Option<(NodeId, Timestamp)>,
    /// The generation for which an operator has accepted any copy, even a damaged one.
    pub accepted: Generation,
}

impl Writes {
    /// The default, as a constant.
    pub(crate) const NONE: Self = Self {
        list: None,
        newer_on: None,
        given_up: StateNumber { generation: 0, epoch: 0, round: 0 },
        are_uncopied: false,
        loss: None,
        accepted: Generation(0),
    };
}

/// An order to erase the HOMEs, copies and earlier states of a name on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purge {
    /// The name.
    pub agent: AgentId,
    /// The order covers the files of agents with a lower uid, and so no agent that is created later.
    pub below_uid: u32,
    /// Nodes that have not confirmed the order yet.
    pub nodes: BTreeSet<NodeId>,
    /// Revision of the last change.
    pub revision: Revision,
}

/// The leader's choice of HOMEs for agents that get their next nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HomePlan {
    /// For each agent, the node that has its HOME. An agent that is missing starts with what its
    /// next node has.
    pub sources: BTreeMap<AgentId, HomeSource>,
    /// Agents that stay without a node, with the reason.
    pub waiting: BTreeMap<AgentId, PendingReason>,
    /// Agents that get a node, and may continue without writes that they have acknowledged.
    pub losses: BTreeSet<AgentId>,
}
