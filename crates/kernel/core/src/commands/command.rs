//! The parts that all commands share.

use alloc::{boxed::Box, vec::Vec};

use fleet_types::{RequestId, Revision, Timestamp};

use crate::{
    commands::{Operation, Outcome},
    model::{AuditNote, UniqueId},
    rejection::Rejection,
    rules::OLDEST_PEER,
    state::{Moment, State},
};

/// A command: an operation with the leader's time and the caller's idempotency key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// Time on the leader's clock when it proposed the command.
    pub at: Timestamp,
    /// Idempotency key, if the caller gave one.
    pub request: Option<Request>,
    /// The operation.
    pub operation: Operation,
    /// Entry for the audit, which the state gets if the operation takes effect.
    pub audit: Option<Box<AuditNote>>,
    /// True if an admin's call has caused the command, which may then change bounds.
    pub by_admin: bool,
    /// For a step of an apply, the revision at which the apply held its claims.
    pub planned_at: Option<Revision>,
    /// The fleets, agents and grants that must exist, so that a late call spares their successors.
    /// The command of a provisioner names its grant first.
    pub if_ids: Vec<UniqueId>,
}

impl Command {
    /// Returns a command that no caller has sent, so that it has no key, audit entry or condition.
    pub fn new(at: Timestamp, operation: Operation) -> Self {
        Self {
            at,
            request: None,
            operation,
            audit: None,
            by_admin: false,
            planned_at: None,
            if_ids: Vec::new(),
        }
    }
}

/// An idempotency key with the request that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The key.
    pub id: RequestId,
    /// Fingerprint of the request's content. The same key with other content is refused.
    pub fingerprint: u64,
}

/// Everything that a command knows about its log entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Context {
    /// Rules version of the entry. A command must have the same effect under one version for ever.
    pub(crate) rules: u32,
    /// Index of the entry. The records that the command changes carry this revision.
    pub(crate) revision: Revision,
    /// Time on the leader's clock when it proposed the command.
    pub(crate) at: Timestamp,
}

impl Context {
    /// Returns the time and the revision together.
    pub(crate) fn now(self) -> Moment {
        Moment { at: self.at, revision: self.revision }
    }
}

/// The behaviour of an [`Operation`].
pub(crate) trait Apply {
    /// Returns the oldest rules version whose voters can read this command with all its content.
    ///
    /// Only a command or a field that is newer than the last release needs more than the default.
    fn min_rules(&self) -> u32 {
        OLDEST_PEER
    }

    /// Checks everything first, and then changes the state, so that a refusal changes nothing.
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection>;
}
