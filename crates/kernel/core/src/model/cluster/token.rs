//! Join tokens, which admit new nodes.

use fleet_types::{Revision, Timestamp, TokenId};

use crate::model::Role;

/// A join token. The state stores only a hash of its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// Its public id.
    pub id: TokenId,
    /// SHA-256 of the secret. The secret has 256 random bits, so nobody can find it by guessing.
    pub secret_sha256: [u8; 32],
    /// Highest role that an admitted node gets.
    pub role: Role,
    /// Time when it expires.
    pub expires: Timestamp,
    /// Number of nodes that it may still admit.
    pub uses_left: u32,
    /// Time of its creation.
    pub created: Timestamp,
    /// Revision of its last change.
    pub revision: Revision,
}
