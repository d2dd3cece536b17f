//! Reasons why the state machine refuses a command.
//!
//! Each refusal has a stable code for programs, and a message that names the value and the way out.
//! Every replica refuses the same command for the same reason.

mod bounds;
mod tasks;

use alloc::{
    format,
    string::{String, ToString},
};
use core::fmt;

pub use bounds::FleetRejection;
use fleet_types::{
    AgentId, AgentName, Epoch, FleetName, Generation, GrantName, InvalidLimit, NodeId, NodeName,
    NotifierName, RequestId, SecretName, TokenId, limits,
};
pub use tasks::TaskRejection;

/// Class of a refusal, named after the gRPC status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The request can never succeed.
    InvalidArgument,
    /// The record does not exist.
    NotFound,
    /// The record exists already.
    AlreadyExists,
    /// The record is in a state that does not allow the command.
    FailedPrecondition,
    /// A limit is reached.
    ResourceExhausted,
    /// The decision was made on an outdated state. The caller should decide again.
    Aborted,
    /// The credential does not allow the command.
    PermissionDenied,
    /// The obstacle ends by itself within seconds. The caller should repeat the call.
    Unavailable,
}

/// Reason why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The cluster exists already.
    ClusterExists,
    /// `init` has not run yet.
    NoCluster,
    /// A limit of [`limits`] is reached.
    LimitReached {
        /// Name of the limited thing, in the plural.
        what: &'static str,
        /// The largest allowed number.
        limit: usize,
    },
    /// The lifetime or the number of uses of a token is out of bounds.
    TokenTerms,
    /// A token with this id exists.
    TokenExists(TokenId),
    /// The token was never created or was revoked, or the secret is wrong.
    TokenUnknown,
    /// The token has expired.
    TokenExpired,
    /// The token has admitted all the nodes that it may admit.
    TokenUsedUp,
    /// A grant of this name exists and has not expired.
    GrantExists(GrantName),
    /// There is no grant of this name.
    GrantUnknown(GrantName),
    /// The grant has no open invitation.
    InvitationUsed(GrantName),
    /// A notifier has this name already.
    NotifierExists(NotifierName),
    /// No notifier has this name.
    NotifierUnknown(NotifierName),
    /// Another node has the name.
    NodeNameTaken(NodeName),
    /// Another node has the address.
    NodeAddressTaken {
        /// The address.
        address: String,
        /// The node that has the address.
        holder: NodeName,
    },
    /// Another node was admitted by the same log entry and has the number.
    NodeNumberTaken(NodeId),
    /// The node does not exist.
    NodeUnknown(NodeId),
    /// The data directory is not the one that the node was admitted with.
    StorageMismatch(NodeId),
    /// The share of lost nodes is not between 0 and 100 percent.
    LostPercent(u8),
    /// The overcommit factor is out of bounds, in percent.
    OvercommitPercent(u16),
    /// The number of agents that a rebalance moves at once is out of bounds.
    RebalanceMoves(u16),
    /// The number of voters is not 3, 5 or 7.
    VoterCount(u8),
    /// No node is large enough for the agent.
    NoNodeEver {
        /// Name of the agent within its fleet.
        agent: AgentName,
        /// The resource that the agent requests, with its unit.
        what: &'static str,
        /// The requested amount.
        asked: u64,
        /// The largest amount that any node has.
        most: u64,
    },
    /// The new agents would not fit after the loss of the largest node.
    NoRoomAfterLoss {
        /// The resource that is short, with its unit.
        what: &'static str,
        /// The amount that the new agents request.
        asked: u64,
        /// The amount that would be left for them.
        left: u64,
        /// The node that has most of the resource.
        largest: NodeName,
    },
    /// With the new agents, the loss of one node would leave an agent without a place.
    NoPlaceAfterLoss {
        /// An agent that would have no place.
        agent: AgentId,
        /// The node whose loss was planned.
        lost: NodeName,
        /// Says whether other nodes match the agent, but each has an anti-affine agent of the same
        /// fleet.
        anti_affine: bool,
    },
    /// The request contradicts itself. The text says how.
    Contradiction(String),
    /// The node cannot be drained because no other node accepts agents.
    NowhereToGo(NodeId),
    /// Too few live voters would be left for a majority.
    QuorumAtRisk {
        /// The node that would lose its vote.
        node: NodeId,
        /// Voters that would be left and are up.
        up: usize,
        /// Voters that would be left.
        voters: usize,
    },
    /// The build of the node is older than the rules that the voters use.
    TooOld(NodeId),
    /// Enough live nodes vote already.
    EnoughVoters {
        /// The node that should have got a vote.
        node: NodeId,
        /// Live nodes that vote.
        voters: usize,
        /// Number of voters that the policy allows.
        limit: u8,
    },
    /// The epoch is not the current epoch of the node.
    StaleEpoch {
        /// The node.
        node: NodeId,
        /// Its current epoch.
        current: Epoch,
    },
    /// The new port range does not contain all ports that agents on the node own.
    PortsInUse(NodeId),
    /// The node still has agents.
    NodeNotEmpty {
        /// The node.
        node: NodeId,
        /// Number of its agents.
        agents: usize,
    },
    /// Agents wait for the node, which was lost.
    NodeAwaited {
        /// The node.
        node: NodeId,
        /// Number of waiting agents.
        agents: usize,
    },
    /// Agents may still run on the node, which has not come back since a recovery.
    NodeMayRun(NodeId),
    /// The node still has a lease.
    NodeActive(NodeId),
    /// The node has no lease.
    NodeNotActive(NodeId),
    /// The requested lease length is out of bounds, in milliseconds.
    HoldLength(u64),
    /// The node has no hold.
    NotHeld(NodeId),
    /// The hold of the node was replaced meanwhile.
    StaleHold(NodeId),
    /// The node is the only node, or the only voter, that is left.
    LastNode(NodeId),
    /// A fleet with this name exists.
    FleetExists(FleetName),
    /// The fleet does not exist.
    FleetUnknown(FleetName),
    /// The fleet still has agents.
    FleetNotEmpty(FleetName),
    /// The secret does not exist.
    SecretUnknown {
        /// Fleet of the secret.
        fleet: FleetName,
        /// Name of the secret.
        name: SecretName,
    },
    /// The fleet names the secret, so its agents need it.
    SecretInUse {
        /// Fleet of the secret.
        fleet: FleetName,
        /// Name of the secret.
        name: SecretName,
    },
    /// Another call changed the secret at the same time.
    SecretChanged {
        /// Fleet of the secret.
        fleet: FleetName,
        /// Name of the secret.
        name: SecretName,
    },
    /// The call names no agent.
    NoAgents,
    /// An agent with this name exists.
    AgentExists(AgentId),
    /// The call names the agent twice.
    AgentNamedTwice(AgentId),
    /// The agent does not exist.
    AgentUnknown(AgentId),
    /// The agent is being deleted.
    AgentDeleting(AgentId),
    /// The agent is getting a new HOME already.
    HomeBeingReplaced(AgentId),
    /// Somebody else has changed the agent's definition since the caller read it.
    DefinitionChanged(AgentId),
    /// Somebody else has changed the fleet or its agents since the caller read the fleet.
    FleetChanged(FleetName),
    /// The field of an agent cannot change.
    FieldFixed {
        /// The agent.
        agent: AgentId,
        /// Name of the field.
        field: &'static str,
    },
    /// The fleet has no such change, or a later one.
    ChangeUnknown(FleetName),
    /// Nothing is left of a change that an undo could take back.
    NothingToUndo {
        /// Fleet of the change.
        fleet: FleetName,
        /// Number of the change.
        number: u64,
    },
    /// An undo would give agents a secret that has no value.
    UndoLacksSecret {
        /// Fleet of the secret.
        fleet: FleetName,
        /// Name of the secret.
        name: SecretName,
    },
    /// Agents still have a secret that their fleet no longer names.
    SecretStillHeld {
        /// Fleet of the secret.
        fleet: FleetName,
        /// Name of the secret.
        name: SecretName,
    },
    /// A port block size is not a power of two within the limit.
    BlockSize(u16),
    /// No program could run under the limit.
    Limits(InvalidLimit),
    /// The generation is not the current generation of the agent.
    StaleGeneration {
        /// The agent.
        agent: AgentId,
        /// Its current generation.
        current: Generation,
    },
    /// The agent is neither moving nor being deleted, so there is nothing to confirm.
    NotStopping(AgentId),
    /// The idempotency key was used for another request.
    RequestIdReused(RequestId),
    /// A command about tasks or schedules is refused.
    Task(TaskRejection),
    /// The bounds or the purge of a fleet forbid the command.
    Fleet(FleetName, FleetRejection),
    /// The command states this id, whose fleet, agent or grant is gone.
    IdMismatch(String),
}

