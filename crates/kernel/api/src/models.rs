//! Checks that the model routes of a fleet and the definitions of its agents fit together.

use fleet_client::outbound::parse_roots;
use fleet_core::{
    AgentSpec, ChangeFleet, State,
    model::{ModelRoute, Models, allows_model},
    rules::RULES_OF_SETTINGS_AS_KEYS,
};
use fleet_proto::{
    convert::models::{api, api_name},
    error::{invalid_field, status},
};
use fleet_types::{FleetName, SecretName};
use tonic::{Code, Status};

use super::{Api, budgets::without_routes};

/// Refuses to give agents a secret that is the key of a route. `field` lists the `secrets`.
fn check_hidden<'a>(
    models: &Models,
    field: &str,
    secrets: impl IntoIterator<Item = &'a SecretName>,
) -> Result<(), Status> {
    let exposed = secrets.into_iter().find_map(|it| Some((it, models.routes_with(it).next()?)));
    let Some((secret, route)) = exposed else { return Ok(()) };
    let key = field.strip_prefix("agent.spec.").unwrap_or("secrets");
    let why = format!(
        "{secret} is the key of route {route}, and an agent could print a secret that it gets: take \
         {secret} out of `{key}`"
    );
    Err(invalid_field("ROUTE_INVALID", field, secret.as_str(), why))
}

/// Refuses new routes of a fleet that do not suit an agent, as it runs or as it is to run.
pub(super) fn check_change(state: &State, change: &ChangeFleet) -> Result<(), Status> {
    let fleet = state.fleets().get(&change.fleet);
    let Some(old) =
        fleet.map(|it| &it.models).filter(|it| !change.agents_only && **it != change.models)
    else {
        return Ok(());
    };
    let stated: std::collections::BTreeSet<_> = change.agents.iter().map(|it| &it.name).collect();
    for agent in state.fleet_agents(&change.fleet) {
        let kept = (!stated.contains(&agent.id.agent)).then(|| agent.wanted());
        if let Some(spec) = kept {
            check_hidden(
                &change.models,
                &format!("secrets of agent {}", agent.id),
                spec.own_secrets(),
            )?;
        }
        let format = |models: &Models, spec: &AgentSpec| models.route_of(spec).map(|it| it.api);
        let mut specs = kept.into_iter().chain([&agent.spec]);
        let lost = specs
            .find(|it| format(old, it).is_some_and(|api| format(&change.models, it) != Some(api)));
        if let Some(route) = lost.and_then(|spec| spec.route()) {
            let why = format!(
                "agent {} uses the route {route}, so the route and its `api` must stay: first add \
                 another route and give the agents a model there, then remove this route",
                agent.id
            );
            return Err(status(
                Code::FailedPrecondition,
                "ROUTE_IN_USE",
                why,
                &[("subject", route.as_str())],
            ));
        }
    }
    Ok(())
}

/// Returns whether `new` turns `trials_ignore_chats` on, or `refusals_skip_fallbacks` of a route.
fn turns_key_on(old: &Models, new: &Models) -> bool {
    let skips = |route: &ModelRoute| route.options.refusals_skip_fallbacks;
    new.trials_ignore_chats && !old.trials_ignore_chats
        || new.routes.iter().any(|(name, it)| skips(it) && !old.routes.get(name).is_some_and(skips))
}

impl Api {
    /// Refuses to turn a key of rules 14 on while a node would ignore that key. A key that is on
    /// may stay so, because the upgrade of the voters may have set it while a worker is still old.
    pub(super) fn check_new_keys(&self, fleet: &FleetName, new: &Models) -> Result<(), Status> {
        let is_new = self.raft.read(|state| match state.fleets().get(fleet) {
            Some(old) => turns_key_on(&old.models, new),
            None => turns_key_on(&Models::default(), new),
        });
        if is_new { self.check_node_rules(RULES_OF_SETTINGS_AS_KEYS) } else { Ok(()) }
    }

