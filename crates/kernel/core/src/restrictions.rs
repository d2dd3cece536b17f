//! Decides whether a node is known to fail a certain agent, although it serves others.

use crate::model::{AgentSpec, ConditionKind, Fleet, Health, Node, Provider};

impl Health {
    /// Returns whether [`restricts`] can be true for the node.
    pub(crate) fn has_restrictions(&self) -> bool {
        !self.bans.is_empty() || self.condition(ConditionKind::ProviderUnreachable).is_some()
    }
}

fn is_at(provider: &Provider, url: &str) -> bool {
    matches!(provider, Provider::Url(own) if own == url)
}

pub(crate) fn has_route_to(fleet: &Fleet, url: &str) -> bool {
    fleet.models.routes.values().any(|route| is_at(&route.provider, url))
}

/// Returns whether an agent needs a provider. An agent that names no model may use every route of
/// its fleet.
pub(crate) fn uses_provider(fleet: &Fleet, spec: &AgentSpec, url: &str) -> bool {
    let named = fleet.models.route_of(spec);
    named.map_or_else(|| has_route_to(fleet, url), |route| is_at(&route.provider, url))
}

/// Returns whether a node cannot reach a provider that an agent needs.
pub(crate) fn lacks_provider(node: &Node, fleet: &Fleet, spec: &AgentSpec) -> bool {
    let missed = node.health.condition(ConditionKind::ProviderUnreachable);
    missed.is_some_and(|it| it.subjects.iter().any(|url| uses_provider(fleet, spec, url)))
}

/// Returns whether an agent should get a node only if no other node can take the agent.
pub(crate) fn restricts(node: &Node, fleet: &Fleet, spec: &AgentSpec) -> bool {
    lacks_provider(node, fleet, spec)
        || node.health.bans.iter().any(|ban| ban.kind.covers(&fleet.name, spec))
}