impl Rejection {
    /// Returns the class of the refusal.
    pub fn kind(&self) -> Kind {
        use Rejection as R;
        match self {
            R::TokenTerms
            | R::LostPercent(_)
            | R::OvercommitPercent(_)
            | R::RebalanceMoves(_)
            | R::VoterCount(_)
            | R::NoNodeEver { .. }
            | R::Contradiction(_)
            | R::HoldLength(_)
            | R::NoAgents
            | R::AgentNamedTwice(_)
            | R::BlockSize(_)
            | R::Limits(_)
            | R::RequestIdReused(_) => Kind::InvalidArgument,
            R::NodeUnknown(_)
            | R::FleetUnknown(_)
            | R::GrantUnknown(_)
            | R::NotifierUnknown(_)
            | R::AgentUnknown(_)
            | R::SecretUnknown { .. } => Kind::NotFound,
            R::ClusterExists
            | R::TokenExists(_)
            | R::GrantExists(_)
            | R::InvitationUsed(_)
            | R::NotifierExists(_)
            | R::NodeNameTaken(_)
            | R::NodeAddressTaken { .. }
            | R::FleetExists(_)
            | R::AgentExists(_) => Kind::AlreadyExists,
            R::NoCluster
            | R::StorageMismatch(_)
            | R::PortsInUse(_)
            | R::NodeNotEmpty { .. }
            | R::NodeAwaited { .. }
            | R::NodeMayRun(_)
            | R::NodeActive(_)
            | R::NodeNotActive(_)
            | R::NotHeld(_)
            | R::LastNode(_)
            | R::NowhereToGo(_)
            | R::QuorumAtRisk { .. }
            | R::EnoughVoters { .. }
            | R::TooOld(_)
            | R::FleetNotEmpty(_)
            | R::SecretInUse { .. }
            | R::AgentDeleting(_)
            | R::HomeBeingReplaced(_)
            | R::FieldFixed { .. }
            | R::ChangeUnknown(_)
            | R::NothingToUndo { .. }
            | R::UndoLacksSecret { .. }
            | R::SecretStillHeld { .. }
            | R::NotStopping(_) => Kind::FailedPrecondition,
            R::DefinitionChanged(_) | R::FleetChanged(_) => Kind::Aborted,
            R::LimitReached { .. } | R::NoRoomAfterLoss { .. } | R::NoPlaceAfterLoss { .. } => {
                Kind::ResourceExhausted
            }
            R::StaleEpoch { .. }
            | R::StaleGeneration { .. }
            | R::StaleHold(_)
            | R::SecretChanged { .. }
            | R::NodeNumberTaken(_) => Kind::Aborted,
            R::Task(refusal) => refusal.code().0,
            R::Fleet(_, refusal) => refusal.code().0,
            R::IdMismatch(_) => Kind::FailedPrecondition,
            R::TokenUnknown | R::TokenExpired | R::TokenUsedUp => Kind::PermissionDenied,
        }
    }

