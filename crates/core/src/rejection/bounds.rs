//! Refusals that protect the bounds of a fleet, or a purge in progress.

use alloc::{
    format,
    string::{String, ToString},
};
use core::fmt;

use fleet_types::FleetName;

use super::{Kind, Rejection};

/// Reason why the bounds or the purge of a fleet forbid a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FleetRejection {
    /// The fleet would be outside a bound.
    Exceeded {
        /// Key of the bound in a manifest.
        bound: &'static str,
        /// Value of the bound, in words.
        most: String,
        /// The excess and the way out, in words.
        excess: String,
    },
    /// Only an admin may take this action, which is given in words.
    NeedsAdmin(String),
    /// An agent would get this key of a route.
    KeyExposed(String),
    /// The fleet is being purged.
    Purging,
    /// The fleet has this number of agents, and the caller of a purge expects another number.
    AgentCount(usize),
}

impl FleetRejection {
    /// Returns this refusal for a fleet.
    pub(crate) fn of(self, fleet: &FleetName) -> Rejection {
        Rejection::Fleet(fleet.clone(), self)
    }

    pub(crate) fn exceeded(bound: &'static str, most: impl fmt::Display, excess: String) -> Self {
        Self::Exceeded { bound, most: most.to_string(), excess }
    }

    /// Returns the class and the stable code of the refusal.
    pub(super) fn code(&self) -> (Kind, &'static str) {
        match self {
            Self::Exceeded { .. } => (Kind::ResourceExhausted, "BOUND_EXCEEDED"),
            Self::NeedsAdmin(_) => (Kind::PermissionDenied, "BOUND_NEEDS_ADMIN"),
            Self::KeyExposed(_) => (Kind::FailedPrecondition, "BOUND_KEY_EXPOSED"),
            Self::Purging => (Kind::FailedPrecondition, "FLEET_PURGING"),
            Self::AgentCount(_) => (Kind::FailedPrecondition, "FLEET_NOT_EMPTY"),
        }
    }

    pub(super) fn message(&self, fleet: &FleetName) -> String {
        match self {
            Self::Exceeded { bound, most, excess } => format!(
                "`bounds.{bound}` of fleet {fleet} is {most}, and {excess}, or let an admin widen \
                 the bound"
            ),
            Self::NeedsAdmin(action) => {
                format!("only an admin may {action}, because of the bounds of fleet {fleet}")
            }
            Self::KeyExposed(key) => format!(
                "the secret {key} is or was the key of a route, so the bounds of fleet {fleet} \
                 keep it from agents: take {key} out of `secrets`, and let that change finish"
            ),
            Self::Purging => format!(
                "fleet {fleet} is being purged; its name is free once every node has erased its \
                 files or is removed: `fleet-cluster fleet delete {fleet} --purge` names the nodes"
            ),
            Self::AgentCount(count) => format!(
                "fleet {fleet} has agents: to erase them, repeat the command with --with-agents \
                 {count}. Nothing was deleted"
            ),
        }
    }
}
