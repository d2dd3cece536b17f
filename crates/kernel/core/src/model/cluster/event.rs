//! Events: what happened to nodes and agents, and why.
//!
//! Events are part of the state, so that they survive a change of the leader. The state keeps a
//! limited number of them.

use alloc::{string::String, vec::Vec};

use fleet_types::{AgentId, Epoch, Generation, NodeId, PortBlock, Revision, Timestamp};

use crate::model::{Condition, ConditionKind, Cost, Evidence, PendingReason, Role, Schedulable};

/// An event with its time and subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Position in the list of all events.
    pub serial: u64,
    /// Time on the leader's clock.
    pub at: Timestamp,
    /// Revision that caused the event.
    pub revision: Revision,
    /// Node that the event is about.
    pub node: Option<NodeId>,
    /// Agent that the event is about.
    pub agent: Option<AgentId>,
    /// Kind of the event, with its details.
    pub what: EventKind,
}

/// A recorded time without a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// Time of the record, which follows the return of the majority at once.
    pub at: Timestamp,
    /// Shortest possible length, in milliseconds.
    pub length_ms: u64,
    /// Number of agents that ended with their leases.
    pub agents: u64,
}

/// An event of a node's machine or daemon, which changes no other record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeNews {
    /// The node has become the leader.
    Elected {
        /// The term of Raft.
        term: u64,
    },
    /// The daemon has started.
    DaemonStarted,
    /// The machine has booted since the node's previous registration.
    Rebooted,
    /// The calendar has jumped.
    ClockStepped {
        /// Length of the jump in milliseconds; negative for a jump back.
        by_ms: i64,
    },
}

/// An order that a caller gives to one agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentOrder {
    /// The agent is to run.
    Start,
    /// The agent is not to run.
    Stop,
    /// The agent is to end and start again.
    Restart,
}

/// Reason why an agent must leave its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An operator moves the agent.
    Operator,
    /// The node is being drained.
    Drain,
    /// Other nodes are less full.
    Rebalance,
    /// The agent is strict, and its node can no longer stop agents in time.
    UnfitNode,
    /// Another program listens on the agent's ports, and the node cannot give it other ports.
    PortsTaken,
    /// The drain has reached its deadline.
    DrainOverdue,
    /// The machine of the node shuts down.
    Shutdown,
    /// An operator chooses the agent's node for good. Events name [`Cause::Operator`] instead.
    ///
    /// The agent stays if the eviction names its present node. An eviction without a node only
    /// ends an earlier choice.
    Choice,
    /// The node has a condition that keeps the agent from serving.
    SickNode,
    /// The agent fails on the node, and may serve on another one.
    Failure,
}

/// Reason why a node gets or loses its vote. The leader decides for all reasons but the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleCause {
    /// An operator changed the role.
    Operator,
    /// Another voter was down for a long time, and this node replaces it.
    VoterGone,
    /// The node was down for a long time, or Raft does not count its vote, and enough others vote.
    Gone,
    /// Fewer nodes vote than the policy asks for.
    TooFew,
    /// More nodes vote than the policy asks for.
    TooMany,
    /// The voters should cover more values of a label.
    Spread,
}

/// Groups of events with a similar frequency.
///
/// When the list is full, the state forgets the oldest event of the largest group. A hundred
/// thousand new agents therefore do not push out the event of a fenced node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EventGroup {
    /// First placements of new agents.
    Created,
    /// Restarts after an exit, and the orders of callers.
    Restarted,
    /// All other events of agents.
    Agent,
    /// Events of nodes.
    Node,
}