    /// Returns a stable code for programs, in capitals. A released code never changes.
    pub fn reason(&self) -> &'static str {
        use Rejection as R;
        match self {
            R::ClusterExists => "CLUSTER_EXISTS",
            R::NoCluster => "NO_CLUSTER",
            R::LimitReached { .. } => "LIMIT_REACHED",
            R::TokenTerms => "TOKEN_TERMS_INVALID",
            R::LostPercent(_) => "LOST_PERCENT_INVALID",
            R::OvercommitPercent(_) => "OVERCOMMIT_PERCENT_INVALID",
            R::RebalanceMoves(_) => "REBALANCE_MOVES_INVALID",
            R::VoterCount(_) => "VOTER_COUNT_INVALID",
            R::NoNodeEver { .. } => "REQUEST_TOO_LARGE",
            R::NoRoomAfterLoss { .. } | R::NoPlaceAfterLoss { .. } => "N_MINUS_ONE_VIOLATION",
            R::Contradiction(_) => "CONSTRAINTS_CONTRADICT",
            R::NowhereToGo(_) => "NOWHERE_TO_GO",
            R::QuorumAtRisk { .. } => "QUORUM_AT_RISK",
            R::EnoughVoters { .. } => "ENOUGH_VOTERS",
            R::TooOld(_) => "BUILD_TOO_OLD",
            R::TokenExists(_) => "TOKEN_EXISTS",
            R::TokenUnknown => "TOKEN_UNKNOWN",
            R::TokenExpired => "TOKEN_EXPIRED",
            R::TokenUsedUp => "TOKEN_USED_UP",
            R::GrantExists(_) => "GRANT_EXISTS",
            R::GrantUnknown(_) => "GRANT_NOT_FOUND",
            R::InvitationUsed(_) => "INVITATION_USED",
            R::NotifierExists(_) => "NOTIFIER_EXISTS",
            R::NotifierUnknown(_) => "NOTIFIER_NOT_FOUND",
            R::NodeNameTaken(_) => "NODE_NAME_TAKEN",
            R::NodeAddressTaken { .. } => "NODE_ADDRESS_TAKEN",
            R::NodeNumberTaken(_) => "NODE_NUMBER_TAKEN",
            R::NodeUnknown(_) => "NODE_NOT_FOUND",
            R::StorageMismatch(_) => "STORAGE_MISMATCH",
            R::StaleEpoch { .. } => "STALE_EPOCH",
            R::PortsInUse(_) => "PORTS_IN_USE",
            R::NodeNotEmpty { .. } => "NODE_NOT_EMPTY",
            R::NodeAwaited { .. } => "NODE_AWAITED",
            R::NodeMayRun(_) => "NODE_MAY_RUN",
            R::NodeActive(_) => "NODE_ACTIVE",
            R::NodeNotActive(_) => "NODE_NOT_ACTIVE",
            R::HoldLength(_) => "HOLD_LENGTH_INVALID",
            R::NotHeld(_) => "NODE_NOT_HELD",
            R::StaleHold(_) => "STALE_HOLD",
            R::LastNode(_) => "LAST_NODE",
            R::FleetExists(_) => "FLEET_EXISTS",
            R::FleetUnknown(_) => "FLEET_NOT_FOUND",
            R::FleetNotEmpty(_) => "FLEET_NOT_EMPTY",
            R::SecretUnknown { .. } => "SECRET_NOT_FOUND",
            R::SecretInUse { .. } | R::SecretStillHeld { .. } => "SECRET_IN_USE",
            R::NothingToUndo { .. } => "NOTHING_TO_UNDO",
            R::UndoLacksSecret { .. } => "SECRET_MISSING",
            R::SecretChanged { .. } => "SECRET_CHANGED",
            R::Task(refusal) => refusal.code().1,
            R::Fleet(_, refusal) => refusal.code().1,
            R::IdMismatch(_) => "ID_MISMATCH",
            R::NoAgents => "NO_AGENTS",
            R::AgentExists(_) => "AGENT_EXISTS",
            R::AgentNamedTwice(_) => "AGENT_NAMED_TWICE",
            R::AgentUnknown(_) => "AGENT_NOT_FOUND",
            R::AgentDeleting(_) => "AGENT_DELETING",
            R::HomeBeingReplaced(_) => "HOME_NOT_CHANGED",
            R::DefinitionChanged(_) | R::FleetChanged(_) => "ETAG_OUTDATED",
            R::FieldFixed { .. } => "FIELD_FIXED",
            R::ChangeUnknown(_) => "NO_SUCH_CHANGE",
            R::BlockSize(_) => "PORT_BLOCK_SIZE_INVALID",
            R::Limits(_) => "LIMITS_INVALID",
            R::StaleGeneration { .. } => "STALE_GENERATION",
            R::NotStopping(_) => "NOT_STOPPING",
            R::RequestIdReused(_) => "REQUEST_ID_REUSED",
        }
    }

    /// Returns the name or the value that the refusal is about, or an empty text.
    pub fn subject(&self) -> String {
        use Rejection as R;
        match self {
            R::TokenExists(token) => token.to_string(),
            R::GrantExists(name) | R::GrantUnknown(name) | R::InvitationUsed(name) => {
                name.to_string()
            }
            R::NotifierExists(name) | R::NotifierUnknown(name) => name.to_string(),
            R::SecretUnknown { fleet, name }
            | R::SecretInUse { fleet, name }
            | R::SecretStillHeld { fleet, name }
            | R::UndoLacksSecret { fleet, name }
            | R::SecretChanged { fleet, name } => format!("{fleet}/{name}"),
            R::NodeNameTaken(name) => name.to_string(),
            R::NodeAddressTaken { address, .. } => address.clone(),
            R::NodeNumberTaken(n)
            | R::NodeUnknown(n)
            | R::StorageMismatch(n)
            | R::PortsInUse(n)
            | R::NodeMayRun(n)
            | R::NodeActive(n) => n.to_string(),
            R::NodeNotActive(n) | R::TooOld(n) | R::NotHeld(n) | R::StaleHold(n) => n.to_string(),
            R::HoldLength(ms) => ms.to_string(),
            R::LastNode(node)
            | R::NowhereToGo(node)
            | R::QuorumAtRisk { node, .. }
            | R::EnoughVoters { node, .. }
            | R::NodeNotEmpty { node, .. }
            | R::NodeAwaited { node, .. }
            | R::StaleEpoch { node, .. } => node.to_string(),
            R::NoNodeEver { agent, .. } => agent.to_string(),
            R::NoRoomAfterLoss { what, .. } => (*what).to_string(),
            R::LostPercent(percent) => percent.to_string(),
            R::OvercommitPercent(percent) => percent.to_string(),
            R::RebalanceMoves(moves) => moves.to_string(),
            R::VoterCount(voters) => voters.to_string(),
            R::FleetExists(f) | R::FleetUnknown(f) | R::FleetNotEmpty(f) | R::FleetChanged(f) => {
                f.to_string()
            }
            R::AgentExists(a)
            | R::AgentNamedTwice(a)
            | R::AgentUnknown(a)
            | R::AgentDeleting(a)
            | R::HomeBeingReplaced(a)
            | R::DefinitionChanged(a)
            | R::FieldFixed { agent: a, .. }
            | R::NotStopping(a) => a.to_string(),
            R::ChangeUnknown(fleet) | R::NothingToUndo { fleet, .. } => fleet.to_string(),
            R::RequestIdReused(id) => id.to_string(),
            R::StaleGeneration { agent, .. } | R::NoPlaceAfterLoss { agent, .. } => {
                agent.to_string()
            }
            R::Task(refusal) => refusal.subject(),
            R::Fleet(fleet, _) => fleet.to_string(),
            R::IdMismatch(id) => id.clone(),
            R::BlockSize(size) => size.to_string(),
            R::Limits(limit) => limit.what.to_string(),
            R::LimitReached { what, .. } => (*what).to_string(),
            _ => String::new(),
        }
    }
}

