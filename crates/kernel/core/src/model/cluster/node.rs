//! The machines of a cluster, and what they report about themselves.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use fleet_types::{
    Epoch, Labels, NodeId, NodeName, PortBlock, PortRange, Resources, Revision, RuntimeName,
    Timestamp, TokenId,
};

use crate::{
    model::{Health, Standing},
    rules::{OLDEST_PEER, RULES_OF_COPY_LISTS, RULES_OF_SANDBOXES},
};

/// Role of a node in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node votes in Raft and runs agents.
    Voter,
    /// The node only runs agents.
    Worker,
}

/// Addresses of a node's three listeners, each as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// Listener of the public API.
    pub api: String,
    /// Listener for Raft and for the agent host.
    pub peer: String,
    /// Listener for lease renewals.
    pub lease: String,
}

/// State of a node's lease, as the log knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// The node was admitted but has not registered yet.
    Joining,
    /// The node has registered and runs agents under its current epoch.
    Active,
    /// The lease has ended. Until the node registers again, it runs only agents of classes that
    /// outlast the lease.
    Fenced,
}

/// Setting that decides whether a node accepts new agents and keeps its present ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedulable {
    /// The node accepts new agents.
    Open,
    /// The node accepts no new agents and keeps its present ones.
    Cordoned,
    /// The node accepts no new agents, and its present ones move to other nodes.
    Draining,
}

/// Report of a node about itself, sent when it registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReport {
    /// Range of ports for agents.
    pub port_range: PortRange,
    /// Installed runtimes, each with its newest version.
    pub runtimes: BTreeMap<RuntimeName, String>,
    /// Further installed versions of runtimes, the newest first. Runtimes without any are absent.
    pub older_versions: BTreeMap<RuntimeName, Vec<String>>,
    /// Memory and processor time of the machine; 0 means unknown, and sets no bound.
    pub capacity: Resources,
    /// Size of the file system with the agents' HOMEs, in bytes; 0 means unknown.
    pub disk_bytes: u64,
    /// Memory of agents that the node's swap can hold, in bytes.
    pub swap_bytes: u64,
    /// Labels from its configuration.
    pub labels: Labels,
    /// Version of the installed `fleet-cluster`.
    pub version: String,
    /// Newest [`RULES`](crate::RULES) that the node can apply; 0 for builds that did not report it.
    pub rules: u32,
    /// Boot id of the kernel, which changes when the machine restarts.
    pub boot: String,
    /// Features that the machine lacks; empty if it can keep every promise.
    pub degraded: Vec<String>,
    /// Reasons why strict agents cannot run here; empty if they can.
    pub unfit: Vec<String>,
}

impl NodeReport {
    /// Entry of `degraded` for as long as the disk of the HOMEs is short of room.
    pub const LOW_DISK: &str =
        "little is left on the disk of HOMEs: an agent that goes on filling it is parked";

    /// Returns whether the disk of the HOMEs is short of room.
    pub fn is_short_of_disk(&self) -> bool {
        self.degraded.iter().any(|why| why == Self::LOW_DISK)
    }

    /// Returns whether the node can run the commands of guests in sandboxes, which need all rules
    /// of Landlock.
    pub fn confines_guests(&self) -> bool {
        self.rules >= RULES_OF_SANDBOXES
            && !self.degraded.iter().any(|why| why.starts_with("Landlock"))
    }

    /// Returns all installed versions of a runtime, the newest first.
    pub fn versions(&self, runtime: &RuntimeName) -> impl Iterator<Item = &str> + Clone {
        let newest = self.runtimes.get(runtime).into_iter();
        newest.chain(self.older_versions.get(runtime).into_iter().flatten()).map(String::as_str)
    }

    /// Returns all installed runtimes in all their versions.
    pub(crate) fn all_runtimes(&self) -> impl Iterator<Item = (&RuntimeName, &str)> {
        let names = self.runtimes.keys();
        names.flat_map(|name| self.versions(name).map(move |version| (name, version)))
    }
}

