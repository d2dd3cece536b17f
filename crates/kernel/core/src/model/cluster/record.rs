//! The record of the cluster, with its policies.

use alloc::{collections::BTreeSet, string::String};

use fleet_types::{ClusterId, LeaseProfile, NodeId, Revision, Timestamp};

/// The cluster. There is one such record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Random id, which certificates and internal calls carry.
    pub id: ClusterId,
    /// Lease timings of all nodes.
    pub profile: LeaseProfile,
    /// User id of the next agent. User ids are never reused.
    pub next_uid: u32,
    /// Decides when agents of lost nodes are placed elsewhere.
    pub moves: MovePolicy,
    /// Decides how agents are placed, and how many nodes vote.
    pub placement: PlacementPolicy,
    /// Time when `init` ran.
    pub created: Timestamp,
    /// Time of the state in the latest backup that somebody stored; 0 for none.
    pub backed_up: Timestamp,
    /// The last recovery after the loss of a majority.
    pub recovery: Recovery,
    /// Revision of the last change.
    pub revision: Revision,
    /// Time from which on the certificates of operators are refused; none while they work.
    pub certificates_ended: Option<Timestamp>,
    /// False in a cluster that did not separate its fleets, until the migration of its settings.
    pub separates_fleets: bool,
    /// Settings of earlier releases, which await their migration (`commands/replay/settings.rs`).
    pub compatibility: Compatibility,
}

/// The settings with which releases up to 0.7.0 kept the behaviours of earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct Compatibility {
    /// An interrupted chat fails and does not run again, unless its fleet or request chooses.
    pub chats_run_once: bool,
    /// The command line prints results as lines of text, and a replaced byte does not count as cut.
    pub results_as_text: bool,
    /// A resting agent may have its memory limit once more in swap, and gets no default limit.
    pub swap_beside_limit: bool,
    /// A command line that states no version counts as release 0.3.0 or earlier, and not as 0.4.0.
    pub cautious_updates: bool,
    /// An update that states no version counts as 0.4.0, so it clears the fields of that release.
    pub updates_clear_fields: bool,
    /// The sender of a stored webhook gets a running agent's error, and nothing is stored.
    pub webhooks_pass_errors: bool,
    /// The retry of a failed chat runs a new turn at once.
    pub retries_run_again: bool,
    /// A request that a provider refuses as invalid goes to no fallback.
    pub refusals_skip_fallbacks: bool,
    /// Failed chats neither hold a change up nor put it back.
    pub trials_ignore_chats: bool,
}

impl Compatibility {
    /// The behaviours of release 0.3.0 that release 0.4.0 reversed.
    pub const THIRD_RELEASE: Self = Self {
        chats_run_once: true,
        results_as_text: true,
        swap_beside_limit: true,
        cautious_updates: true,
        updates_clear_fields: false,
        webhooks_pass_errors: false,
        retries_run_again: false,
        refusals_skip_fallbacks: false,
        trials_ignore_chats: false,
    };

    /// Adds the behaviours of release 0.4.0 that release 0.5.0 reversed.
    pub(crate) fn with_fourth_release(self) -> Self {
        Self {
            updates_clear_fields: true,
            webhooks_pass_errors: true,
            retries_run_again: true,
            refusals_skip_fallbacks: true,
            trials_ignore_chats: true,
            ..self
        }
    }
}

/// The last recovery after the loss of a majority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Its time in seconds since 1970; 0 if there was none. A later recovery has a higher number,
    /// and nodes that know only earlier ones must first end all their agents.
    pub number: u32,
    /// Nodes on which agents from the time before the recovery may still run.
    pub awaited: BTreeSet<NodeId>,
    /// Nodes that were silent for so long that only pinned agents can still run there.
    pub lapsed: BTreeSet<NodeId>,
}

/// Rule for the failover of agents from lost nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MoveRule {
    /// Agents fail over unless too many nodes are lost at once.
    ///
    /// The loss of many nodes is more likely a network fault, and the remaining nodes may lack the
    /// room.
    #[default]
    Automatic,
    /// Agents fail over, however many nodes are lost.
    Always,
    /// Agents wait until their node returns or the rule changes.
    Never,
}

/// Policy for the failover of agents from lost nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MovePolicy {
    /// The rule in force.
    pub rule: MoveRule,
    /// Largest share of lost nodes that the caller named, in percent. Read it with
    /// [`MovePolicy::lost_percent`].
    pub lost_percent_max: u8,
    /// Says whether sick nodes lose their agents and the lead.
    pub heals: bool,
    /// Says whether agents that are parked for crashes are tried again. New clusters begin with
    /// true.
    pub retries_parked: bool,
}

impl MovePolicy {
    /// Largest share of lost nodes, in percent, when the caller names no share.
    const LOST_PERCENT_DEFAULT: u8 = 50;

    /// Returns the largest share of lost nodes, in percent, at which [`MoveRule::Automatic`] still
    /// moves agents.
    ///
    /// A stored 0 stands for the default, because an older release stored 0 for callers that named
    /// no share, which switched failover off. Callers that want no moves at all have
    /// [`MoveRule::Never`].
    pub const fn lost_percent(self) -> u8 {
        if self.lost_percent_max == 0 { Self::LOST_PERCENT_DEFAULT } else { self.lost_percent_max }
    }
}

impl Default for MovePolicy {
    /// Allows the loss of half of the nodes. Kubernetes slows evictions down when 55 % of a zone
    /// are lost.
    fn default() -> Self {
        Self {
            rule: MoveRule::Automatic,
            lost_percent_max: Self::LOST_PERCENT_DEFAULT,
            heals: true,
            retries_parked: false,
        }
    }
}

/// Policy for the placement of agents, and for the number of voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementPolicy {
    /// Share of a node's memory that agents may request in total, in percent.
    pub memory_percent: u16,
    /// Share of a node's processor time that agents may request in total, in percent.
    pub cpu_percent: u16,
    /// Says whether the leader moves running agents to nodes that are less full.
    pub rebalance: bool,
    /// Largest number of agents that a rebalance moves at the same time.
    pub moves_max: u16,
    /// Number of nodes that vote, once the cluster has as many.
    pub voters: u8,
    /// Label, such as rack, whose values the voters should cover.
    pub voters_spread_by: Option<String>,
}

impl Default for PlacementPolicy {
    /// Allows no overcommit. Moves few agents at a time, because an agent is down while it moves.
    fn default() -> Self {
        Self {
            memory_percent: 100,
            cpu_percent: 100,
            rebalance: true,
            moves_max: 2,
            voters: 3,
            voters_spread_by: None,
        }
    }
}
