//! The cluster's domain, and the people who log in there.

use alloc::{string::String, vec::Vec};

use fleet_types::{Revision, Timestamp};

/// A part of the domain's settings. Each part has one writer, so that no write undoes another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SitePart {
    /// The name, which an admin sets.
    Domain,
    /// The certificate, which the leader orders.
    Certificate,
    /// The login provider, which an admin sets.
    Provider,
    /// The certificate of an agent's host name, by a hash of the name. The leader orders it.
    Host(u64),
}

impl SitePart {
    /// All parts but the certificates of host names.
    pub const ALL: [Self; 3] = [Self::Domain, Self::Certificate, Self::Provider];

    /// Returns the name under which the part is stored.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Domain => "domain",
            Self::Certificate => "certificate",
            Self::Provider => "provider",
            Self::Host(_) => "host",
        }
    }

    /// Returns the number that tells parts with the same name apart.
    pub fn number(self) -> u64 {
        if let Self::Host(number) = self { number } else { 0 }
    }
}

/// The value of a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteValue {
    /// The part.
    pub part: SitePart,
    /// A salt, and the encrypted value.
    pub sealed: Vec<u8>,
    /// Revision of its last change.
    pub revision: Revision,
}

/// The people whom a grant names at the login provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginSubject {
    /// The person with this verified address.
    Email(String),
    /// The members of this group.
    Group(String),
}

/// The login of a grant that has no token of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantLogin {
    /// The people who can log in.
    pub subject: LoginSubject,
    /// The sessions, the oldest first.
    pub sessions: Vec<LoginSession>,
}

/// The session of one browser.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginSession {
    /// SHA-256 of its token's secret.
    pub secret_sha256: [u8; 32],
    /// The person, as the audit names them.
    pub person: String,
    /// Its end.
    pub expires: Timestamp,
    /// Revision of the provider that has confirmed the person. Another provider ends the session.
    pub provider: Revision,
}
