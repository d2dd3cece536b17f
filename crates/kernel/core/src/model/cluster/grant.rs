//! Grants, which give people and programs access to the cluster.

use alloc::{boxed::Box, vec::Vec};

use fleet_types::{FleetName, GrantName, Timestamp, TokenId, limits::INVITATION_DAYS};

use crate::model::{GrantLogin, LoginSession, Provisioning};

/// The rights of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantRole {
    /// Reads states, events and usage.
    Viewer,
    /// Lists agents, and sends them messages.
    Caller,
    /// Uses and looks after the agents of some fleets, without commands and definitions.
    Owner,
    /// Like a viewer, and looks after nodes and running agents.
    Operator,
    /// Does everything with fleets and agents.
    Deployer,
    /// Creates and ends the fleets with a prefix, within the limits of its grant.
    Provisioner,
    /// Does everything.
    Admin,
}

impl GrantRole {
    /// All roles.
    pub const ALL: [Self; 7] = [
        Self::Viewer,
        Self::Caller,
        Self::Owner,
        Self::Operator,
        Self::Deployer,
        Self::Provisioner,
        Self::Admin,
    ];

    /// Returns the name of the role, as people type it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Caller => "caller",
            Self::Owner => "owner",
            Self::Operator => "operator",
            Self::Deployer => "deployer",
            Self::Provisioner => "provisioner",
            Self::Admin => "admin",
        }
    }
}

/// A right that no role except admin includes, so that no grant gains it by an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// Reads the conversations of guests, takes them over, and blocks and erases guests.
    Conversations,
    /// Edits the persona, the apology, the audience and the tokens of bots.
    Edit,
    /// Approves and declines held tasks, and reads the calls of tools among them.
    Approve,
}

impl Right {
    /// All rights.
    pub const ALL: [Self; 3] = [Self::Conversations, Self::Edit, Self::Approve];

    /// Returns the name of the right, as people type it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Conversations => "conversations",
            Self::Edit => "edit",
            Self::Approve => "approve",
        }
    }
}

/// A grant. The state stores only a hash of its token's secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Name of the holder.
    pub name: GrantName,
    /// Random id, so that a later grant of this name has another secret.
    pub id: TokenId,
    /// Id under which the holder's tasks and sessions are stored, which a renewal keeps. None under
    /// rules before version 14, which stored them under the name alone.
    pub space: Option<TokenId>,
    /// SHA-256 of the secret, which has 256 bits.
    pub secret_sha256: [u8; 32],
    /// The holder's rights.
    pub role: GrantRole,
    /// Rights beyond the role, sorted.
    pub may: Vec<Right>,
    /// SHA-256 of the invitation's secret. Equals `secret_sha256` until the invitation is accepted.
    pub invitation_sha256: Option<[u8; 32]>,
    /// The people who log in at the provider. Only their sessions count then, and no token.
    pub login: Option<GrantLogin>,
    /// Fleets to which the rights are limited, sorted by name; empty for the whole cluster, and for
    /// a provisioner.
    pub fleets: Vec<FleetName>,
    /// The limits of a provisioner; none for other roles.
    pub provisioning: Option<Box<Provisioning>>,
    /// Time at which the grant expires; none for never.
    pub expires: Option<Timestamp>,
    /// Time of its creation.
    pub created: Timestamp,
    /// True from a restore of the cluster until an admin confirms that the grant was not revoked.
    pub is_unconfirmed: bool,
}

impl Grant {
    /// Returns the session with a hash of its secret, even if the session has ended.
    pub fn session(&self, secret_sha256: &[u8; 32]) -> Option<&LoginSession> {
        self.login.as_ref()?.sessions.iter().find(|it| it.secret_sha256 == *secret_sha256)
    }

    /// Returns the time until which the invitation can be accepted; none unless it is open.
    pub fn invited_until(&self) -> Option<Timestamp> {
        let is_open = self.invitation_sha256 == Some(self.secret_sha256);
        is_open.then(|| self.created.plus_ms(INVITATION_DAYS * 24 * 3_600 * 1_000))
    }

    /// Returns whether the grant has expired at the time `now`.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}
