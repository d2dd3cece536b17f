//! Grants, which give people and programs access to the cluster.

use alloc::vec::Vec;

use fleet_types::{FleetName, GrantName, Timestamp, TokenId};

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
    /// Does everything.
    Admin,
}

impl GrantRole {
    /// All roles.
    pub const ALL: [Self; 6] =
        [Self::Viewer, Self::Caller, Self::Owner, Self::Operator, Self::Deployer, Self::Admin];

    /// Returns the name of the role, as people type it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Caller => "caller",
            Self::Owner => "owner",
            Self::Operator => "operator",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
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
    /// SHA-256 of the secret, which has 256 bits.
    pub secret_sha256: [u8; 32],
    /// The holder's rights.
    pub role: GrantRole,
    /// Fleets to which the rights are limited, sorted by name; empty for the whole cluster.
    pub fleets: Vec<FleetName>,
    /// Time at which the grant expires; none for never.
    pub expires: Option<Timestamp>,
    /// Time of its creation.
    pub created: Timestamp,
}

impl Grant {
    /// Returns whether the grant has expired at the time `now`.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}
