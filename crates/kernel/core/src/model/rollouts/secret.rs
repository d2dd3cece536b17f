//! Secrets, such as API keys, that the agents of a fleet get.

use alloc::vec::Vec;

use fleet_types::{FleetName, Revision, SecretName, Timestamp};

/// A secret. The state stores only its encrypted value, which voters can open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secret {
    /// Fleet whose agents may get it. The fleet need not exist.
    pub fleet: FleetName,
    /// Its name within the fleet.
    pub name: SecretName,
    /// Number of its value, from 1.
    pub version: u64,
    /// Random bytes from which the key of the value is derived.
    pub salt: Vec<u8>,
    /// The encrypted value.
    pub sealed: Vec<u8>,
    /// Time when the value was set.
    pub set: Timestamp,
    /// Revision of its last change.
    pub revision: Revision,
    /// Earlier values with which agents may still run, the oldest first.
    pub earlier: Vec<SecretValue>,
}

/// An earlier value of a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretValue {
    /// Number of the value; 0 for the time in which the secret had no value.
    pub version: u64,
    /// Random bytes from which the key of the value is derived.
    pub salt: Vec<u8>,
    /// The encrypted value.
    pub sealed: Vec<u8>,
    /// Revision at which the secret got this value.
    pub revision: Revision,
}

impl Secret {
    /// Returns the present value.
    pub(crate) fn value(&self) -> SecretValue {
        let (salt, sealed) = (self.salt.clone(), self.sealed.clone());
        SecretValue { version: self.version, salt, sealed, revision: self.revision }
    }

    /// Returns the value that belongs to a revision of the fleet's settings; none for the present
    /// value of a secret that never had another one.
    pub(crate) fn value_at(&self, settings: Revision) -> Option<SecretValue> {
        let all = self.earlier.iter().cloned().chain([self.value()]);
        // A value that an operator brought back is later than the present one.
        let known = all.filter(|it| it.revision <= settings).max_by_key(|it| it.revision);
        // A secret that is older than its fleet has its oldest value from the beginning.
        known.or_else(|| self.earlier.first().cloned())
    }

    /// Returns the number of the value that belongs to a revision of the fleet's settings; 0 if the
    /// secret had no value then.
    pub fn version_at(&self, settings: Revision) -> u64 {
        self.value_at(settings).map_or(self.version, |value| value.version)
    }

    /// Returns the number of the value that a new fleet of this name gets.
    pub fn latest_version(&self) -> u64 {
        self.version_at(Revision(u64::MAX))
    }

    /// Returns the secret with the value of this number; none if there is no such value.
    #[must_use]
    pub fn with_version(&self, version: u64) -> Option<Self> {
        if version == self.version {
            return Some(self.clone());
        }
        let value = self.earlier.iter().find(|it| it.version == version && version > 0)?;
        let (salt, sealed) = (value.salt.clone(), value.sealed.clone());
        Some(Self { version, salt, sealed, ..self.clone() })
    }
}
