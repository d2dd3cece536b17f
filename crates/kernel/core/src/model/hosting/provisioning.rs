//! The limits within which a back end creates fleets for its customers.

use alloc::{format, string::String, vec::Vec};
use core::{fmt, str::FromStr};

use fleet_types::{FleetName, limits::FLEET_PREFIX_BYTES_MAX};

use crate::model::{Bounds, Grant, GrantRole};

/// The beginning of the names that belong to one back end, such as `shop-`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FleetPrefix {
    text: String,
    account: FleetName,
}

impl FleetPrefix {
    /// Returns whether the name of a fleet or a grant has this prefix.
    pub fn covers(&self, name: &str) -> bool {
        // The usage of a purged fleet `shop` has a name like `shop-purged-1`.
        name.strip_prefix(&self.text).is_some_and(|rest| !rest.starts_with("purged-"))
    }

    /// Returns the name under which the back end has its request ids and its shares of open calls.
    ///
    /// With those of a customer's fleet, the owner could use up an id that the back end needs.
    pub fn account(&self) -> &FleetName {
        &self.account
    }
}

impl FromStr for FleetPrefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let has_form: bool = text.ends_with('-') && text.len() <= FLEET_PREFIX_BYTES_MAX;
        match format!("{text}-provisioner").parse() {
            Ok(account) if has_form => Ok(Self { text: text.into(), account }),
            _ => Err(format!(
                "write the beginning of a name and a final '-', like shop-, in at most \
                 {FLEET_PREFIX_BYTES_MAX} of a-z, 0-9 and '-'"
            )),
        }
    }
}

impl fmt::Display for FleetPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The limits of a grant with the role provisioner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provisioning {
    /// Beginning of the names of its fleets, and of the grants that it makes.
    pub prefix: FleetPrefix,
    /// Most fleets with the prefix.
    pub fleets: u32,
    /// The widest bounds of each fleet.
    pub bounds: Bounds,
    /// The addresses of providers and proxies that routes may name.
    pub provider_urls: Vec<String>,
}

impl Provisioning {
    /// Returns whether the provisioner may list, create, replace and revoke a grant.
    ///
    /// A person's login finds only one grant, so a grant with a login could hide another one.
    pub fn manages(&self, grant: &Grant) -> bool {
        matches!(grant.role, GrantRole::Owner | GrantRole::Caller)
            && grant.login.is_none()
            && self.prefix.covers(grant.name.as_str())
            && !grant.fleets.is_empty()
            && grant.fleets.iter().all(|fleet| self.prefix.covers(fleet.as_str()))
    }
}