/// Name of the resource memory in rejections.
pub(crate) const MEMORY: &str = "bytes of memory";

/// Name of the memory that cannot be in swap, with its unit.
pub(crate) const RESTING_MEMORY: &str = "bytes of memory outside of swap";

/// Returns an amount of the resource with this name, for messages.
pub(crate) fn amount_in_words(name: &str, amount: u64) -> String {
    const MIB: u64 = 1 << 20;
    if !name.starts_with(MEMORY) || (1..MIB).contains(&amount) {
        return alloc::format!("{amount} {name}");
    }
    let kind = name.trim_start_matches("bytes ");
    match amount / MIB {
        mib if mib > 0 && mib.is_multiple_of(1_024) => {
            alloc::format!("{} GiB {kind}", mib / 1_024)
        }
        mib => alloc::format!("{mib} MiB {kind}"),
    }
}

impl fmt::Display for Rejection {
    #[expect(clippy::too_many_lines, reason = "one line of prose a variant")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use Rejection as R;
        match self {
            R::ClusterExists => f.write_str("the cluster exists already"),
            R::NoCluster => f.write_str("the cluster is not initialised"),
            R::LimitReached { what, limit } => write!(f, "at most {limit} {what} are possible"),
            R::TokenTerms => write!(
                f,
                "a token lives from 1 s to {} days and admits 1 to {} nodes",
                limits::TOKEN_TTL_MS_MAX / 86_400_000,
                limits::TOKEN_USES_MAX
            ),
            R::LostPercent(percent) => {
                write!(f, "a share of {percent} % of the nodes is not possible: use 0 to 100")
            }
            R::OvercommitPercent(percent) => write!(
                f,
                "an overcommit factor of {percent} % is not possible: use {} to {}",
                limits::OVERCOMMIT_PERCENT.start(),
                limits::OVERCOMMIT_PERCENT.end()
            ),
            R::RebalanceMoves(moves) => write!(
                f,
                "a rebalance cannot move {moves} agents at once: use {} to {}",
                limits::REBALANCE_MOVES.start(),
                limits::REBALANCE_MOVES.end()
            ),
            R::VoterCount(voters) => write!(f, "{voters} nodes cannot vote: use 3, 5 or 7"),
            R::NoNodeEver { agent, what, asked, most } => write!(
                f,
                "agent {agent} requests {}, but no node that matches it offers more than {}: \
                 request less, add a larger node, or raise the overcommit factor with \
                 `fleet-cluster placement set`",
                amount_in_words(what, *asked),
                amount_in_words(what, *most)
            ),
            R::NoRoomAfterLoss { what, asked, left, largest } => write!(
                f,
                "the new agents request {}, but only {} would be left for them if node \
                 {largest} were lost: add a node, delete agents, or call with --allow-overcommit \
                 (allow_overcommit)",
                amount_in_words(what, *asked),
                amount_in_words(what, *left)
            ),
            R::NoPlaceAfterLoss { agent, lost, anti_affine: true } => write!(
                f,
                "{agent} must not share a node with certain agents of its fleet (--distinct-nodes), \
                 and if node {lost} were lost, every other node that matches {agent} would already \
                 have one of them: add or open a node, create the agent without --distinct-nodes, \
                 or call with --allow-overcommit (allow_overcommit)"
            ),
            R::NoPlaceAfterLoss { agent, lost, .. } => write!(
                f,
                "with the new agents, no node that matches {agent} would have room for it if node \
                 {lost} were lost: add or open such a node, delete agents, or call with \
                 --allow-overcommit (allow_overcommit)"
            ),
            R::Contradiction(why) => write!(f, "no node can ever match: {why}"),
            R::NowhereToGo(node) => write!(
                f,
                "no other node is up and takes agents, so those of node {node} have nowhere to go; \
                 add or uncordon a node first"
            ),
            R::QuorumAtRisk { node, up, voters } => write!(
                f,
                "without the vote of node {node}, {up} of {voters} voters would be up, which is no \
                 majority; bring one back first"
            ),
            R::InvitationUsed(name) => write!(
                f,
                "the invitation of {name} was used already: if you did not use it, ask the \
                 operator to revoke the grant and to invite you again"
            ),
            R::GrantExists(name) => write!(
                f,
                "the grant {name} exists already: choose another name; `fleet-cluster access list` \
                 shows the names in use"
            ),
            R::GrantUnknown(name) => {
                write!(f, "there is no grant {name}; `fleet-cluster access list` shows them")
            }
            R::NotifierExists(name) => {
                write!(
                    f,
                    "the notifier {name} exists already: choose another name, or delete it first"
                )
            }
            R::NotifierUnknown(name) => {
                write!(f, "there is no notifier {name}; `fleet-cluster notify list` shows them")
            }
            R::TooOld(node) => write!(
                f,
                "node {node} has an older version than the cluster's voters: upgrade it first"
            ),
            R::EnoughVoters { node, voters, limit } => write!(
                f,
                "{voters} live nodes vote, and the policy allows {limit}: take another's vote with \
                 `fleet-cluster node demote` before node {node} gets one, or allow more with \
                 `fleet-cluster placement set --voters`"
            ),
            R::TokenExists(id) => write!(f, "token {id} exists already"),
            R::TokenUnknown => f.write_str(
                "the join token is not known here: it was revoked, mistyped or made by another \
                 cluster; make one with `fleet-cluster token create`",
            ),
            R::TokenExpired => f.write_str(
                "the join token has expired; make another with `fleet-cluster token create`",
            ),
            R::TokenUsedUp => f.write_str(
                "the join token has admitted all the nodes it may; make another with \
                 `fleet-cluster token create`",
            ),
            R::NodeAddressTaken { address, holder } => {
                write!(
                    f,
                    "node {holder} is at {address} already: give the address of this machine by \
                     --advertise, or if {holder} is gone for good, remove it first with \
                     `fleet-cluster node remove {holder}`"
                )
            }
            R::NodeNameTaken(name) => {
                write!(
                    f,
                    "a node named {name} exists; join with another --name, or remove that node"
                )
            }
            R::NodeNumberTaken(id) => {
                write!(f, "another node was admitted at the same time as number {id}; try again")
            }
            R::NodeUnknown(id) => write!(f, "no node {id}"),
            R::StorageMismatch(id) => write!(
                f,
                "the data directory is not the one node {id} was admitted with: it was wiped or \
                 belongs to another node; remove node {id} and join again"
            ),
            R::StaleEpoch { node, current } => {
                write!(f, "node {node} is at epoch {current}, not at the one named")
            }
            R::PortsInUse(node) => write!(
                f,
                "agents on node {node} own ports outside the new range; give it the old range \
                 back, `fleet-cluster node drain` it, and change the range then"
            ),
            R::NodeNotEmpty { node, agents } => {
                write!(
                    f,
                    "node {node} still has {agents} agents; `fleet-cluster node drain` it first, \
                     or if its machine has no power, `fleet-cluster node confirm-dead` it"
                )
            }
            R::NodeAwaited { node, agents } => {
                write!(
                    f,
                    "{agents} agents wait for node {node}, which was lost: bring it back, have them \
                     placed elsewhere by `fleet-cluster failover always`, or if its machine has no \
                     power, `fleet-cluster node confirm-dead` it"
                )
            }
            R::NodeMayRun(node) => write!(
                f,
                "agents may still run on node {node}, which has not come back since the cluster was \
                 recovered: start its daemon or, if its machine has no power, `fleet-cluster node \
                 confirm-dead` it"
            ),
            R::NodeActive(node) => write!(
                f,
                "node {node} is alive, or was until a moment ago: stop its daemon, and wait until \
                 `fleet-cluster status` shows it fenced"
            ),
            R::NodeNotActive(node) => {
                write!(f, "node {node} has no lease: its daemon must run first")
            }
            R::HoldLength(ms) => {
                let (least, most) =
                    (limits::HOLD_MS.start() / 1_000, limits::HOLD_MS.end() / 60_000);
                write!(f, "leases of {ms} ms are not possible: use {least} s to {most} min")
            }
            R::NotHeld(node) => write!(f, "node {node} is not held"),
            R::StaleHold(node) => write!(f, "the hold of node {node} was replaced meanwhile"),
            R::LastNode(node) => write!(f, "node {node} is the last one that can vote"),
            R::FleetExists(fleet) => write!(f, "fleet {fleet} exists already"),
            R::FleetUnknown(fleet) => {
                write!(f, "no fleet {fleet}; make it with `fleet-cluster fleet create {fleet}`")
            }
            R::FleetNotEmpty(fleet) => {
                write!(
                    f,
                    "fleet {fleet} still has agents; delete them first, or with it: \
                     `fleet-cluster fleet delete {fleet} --with-agents COUNT`"
                )
            }
            R::SecretUnknown { fleet, name } => {
                write!(f, "no secret {fleet}/{name}; `fleet-cluster secret list` shows them")
            }
            R::SecretInUse { fleet, name } => write!(
                f,
                "fleet {fleet}, one of its routes or one of its agents names the secret {name}: take the name out first, \
                 with `fleet-cluster fleet update {fleet} --remove-secret {name}`, with `--route` \
                 for a route, or with `agent update` for an agent that names the secret itself"
            ),
            R::SecretChanged { fleet, name } => {
                write!(f, "the secret {fleet}/{name} was changed at the same time: call again")
            }
            R::NoAgents => f.write_str("the call names no agent"),
            R::AgentExists(agent) => write!(f, "agent {agent} exists already"),
            R::AgentUnknown(agent) => write!(f, "no agent {agent}"),
            R::AgentNamedTwice(agent) => write!(f, "the call names agent {agent} twice"),
            R::HomeBeingReplaced(agent) => write!(
                f,
                "another import or restore of the HOME of agent {agent} is running: wait until it \
                 has ended"
            ),
            R::AgentDeleting(agent) => write!(
                f,
                "agent {agent} is being deleted: wait until it is gone, and create it then if you \
                 want a new one; the same request id works"
            ),
            R::DefinitionChanged(agent) => write!(
                f,
                "somebody else has changed agent {agent} meanwhile: read the agent again, and \
                 repeat the change"
            ),
            R::FleetChanged(fleet) => write!(
                f,
                "somebody else has changed fleet {fleet} or its agents meanwhile: read the fleet \
                 again, and repeat the change"
            ),
            R::FieldFixed { agent, field } => write!(
                f,
                "the {field} of agent {agent} cannot change: delete the agent, and create it again; \
                 its HOME stays"
            ),
            R::ChangeUnknown(fleet) => write!(
                f,
                "fleet {fleet} has no such change: `fleet-cluster change history {fleet}` lists its \
                 changes"
            ),
            R::NothingToUndo { fleet, number } => write!(
                f,
                "nothing is left of change {number} of fleet {fleet} that an undo could take back: \
                 `fleet-cluster change history {fleet}` lists the later changes"
            ),
            R::UndoLacksSecret { fleet, name } => write!(
                f,
                "the undo would give agents the secret {name}, which has no value any more: store one \
                 first, with `fleet-cluster secret set {fleet}/{name}`"
            ),
            R::SecretStillHeld { fleet, name } => write!(
                f,
                "agents of fleet {fleet} still have the secret {name}, because the change that removes \
                 it is not done: see `fleet-cluster change status {fleet}`"
            ),
            R::Task(refusal) => refusal.fmt(f),
            R::Fleet(fleet, refusal) => f.write_str(&refusal.message(fleet)),
            R::IdMismatch(id) => write!(
                f,
                "{id} does not exist any more, so the call has changed nothing; its name may \
                 belong to somebody else now"
            ),
            R::Limits(limit) => write!(f, "{limit}"),
            R::BlockSize(size) => write!(
                f,
                "a port block of {size} is not possible: use a power of two up to {}",
                limits::PORT_BLOCK_MAX
            ),
            R::StaleGeneration { agent, current } => {
                write!(f, "agent {agent} is at generation {current}, not at the one named")
            }
            R::NotStopping(agent) => write!(f, "agent {agent} is neither moving nor being deleted"),
            R::RequestIdReused(id) => {
                write!(f, "request id {id} was used for a different request; choose a new one")
            }
        }
    }
}

impl core::error::Error for Rejection {}
