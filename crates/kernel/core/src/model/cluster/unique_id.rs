//! Ids that tell the fleets, agents and grants of one name apart.
//!
//! An id follows from facts that never change in a record, so the records of every release have
//! one, which is the same on all voters. Each id has the time of creation or a random part, because
//! counters go back when a cluster is restored from a backup.

use alloc::{format, string::String};
use core::{fmt, str::FromStr};

use fleet_types::{AgentId, FleetName, GrantName};

use crate::model::{Agent, Fleet, Grant};

/// Longest part of an id after the name: two numbers in hexadecimal digits, and a dash.
const LIFE_BYTES_MAX: usize = 33;

/// A name that one record after the other can have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Named {
    /// The name of a fleet.
    Fleet(FleetName),
    /// The name of an agent.
    Agent(AgentId),
    /// The name of a grant.
    Grant(GrantName),
}

/// One life of a name, written like `fleets/cafe@1a2c3e4f5a6-2f`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UniqueId {
    /// The name.
    pub name: Named,
    life: String,
}

impl Fleet {
    /// Returns the id that no other fleet has.
    pub fn unique_id(&self) -> UniqueId {
        let life = format!("{:x}-{:x}", self.created.0, self.born.0);
        UniqueId { name: Named::Fleet(self.name.clone()), life }
    }
}

impl Agent {
    /// Returns the id that no other agent has.
    pub fn unique_id(&self) -> UniqueId {
        let life = format!("{:x}-{:x}", self.created.0, self.uid);
        UniqueId { name: Named::Agent(self.id.clone()), life }
    }
}

impl Grant {
    /// Returns the id that no other grant has.
    pub fn unique_id(&self) -> UniqueId {
        UniqueId { name: Named::Grant(self.name.clone()), life: format!("{}", self.id) }
    }
}

/// Writes the resource name.
impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fleet(fleet) => write!(f, "fleets/{fleet}"),
            Self::Agent(id) => write!(f, "fleets/{}/agents/{}", id.fleet, id.agent),
            Self::Grant(grant) => write!(f, "grants/{grant}"),
        }
    }
}

impl fmt::Display for UniqueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.life)
    }
}

impl UniqueId {
    fn parse(text: &str) -> Option<Self> {
        let (name, life) = text.split_once('@')?;
        let name = match name.split_once('/')? {
            ("grants", grant) => Named::Grant(grant.parse().ok()?),
            ("fleets", rest) => match rest.split_once("/agents/") {
                Some((fleet, agent)) => Named::Agent(format!("{fleet}/{agent}").parse().ok()?),
                None => Named::Fleet(rest.parse().ok()?),
            },
            _ => return None,
        };
        let is_valid = (1..=LIFE_BYTES_MAX).contains(&life.len())
            && life.chars().all(|it| it.is_ascii_hexdigit() || it == '-');
        is_valid.then(|| Self { name, life: life.into() })
    }
}

impl FromStr for UniqueId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or(
            "expected the `unique_id` of a fleet, an agent or a grant, like \
             fleets/cafe@1a2c3e4f5a6-2f",
        )
    }
}