/// Kind of an event, with its details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The agent was placed on the node.
    AgentPlaced {
        /// Generation of the agent since this placement.
        generation: Generation,
        /// Proof that no previous copy was running.
        evidence: Evidence,
    },
    /// The agent has no placement.
    AgentPending {
        /// Reason for the wait.
        reason: PendingReason,
    },
    /// The agent must leave the node.
    AgentEvicted {
        /// Reason for the move.
        cause: Cause,
    },
    /// The agent no longer has to leave the node.
    AgentKept,
    /// A caller has started, stopped or restarted the agent.
    AgentOrdered(AgentOrder),
    /// The agent was deleted.
    AgentDeleted,
    /// The new agent was placed elsewhere, although this node has the HOME of a deleted agent of
    /// its name.
    HomeLeftBehind,
    /// The agent continues with a copy of its HOME that may lack the latest changes.
    HomeCopyUsed {
        /// Node that had the copy.
        copy: NodeId,
        /// Node that has the newer HOME.
        former: NodeId,
        /// Largest time by which the copy is older, in milliseconds.
        behind_ms: u64,
        /// True if the log has shown that the copy has every acknowledged write.
        is_whole: bool,
    },
    /// An operator allowed the agent to start with any copy of its HOME.
    HomeAccepted,
    /// The node no longer has the HOME of the agent, so the agent leaves the node.
    HomeLost,
    /// The node has returned with writes that the present HOME of the agent lacks.
    NewerStateFound,
    /// The agent got a new definition.
    AgentChanged {
        /// Cost for the agent.
        cost: Cost,
    },
    /// The change of the fleet stopped because of the agent, which has its previous definition
    /// again.
    ChangeStopped {
        /// Description of the reason.
        why: String,
    },
    /// A change stopped without a failed trial. The event names an agent of the change.
    ChangeHeld {
        /// Number of the change.
        number: u64,
        /// Description of the reason.
        why: String,
    },
    /// The node was admitted.
    NodeAdmitted {
        /// Role of the node.
        role: Role,
    },
    /// The node registered.
    NodeRegistered {
        /// Its new epoch.
        epoch: Epoch,
    },
    /// Something has happened to the node's machine or daemon.
    NodeNews(NodeNews),
    /// The node was fenced: its epoch ended, or its longer-lived agents had to end too.
    NodeFenced {
        /// Proof that the agents have stopped.
        evidence: Evidence,
        /// Number of agents that lost their placement.
        agents: u64,
    },
    /// The node was opened, cordoned or drained.
    NodeScheduling {
        /// The new setting.
        schedulable: Schedulable,
    },
    /// A fleet was purged, with the events of its agents.
    FleetPurged {
        /// Name of the fleet.
        fleet: fleet_types::FleetName,
    },
    /// An upgrade has ended settings of the cluster. The event has no node and no agent.
    SettingsMigrated {
        /// Names of the settings that were on.
        settings: Vec<String>,
    },
    /// The node was removed.
    NodeRemoved {
        /// Name of the removed node; empty in old events.
        name: String,
    },
    /// The node got or lost its vote.
    RoleChanged {
        /// The new role.
        role: Role,
        /// Reason for the change.
        cause: RoleCause,
    },
    /// The node gets long leases for a time, so that its daemon may be away.
    NodeHeld {
        /// Length of each lease, in milliseconds.
        lease_ms: u64,
    },
    /// The node gets leases of the usual length again.
    HoldEnded,
    /// The node has a new condition.
    ConditionBegan(Condition),
    /// A condition of the node has ended.
    ConditionEnded {
        /// Kind of the condition.
        kind: ConditionKind,
    },
    /// The node works again, and must stay well for a time before agents return.
    Probation {
        /// That time, in milliseconds.
        length_ms: u64,
    },
    /// The agent logged that another copy of its session is running.
    AgentRunsTwice {
        /// Generation of the agent.
        generation: Generation,
        /// Number of its start since the placement.
        start: u32,
        /// Previous node of the agent and its generation there, if there was one.
        former: Option<(NodeId, Generation)>,
        /// Line that the agent logged.
        line: String,
    },
    /// The agent exited, and the host restarts it.
    AgentRestarted {
        /// Number of the start that ended, counted since the placement.
        start: u32,
        /// Description of the exit.
        why: String,
    },
    /// A planned stop of the agent needed SIGKILL.
    AgentKilled {
        /// Description of the kill.
        why: String,
    },
    /// The agent is parked: the host does not restart it until someone asks for it.
    AgentParked {
        /// Number of the last start since the placement.
        start: u32,
        /// Description of the reason.
        why: String,
    },
    /// The cluster had no majority for longer than a lease. The event has no node and no agent.
    Outage {
        /// Shortest possible length of the outage, in milliseconds.
        length_ms: u64,
        /// Number of agents that ended with their leases.
        agents: u64,
    },
    /// The agent ended with its lease, because the cluster had no majority.
    AgentEnded {
        /// Shortest possible length of the outage, in milliseconds.
        outage_ms: u64,
    },
    /// Agents cannot have these ports because another program listens there.
    PortsQuarantined {
        /// The blocked ports.
        block: PortBlock,
        /// Description of the other program.
        by: String,
    },
    /// Agents can have these ports again, because the other program has gone.
    PortsReleased {
        /// The released ports.
        block: PortBlock,
    },
}

