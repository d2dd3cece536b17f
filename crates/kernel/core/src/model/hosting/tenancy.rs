//! The facts about the name of a fleet that must outlive the fleet.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use fleet_types::{
    AgentName, Epoch, FleetName, GrantName, NodeId, Revision, SecretName, Timestamp,
};

use crate::model::UniqueId;

/// Stage of the purge of a fleet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PurgeStage {
    /// No purge is in progress.
    #[default]
    Idle,
    /// The agents stop, and then the state erases the fleet's records.
    Records,
    /// The nodes erase their files, and then the usage moves to another name.
    Nodes,
}

/// An admin's order that no agent of a fleet runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspension {
    /// Time of the order.
    pub since: Timestamp,
    /// Text for the owner.
    pub message: String,
    /// User ids of the agents that start when the suspension ends.
    pub stopped: BTreeSet<u32>,
}

/// The right of one manifest to write a fleet. See [`ClaimFleets`](crate::commands::ClaimFleets).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// Digest of the fleet's part of the manifest; 0 if no manifest has the right.
    pub digest: u64,
    /// Revision at which the right began or ended. Writes of earlier plans are refused.
    pub since: Revision,
    /// Revision of the latest write of an apply.
    pub written: Revision,
    /// A number that fleets share once they have been in one manifest; 0 for none.
    pub group: u64,
    /// The parts that manifests have stated since `whole_since`, by the digests of their names.
    /// Empty if the present right covers the whole fleet.
    pub parts: BTreeMap<u64, ClaimedPart>,
    /// Revision at which all other parts were last claimed; 0 without `parts`.
    pub whole_since: Revision,
}

/// An agent, a schedule or a setting that a manifest has stated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimedPart {
    /// Digest of the stated value.
    pub value: u64,
    /// Revision of the claim that brought this value.
    pub since: Revision,
    /// Revision of the latest claim that has stated this value.
    pub stated: Revision,
}

/// One id of a guest whom a bot has erased. See [`RecordErasure`](crate::commands::RecordErasure).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErasedGuest {
    /// The bot, which need not exist any more.
    pub bot: AgentName,
    /// Random number of the erasure, which the bot's HOME records, too.
    pub erasure: u64,
    /// Keyed hash of the id.
    pub guest: u64,
}

/// The kinds of a [`Protection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProtectionKind {
    /// The owner has blocked the guest.
    Block,
    /// The guest has sent STOP.
    OptOut,
    /// A link has ended. The entry names no guest, because an older HOME ends all its links.
    Unlink,
}

/// A decision about a guest that no restore may undo.
///
/// See [`RecordProtection`](crate::commands::RecordProtection).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protection {
    /// The bot, which need not exist any more.
    pub bot: AgentName,
    /// The decision.
    pub kind: ProtectionKind,
    /// Random number, which the bot's HOME records, too.
    pub number: u64,
    /// Keyed hash of the guest's id; 0 for [`ProtectionKind::Unlink`].
    pub guest: u64,
    /// The encrypted id. A hash would not do, because an older HOME may not know the guest yet.
    pub sealed: Vec<u8>,
}

impl Protection {
    /// Returns the subject of the decision. A fleet has one entry for each subject.
    pub(crate) fn subject(&self) -> (&AgentName, ProtectionKind, u64) {
        (&self.bot, self.kind, self.guest)
    }
}

/// The result of a deletion or a purge, which a repeated call returns even after the name is taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Id of the fleet; none for remains whose fleet is not known.
    pub id: Option<UniqueId>,
    /// Revision of the command.
    pub revision: Revision,
    /// Number of the purge; 0 for a deletion.
    pub purge: u64,
    /// The grants that have lost the fleet.
    pub grants: Vec<GrantName>,
    /// The secrets that the fleet had.
    pub secrets: Vec<SecretName>,
}

/// The record of a name whose fleet has had bounds, or was applied, suspended, deleted or purged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tenancy {
    /// The name. The fleet need not exist.
    pub fleet: FleetName,
    /// True if the fleet has bounds, or had bounds when it was deleted.
    pub is_bounded: bool,
    /// Secrets that routes have used under the bounds. A key stays here after its route is removed.
    pub keys: BTreeSet<SecretName>,
    /// Stage of the latest purge.
    pub stage: PurgeStage,
    /// Number of the latest purge among all purges of the cluster; 0 for none.
    pub purge: u64,
    /// Agents with a lower uid belonged to a purged fleet.
    pub below_uid: u32,
    /// Nodes that have not confirmed the purge. Some of them may have left the cluster.
    pub nodes: BTreeSet<NodeId>,
    /// Name that has the usage of the purged fleet, until a new fleet is created.
    pub billed_as: Option<FleetName>,
    /// The suspension, which also holds for a new fleet that adopts the remains.
    pub suspension: Option<Suspension>,
    /// The latest apply.
    pub claim: Claim,
    /// The nodes that were fenced when the fleet was created, with their epochs at that time.
    pub absent_nodes: BTreeMap<NodeId, Epoch>,
    /// The guests that the fleet's bots have erased, the oldest first.
    pub erased: Vec<ErasedGuest>,
    /// The blocks, opt-outs and ended links of the fleet's bots, the oldest first.
    pub protections: Vec<Protection>,
    /// The deleted fleet whose remains the name has, until they are purged or adopted.
    pub left_by: Option<UniqueId>,
    /// True if the name got its first secret while it had no fleet, so that its secrets await one.
    pub is_prepared: bool,
    /// The latest deletions and purges, the oldest first.
    pub endings: Vec<Ending>,
}

impl Tenancy {
    /// Returns the record of a name without bounds and purges.
    pub fn new(fleet: FleetName) -> Self {
        Self {
            fleet,
            is_bounded: false,
            keys: BTreeSet::new(),
            stage: PurgeStage::Idle,
            purge: 0,
            below_uid: 0,
            nodes: BTreeSet::new(),
            billed_as: None,
            suspension: None,
            claim: Claim::default(),
            absent_nodes: BTreeMap::new(),
            erased: Vec::new(),
            protections: Vec::new(),
            left_by: None,
            is_prepared: false,
            endings: Vec::new(),
        }
    }
}
