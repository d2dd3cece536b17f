//! Finds TCP routes whose server cannot give what the route promises.

use fleet_core::{
    HomeMode, State,
    model::{ModelApi, ModelRoute, Models, Provider},
};
use fleet_types::{FleetName, RouteName};

use super::Stated;

/// Returns the warnings about the routes that a `fleet` has after a call with these `agents`.
pub(crate) fn unserved(
    state: &State,
    fleet: &FleetName,
    models: &Models,
    agents: &[Stated<'_>],
) -> Vec<String> {
    // A change of a fleet does not know the agents that the same manifest creates.
    let is_new: bool = !state.fleets().contains_key(fleet);
    let warning = |(name, route): (&RouteName, &ModelRoute)| {
        let Provider::Agent(server) = &route.provider else { return None };
        let stated = agents.iter().find(|it| it.id == *server).map(|it| it.spec.wants.home.mode());
        match stated.or_else(|| Some(state.agent(server)?.wanted().wants.home.mode())) {
            None if is_new && server.fleet == *fleet => Some(format!(
                "{fleet}: the route {name} leads to {server}, which does not exist: correct \
                 `agent`, or create that agent"
            )),
            Some(HomeMode::Local) if route.options.wait_for_copy != Some(false) => Some(format!(
                "{fleet}: the route {name} waits for a copy, but {server} has `home: local` and \
                 starts empty after each move: remove `home`, or state `wait_for_copy: false`"
            )),
            _ => None,
        }
    };
    models.routes.iter().filter(|(_, it)| it.api == ModelApi::Tcp).filter_map(warning).collect()
}
