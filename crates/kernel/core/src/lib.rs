//! The replicated state machine: what the cluster has decided, and how a command changes it.
//!
//! # Why replicas agree
//! Every replica applies the same commands in the same order with [`apply()`], and must end with
//! the same [`State`]. Therefore nothing in this crate reads a clock, draws a random number,
//! iterates in hash order or does I/O. The time comes with the command.
//!
//! The leader chooses nodes outside `apply` and puts its choice into the command. `apply` only
//! checks the choice, allocates a block of ports and raises the generation. A better planner in a
//! later release therefore cannot make two replicas differ.
//!
//! A command ends in an [`Outcome`] or in a [`Rejection`], and every replica reaches the same one.
//! A local failure, such as a full disk, is neither: the process stops.
//!
//! # How to read the crate
//! A file may import only from folders that stand before its own in this list:
//! 1. `rules`: versions of the apply logic
//! 2. `rejection`: every refusal, with its reason and the way out
//! 3. `model`: the records, such as nodes and agents
//! 4. `constraints`: which nodes an agent may run on
//! 5. `capacity`: memory, processor time and ports of a node
//! 6. `index`: sets of nodes that make a search fast
//! 7. `state`: all records together, and how agents get and lose their placements
//! 8. `commands`: one file for each command
//! 9. `scheduler`: the decisions of the leader, which `apply` never calls
//!
//! Begin with `model`, then read `commands/mod.rs`.
//!
//! # What belongs elsewhere
//! - Leases live in the memory of the leader.
//! - Hosts report the observed state of agents, which is never logged.
//! - `fleet-proto` encodes records and commands.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod capacity;
pub mod commands;
mod constraints;
mod index;
#[cfg(test)]
mod mistakes;
pub mod model;
mod rejection;
mod restrictions;
pub mod rules;
pub mod scheduler;
mod state;
#[cfg(test)]
mod tests;

// These lists need not grow, because other crates can name `commands`, `model` and `rules`.
pub use capacity::{
    BuddyAllocator, Dimension, FULL, Load, NodeCapacity, Rank, Shortfall, is_small,
};
pub use commands::{
    AcceptHome, Admission, AdmitNode, AgentDraft, ChangeFleet, ChangeStep, ChangedAgent, Command,
    ConfirmPurged, ConfirmStopped, CreateAgents, CreateAll, CreateFleet, CreateToken, DeleteAgent,
    DeleteAgents, DeleteFleet, DeleteSecret, EvictAgents, Eviction, FenceNode, HoldChange,
    HoldNode, InitCluster, InstalledRuntimes, LostHome, NoteBackup, Operation, Outcome, Parked,
    PlaceAgents, PurgeHome, QuarantinePorts, RegisterNode, ReleasePorts, RemoveNode,
    ReportDoubleRun, ReportHomesLost, ReportParked, ReportRestarted, ReportVersions, Request,
    RestartAgent, Restarted, RevokeToken, RollAgents, RolledAgent, RunningVersion, SetAgentDesired,
    SetMovePolicy, SetNodeAddress, SetPlacementPolicy, SetRole, SetSchedulable, SetSecret,
    SteerChange, apply, apply_by, are_ports_taken_anew, are_versions_new, check_create,
    check_create_all, check_drafts, check_register, check_wants, is_parked_anew, is_restarted_anew,
    is_without_version, keep_version, latest_change, older_versions,
};
pub use model::{
    Agent, AgentSpec, Cause, Change, ChangeState, Cluster, Cost, Desired, Drain, Event, EventKind,
    Evidence, Fleet, FleetDefinition, Hold, Home, HomeMode, HomePlan, HomePolicy, HomeSource,
    JoinToken, Key, Lifecycle, MovePolicy, MoveRule, Node, NodeAddress, NodeReport, NodeStatus,
    PendingReason, Placement, PlacementPolicy, Quarantine, QuarantineCause, Record, Recovery,
    RequestRecord, Role, RoleCause, Schedulable, Secret, SecretValue, Wants, accepts_agents,
};
pub use rejection::{FleetRejection, Kind, Rejection, TaskRejection};
pub use rules::{RULES, RULES_OF_FIRST_RELEASE};
pub use state::{
    State,
    audit::{Violation, audit},
    fleet_draft::{Definition, FleetDraft},
    headroom::{Headroom, headroom},
    placing::{is_failover_allowed, why_pending},
    recovery::{Circumstances, LEAP, NewVoter, recovered},
    sealed::{SealedPlace, SealedValue},
    tasks::{Obstacle, TaskCounts},
    usage::{UsageRecords, usage_days, usage_on},
};
