//! The conditions of a node, and its record of failures.

use alloc::{string::String, vec::Vec};

use fleet_types::{FleetName, RuntimeName, Timestamp};

use crate::model::AgentSpec;

/// Kind of a fault of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConditionKind {
    /// A disk fails or hangs, so the node does not renew its lease.
    DiskFailed,
    /// Other nodes get no connection to the node.
    Unreachable,
    /// Other nodes get a connection, but large messages vanish.
    PacketsLost,
    /// Files of other programs fill the disk of HOMEs.
    DiskFull,
    /// The node cannot connect to a model provider that other nodes reach.
    ProviderUnreachable,
    /// The node has lost a runtime, or a version of a runtime, that its agents need.
    RuntimeMissing,
    /// Syncs take long.
    DiskSlow,
}

impl ConditionKind {
    /// Returns whether the fault makes a node sick. A slow disk does not, because the node still
    /// serves, and because a busy agent can slow down any disk.
    pub fn is_sickness(self) -> bool {
        self != Self::DiskSlow
    }

    /// Returns whether the fault hurts all agents, and not only the users of a provider or a
    /// runtime.
    pub fn hurts_all(self) -> bool {
        self.is_sickness() && !matches!(self, Self::ProviderUnreachable | Self::RuntimeMissing)
    }

    /// Returns whether orders cannot reach the node, and copies cannot leave it.
    pub fn cuts_off(self) -> bool {
        matches!(self, Self::Unreachable | Self::PacketsLost)
    }
}

/// A lasting fault of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// Kind of the fault.
    pub kind: ConditionKind,
    /// The measurement in words, such as an address with its error.
    pub detail: String,
    /// URLs of unreachable providers, or missing runtimes as `NAME` or `NAME VERSION`.
    pub subjects: Vec<String>,
    /// Time at which the leader recorded the fault.
    pub since: Timestamp,
}

/// Agents that run the same software, so that a node probably fails all of them or none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AgentKind {
    /// Their runtime.
    pub runtime: RuntimeName,
    /// Their fleet; none for the agents of all fleets that have no command of their own.
    pub fleet: Option<FleetName>,
}

impl AgentKind {
    /// Returns the widest kind of an agent.
    pub fn of(fleet: &FleetName, spec: &AgentSpec) -> Self {
        Self {
            runtime: spec.runtime.clone(),
            fleet: (!spec.command.is_empty()).then(|| fleet.clone()),
        }
    }

    /// Returns whether an agent is of this kind.
    pub fn covers(&self, fleet: &FleetName, spec: &AgentSpec) -> bool {
        self.runtime == spec.runtime
            && self.fleet.as_ref().map_or(spec.command.is_empty(), |own| own == fleet)
    }
}

/// Makes a node the last choice for a kind, because such an agent failed there and served
/// elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ban {
    /// The agents.
    pub kind: AgentKind,
    /// Time at which the leader lifts the ban.
    pub until: Timestamp,
    /// Uid of that agent; none for a ban of an earlier release.
    pub witness: Option<u32>,
}

/// The number of bans that a node has had for one kind, which decides the length of the next ban.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BanCount {
    /// The latest of these bans.
    pub latest: Ban,
    /// Their number.
    pub count: u32,
}

/// Stage of a node between two failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The node works.
    #[default]
    Sound,
    /// The node is sick, or has not returned since it was.
    Sick,
    /// The node has lost its lease without a known cause.
    Lost,
    /// The node works again, and has to stay well for a time.
    Probation,
}

/// Effect of a node's health on placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The node gets its share of agents and copies.
    #[default]
    Trusted,
    /// The node gets only agents that no other node can take.
    Avoided,
    /// The node gets no agents and no copies.
    Closed,
}

/// The leader's judgement of a node. It is replicated, so that a new leader continues from there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The present conditions, at most one of each kind, sorted by kind.
    pub conditions: Vec<Condition>,
    /// The present phase.
    pub phase: Phase,
    /// Time at which the phase began.
    pub since: Timestamp,
    /// Number of failures that followed each other closely.
    pub failures: u32,
    /// Length of the probation in milliseconds; 0 in other phases.
    pub probation_ms: u64,
    /// Effect on placement.
    pub standing: Standing,
    /// Time since which the node's copies are out of reach, because it is fenced or cut off.
    pub absent_since: Option<Timestamp>,
    /// The kinds of agents that fail on the node.
    pub bans: Vec<Ban>,
    /// The present and the recent bans.
    pub ban_counts: Vec<BanCount>,
}

impl Health {
    /// Returns the condition of a kind.
    pub fn condition(&self, kind: ConditionKind) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.kind == kind)
    }

    /// Returns whether a condition makes the node sick.
    pub fn is_sick(&self) -> bool {
        self.conditions.iter().any(|condition| condition.kind.is_sickness())
    }

    /// Returns whether other nodes cannot call the node.
    pub fn is_cut_off(&self) -> bool {
        self.conditions.iter().any(|condition| condition.kind.cuts_off())
    }

    /// Ends the probation, if the node is on probation. The failures stay on record.
    pub(crate) fn end_probation(&mut self, now: Timestamp) {
        if self.phase == Phase::Probation {
            self.phase = Phase::Sound;
            self.since = now;
            self.probation_ms = 0;
            self.standing = Standing::Trusted;
        }
    }
}
