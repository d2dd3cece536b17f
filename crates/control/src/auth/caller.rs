//! A person or a program whose credential the gate has checked.

use fleet_core::model::{Grant, GrantRole};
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

    /// Returns the role whose rights the caller has.
    pub fn role(&self) -> GrantRole {
        match self {
            Self::Certificate | Self::Root(_) => GrantRole::Admin,
            Self::Grant(grant) => grant.role,
            Self::Agent(_) => GrantRole::Caller,
        }
    }

    /// Returns the fleets to which the caller is limited; empty for the whole cluster.
    pub(crate) fn fleets(&self) -> &[FleetName] {
        match self {
            Self::Certificate | Self::Root(_) => &[],
            Self::Grant(grant) => &grant.fleets,
            Self::Agent(agent) => std::slice::from_ref(&agent.fleet),
        }
    }

    /// Returns whether the caller's rights are limited to some fleets.
    pub fn is_limited(&self) -> bool {
        !self.fleets().is_empty()
    }

    /// Returns whether the caller's rights cover a fleet.
    pub fn sees(&self, fleet: &FleetName) -> bool {
        !self.is_limited() || self.fleets().contains(fleet)
    }

    /// Returns whether the caller may read commands, configurations and the values of variables.
    pub fn sees_values(&self) -> bool {
        matches!(self.role(), GrantRole::Deployer | GrantRole::Admin)
    }
}
