//! The targets of notifications.

use alloc::{boxed::Box, string::String, vec::Vec};

use fleet_types::{FleetName, NotifierName, Timestamp};

use crate::model::{FleetPrefix, UniqueId};

/// A target of notifications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notifier {
    /// Name of the notifier.
    pub name: NotifierName,
    /// The only fleet whose problems the target hears; none for the whole cluster.
    pub fleet: Option<FleetName>,
    /// Random bytes from which the key of the target is derived.
    pub salt: Vec<u8>,
    /// The encrypted target, because its address is a secret.
    pub sealed: Vec<u8>,
    /// Time of its creation.
    pub created: Timestamp,
    /// The open problems that the target has heard of, so that a new leader does not repeat them.
    pub told: Vec<ToldProblem>,
    /// The news for a target that hears of the lives of fleets, and of no problems.
    pub feed: Option<Box<Feed>>,
}

/// The news about the lives of fleets that a target has yet to accept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Feed {
    /// Beginning of the names of the fleets; none for all fleets.
    pub prefix: Option<FleetPrefix>,
    /// Number of the latest news.
    pub sequence: u64,
    /// The news, the oldest first.
    pub pending: Vec<FleetNews>,
}

/// A step in the life of a fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LifeStep {
    /// The fleet was created or resumed. The leader sends this news once the agents are ready.
    Ready,
    /// A suspension has begun.
    Suspended,
    /// A suspension has ended.
    Resumed,
    /// A purge is complete, so the name is free.
    Purged,
}

/// The news of one step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FleetNews {
    /// Number of the news within its feed, from 1.
    pub sequence: u64,
    /// Name of the fleet.
    pub fleet: FleetName,
    /// Id of the fleet; none for remains whose fleet is not known.
    pub id: Option<UniqueId>,
    /// The step.
    pub step: LifeStep,
    /// Time of the command.
    pub at: Timestamp,
}

/// An open problem that a target has heard of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToldProblem {
    /// Reason of the problem.
    pub reason: String,
    /// Resource name of its subject.
    pub subject: String,
    /// The problem in a few words.
    pub title: String,
    /// Start of the problem.
    pub since: Timestamp,
    /// Time of the latest message.
    pub told: Timestamp,
}
