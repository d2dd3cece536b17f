//! Decides who may link two fleets, by a caller or by a route to an agent.
//!
//! # Problem
//! A link is part of one fleet's definition, but acts on the other fleet. A caller's agents get
//! tools and read the descriptions of the called agents, and a route sends requests to its agent.
//!
//! # Choice
//! A new link needs a grant for both fleets. A link that exists may be stated again, so that a
//! deployer can apply a manifest with the links that an admin has made.
//!
//! # Guarantees
//! - No creation, update or undo links a fleet outside the grant.
//! - Under bounds, no caller outside the grant is removed, because its agents would lose tools.

use fleet_core::{
    State,
    model::{Models, Provider},
};
use fleet_proto::inspect::Names;
use fleet_types::{AgentId, FleetName};
use tonic::Status;

use super::{caller::Caller, rights::limited};

tokio::task_local! {
    /// The caller whom this task answers, if its rights are limited to some fleets.
    pub(super) static LIMITED_CALLER: Option<Caller>;
}

/// Refuses a route to an agent outside the grant, unless a fleet of the grant has one already.
fn check_route(state: &State, caller: &Caller, agent: &AgentId) -> Result<(), Status> {
    let own = state.fleets().values().filter(|fleet| caller.sees(&fleet.name));
    let mut routes = own.flat_map(|fleet| fleet.models.routes.values());
    if caller.sees(&agent.fleet) || routes.any(|it| it.provider == Provider::Agent(agent.clone())) {
        return Ok(());
    }
    Err(limited(caller, &format!("a new route leads to agent {agent}")))
}

fn check_caller(caller: &Caller, old: Option<&Models>, other: &FleetName) -> Result<(), Status> {
    if caller.sees(other) || old.is_some_and(|it| it.callers.contains(other)) {
        return Ok(());
    }
    Err(limited(caller, &format!("a new entry in `callers` changes the agents of fleet {other}")))
}

/// Checks the links that a request states. The service refuses names that do not parse.
pub(super) fn check_stated(state: &State, caller: &Caller, names: &Names) -> Result<(), Status> {
    for (fleet, other) in &names.callers {
        let Ok(other) = other.parse() else { continue };
        let fleet = fleet.parse::<FleetName>().ok().filter(|it| caller.sees(it));
        let old = fleet.and_then(|it| state.fleets().get(&it));
        check_caller(caller, old.map(|it| &it.models), &other)?;
    }
    let mut agents = names.providers.iter().filter_map(|name| name.parse().ok());
    agents.try_for_each(|agent| check_route(state, caller, &agent))
}

/// Checks the links that a fleet has after the update or the undo that this task answers.
///
/// # Errors
/// Returns `NOT_ALLOWED` with the name of the other fleet.
pub fn check_changed(state: &State, fleet: &FleetName, new: &Models) -> Result<(), Status> {
    let Ok(Some(caller)) = LIMITED_CALLER.try_with(Clone::clone) else { return Ok(()) };
    let Some(old) = state.fleets().get(fleet).map(|it| &it.models) else { return Ok(()) };
    new.callers.iter().try_for_each(|other| check_caller(&caller, Some(old), other))?;
    for route in new.routes.values() {
        if let Provider::Agent(agent) = &route.provider {
            check_route(state, &caller, agent)?;
        }
    }
    let removed = old.callers.iter().find(|it| !caller.sees(it) && !new.callers.contains(it));
    match removed.filter(|_| old.bounds.is_some()) {
        Some(other) => {
            let why = format!("must leave {other} in `callers`, because fleet {fleet} has bounds");
            Err(limited(&caller, &why))
        }
        None => Ok(()),
    }
}
