//! The sicknesses of machines, and what the cluster must do about each. Pure.

use std::time::Duration;

use clap::ValueEnum;
use cluster_tests::cable::Quality;

use super::record::Channel;

/// The node with XFS, which cannot turn read-only. This node is never the first to fall sick.
pub const BYSTANDER: u32 = 2;

/// Returns the name that a choice has on the command line.
pub fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Case {
    /// A file that the runtime of `chat` requires is deleted; only for cheap agents
    RuntimeGone,
    /// The node gets no packet from the providers
    ProviderDropped,
    /// The node gets no packet from the providers or from Telegram
    NoUplink,
    /// The node resolves no names
    DnsFails,
    /// A firewall drops calls to the node's ports 7400 to 7402
    Firewall,
    /// The switch drops the node's large frames
    SmallMtu,
    /// A foreign file fills the disk of the HOMEs
    HomesFull,
    /// The disk of the HOMEs turns read-only
    HomesReadOnly,
    /// Writes to the disk of the HOMEs hang
    HomesHang,
    /// A foreign file fills the disk of Raft
    RaftFull,
    /// The node returns from a power loss with a damaged MANIFEST of RocksDB
    DamagedManifest,
    /// Each sync of the daemon takes 250 ms
    SlowDisk,
    /// Each sync of all daemons takes 250 ms, and the node loses power
    SlowDisksAndLoss,
    /// Each round trip between nodes takes 150 ms, and the node loses power
    DistanceAndLoss,
    /// Each daemon has a tenth of a core
    Starved,
    /// Each daemon has a tenth of a core, and the node loses power
    StarvedAndLoss,
    /// The cables lose 1 % of the frames between nodes, and delay them by up to 50 ms
    LossyNetwork,
    /// The daemon's calendar jumps ahead by 30 minutes
    WrongClock,
    /// An agent beside the bots keeps all cores busy
    ProcessorHog,
    /// The node is cut off three times
    Flapping,
    /// The node loses power and returns, and then the bots' new node loses power
    TwoLosses,
    /// The node loses power, and one of the other voters is a witness without agents
    Witness,
    /// All nodes lose power and return
    RebootAll,
    /// No node gets a packet from the providers for 40 s
    ProviderOutage,
}

/// The role of the sick node when its sickness begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    Leader,
    Follower,
}

impl Case {
    /// Returns whether all nodes are hit alike, so that roles make no difference.
    pub fn hits_all(self) -> bool {
        matches!(self, Self::RebootAll | Self::ProviderOutage | Self::Starved | Self::LossyNetwork)
    }

    /// Returns the cables that the cluster needs from its start; `None` for the kernel's cables.
    pub fn cables(self) -> Option<Quality> {
        match self {
            Self::DistanceAndLoss => Some(Quality { lost_permille: 0, delay_max: Duration::ZERO }),
            // A frame between two nodes passes two cables.
            Self::LossyNetwork => {
                Some(Quality { lost_permille: 5, delay_max: Duration::from_millis(25) })
            }
            _ => None,
        }
    }

    /// Returns how often the sickness begins and ends.
    pub fn rounds(self) -> u32 {
        match self {
            Self::Flapping => 3,
            Self::TwoLosses => 2,
            _ => 1,
        }
    }

    /// Returns whether the bots must stay, because a move would only interrupt their customers.
    pub fn forbids_moves(self) -> bool {
        matches!(
            self,
            Self::SlowDisk
                | Self::WrongClock
                | Self::ProcessorHog
                | Self::ProviderOutage
                | Self::Starved
                | Self::LossyNetwork
        )
    }

    /// Returns whether the node must lose the lead and its affected bots.
    pub fn demands_moves(self) -> bool {
        !self.forbids_moves() && self != Self::RebootAll
    }

    /// Returns whether the bot of a channel must leave the sick node.
    pub fn evicts(self, channel: Channel) -> bool {
        match self {
            Self::RuntimeGone => channel == Channel::Chat,
            // The cheap bot of `chat` calls no model.
            Self::ProviderDropped | Self::NoUplink | Self::DnsFails => channel != Channel::Chat,
            _ => self.demands_moves(),
        }
    }

    /// Returns the reasons with one of which `status` must name the node; none for a sound node.
    pub fn reasons(self) -> &'static [&'static str] {
        match self {
            Self::RuntimeGone
            | Self::ProviderDropped
            | Self::NoUplink
            | Self::DnsFails
            | Self::Firewall
            | Self::SmallMtu
            | Self::HomesFull
            | Self::HomesReadOnly
            | Self::HomesHang => &["NODE_SICK"],
            // A daemon whose storage has failed ends, and cannot report the cause.
            Self::RaftFull => &["NODE_SICK", "NODE_FENCED"],
            Self::DamagedManifest
            | Self::SlowDisksAndLoss
            | Self::DistanceAndLoss
            | Self::StarvedAndLoss
            | Self::Flapping
            | Self::TwoLosses
            | Self::Witness => &["NODE_FENCED"],
            Self::SlowDisk => &["NODE_DISK_SLOW"],
            Self::WrongClock => &["CLOCKS_DIFFER"],
            Self::ProcessorHog
            | Self::RebootAll
            | Self::ProviderOutage
            | Self::Starved
            | Self::LossyNetwork => &[],
        }
    }
}
