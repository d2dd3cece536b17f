//! Refusals that protect the bounds of a fleet, or a purge in progress.

use alloc::{
    format,
    string::{String, ToString},
};
use core::fmt;

use fleet_types::{AgentName, FleetName};

use super::{Rejection, list::refusals};

refusals! {
    /// Reason why the bounds or the purge of a fleet forbid a command.
    pub enum FleetRejection for (fleet: &FleetName) {
        /// The fleet would be outside a bound.
        #[code(ResourceExhausted, "BOUND_EXCEEDED")]
        #[message(
            "`bounds.{bound}` of fleet {fleet} is {most}, and {excess}, or let an admin widen \
             the bound"
        )]
        Exceeded {
            /// Key of the bound in a manifest.
            bound: &'static str,
            /// Value of the bound, in words.
            most: String,
            /// The excess and the way out, in words.
            excess: String,
        },

        /// The fleet would have more than its share of a pool of the cluster.
        #[code(ResourceExhausted, "LIMIT_REACHED")]
        #[message(
            "fleet {fleet} has bounds, so its share of the {what} is {most}: {advice}; \
             or let an admin raise `bounds.shares`"
        )]
        ShareUsed {
            /// Name of the things in the pool, in the plural.
            what: &'static str,
            /// The share.
            most: usize,
            /// The way out, in words.
            advice: &'static str,
        },

        /// Only an admin may take this action, which is given in words.
        #[code(PermissionDenied, "BOUND_NEEDS_ADMIN")]
        #[message("only an admin may {action}, because of the bounds of fleet {fleet}")]
        NeedsAdmin(action: String),

        /// The grant of a provisioner does not allow this action, which is given in words.
        #[code(PermissionDenied, "BEYOND_GRANT")]
        #[message(
            "this provisioner may not {action}: stay within the limits that `fleet-cluster \
             access whoami` shows, or ask an admin for another grant"
        )]
        BeyondGrant(action: String),

        /// The caller is no admin, and has added or changed this plain route.
        #[code(PermissionDenied, "NOT_ALLOWED")]
        #[message(
            "only an admin may set the route {name} of fleet {fleet}, because `api: http` and \
             `api: tcp` can reach every server that the node reaches"
        )]
        PlainRoute(name: String),

        /// An agent would get this key of a route.
        #[code(FailedPrecondition, "BOUND_KEY_EXPOSED")]
        #[message(
            "the secret {key} is or was the key of a route, so the bounds of fleet {fleet} \
             keep it from agents: take {key} out of `secrets`, and let that change finish"
        )]
        KeyExposed(key: String),

        /// Another agent has this host name. The agent is named if it belongs to the same fleet.
        #[code(FailedPrecondition, "HOST_NAME_TAKEN")]
        #[message(
            "{name} is in the `host_names` of {}, and a name leads to only one agent: choose \
             another name, or first remove it there and let that change finish",
            holder_in_words(fleet, holder.as_ref())
        )]
        HostNameTaken(name: String, holder: Option<AgentName>),

        /// The fleet is being purged.
        #[code(FailedPrecondition, "FLEET_PURGING")]
        #[message(
            "fleet {fleet} is being purged; its name is free once every node has erased its \
             files or is removed: `fleet-cluster fleet delete {fleet} --purge` names the nodes"
        )]
        Purging,

        /// The name has remains of a deleted fleet.
        #[code(FailedPrecondition, "FLEET_HAS_REMAINS")]
        #[message(
            "the name {fleet} has remains of a deleted fleet, such as HOMEs, secrets or tasks: \
             erase them with `fleet-cluster fleet delete {fleet} --purge`, or give them to the \
             new fleet with the option --adopt of `fleet create` or `apply`"
        )]
        HasRemains,

        /// The apply to which the command belongs has lost its claim.
        #[code(Aborted, "APPLY_OVERTAKEN")]
        #[message(
            "this apply has stopped, because another manifest was applied to fleet {fleet} \
             meanwhile, or the fleet was deleted; apply again only if this file is the newer one"
        )]
        Overtaken,

        /// The fleet has this number of agents, and the caller of a purge expects another number.
        #[code(FailedPrecondition, "FLEET_NOT_EMPTY")]
        #[message(
            "fleet {fleet} has agents: to erase them, repeat the command with --with-agents \
             {count}. Nothing was deleted"
        )]
        AgentCount(count: usize),

        /// The fleet is suspended, with this text for its owner.
        #[code(FailedPrecondition, "FLEET_SUSPENDED")]
        #[message(
            "fleet {fleet} is suspended{}, so no agent starts until an admin runs \
             `fleet-cluster fleet resume {fleet}`",
            if text.is_empty() { String::new() } else { format!(" ({text})") }
        )]
        Suspended(text: String),

        /// The unfinished change with this number has a part that an owner's edit writes.
        #[code(FailedPrecondition, "CHANGE_IN_THE_WAY")]
        #[message(
            "the operator's change {number} of fleet {fleet} concerns this bot, and is not \
             finished: try again later, or ask the operator"
        )]
        ChangeInTheWay(number: u64),

        /// An owner may not make this edit, which is given in words.
        #[code(PermissionDenied, "EDIT_NOT_ALLOWED")]
        #[message("an edit cannot {edit}: ask the operator of fleet {fleet}")]
        EditRefused(edit: &'static str),
    }
}

fn holder_in_words(fleet: &FleetName, holder: Option<&AgentName>) -> String {
    holder.map_or("an agent of another fleet".into(), |it| format!("agent {fleet}/{it}"))
}

impl FleetRejection {
    /// Returns this refusal for a fleet.
    pub fn of(self, fleet: &FleetName) -> Rejection {
        Rejection::Fleet(fleet.clone(), self)
    }

    pub(crate) fn exceeded(bound: &'static str, most: impl fmt::Display, excess: String) -> Self {
        Self::Exceeded { bound, most: most.to_string(), excess }
    }
}