/// Long leases for a node whose daemon may be away for a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// Length of the leases, in milliseconds. While the hold ends, the length of the last ones.
    pub lease_ms: u64,
    /// Revision that set the hold.
    pub since: Revision,
    /// Set when the node gets no more long leases, but the last one may still run.
    pub ending: bool,
}

/// Pace of a drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Drain {
    /// Largest number of agents that move at the same time; 0 for no limit.
    pub moves_max: u32,
    /// Time when the remaining agents must leave, even without a free place elsewhere. Without a
    /// deadline, each agent waits for a place.
    pub deadline: Option<Timestamp>,
}

/// Reason why agents cannot have certain ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuarantineCause {
    /// A former agent owned the ports, and some of its sockets may still be open.
    Freed,
    /// Another program listens there. The text names the program and the port.
    Foreign(String),
}

/// Ports that agents cannot have until the node reports them unused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantine {
    /// The node.
    pub node: NodeId,
    /// The blocked ports.
    pub block: PortBlock,
    /// Reason for the block.
    pub cause: QuarantineCause,
    /// Time when the block began.
    pub since: Timestamp,
    /// Revision of its last change.
    pub revision: Revision,
}

/// A machine of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its number, which is never reused.
    pub id: NodeId,
    /// Its name.
    pub name: NodeName,
    /// Addresses of its listeners.
    pub address: NodeAddress,
    /// Says whether it votes.
    pub role: Role,
    /// Says whether the leader may give it a vote. Its join token or an operator allowed that.
    pub may_vote: bool,
    /// Random id of its data directory. A new directory has a new id.
    pub storage: String,
    /// Token that admitted it; none for the first node.
    pub token: Option<TokenId>,
    /// State of its lease.
    pub status: NodeStatus,
    /// Says whether it accepts agents.
    pub schedulable: Schedulable,
    /// Fencing token of the node. A fence raises it, and so does a registration, unless agents of
    /// the present epoch still run.
    pub epoch: Epoch,
    /// Its long leases, while it has a hold.
    pub hold: Option<Hold>,
    /// Pace of its drain, while it is drained with one.
    pub drain: Option<Drain>,
    /// Set from the beginning of an orderly shutdown until the node registers again.
    pub is_shut_down: bool,
    /// Set from the decision to fence a sick node until that fence. No leader renews its lease.
    pub is_revoked: bool,
    /// Its conditions, and its record of failures.
    pub health: Health,
    /// Its last report; none before it registered.
    pub report: Option<NodeReport>,
    /// Time of its admission.
    pub joined: Timestamp,
    /// Revision of its last change.
    pub revision: Revision,
}

impl Node {
    /// Returns a voter that has joined without a token, and has not registered yet.
    pub(crate) fn new_voter(
        id: NodeId,
        name: &NodeName,
        address: &NodeAddress,
        storage: &str,
        joined: Timestamp,
        revision: Revision,
    ) -> Self {
        Self {
            id,
            name: name.clone(),
            address: address.clone(),
            role: Role::Voter,
            may_vote: true,
            storage: storage.into(),
            token: None,
            status: NodeStatus::Joining,
            schedulable: Schedulable::Open,
            epoch: Epoch(0),
            hold: None,
            drain: None,
            is_shut_down: false,
            is_revoked: false,
            health: Health::default(),
            report: None,
            joined,
            revision,
        }
    }

    /// Returns whether the node has last registered with a release before the oldest peer.
    pub fn is_too_old(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.rules < OLDEST_PEER)
    }

    /// Returns the value of a label.
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.report.as_ref()?.labels.get(key)
    }

    /// Returns whether the node stores a list of keepers before its agents acknowledge anything.
    pub fn keeps_lists(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.rules >= RULES_OF_COPY_LISTS)
    }
}

/// Returns whether the node accepts new agents: it has a lease, is open, and can serve them.
pub fn accepts_agents(node: &Node) -> bool {
    node.status == NodeStatus::Active
        && node.schedulable == Schedulable::Open
        && !node.is_shut_down
        && node.health.standing != Standing::Closed
}

/// Returns whether the node should get its share of agents and copies, and not only those that no
/// other node can take.
pub fn is_trusted(node: &Node) -> bool {
    accepts_agents(node) && node.health.standing == Standing::Trusted
}
