//! Reasons why the state machine refuses a command.
//!
//! Each refusal has a stable code for programs, and a message that names the value and the way out.
//! Every replica refuses the same command for the same reason.
//!
//! `list.rs` explains the attributes of a variant.

mod bounds;
mod list;
mod tasks;

use alloc::{format, string::String};
use core::fmt;

pub use bounds::FleetRejection;
use fleet_types::{
    AgentId, AgentName, Epoch, FleetName, Generation, GrantName, InvalidLimit, NodeId, NodeName,
    NotifierName, RequestId, SecretName, TokenId, limits,
};
pub use tasks::TaskRejection;

use self::list::refusals;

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

refusals! {
    /// Reason why a command changed nothing.
    pub enum Rejection {
        /// The cluster exists already.
        #[code(AlreadyExists, "CLUSTER_EXISTS")]
        #[message("the cluster exists already")]
        ClusterExists,

        /// `init` has not run yet.
        #[code(FailedPrecondition, "NO_CLUSTER")]
        #[message("the cluster is not initialised")]
        NoCluster,

        /// A limit of [`limits`] is reached.
        #[code(ResourceExhausted, "LIMIT_REACHED")]
        #[subject(what)]
        #[message("at most {limit} {what} are possible")]
        LimitReached {
            /// Name of the limited thing, in the plural.
            what: &'static str,
            /// The largest allowed number.
            limit: usize,
        },

        /// The lifetime or the number of uses of a token is out of bounds.
        #[code(InvalidArgument, "TOKEN_TERMS_INVALID")]
        #[message(
            "a token lives from 1 s to {} days and admits 1 to {} nodes",
            limits::TOKEN_TTL_MS_MAX / 86_400_000,
            limits::TOKEN_USES_MAX
        )]
        TokenTerms,

        /// A token with this id exists.
        #[code(AlreadyExists, "TOKEN_EXISTS")]
        #[subject(id)]
        #[message("token {id} exists already")]
        TokenExists(id: TokenId),

        /// The token was never created or was revoked, or the secret is wrong.
        #[code(PermissionDenied, "TOKEN_UNKNOWN")]
        #[message(
            "the join token is not known here: it was revoked, mistyped or made by another \
             cluster; make one with `fleet-cluster token create`"
        )]
        TokenUnknown,

        /// The token has expired.
        #[code(PermissionDenied, "TOKEN_EXPIRED")]
        #[message("the join token has expired; make another with `fleet-cluster token create`")]
        TokenExpired,

        /// The token has admitted all the nodes that it may admit.
        #[code(PermissionDenied, "TOKEN_USED_UP")]
        #[message(
            "the join token has admitted all the nodes it may; make another with \
             `fleet-cluster token create`"
        )]
        TokenUsedUp,

        /// A grant of this name exists and has not expired.
        #[code(AlreadyExists, "GRANT_EXISTS")]
        #[subject(name)]
        #[message(
            "the grant {name} exists already: choose another name; `fleet-cluster access list` \
             shows the names in use"
        )]
        GrantExists(name: GrantName),

        /// There is no grant of this name.
        #[code(NotFound, "GRANT_NOT_FOUND")]
        #[subject(name)]
        #[message("there is no grant {name}; `fleet-cluster access list` shows them")]
        GrantUnknown(name: GrantName),

        /// The grant has no open invitation.
        #[code(AlreadyExists, "INVITATION_USED")]
        #[subject(name)]
        #[message(
            "the invitation of {name} was used already: if you did not use it, ask the \
             operator to revoke the grant and to invite you again"
        )]
        InvitationUsed(name: GrantName),

        /// A notifier has this name already.
        #[code(AlreadyExists, "NOTIFIER_EXISTS")]
        #[subject(name)]
        #[message("the notifier {name} exists already: choose another name, or delete it first")]
        NotifierExists(name: NotifierName),

        /// No notifier has this name.
        #[code(NotFound, "NOTIFIER_NOT_FOUND")]
        #[subject(name)]
        #[message("there is no notifier {name}; `fleet-cluster notify list` shows them")]
        NotifierUnknown(name: NotifierName),

        /// Another node has the name.
        #[code(AlreadyExists, "NODE_NAME_TAKEN")]
        #[subject(name)]
        #[message("a node named {name} exists; join with another --name, or remove that node")]
        NodeNameTaken(name: NodeName),

        /// Another node has the address.
        #[code(AlreadyExists, "NODE_ADDRESS_TAKEN")]
        #[subject(address)]
        #[message(
            "node {holder} is at {address} already: give the address of this machine by \
             --advertise, or if {holder} is gone for good, remove it first with \
             `fleet-cluster node remove {holder}`"
        )]
        NodeAddressTaken {
            /// The address.
            address: String,
            /// The node that has the address.
            holder: NodeName,
        },

        /// Another node was admitted by the same log entry and has the number.
        #[code(Aborted, "NODE_NUMBER_TAKEN")]
        #[subject(id)]
        #[message("another node was admitted at the same time as number {id}; try again")]
        NodeNumberTaken(id: NodeId),

        /// The node does not exist.
        #[code(NotFound, "NODE_NOT_FOUND")]
        #[subject(id)]
        #[message("no node {id}")]
        NodeUnknown(id: NodeId),

        /// The data directory is not the one that the node was admitted with.
        #[code(FailedPrecondition, "STORAGE_MISMATCH")]
        #[subject(id)]
        #[message(
            "the data directory is not the one node {id} was admitted with: it was wiped or \
             belongs to another node; remove node {id} and join again"
        )]
        StorageMismatch(id: NodeId),

        /// The share of lost nodes is not between 0 and 100 percent.
        #[code(InvalidArgument, "LOST_PERCENT_INVALID")]
        #[subject(percent)]
        #[message("a share of {percent} % of the nodes is not possible: use 0 to 100")]
        LostPercent(percent: u8),

        /// The overcommit factor is out of bounds, in percent.
        #[code(InvalidArgument, "OVERCOMMIT_PERCENT_INVALID")]
        #[subject(percent)]
        #[message(
            "an overcommit factor of {percent} % is not possible: use {} to {}",
            limits::OVERCOMMIT_PERCENT.start(),
            limits::OVERCOMMIT_PERCENT.end()
        )]
        OvercommitPercent(percent: u16),

        /// The number of agents that a rebalance moves at once is out of bounds.
        #[code(InvalidArgument, "REBALANCE_MOVES_INVALID")]
        #[subject(moves)]
        #[message(
            "a rebalance cannot move {moves} agents at once: use {} to {}",
            limits::REBALANCE_MOVES.start(),
            limits::REBALANCE_MOVES.end()
        )]
        RebalanceMoves(moves: u16),

        /// The number of voters is not 3, 5 or 7.
        #[code(InvalidArgument, "VOTER_COUNT_INVALID")]
        #[subject(voters)]
        #[message("{voters} nodes cannot vote: use 3, 5 or 7")]
        VoterCount(voters: u8),

        /// No node is large enough for the agent.
        #[code(InvalidArgument, "REQUEST_TOO_LARGE")]
        #[subject(agent)]
        #[message(
            "agent {agent} requests {}, but no node that matches it offers more than {}: \
             request less, add a larger node, or raise the overcommit factor with \
             `fleet-cluster placement set`",
            amount_in_words(what, *asked),
            amount_in_words(what, *most)
        )]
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
        #[code(ResourceExhausted, "N_MINUS_ONE_VIOLATION")]
        #[subject(what)]
        #[message(
            "the new agents request {}, but only {} would be left for them if node \
             {largest} were lost: add a node, delete agents, or call with --allow-overcommit \
             (allow_overcommit)",
            amount_in_words(what, *asked),
            amount_in_words(what, *left)
        )]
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
        #[code(ResourceExhausted, "N_MINUS_ONE_VIOLATION")]
        #[subject(agent)]
        #[message("{}", no_place_after_loss(agent, lost, *anti_affine))]
        NoPlaceAfterLoss {
            /// An agent that would have no place.
            agent: AgentId,
            /// The node whose loss was planned.
            lost: NodeName,
            /// Says whether other nodes match the agent, but each has an anti-affine agent of the
            /// same fleet.
            anti_affine: bool,
        },

        /// The request contradicts itself. The text says how.
        #[code(InvalidArgument, "CONSTRAINTS_CONTRADICT")]
        #[message("no node can ever match: {why}")]
        Contradiction(why: String),

        /// The node cannot be drained because no other node accepts agents.
        #[code(FailedPrecondition, "NOWHERE_TO_GO")]
        #[subject(node)]
        #[message(
            "no other node is up and takes agents, so those of node {node} have nowhere to go; \
             add or uncordon a node first"
        )]
        NowhereToGo(node: NodeId),

        /// Too few live voters would be left for a majority.
        #[code(FailedPrecondition, "QUORUM_AT_RISK")]
        #[subject(node)]
        #[message(
            "without the vote of node {node}, {up} of {voters} voters would be up, which is no \
             majority; bring one back first"
        )]
        QuorumAtRisk {
            /// The node that would lose its vote.
            node: NodeId,
            /// Voters that would be left and are up.
            up: usize,
            /// Voters that would be left.
            voters: usize,
        },

        /// The build of the node is older than the rules that the voters use.
        #[code(FailedPrecondition, "BUILD_TOO_OLD")]
        #[subject(node)]
        #[message("node {node} has an older version than the cluster's voters: upgrade it first")]
        TooOld(node: NodeId),

        /// Enough live nodes vote already.
        #[code(FailedPrecondition, "ENOUGH_VOTERS")]
        #[subject(node)]
        #[message(
            "{voters} live nodes vote, and the policy allows {limit}: take another's vote with \
             `fleet-cluster node demote` before node {node} gets one, or allow more with \
             `fleet-cluster placement set --voters`"
        )]
        EnoughVoters {
            /// The node that should have got a vote.
            node: NodeId,
            /// Live nodes that vote.
            voters: usize,
            /// Number of voters that the policy allows.
            limit: u8,
        },

        /// The epoch is not the current epoch of the node.
        #[code(Aborted, "STALE_EPOCH")]
        #[subject(node)]
        #[message("node {node} is at epoch {current}, not at the one named")]
        StaleEpoch {
            /// The node.
            node: NodeId,
            /// Its current epoch.
            current: Epoch,
        },

        /// The new port range does not contain all ports that agents on the node own.
        #[code(FailedPrecondition, "PORTS_IN_USE")]
        #[subject(node)]
        #[message(
            "agents on node {node} own ports outside the new range; give it the old range \
             back, `fleet-cluster node drain` it, and change the range then"
        )]
        PortsInUse(node: NodeId),

        /// The node still has agents.
        #[code(FailedPrecondition, "NODE_NOT_EMPTY")]
        #[subject(node)]
        #[message(
            "node {node} still has {agents} agents; `fleet-cluster node drain` it first, \
             or if its machine has no power, `fleet-cluster node confirm-dead` it"
        )]
        NodeNotEmpty {
            /// The node.
            node: NodeId,
            /// Number of its agents.
            agents: usize,
        },

        /// Agents wait for the node, which was lost.
        #[code(FailedPrecondition, "NODE_AWAITED")]
        #[subject(node)]
        #[message(
            "{agents} agents wait for node {node}, which was lost: bring it back, have them \
             placed elsewhere by `fleet-cluster failover always`, or if its machine has no \
             power, `fleet-cluster node confirm-dead` it"
        )]
        NodeAwaited {
            /// The node.
            node: NodeId,
            /// Number of waiting agents.
            agents: usize,
        },

        /// Agents may still run on the node, which has not come back since a recovery.
        #[code(FailedPrecondition, "NODE_MAY_RUN")]
        #[subject(node)]
        #[message(
            "agents may still run on node {node}, which has not come back since the cluster was \
             recovered: start its daemon or, if its machine has no power, `fleet-cluster node \
             confirm-dead` it"
        )]
        NodeMayRun(node: NodeId),

        /// The node still has a lease.
        #[code(FailedPrecondition, "NODE_ACTIVE")]
        #[subject(node)]
        #[message(
            "node {node} is alive, or was until a moment ago: stop its daemon, and wait until \
             `fleet-cluster status` shows it fenced"
        )]
        NodeActive(node: NodeId),

        /// The node has no lease.
        #[code(FailedPrecondition, "NODE_NOT_ACTIVE")]
        #[subject(node)]
        #[message("node {node} has no lease: its daemon must run first")]
        NodeNotActive(node: NodeId),

        /// The requested lease length is out of bounds, in milliseconds.
        #[code(InvalidArgument, "HOLD_LENGTH_INVALID")]
        #[subject(ms)]
        #[message(
            "leases of {ms} ms are not possible: use {} s to {} min",
            limits::HOLD_MS.start() / 1_000,
            limits::HOLD_MS.end() / 60_000
        )]
        HoldLength(ms: u64),

        /// The node has no hold.
        #[code(FailedPrecondition, "NODE_NOT_HELD")]
        #[subject(node)]
        #[message("node {node} is not held")]
        NotHeld(node: NodeId),

        /// The hold of the node was replaced meanwhile.
        #[code(Aborted, "STALE_HOLD")]
        #[subject(node)]
        #[message("the hold of node {node} was replaced meanwhile")]
        StaleHold(node: NodeId),

        /// The node is the only node, or the only voter, that is left.
        #[code(FailedPrecondition, "LAST_NODE")]
        #[subject(node)]
        #[message("node {node} is the last one that can vote")]
        LastNode(node: NodeId),

        /// A fleet with this name exists.
        #[code(AlreadyExists, "FLEET_EXISTS")]
        #[subject(fleet)]
        #[message("fleet {fleet} exists already")]
        FleetExists(fleet: FleetName),

        /// The fleet does not exist.
        #[code(NotFound, "FLEET_NOT_FOUND")]
        #[subject(fleet)]
        #[message("no fleet {fleet}; make it with `fleet-cluster fleet create {fleet}`")]
        FleetUnknown(fleet: FleetName),

        /// The fleet still has agents.
        #[code(FailedPrecondition, "FLEET_NOT_EMPTY")]
        #[subject(fleet)]
        #[message(
            "fleet {fleet} still has agents; delete them first, or with it: \
             `fleet-cluster fleet delete {fleet} --with-agents COUNT`"
        )]
        FleetNotEmpty(fleet: FleetName),

        /// The secret does not exist.
        #[code(NotFound, "SECRET_NOT_FOUND")]
        #[subject(format!("{fleet}/{name}"))]
        #[message("no secret {fleet}/{name}; `fleet-cluster secret list` shows them")]
        SecretUnknown {
            /// Fleet of the secret.
            fleet: FleetName,
            /// Name of the secret.
            name: SecretName,
        },

        /// The fleet names the secret, so its agents need it.
        #[code(FailedPrecondition, "SECRET_IN_USE")]
        #[subject(format!("{fleet}/{name}"))]
        #[message(
            "fleet {fleet}, one of its routes or one of its agents names the secret {name}: take the name out first, \
             with `fleet-cluster fleet update {fleet} --remove-secret {name}`, with `--route` \
             for a route, or with `agent update` for an agent that names the secret itself"
        )]
        SecretInUse {
            /// Fleet of the secret.
            fleet: FleetName,
            /// Name of the secret.
            name: SecretName,
        },

        /// Another call changed the secret at the same time.
        #[code(Aborted, "SECRET_CHANGED")]
        #[subject(format!("{fleet}/{name}"))]
        #[message("the secret {fleet}/{name} was changed at the same time: call again")]
        SecretChanged {
            /// Fleet of the secret.
            fleet: FleetName,
            /// Name of the secret.
            name: SecretName,
        },

        /// The call names no agent.
        #[code(InvalidArgument, "NO_AGENTS")]
        #[message("the call names no agent")]
        NoAgents,

        /// An agent with this name exists.
        #[code(AlreadyExists, "AGENT_EXISTS")]
        #[subject(agent)]
        #[message("agent {agent} exists already")]
        AgentExists(agent: AgentId),

        /// The call names the agent twice.
        #[code(InvalidArgument, "AGENT_NAMED_TWICE")]
        #[subject(agent)]
        #[message("the call names agent {agent} twice")]
        AgentNamedTwice(agent: AgentId),

        /// The agent does not exist.
        #[code(NotFound, "AGENT_NOT_FOUND")]
        #[subject(agent)]
        #[message("no agent {agent}")]
        AgentUnknown(agent: AgentId),

        /// The agent is being deleted.
        #[code(FailedPrecondition, "AGENT_DELETING")]
        #[subject(agent)]
        #[message(
            "agent {agent} is being deleted: wait until it is gone, and create it then if you \
             want a new one; the same request id works"
        )]
        AgentDeleting(agent: AgentId),

        /// The agent is getting a new HOME already.
        #[code(FailedPrecondition, "HOME_NOT_CHANGED")]
        #[subject(agent)]
        #[message(
            "another import or restore of the HOME of agent {agent} is running: wait until it \
             has ended"
        )]
        HomeBeingReplaced(agent: AgentId),

        /// Somebody else has changed the agent's definition since the caller read it.
        #[code(Aborted, "ETAG_OUTDATED")]
        #[subject(agent)]
        #[message(
            "somebody else has changed agent {agent} meanwhile: read the agent again, and \
             repeat the change"
        )]
        DefinitionChanged(agent: AgentId),

        /// Somebody else has changed the fleet or its agents since the caller read the fleet.
        #[code(Aborted, "ETAG_OUTDATED")]
        #[subject(fleet)]
        #[message(
            "somebody else has changed fleet {fleet} or its agents meanwhile: read the fleet \
             again, and repeat the change"
        )]
        FleetChanged(fleet: FleetName),

        /// The field of an agent cannot change.
        #[code(FailedPrecondition, "FIELD_FIXED")]
        #[subject(agent)]
        #[message(
            "the {field} of agent {agent} cannot change: delete the agent, and create it again; \
             its HOME stays"
        )]
        FieldFixed {
            /// The agent.
            agent: AgentId,
            /// Name of the field.
            field: &'static str,
        },

        /// The fleet has no such change, or a later one.
        #[code(FailedPrecondition, "NO_SUCH_CHANGE")]
        #[subject(fleet)]
        #[message(
            "fleet {fleet} has no such change: `fleet-cluster change history {fleet}` lists its \
             changes"
        )]
        ChangeUnknown(fleet: FleetName),

        /// Nothing is left of a change that an undo could take back.
        #[code(FailedPrecondition, "NOTHING_TO_UNDO")]
        #[subject(fleet)]
        #[message(
            "nothing is left of change {number} of fleet {fleet} that an undo could take back: \
             `fleet-cluster change history {fleet}` lists the later changes"
        )]
        NothingToUndo {
            /// Fleet of the change.
            fleet: FleetName,
            /// Number of the change.
            number: u64,
        },

        /// An undo would give agents a secret that has no value.
        #[code(FailedPrecondition, "SECRET_MISSING")]
        #[subject(format!("{fleet}/{name}"))]
        #[message(
            "the undo would give agents the secret {name}, which has no value any more: store one \
             first, with `fleet-cluster secret set {fleet}/{name}`"
        )]
        UndoLacksSecret {
            /// Fleet of the secret.
            fleet: FleetName,
            /// Name of the secret.
            name: SecretName,
        },

        /// Agents still have a secret that their fleet no longer names.
        #[code(FailedPrecondition, "SECRET_IN_USE")]
        #[subject(format!("{fleet}/{name}"))]
        #[message(
            "agents of fleet {fleet} still have the secret {name}, because the change that removes \
             it is not done: see `fleet-cluster change status {fleet}`"
        )]
        SecretStillHeld {
            /// Fleet of the secret.
            fleet: FleetName,
            /// Name of the secret.
            name: SecretName,
        },

        /// A port block size is not a power of two within the limit.
        #[code(InvalidArgument, "PORT_BLOCK_SIZE_INVALID")]
        #[subject(size)]
        #[message(
            "a port block of {size} is not possible: use a power of two up to {}",
            limits::PORT_BLOCK_MAX
        )]
        BlockSize(size: u16),

        /// No program could run under the limit.
        #[code(InvalidArgument, "LIMITS_INVALID")]
        #[subject(limit.what)]
        #[message("{limit}")]
        Limits(limit: InvalidLimit),

        /// The generation is not the current generation of the agent.
        #[code(Aborted, "STALE_GENERATION")]
        #[subject(agent)]
        #[message("agent {agent} is at generation {current}, not at the one named")]
        StaleGeneration {
            /// The agent.
            agent: AgentId,
            /// Its current generation.
            current: Generation,
        },

        /// The agent is neither moving nor being deleted, so there is nothing to confirm.
        #[code(FailedPrecondition, "NOT_STOPPING")]
        #[subject(agent)]
        #[message("agent {agent} is neither moving nor being deleted")]
        NotStopping(agent: AgentId),

        /// The idempotency key was used for another request.
        #[code(InvalidArgument, "REQUEST_ID_REUSED")]
        #[subject(id)]
        #[message("request id {id} was used for a different request; choose a new one")]
        RequestIdReused(id: RequestId),

        /// A command about tasks or schedules is refused.
        #[code(refusal.kind(), refusal.reason())]
        #[subject(refusal.subject())]
        #[message("{refusal}")]
        Task(refusal: TaskRejection),

        /// The bounds or the purge of a fleet forbid the command.
        #[code(refusal.kind(), refusal.reason())]
        #[subject(fleet)]
        #[message("{}", refusal.message(fleet))]
        Fleet(fleet: FleetName, refusal: FleetRejection),

        /// The command states this id, whose fleet, agent or grant is gone.
        #[code(FailedPrecondition, "ID_MISMATCH")]
        #[subject(id)]
        #[message(
            "{id} does not exist any more, so the call has changed nothing; its name may \
             belong to somebody else now"
        )]
        IdMismatch(id: String),
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message())
    }
}

impl core::error::Error for Rejection {}

fn no_place_after_loss(agent: &AgentId, lost: &NodeName, is_anti_affine: bool) -> String {
    if is_anti_affine {
        format!(
            "{agent} must not share a node with certain agents of its fleet (--distinct-nodes), \
             and if node {lost} were lost, every other node that matches {agent} would already \
             have one of them: add or open a node, create the agent without --distinct-nodes, \
             or call with --allow-overcommit (allow_overcommit)"
        )
    } else {
        format!(
            "with the new agents, no node that matches {agent} would have room for it if node \
             {lost} were lost: add or open such a node, delete agents, or call with \
             --allow-overcommit (allow_overcommit)"
        )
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
        return format!("{amount} {name}");
    }
    let kind = name.trim_start_matches("bytes ");
    match amount / MIB {
        mib if mib > 0 && mib.is_multiple_of(1_024) => {
            format!("{} GiB {kind}", mib / 1_024)
        }
        mib => format!("{mib} MiB {kind}"),
    }
}
