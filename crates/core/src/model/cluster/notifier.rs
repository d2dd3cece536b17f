//! The targets of notifications.

use alloc::{string::String, vec::Vec};

use fleet_types::{FleetName, NotifierName, Timestamp};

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
