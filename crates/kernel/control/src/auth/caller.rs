//! A person or a program whose credential the gate has checked.

use std::collections::BTreeSet;

use fleet_core::model::{Grant, GrantRole, Provisioning, Right, fleet_in};
use fleet_types::{AgentId, FleetName, NodeName};
use tonic::{Request, Status};

/// Name of every holder of an operator's certificate. No grant can have this name.
pub const CERTIFICATE: &str = "certificate";

/// A checked caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The holder of an operator's certificate.
    Certificate,
    /// Root on the voter of this name.
    Root(NodeName),
    /// The holder of a grant.
    Grant(Box<Grant>),
    /// An agent, for which its node calls. The service for tasks checks its rights.
    Agent(AgentId),
}

impl Caller {
    /// Returns the caller that the gate has attached to a request.
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let caller = request.extensions().get::<Self>().cloned();
        caller.ok_or_else(|| Status::internal("the call has not passed the gate"))
    }

    /// Returns the name that the audit shows.
    pub fn name(&self) -> String {
        match self {
            Self::Certificate => CERTIFICATE.into(),
            Self::Root(node) => format!("root@{node}"),
            Self::Grant(grant) => grant.name.to_string(),
            Self::Agent(agent) => format!("agent:{agent}"),
        }
    }

    /// Returns the name, and after a login also the person, such as `staff:ana@example.com`.
    pub fn name_with_person(&self) -> String {
        let Self::Grant(grant) = self else { return self.name() };
        let session = grant.session(&grant.secret_sha256);
        session.map_or_else(|| self.name(), |it| format!("{}:{}", grant.name, it.person))
    }

    /// Returns the name under which the caller's tasks and uploads are stored. No earlier grant has
    /// had this name, unless the caller's grant has renewed it.
    pub fn submitter(&self) -> String {
        self.with_space(self.name(), '#')
    }

    /// Like [`Caller::submitter`], for the sessions of messages, which each person has alone.
    pub fn sender(&self) -> String {
        self.with_space(self.name_with_person(), ':')
    }

    fn with_space(&self, name: String, separator: char) -> String {
        let Self::Grant(grant) = self else { return name };
        grant.space.as_ref().map(|space| format!("{name}{separator}{space}")).unwrap_or(name)
    }

    /// Returns the role whose rights the caller has.
    pub fn role(&self) -> GrantRole {
        match self {
            Self::Certificate | Self::Root(_) => GrantRole::Admin,
            Self::Grant(grant) => grant.role,
            Self::Agent(_) => GrantRole::Caller,
        }
    }

    /// Returns whether the caller has a right beyond its role. An admin has all rights, because it
    /// could give itself any grant.
    pub fn may(&self, right: Right) -> bool {
        self.role() == GrantRole::Admin
            || matches!(self, Self::Grant(it) if it.may.contains(&right))
    }

    /// Returns the limits of a provisioner; none for other callers.
    pub fn provisioning(&self) -> Option<&Provisioning> {
        if let Self::Grant(grant) = self { grant.provisioning.as_deref() } else { None }
    }

    /// Returns the fleets that the caller's grant names. [`Caller::sees`] also knows provisioners.
    pub(crate) fn fleets(&self) -> &[FleetName] {
        match self {
            Self::Certificate | Self::Root(_) => &[],
            Self::Grant(grant) => &grant.fleets,
            Self::Agent(agent) => std::slice::from_ref(&agent.fleet),
        }
    }

    /// Returns the fleet against whose shares the caller's open calls count; none for a caller of
    /// the whole cluster.
    pub fn first_fleet(&self) -> Option<&FleetName> {
        self.provisioning().map(|it| it.prefix.account()).or(self.fleets().first())
    }

    /// Like [`Caller::first_fleet`], but prefers a fleet in the resource names of a request.
    pub(super) fn fleet_among(&self, subjects: &BTreeSet<String>) -> Option<&FleetName> {
        let mut named = subjects.iter().filter_map(|name| fleet_in(name));
        let own = named.find_map(|id| self.fleets().iter().find(|it| it.as_str() == id));
        own.or(self.first_fleet())
    }

    /// Returns whether the caller's rights are limited to some fleets.
    pub fn is_limited(&self) -> bool {
        self.first_fleet().is_some()
    }

    /// Returns whether the caller's rights cover a fleet.
    pub fn sees(&self, fleet: &FleetName) -> bool {
        match self.provisioning() {
            Some(limits) => limits.prefix.covers(fleet.as_str()),
            None => !self.is_limited() || self.fleets().contains(fleet),
        }
    }

    /// Returns whether the caller may read commands, configurations and the values of variables.
    pub fn sees_values(&self) -> bool {
        matches!(self.role(), GrantRole::Deployer | GrantRole::Provisioner | GrantRole::Admin)
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Timestamp;

    use super::*;

    /// Tasks and sessions are stored under these names, so no release may change them.
    #[test]
    fn a_grant_keeps_the_names_of_its_tasks_and_sessions() {
        let names = |space: &str| {
            let caller = Caller::Grant(Box::new(Grant {
                name: "app".parse().unwrap(),
                id: "0123456789ab".parse().unwrap(),
                space: space.parse().ok(),
                secret_sha256: [7; 32],
                role: GrantRole::Caller,
                may: Vec::new(),
                invitation_sha256: None,
                login: None,
                fleets: Vec::new(),
                provisioning: None,
                expires: None,
                created: Timestamp(0),
                is_unconfirmed: false,
            }));
            [caller.submitter(), caller.sender()]
        };
        assert_eq!(names("ba9876543210"), ["app#ba9876543210", "app:ba9876543210"]);
        assert_eq!(names(""), ["app", "app"]);
    }
}
