//! Gives each host name to at most one agent.
//!
//! As for bounds, an agent counts with every specification that it can have without a further edit.
//! So no order in which changes finish or fail lets two agents have one name.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{AgentName, FleetName, limits::HOST_NAMES_MAX};

use crate::{
    model::{Agent, AgentSpec},
    rejection::{FleetRejection, Rejection},
    state::State,
};

/// A host name, and the agent that has it or asks for it.
type Claim<'a> = (&'a str, (&'a FleetName, &'a AgentName));

/// Returns the claims of one specification.
pub(in crate::commands) fn claims<'a>(
    fleet: &'a FleetName,
    agent: &'a AgentName,
    spec: &'a AgentSpec,
) -> impl Iterator<Item = Claim<'a>> {
    spec.host_names.iter().map(move |(name, _)| (name.as_str(), (fleet, agent)))
}

/// Returns the claims of all specifications that an agent can have.
pub(super) fn claims_of(agent: &Agent) -> impl Iterator<Item = Claim<'_>> {
    agent.possible_specs().flat_map(move |spec| claims(&agent.id.fleet, &agent.id.agent, spec))
}

/// Refuses names that other agents have, or for which the cluster has no room.
pub(in crate::commands) fn check<'a>(
    state: &State,
    asked: impl Iterator<Item = Claim<'a>>,
) -> Result<(), Rejection> {
    let is_new = |(name, agent): &Claim<'_>| {
        state.host_names().get(*name).is_none_or(|it| (&it.fleet, &it.agent) != *agent)
    };
    let new: Vec<Claim<'a>> = asked.filter(is_new).collect();
    // Most commands bring no new name, and need no walk over all agents.
    if new.is_empty() {
        return Ok(());
    }
    let mut holders: BTreeMap<&str, (&FleetName, &AgentName)> =
        state.agents().values().flat_map(|it| claims_of(it)).collect();
    for (name, asker) in new {
        let holder: (&FleetName, &AgentName) = *holders.entry(name).or_insert(asker);
        if holder != asker {
            // A fleet must not learn the agents of another fleet.
            let neighbour: Option<AgentName> = (holder.0 == asker.0).then(|| holder.1.clone());
            return Err(FleetRejection::HostNameTaken(name.into(), neighbour).of(asker.0));
        }
    }
    if holders.len() > HOST_NAMES_MAX {
        return Err(Rejection::LimitReached { what: "host names", limit: HOST_NAMES_MAX });
    }
    Ok(())
}
