//! An agent, and the decision where it runs. `spec.rs` has its specification.

use alloc::{boxed::Box, string::String, sync::Arc};

use fleet_types::{
    AgentId, Epoch, Generation, NodeId, PortBlock, Revision, StateNumber, Timestamp,
};

use crate::model::{AgentSpec, Edits, Fleet};

/// State that the owner wants for an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Desired {
    /// The agent should run.
    Running,
    /// The agent should not run.
    Stopped,
}

/// Phase in the life of an agent's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifecycle {
    /// The agent exists.
    Live,
    /// The agent is being deleted. The record goes when the host has confirmed that the agent has
    /// stopped.
    Deleting,
}

/// Proof that the previous copy of an agent had stopped before a new copy was placed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The agent was placed for the first time, so there was no previous copy.
    First,
    /// The lease of the node ran out, so the node has stopped its agents.
    LeaseExpired {
        /// Milliseconds since the leader last heard from the node.
        waited_ms: u64,
    },
    /// The host reported that the agent's control group is empty.
    ConfirmedEmpty,
    /// An operator stated that the machine has no power.
    Asserted {
        /// Name of the operator, if known.
        by: String,
    },
}

/// Stored decision where an agent runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The node that runs the agent.
    pub node: NodeId,
    /// Ports of the agent on the node.
    pub block: PortBlock,
    /// Set when the agent must stop on this node so that it can move.
    pub evicting: bool,
    /// Node that the agent should move to, if that node has room then.
    pub next: Option<NodeId>,
    /// Description of the foreign program that listens on the agent's ports, if that is why it
    /// moves.
    pub taken_by: Option<Box<str>>,
    /// Set when the host reported the agent as parked: the agent's revision and the node's epoch
    /// then.
    pub parked: Option<Box<(Revision, Epoch)>>,
    /// Time of the last exit after which the host restarted the agent, by the node's clock; 0 for
    /// none.
    pub restarted: Timestamp,
    /// Proof that no previous copy was running.
    pub evidence: Evidence,
    /// Time of the decision.
    pub placed: Timestamp,
    /// Another node, from which the host fetches the agent's HOME before the first start.
    pub home: Option<NodeId>,
    /// Set when the leader has chosen a HOME or copy on the node itself, so that the host must not
    /// start the agent with an empty HOME.
    pub expects_home: bool,
    /// Number of the state that the leader has chosen. A disk may go back before the start, so the
    /// host takes no state that lacks this one.
    pub home_number: StateNumber,
    /// Set when the node has lost the agent's HOME: the time until which the agent may have run in
    /// that HOME. Otherwise 0.
    pub home_lost: Timestamp,
    /// Node that an operator has chosen: this node, or the next node during the move.
    pub chosen: Option<NodeId>,
    /// Set once a failure on this node no longer counts against the move that brought the agent.
    pub is_trial_over: bool,
    /// Time until which a deleted agent may finish its running task. Otherwise 0.
    pub finish_by: Timestamp,
}

impl Placement {
    /// Returns whether an operator has chosen this node, so that no rebalance moves the agent.
    pub fn is_chosen(&self) -> bool {
        self.chosen == Some(self.node)
    }

    /// Returns a new placement.
    pub fn new(node: NodeId, block: PortBlock, evidence: Evidence, placed: Timestamp) -> Self {
        let (evicting, next, taken_by, parked) = (false, None, None, None);
        let restarted = Timestamp(0);
        let home = None;
        let home_lost = Timestamp(0);
        Self {
            node,
            block,
            evicting,
            next,
            taken_by,
            parked,
            restarted,
            evidence,
            placed,
            home,
            expects_home: false,
            home_number: StateNumber::default(),
            chosen: None,
            is_trial_over: false,
            finish_by: Timestamp(0),
            home_lost,
        }
    }
}

/// Reason why an agent has no placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingReason {
    /// No node accepts agents.
    NoNode,
    /// No open node has the runtime.
    NoRuntime,
    /// No open node has a free block of ports of this size.
    NoPorts,
    /// No open node has enough memory left.
    NoMemory,
    /// No open node has enough processor time left.
    NoCpu,
    /// No open node has the requested version of the runtime.
    OldRuntime,
    /// No open node has the version of the runtime that the agent runs.
    NoVersion,
    /// Every open node already has an anti-affine agent of the same fleet.
    NotApart,
    /// No open node with the runtime has the requested labels.
    NoLabels,
    /// The agent is strict, and no open node with the runtime can stop agents in time.
    NoFitNode,
    /// The bot has a sandbox, and no open node that suits it otherwise can confine commands.
    NoSandbox,
    /// Its node was lost while failover is paused, see [`MovePolicy`](crate::MovePolicy).
    MovesPaused,
    /// Open nodes have room, but the leader chose none of them.
    ///
    /// The room may be reserved for agents that are moving there, or it was not yet free when the
    /// leader planned.
    RoomKept,
    /// Live nodes have only copies of the agent's HOME that are older than its owner allows.
    HomeOld,
    /// No live node has the agent's HOME or a copy of it.
    HomeAway,
    /// An earlier copy of the agent may still run on a node that has not come back since the
    /// cluster was recovered.
    NodesAwaited,
}

