//! Refuses a caller who lacks the rights that the list of methods (`network/methods`) asks for.

use std::collections::BTreeSet;

use fleet_core::model::{
    GrantRole::{self, Admin, Provisioner},
    Provisioning, Right, fleet_in,
};
use fleet_proto::error::status;
use tonic::{Code, Status};

use super::caller::Caller;
use crate::network::methods::{
    METHODS, Method,
    Scope::{Cluster, Listed, Named},
};

/// The reason why a caller may not call a method for any fleet.
enum Obstacle {
    IsAgent,
    LacksRole,
    LacksRight(Right),
    IsLimited,
}

fn refusal(caller: &Caller, why: &str) -> Status {
    let name = caller.name();
    let message = format!("the grant {name} {why}; ask an admin for another grant");
    status(Code::PermissionDenied, "NOT_ALLOWED", message, &[("subject", &name)])
}

pub(super) fn limited(caller: &Caller, what: &str) -> Status {
    if let Some(Provisioning { prefix, .. }) = caller.provisioning() {
        let why = format!("covers only the fleets that begin with {prefix}, and {what}");
        return refusal(caller, &why);
    }
    let fleets: Vec<&str> = caller.fleets().iter().map(|fleet| fleet.as_str()).collect();
    refusal(caller, &format!("covers only fleet {}, and {what}", fleets.join(", ")))
}

impl Caller {
    /// Refuses a caller whose role may not call the method with this path.
    pub fn check_role_for(&self, path: &str) -> Result<(), Status> {
        Method::of(path).check_role(self)
    }

    /// Returns the names of the public methods that the caller may call.
    pub fn methods(&self) -> Vec<String> {
        let allowed = METHODS.iter().filter(|it| it.is_for_grants() && it.obstacle(self).is_none());
        allowed.map(|method| method.name().to_owned()).collect()
    }
}

impl Method<'_> {
    fn obstacle(&self, caller: &Caller) -> Option<Obstacle> {
        if matches!(caller, Caller::Agent(_)) && !self.is_for_agents {
            return Some(Obstacle::IsAgent);
        }
        let role: GrantRole = caller.role();
        if role != Admin && !self.roles.contains(&role) {
            return Some(Obstacle::LacksRole);
        }
        if let Some(right) = self.right.filter(|right| !caller.may(*right)) {
            return Some(Obstacle::LacksRight(right));
        }
        (self.scope == Cluster && caller.is_limited()).then_some(Obstacle::IsLimited)
    }

    /// Refuses a caller who may not call the method for any fleet.
    pub(super) fn check_role(&self, caller: &Caller) -> Result<(), Status> {
        let action: &str = self.name();
        let Some(obstacle) = self.obstacle(caller) else { return Ok(()) };
        Err(match obstacle {
            Obstacle::IsAgent => {
                super::admission::not_allowed(&format!("agents may not call {action}"))
            }
            Obstacle::LacksRole => {
                let role: &str = caller.role().as_str();
                // A provisioner has fleets of its own, so that role is no way to these fleets.
                let others = self.roles.iter().filter(|it| **it != Provisioner);
                let needed: Vec<&str> = others.chain(&[Admin]).map(|it| it.as_str()).collect();
                let why =
                    format!("has the role {role}, and {action} needs {}", needed.join(" or "));
                refusal(caller, &why)
            }
            Obstacle::LacksRight(right) => {
                refusal(caller, &format!("lacks `--may {}`, which {action} needs", right.as_str()))
            }
            Obstacle::IsLimited => limited(caller, &format!("{action} concerns the whole cluster")),
        })
    }

    /// Refuses a request that names a fleet outside the caller's grant.
    pub(super) fn check_fleets(
        &self,
        caller: &Caller,
        subjects: &BTreeSet<String>,
    ) -> Result<(), Status> {
        if !caller.is_limited() || matches!(caller, Caller::Agent(_)) {
            return Ok(());
        }
        let named: BTreeSet<&str> = subjects.iter().filter_map(|name| fleet_in(name)).collect();
        let is_covered = |id: &str| {
            (id == "-" && self.scope == Listed) || id.parse().is_ok_and(|it| caller.sees(&it))
        };
        match named.iter().find(|id| !is_covered(id)) {
            Some(other) => Err(limited(caller, &format!("the call names fleet {other:.60}"))),
            None if named.is_empty() && self.scope == Named => {
                Err(limited(caller, "the call names no fleet"))
            }
            None => Ok(()),
        }
    }
}
