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
    /// The agent's recent crashes.
    pub crashes: Option<Crashes>,
}

/// Crashes that have followed each other within a day, on any node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Crashes {
    /// The value of [`Agent::rolled`].
    pub definition: Revision,
    /// The value of [`Agent::restarts`], because a restart is the owner's word that all is mended.
    pub restarts: u64,
    /// Number of the crashes that a leader has seen.
    pub count: u32,
    /// Time of the first crash.
    pub first: Timestamp,
    /// Time of the latest crash.
    pub last: Timestamp,
    /// Longest time between two of the crashes, in milliseconds.
    pub longest_gap_ms: u64,
    /// True if the agent has since proved itself on another node.
    pub is_cured: bool,
}

impl Crashes {
    /// Number of crashes from which on an agent keeps crashing.
    const REPEATED: u32 = 3;
    /// Shortest time without a crash after which the agent is well, in milliseconds.
    const CALM_MIN_MS: u64 = 600_000;
    /// Time without a crash after which the count begins anew, in milliseconds.
    const REMEMBERED_MS: u64 = 24 * 3_600_000;

    /// Returns the crashes of an agent that has crashed just now.
    pub(crate) fn after(earlier: Option<Self>, agent: &Agent, now: Timestamp) -> Self {
        let gap_ms: u64 = earlier.map_or(0, |it| now.0.saturating_sub(it.last.0));
        Self {
            definition: agent.rolled,
            restarts: agent.restarts,
            count: earlier.map_or(1, |it| it.count.saturating_add(1)),
            first: earlier.map_or(now, |it| it.first),
            last: now,
            longest_gap_ms: earlier.map_or(0, |it| it.longest_gap_ms.max(gap_ms)),
            is_cured: false,
        }
    }

    /// Returns whether the crashes still say something about an agent.
    pub(crate) fn concern(&self, agent: &Agent, now: Timestamp) -> bool {
        (self.definition, self.restarts) == (agent.rolled, agent.restarts)
            && now < self.last.plus_ms(Self::REMEMBERED_MS)
    }

    /// Returns the time for which the agent must run without a crash until it counts as well, in
    /// milliseconds. The time follows the agent's rhythm, so that no rhythm hides the crashes.
    pub fn calm_ms(&self) -> u64 {
        self.longest_gap_ms.saturating_mul(2).clamp(Self::CALM_MIN_MS, Self::REMEMBERED_MS)
    }

    /// Returns whether the agent keeps crashing at the time `now`.
    pub(crate) fn go_on(&self, now: Timestamp) -> bool {
        self.count >= Self::REPEATED && !self.is_cured && now < self.last.plus_ms(self.calm_ms())
    }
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
    /// Longest of the recent runs that have ended in a failure, in milliseconds.
    pub ran_ms: u64,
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
    /// Returns the crashes of an agent that keeps crashing at the time `now`.
    pub fn lasting_crashes(&self, now: Timestamp) -> Option<Crashes> {
        self.troubles.as_ref()?.crashes.filter(|it| it.concern(self, now) && it.go_on(now))
    }

    /// Returns the stored failure of the agent's present definition.
    pub fn failure(&self) -> Option<&Failure> {
        self.troubles.as_ref()?.failure.as_ref().filter(|it| it.definition == self.rolled)
    }
}
