//! Refuses an edit without mask and version that would erase a value by leaving it out.

use fleet_core::{ChangeFleet, State};
use fleet_proto::{convert::api as convert, error::from_rejection, omissions::erased, v1};
use fleet_types::AgentId;
use tonic::Status;

use crate::update_rule::{StatedVersion, check_nothing_erased};

/// The definitions of a request in which an omission must not erase a value.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Guarded {
    #[default]
    Nothing,
    /// The one agent of `UpdateAgent`.
    Agent,
    Agents,
    FleetAndAgents,
}

impl Guarded {
    pub(super) fn of_agent(version: StatedVersion, mask: &[String]) -> Self {
        if version == StatedVersion::None && mask.is_empty() { Self::Agent } else { Self::Nothing }
    }

    /// The paths of a fleet's mask say nothing about the agents of the same request.
    pub(super) fn of_fleet(version: StatedVersion, mask: &[String]) -> Self {
        if version != StatedVersion::None || mask == ["*"] {
            Self::Nothing
        } else if mask.is_empty() {
            Self::FleetAndAgents
        } else {
            Self::Agents
        }
    }
}

/// The definitions as a request states them.
pub(super) struct Stated {
    guarded: Guarded,
    fleet: v1::Fleet,
    agents: Vec<v1::Agent>,
}

impl Stated {
    /// Copies the definitions, unless none of them is guarded.
    pub(super) fn copy(guarded: Guarded, fleet: &v1::Fleet, agents: &[v1::Agent]) -> Option<Self> {
        (guarded != Guarded::Nothing).then(|| Self {
            guarded,
            fleet: fleet.clone(),
            agents: agents.to_vec(),
        })
    }

    /// Refuses the command that was made of these definitions, if it erases an omitted value.
    pub(super) fn check(&self, state: &State, op: &ChangeFleet) -> Result<(), Status> {
        let mut paths: Vec<String> = Vec::new();
        if self.guarded == Guarded::FleetAndAgents {
            let draft = op.rehearse(state).map_err(|it| from_rejection(&it))?.draft;
            if let Some(fleet) = state.fleets().get(&op.fleet) {
                let old = convert::fleet_definition(state, fleet, &state.fleet_spec(fleet));
                let mut result = convert::fleet_definition(state, fleet, &draft.asked());
                // The state does not have the new variables yet.
                result.environment.clone_from(&self.fleet.environment);
                paths = erased("fleet", &old, &self.fleet, &result);
            }
        }
        for (stated, changed) in self.agents.iter().zip(&op.agents) {
            let id = AgentId { fleet: op.fleet.clone(), agent: changed.name.clone() };
            let old = state.agent(&id).and_then(|it| convert::agent(state, it).spec);
            let Some((old, stated)) = old.as_ref().zip(stated.spec.as_ref()) else { continue };
            let mut result = convert::agent_spec(&changed.spec);
            if result.version.is_empty() {
                // An agent keeps its version unless the request states another one.
                result.version.clone_from(&old.version);
            }
            if result.network == 0 && old.network() == v1::agent_spec::Network::All {
                // Both have the network `all`, which `agent_spec` leaves out.
                result.network = old.network;
            }
            let path = match self.guarded {
                Guarded::Agent => "agent.spec".to_owned(),
                _ => format!("agents.{}.spec", id.agent),
            };
            paths.extend(erased(&path, old, stated, &result));
        }
        check_nothing_erased(&paths)
    }
}