impl EventKind {
    pub(crate) fn group(&self) -> EventGroup {
        match self {
            Self::AgentPlaced { evidence: Evidence::First, .. } => EventGroup::Created,
            Self::AgentRestarted { .. } | Self::AgentEnded { .. } | Self::AgentOrdered(_) => {
                EventGroup::Restarted
            }
            Self::AgentPlaced { .. }
            | Self::AgentPending { .. }
            | Self::AgentEvicted { .. }
            | Self::AgentKept
            | Self::AgentDeleted
            | Self::HomeLeftBehind
            | Self::HomeCopyUsed { .. }
            | Self::HomeAccepted
            | Self::HomeLost
            | Self::NewerStateFound
            | Self::AgentChanged { .. }
            | Self::ChangeStopped { .. }
            | Self::ChangeHeld { .. }
            | Self::AgentRunsTwice { .. }
            | Self::AgentKilled { .. }
            | Self::AgentParked { .. }
            | Self::PortsQuarantined { .. } => EventGroup::Agent,
            Self::NodeAdmitted { .. }
            | Self::NodeRegistered { .. }
            | Self::NodeNews(_)
            | Self::NodeFenced { .. }
            | Self::NodeScheduling { .. }
            | Self::NodeRemoved { .. }
            | Self::FleetPurged { .. }
            | Self::SettingsMigrated { .. }
            | Self::RoleChanged { .. }
            | Self::NodeHeld { .. }
            | Self::HoldEnded
            | Self::ConditionBegan(_)
            | Self::ConditionEnded { .. }
            | Self::Probation { .. }
            | Self::Outage { .. }
            | Self::PortsReleased { .. } => EventGroup::Node,
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::limits::EVENTS_MAX;

    use super::*;
    use crate::state::{Moment, State};

    #[test]
    fn a_flood_of_new_agents_pushes_out_new_agents() {
        let placed =
            || EventKind::AgentPlaced { generation: Generation(1), evidence: Evidence::First };
        let moment = Moment { at: Timestamp(1), revision: Revision(1) };
        let most = u64::try_from(EVENTS_MAX).unwrap();
        let mut state = State::default();
        state.record_event(moment, None, None, EventKind::HoldEnded);
        (0..most).for_each(|_| state.record_event(moment, None, None, placed()));
        state.record_event(moment, None, None, EventKind::AgentKept);
        state.take_changed();
        state.forget_events();
        assert_eq!(state.events().keys().take(3).copied().collect::<Vec<_>>(), [0, 3, 4]);
        assert_eq!(state.events().len(), EVENTS_MAX);
        assert!(state.take_changed().into_iter().eq([1, 2].map(crate::Key::Event)));
        assert!(State::restore(state.records()) == state);
    }
}