    /// Checks the routes and the budget of a fleet whose agents get `secrets`.
    pub(super) fn check_models(
        &self,
        models: &Models,
        secrets: &[SecretName],
    ) -> Result<(), Status> {
        self.check_prices(models)?;
        self.check_quota("fleet", models.quota, models)?;
        if models.routes.is_empty() && models.tokens_per_day == 0 {
            return Ok(());
        }
        if models.routes.is_empty() {
            return Err(without_routes("fleet.tokens_per_day", models.tokens_per_day));
        }
        for (name, route) in &models.routes {
            if !route.options.ca.is_empty() && parse_roots(&route.options.ca).is_none() {
                let why: &str =
                    "is no certificate: state the text of a PEM file, with its line ends";
                return Err(invalid_field(
                    "ROUTE_INVALID",
                    &format!("fleet.models.{name}.ca"),
                    "",
                    why,
                ));
            }
        }
        check_hidden(models, "fleet.secrets", secrets)
    }

    /// Checks the model, the budget and the network of an agent whose fleet has `models`.
    pub(super) fn check_agent_models(
        &self,
        spec: &AgentSpec,
        models: &Models,
    ) -> Result<(), Status> {
        if !spec.model.is_empty() && models.route_of(spec).is_none() {
            let known: Vec<&str> = models.routes.keys().map(|name| name.as_str()).collect();
            let known = if known.is_empty() { "none".into() } else { known.join(", ") };
            let why = format!(
                "{} names no route of the fleet (it has {known}): add the route to `models`, or with \
                 `fleet-cluster fleet update --route`",
                spec.model
            );
            return Err(invalid_field("MODEL_INVALID", "agent.spec.model", &spec.model, why));
        }
        if let Some((name, route)) =
            models.plain_routes().find(|it| Some(it.0) == spec.route().as_ref())
        {
            let api: &str = api_name(api(route.api));
            let why = format!("route {name} has `api: {api}`, and no models: name another route");
            return Err(invalid_field("MODEL_INVALID", "agent.spec.model", &spec.model, why));
        }
        self.check_quota("agent.spec", spec.quota, models)?;
        if spec.tokens_per_day > 0 && models.routes.is_empty() {
            return Err(without_routes("agent.spec.tokens_per_day", spec.tokens_per_day));
        }
        if let Some((route, (name, model))) = models.route_of(spec).zip(spec.model.split_once('/'))
            && !allows_model(&route.options.allowed_models, model)
        {
            let why: String = format!(
                "route {name} does not allow {model}: choose from {}, or extend `allowed_models`",
                route.options.allowed_models.join(", ")
            );
            return Err(invalid_field("MODEL_INVALID", "agent.spec.model", &spec.model, why));
        }
        check_hidden(models, "agent.spec.bot.channels", spec.channel_secrets())?;
        check_hidden(models, "agent.spec.secrets", &spec.secrets)
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::{convert::models::parse_models, v1};

    use super::*;

    fn models(trials_ignore_chats: bool, name: &str, refusals_skip_fallbacks: bool) -> Models {
        let route = v1::ModelRoute {
            api: v1::model_route::Api::Openai.into(),
            url: "http://provider.invalid".into(),
            refusals_skip_fallbacks,
            ..Default::default()
        };
        let models = [(name.into(), route)].into();
        parse_models(&v1::Fleet { trials_ignore_chats, models, ..Default::default() }).unwrap()
    }

    #[test]
    fn only_a_key_that_is_not_on_yet_waits_for_all_nodes() {
        let (off, on) = (models(false, "a", false), models(true, "a", true));
        assert!(turns_key_on(&off, &models(true, "a", false)));
        assert!(turns_key_on(&off, &models(false, "a", true)));
        assert!(turns_key_on(&on, &models(true, "b", true)), "another route");
        assert!(!turns_key_on(&on, &on) && !turns_key_on(&on, &off) && !turns_key_on(&off, &off));
    }
}
