//! Refusals that protect the bounds of a fleet, or a purge in progress.

use alloc::{
    format,
    string::{String, ToString},
};
use core::fmt;

use fleet_types::{AgentName, FleetName};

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
    /// The fleet would have more than its share of a pool of the cluster.
    ShareUsed {
        /// Name of the things in the pool, in the plural.
        what: &'static str,
        /// The share.
        most: usize,
        /// The way out, in words.
        advice: &'static str,
    },
    /// Only an admin may take this action, which is given in words.
    NeedsAdmin(String),
    /// The grant of a provisioner does not allow this action, which is given in words.
    BeyondGrant(String),
    /// The caller is no admin, and has added or changed this plain route.
    PlainRoute(String),
    /// An agent would get this key of a route.
    KeyExposed(String),
    /// Another agent has this host name. The agent is named if it belongs to the same fleet.
    HostNameTaken(String, Option<AgentName>),
    /// The fleet is being purged.
    Purging,
    /// The name has remains of a deleted fleet.
    HasRemains,
    /// The apply to which the command belongs has lost its claim.
    Overtaken,
    /// The fleet has this number of agents, and the caller of a purge expects another number.
    AgentCount(usize),
    /// The fleet is suspended, with this text for its owner.
    Suspended(String),
    /// The unfinished change with this number has a part that an owner's edit writes.
    ChangeInTheWay(u64),
    /// An owner may not make this edit, which is given in words.
    EditRefused(&'static str),
}

fn taken(name: &str, fleet: &FleetName, holder: Option<&AgentName>) -> String {
    let holder: String =
        holder.map_or("an agent of another fleet".into(), |it| format!("agent {fleet}/{it}"));
    format!(
        "{name} is in the `host_names` of {holder}, and a name leads to only one agent: choose \
         another name, or first remove it there and let that change finish"
    )
}

impl FleetRejection {
    /// Returns this refusal for a fleet.
    pub fn of(self, fleet: &FleetName) -> Rejection {
        Rejection::Fleet(fleet.clone(), self)
    }

    pub(crate) fn exceeded(bound: &'static str, most: impl fmt::Display, excess: String) -> Self {
        Self::Exceeded { bound, most: most.to_string(), excess }
    }

    /// Returns the class and the stable code of the refusal.
    pub(super) fn code(&self) -> (Kind, &'static str) {
        match self {
            Self::Exceeded { .. } => (Kind::ResourceExhausted, "BOUND_EXCEEDED"),
            Self::ShareUsed { .. } => (Kind::ResourceExhausted, "LIMIT_REACHED"),
            Self::NeedsAdmin(_) => (Kind::PermissionDenied, "BOUND_NEEDS_ADMIN"),
            Self::BeyondGrant(_) => (Kind::PermissionDenied, "BEYOND_GRANT"),
            Self::PlainRoute(_) => (Kind::PermissionDenied, "NOT_ALLOWED"),
            Self::KeyExposed(_) => (Kind::FailedPrecondition, "BOUND_KEY_EXPOSED"),
            Self::HostNameTaken(..) => (Kind::FailedPrecondition, "HOST_NAME_TAKEN"),
            Self::Overtaken => (Kind::Aborted, "APPLY_OVERTAKEN"),
            Self::Purging => (Kind::FailedPrecondition, "FLEET_PURGING"),
            Self::HasRemains => (Kind::FailedPrecondition, "FLEET_HAS_REMAINS"),
            Self::AgentCount(_) => (Kind::FailedPrecondition, "FLEET_NOT_EMPTY"),
            Self::Suspended(_) => (Kind::FailedPrecondition, "FLEET_SUSPENDED"),
            Self::ChangeInTheWay(_) => (Kind::FailedPrecondition, "CHANGE_IN_THE_WAY"),
            Self::EditRefused(_) => (Kind::PermissionDenied, "EDIT_NOT_ALLOWED"),
        }
    }

    pub(super) fn message(&self, fleet: &FleetName) -> String {
        match self {
            Self::Exceeded { bound, most, excess } => format!(
                "`bounds.{bound}` of fleet {fleet} is {most}, and {excess}, or let an admin widen \
                 the bound"
            ),
            Self::ShareUsed { what, most, advice } => {
                format!(
                    "fleet {fleet} has bounds, so its share of the {what} is {most}: {advice}; \
                     or let an admin raise `bounds.shares`"
                )
            }
            Self::NeedsAdmin(action) => {
                format!("only an admin may {action}, because of the bounds of fleet {fleet}")
            }
            Self::BeyondGrant(action) => format!(
                "this provisioner may not {action}: stay within the limits that `fleet-cluster \
                 access whoami` shows, or ask an admin for another grant"
            ),
            Self::PlainRoute(name) => format!(
                "only an admin may set the route {name} of fleet {fleet}, because `api: http` and \
                 `api: tcp` can reach every server that the node reaches"
            ),
            Self::KeyExposed(key) => format!(
                "the secret {key} is or was the key of a route, so the bounds of fleet {fleet} \
                 keep it from agents: take {key} out of `secrets`, and let that change finish"
            ),
            Self::HostNameTaken(name, holder) => taken(name, fleet, holder.as_ref()),
            Self::Overtaken => format!(
                "this apply has stopped, because another manifest was applied to fleet {fleet} \
                 meanwhile, or the fleet was deleted; apply again only if this file is the newer one"
            ),
            Self::Purging => format!(
                "fleet {fleet} is being purged; its name is free once every node has erased its \
                 files or is removed: `fleet-cluster fleet delete {fleet} --purge` names the nodes"
            ),
            Self::HasRemains => format!(
                "the name {fleet} has remains of a deleted fleet, such as HOMEs, secrets or tasks: \
                 erase them with `fleet-cluster fleet delete {fleet} --purge`, or give them to the \
                 new fleet with the option --adopt of `fleet create` or `apply`"
            ),
            Self::Suspended(text) => {
                let text = if text.is_empty() { String::new() } else { format!(" ({text})") };
                format!(
                    "fleet {fleet} is suspended{text}, so no agent starts until an admin runs \
                     `fleet-cluster fleet resume {fleet}`"
                )
            }
            Self::ChangeInTheWay(number) => format!(
                "the operator's change {number} of fleet {fleet} concerns this bot, and is not \
                 finished: try again later, or ask the operator"
            ),
            Self::EditRefused(edit) => {
                format!("an edit cannot {edit}: ask the operator of fleet {fleet}")
            }
            Self::AgentCount(count) => format!(
                "fleet {fleet} has agents: to erase them, repeat the command with --with-agents \
                 {count}. Nothing was deleted"
            ),
        }
    }
}