/// A supervised workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agent {
    /// Name of the fleet and of the agent.
    pub id: AgentId,
    /// The specification with which it runs. The record shares it, so that copies stay small.
    pub spec: Arc<AgentSpec>,
    /// New specification that the agent does not have yet.
    pub asked: Option<Arc<AgentSpec>>,
    /// Specification that the agent gets back if its trial of a change fails.
    pub before: Option<Arc<AgentSpec>>,
    /// Its share in the changes of its fleet; none if it has no share.
    pub edits: Option<Box<Edits>>,
    /// Revision at which its owner last changed the definition; 0 if that never happened.
    pub stated: Revision,
    /// Revision at which it got its present definition; 0 for the first one.
    pub rolled: Revision,
    /// Time at which it last got a newer version of its runtime; 0 if that never happened.
    pub upgraded: Timestamp,
    /// Identifies the configuration of its fleet with which it runs.
    pub base: Revision,
    /// Identifies the configuration of its fleet before the latest change.
    pub base_before: Revision,
    /// State that its owner wants.
    pub desired: Desired,
    /// Says whether the agent is being deleted.
    pub lifecycle: Lifecycle,
    /// Number of restarts that its owner requested.
    pub restarts: u64,
    /// User id that it runs as on every node.
    pub uid: u32,
    /// Fencing token of the agent. Each placement raises it.
    pub generation: Generation,
    /// The node that it runs on, if it has one.
    pub placement: Option<Placement>,
    /// Reason why it has no placement; none while it has one.
    pub pending: Option<PendingReason>,
    /// Proof that the previous copy has stopped, while the agent has no placement.
    pub evidence: Evidence,
    /// The node that it was placed on before, and its generation there.
    ///
    /// For a new agent: the node with the HOME that a deleted agent of this name left, and
    /// generation 0.
    pub former: Option<(NodeId, Generation)>,
    /// Time until which it may have run on the previous node; 0 if that is unknown.
    pub left: Timestamp,
    /// Set when an operator allowed the agent to start with any copy of its HOME.
    pub takes_any_home: bool,
    /// The latest replacement of its HOME.
    pub replacement: Option<Box<crate::model::Replacement>>,
    /// The deleted agent of its name whose HOME the agent continues, on whichever node.
    pub inherits: Option<Predecessor>,
    /// Time of its creation.
    pub created: Timestamp,
    /// Revision of its last change.
    pub revision: Revision,
    /// Its latest attempts at tasks, if they have failed. `State::streak_of` drops an old streak.
    pub streak: Option<Box<crate::model::Streak>>,
    /// The record of its writes; none for the default.
    pub writes: Option<Box<crate::model::Writes>>,
    /// Its failures, and the nodes that did not keep up with its HOME; none for the default.
    pub troubles: Option<Box<crate::model::Troubles>>,
}

impl Agent {
    /// Returns the record of the agent's writes.
    pub fn writes(&self) -> &crate::model::Writes {
        static NONE: crate::model::Writes = crate::model::Writes::NONE;
        self.writes.as_deref().unwrap_or(&NONE)
    }

    /// Changes the record of the agent's writes.
    pub(crate) fn change_writes(&mut self, change: impl FnOnce(&mut crate::model::Writes)) {
        let mut writes = self.writes.take().unwrap_or_default();
        change(&mut writes);
        self.writes = (*writes != crate::model::Writes::NONE).then_some(writes);
    }

    /// Returns whether a deleted agent still runs, in order to finish its task.
    pub fn is_finishing(&self) -> bool {
        self.placement.as_ref().is_some_and(|placement| placement.finish_by != Timestamp(0))
    }

    /// Returns whether the agent is deleted, and only its stop is still awaited.
    pub fn is_ending(&self) -> bool {
        self.lifecycle == Lifecycle::Deleting && !self.is_finishing()
    }

    /// Returns the specification that the owner asks for.
    pub fn wanted(&self) -> &Arc<AgentSpec> {
        self.asked.as_ref().unwrap_or(&self.spec)
    }

    /// Returns false if the agent certainly has everything that its owner asks for, or is being
    /// deleted.
    pub(crate) fn may_be_behind(&self, fleet: &Fleet) -> bool {
        let is_old = self.asked.is_some() || self.base != fleet.config_revision;
        is_old && self.lifecycle == Lifecycle::Live
    }

    /// Returns the last HOME of an agent without a node: its own, or else the HOME that it
    /// inherits.
    pub(crate) fn last_home(&self) -> Predecessor {
        match self.former.filter(|(_, generation)| *generation > Generation(0)) {
            Some((_, generation)) => Predecessor { uid: self.uid, generation },
            None => self.inherits.unwrap_or_default(),
        }
    }

    /// Returns the node with the HOME that a deleted agent of this name left, if this new agent was
    /// placed on another node and does not inherit the HOME.
    pub fn home_left_behind(&self) -> Option<NodeId> {
        let placement = self.placement.as_ref()?;
        let (home, generation) = self.former?;
        (generation == Generation(0) && home != placement.node && self.inherits.is_none())
            .then_some(home)
    }
}

/// Identifies the last HOME of a deleted agent. Both numbers are 0 if they are unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Predecessor {
    /// User id of the agent.
    pub uid: u32,
    /// Generation under which the agent last had a node.
    pub generation: Generation,
}

/// Location of a deleted agent's HOME.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    /// Name of the deleted agent.
    pub agent: AgentId,
    /// Last node of the agent.
    pub node: NodeId,
    /// Time until which the agent may have run there; 0 if that is unknown.
    pub left: Timestamp,
    /// The agent's last HOME.
    pub last: Predecessor,
    /// Revision that deleted the agent.
    pub revision: Revision,
}

impl Home {
    /// Returns the location of a HOME of which only the node is known.
    pub fn on(agent: AgentId, node: NodeId, revision: Revision) -> Self {
        Self { agent, node, left: Timestamp(0), last: Predecessor::default(), revision }
    }
}
