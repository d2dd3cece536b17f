//! The routes from the agents of a fleet to providers of models.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use fleet_types::{AgentId, FleetName, RouteName, SecretName};

use crate::{
    model::{AgentDefaults, AgentSpec, Bounds, Prices, Quota, RouteOptions},
    rules::{RULES_OF_SETTINGS_AS_KEYS, RULES_OF_STATED_NETWORKS, needed_if},
};

/// The format of the calls to a provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelApi {
    /// The format of OpenAI, which most providers offer.
    OpenAi,
    /// The format of Anthropic.
    Anthropic,
    /// The format of Gemini.
    Gemini,
    /// Any HTTP API. Such a plain route has no models, and counts no tokens.
    Http,
    /// Any protocol over TCP. Such a route is plain, too.
    Tcp,
}

/// The server that answers the calls of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Provider {
    /// A server with this base address.
    Url(String),
    /// An agent, on its first port.
    Agent(AgentId),
}

/// The way to a provider of models.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelRoute {
    /// Format of the calls.
    pub api: ModelApi,
    /// The server that answers.
    pub provider: Provider,
    /// Secret of the fleet with the provider's key; none if the provider needs no key.
    pub secret: Option<SecretName>,
    /// The optional settings.
    pub options: RouteOptions,
}

impl ModelRoute {
    /// Returns whether the route leads to any server of HTTP or TCP, and to no model.
    pub fn is_plain(&self) -> bool {
        matches!(self.api, ModelApi::Http | ModelApi::Tcp)
    }

    /// Returns the secrets of the key, of headers and of the proxy.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.secret.iter().chain(self.options.secrets())
    }
}

/// The routes, the budget, the callers and the bounds of a fleet.
///
/// A change of these settings takes effect at once, and restarts no agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Models {
    /// The routes by name.
    pub routes: BTreeMap<RouteName, ModelRoute>,
    /// Most tokens that all agents together may use on one day; 0 for no limit.
    pub tokens_per_day: u64,
    /// Further limits for the calls of its agents.
    pub quota: Quota,
    /// The owner's prices.
    pub prices: Prices,
    /// Fleets whose agents may give tasks to the agents of this fleet, sorted by name.
    pub callers: Vec<FleetName>,
    /// The most that the fleet may use. Bounds also reserve routes, prices and budgets for admins.
    pub bounds: Option<Bounds>,
    /// Network and limits for agents that do not state their own.
    pub defaults: AgentDefaults,
    /// Says whether chats are repeated after a lost reply; none for the default. Read it with
    /// `State::repeats_chats`.
    pub repeats_chats: Option<bool>,
    /// True if failed chats neither hold a change up nor put it back. Read it with
    /// `State::trials_ignore_chats`.
    pub trials_ignore_chats: bool,
    /// Code of the currency of prices and budgets, such as `EUR`; may be empty.
    pub currency: String,
    /// The way in which the owner reaches the operator; may be empty.
    pub contact: String,
}

impl Models {
    /// Returns the oldest rules version whose voters can read these settings.
    pub fn min_rules(&self) -> u32 {
        let skips_fallbacks = self.routes.values().any(|it| it.options.refusals_skip_fallbacks);
        let has_names: bool = self.bounds.as_ref().is_some_and(|it| !it.host_names.is_empty());
        needed_if(self.trials_ignore_chats || skips_fallbacks, RULES_OF_SETTINGS_AS_KEYS)
            .max(needed_if(has_names, crate::rules::RULES_OF_HOST_NAMES))
            .max(needed_if(self.defaults.states_all, RULES_OF_STATED_NETWORKS))
    }

    /// Returns the routes that lead to any server of HTTP or TCP, and to no model.
    pub fn plain_routes(&self) -> impl Iterator<Item = (&RouteName, &ModelRoute)> {
        self.routes.iter().filter(|(_, route)| route.is_plain())
    }

    /// Returns the routes that use a secret.
    pub fn routes_with<'a>(
        &'a self,
        secret: &'a SecretName,
    ) -> impl Iterator<Item = &'a RouteName> {
        let routes = self.routes.iter().filter(move |(_, it)| it.secrets().any(|it| it == secret));
        routes.map(|(name, _)| name)
    }

    /// Returns the secrets that routes use.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.routes.values().flat_map(ModelRoute::secrets)
    }

    /// Returns the route of an agent's model; none if the agent names no route of these.
    pub fn route_of(&self, spec: &AgentSpec) -> Option<&ModelRoute> {
        self.routes.get(&spec.route()?)
    }
}

impl AgentSpec {
    /// Returns the name of the route of the agent's model; none if the agent names no model.
    pub fn route(&self) -> Option<RouteName> {
        self.model.split_once('/')?.0.parse().ok()
    }
}
