//! Finds the model routes that do not work, and the agents whose requests providers refuse.

use std::collections::BTreeMap;

use fleet_control::{
    auth::caller::Caller,
    leader::{Meters, cluster::links::Links},
};
use fleet_core::{
    Agent, Desired, Fleet, NodeStatus, State,
    model::{ConditionKind, ModelApi, ModelRoute, Provider},
};
use fleet_proto::{
    problems::reasons,
    resource,
    v1::{Problem, RouteHealth},
};
use fleet_types::{AgentId, NodeId, RouteName};

use super::problems::{called, problem};

/// The nodes' knowledge about the routes.
struct Reports<'a> {
    /// A node and the reason why calls fail there, by `fleet/route` or `fleet/route/agent`.
    ///
    /// The key `fleet/agent embeddings=route/model` has the reason why a bot searches by words,
    /// and `fleet/agent outdated` the number of the files that a bot needs again.
    failures: BTreeMap<String, (NodeId, String)>,
    /// The reason why no node reaches a provider, by its URL.
    unreached: BTreeMap<String, String>,
    meters: &'a Meters,
}

impl<'a> Reports<'a> {
    /// Collects the reports of the nodes that are up.
    fn of(state: &State, meters: &'a Meters, links: &Links) -> Self {
        let mut all: BTreeMap<String, (NodeId, String)> = BTreeMap::new();
        for (node, reports) in meters.failures() {
            if state.nodes().get(&node).is_some_and(|it| it.status == NodeStatus::Active) {
                all.extend(reports.into_iter().map(|(key, why)| (key, (node, why))));
            }
        }
        Self { failures: all, unreached: links.unreached_providers(), meters }
    }

    /// Returns the lack of a broken route, and the remedy.
    fn lack(&self, state: &State, fleet: &Fleet, name: &RouteName) -> Option<(String, String)> {
        let route: &ModelRoute = fleet.models.routes.get(name)?;
        if let Some(secret) = route.secrets().find(|it| !state.has_value(fleet, it)) {
            let action: String = format!("`fleet-cluster secret set {}/{secret}`", fleet.name);
            return Some((format!("no key in the secret {secret}"), action));
        }
        if let Provider::Agent(id) = &route.provider {
            let Some(agent) = state.agent(id) else {
                let action: &str = "create that agent, or correct the route";
                return Some((format!("no agent {id}"), action.into()));
            };
            if agent.desired == Desired::Stopped {
                let action: String = format!("`fleet-cluster agent start {id}`");
                return Some((format!("the stopped agent {id}"), action));
            }
        }
        let key: String = format!("{}/{name}", fleet.name);
        let failure: Option<&(NodeId, String)> = self.failures.get(&key);
        let unreached: Option<&String> = match &route.provider {
            Provider::Url(url) => self.unreached.get(url),
            _ => None,
        };
        if let Some((node, why)) = failure.filter(|_| route.api == ModelApi::Tcp) {
            let port: u16 = route.options.port;
            let lack: String = format!("failing connections on {}: {why}", called(state, *node)?);
            let action: String = format!(
                "check the server, and with `ss -ltp sport = {port}` on that node whether another \
                 program has the port; the next good connection from there ends this"
            );
            return Some((lack, action));
        }
        let server: &str = if route.options.proxy.is_empty() { "provider" } else { "proxy" };
        let mut lack: String = match failure {
            Some((node, why)) => format!("failing calls on {}: {why}", called(state, *node)?),
            None => format!("a {server} that no node reaches: {}", unreached?),
        };
        if !route.options.fallback.is_empty() {
            lack += &format!("; the fallback is {}", route.options.fallback.join(", "));
        }
        let Some((node, _)) = failure.filter(|_| unreached.is_none()) else {
            let action: String = format!(
                "check the {server}'s address and whether it is up, and the DNS and the firewalls \
                 of the nodes; the first connection ends this"
            );
            return Some((lack, action));
        };
        let node = state.nodes().get(node)?;
        if let Some(cause) = node.health.condition(ConditionKind::ProviderUnreachable)
            && matches!(&route.provider, Provider::Url(url) if cause.subjects.contains(url))
        {
            return Some((lack, super::sick_nodes::repair(node, cause.kind)));
        }
        if let Some(other) = self.meters.works_elsewhere(node.id, &key) {
            lack += &format!("; the route works on {}", called(state, other)?);
            let action: String = format!(
                "let the provider accept calls from the address of {}; until then, the agents \
                 whose calls fail try other nodes",
                node.name
            );
            return Some((lack, action));
        }
        let action: &str = "check the route's address and key, and the account at the provider; a \
                            new key ends this, and so does a good call of the kind that failed";
        Some((lack, action.into()))
    }

    /// Returns the running agents whose requests through a route fail, each with the reason.
    fn agents(&self, state: &State, fleet: &Fleet, route: &RouteName) -> Vec<(AgentId, &String)> {
        let prefix: String = format!("{}/{route}/", fleet.name);
        let reports = self.failures.range(prefix.clone()..);
        let reports = reports.map_while(|(key, (_, why))| Some((key.strip_prefix(&prefix)?, why)));
        let running = reports.filter_map(|(agent, why)| {
            let id: AgentId = AgentId { fleet: fleet.name.clone(), agent: agent.parse().ok()? };
            (state.agent(&id)?.desired != Desired::Stopped).then_some((id, why))
        });
        running.collect()
    }

    /// Describes a running bot with files that are out of its search.
    fn outdated_files(&self, agent: &Agent) -> Option<Problem> {
        let id = &agent.id;
        agent.spec.bot.as_ref().filter(|it| it.knowledge && agent.desired != Desired::Stopped)?;
        let (_, count) = self.failures.get(&format!("{id} outdated"))?;
        let message = format!(
            "bot {id} leaves {count} of its files out, which an earlier release may have misread"
        );
        let action = format!("add the files again that `fleet-cluster knowledge list {id}` marks");
        Some(Problem {
            subject: resource::agent(id),
            ..problem(reasons::KNOWLEDGE_OUTDATED, message, &action)
        })
    }

    /// Describes a running bot whose present model for embeddings does not serve its search.
    fn search_by_words(&self, agent: &Agent) -> Option<Problem> {
        let id = &agent.id;
        let stated = &agent.spec.bot.as_ref()?.embeddings;
        if stated.is_empty() || agent.desired == Desired::Stopped {
            return None;
        }
        let (_, why) = self.failures.get(&format!("{id} embeddings={stated}"))?;
        let message = format!("bot {id} searches by words: {why}");
        let action =
            format!("mend any fault of the model, and run `fleet-cluster knowledge embed {id}`");
        Some(Problem {
            subject: resource::agent(id),
            ..problem(reasons::SEARCH_BY_WORDS, message, &action)
        })
    }
}

/// Returns the health of each route of a fleet.
pub(crate) fn health(
    state: &State,
    meters: &Meters,
    links: &Links,
    fleet: &Fleet,
) -> BTreeMap<String, RouteHealth> {
    let reports: Reports<'_> = Reports::of(state, meters, links);
    let of_route = |name: &RouteName| {
        let agents = reports.agents(state, fleet, name).into_iter();
        RouteHealth {
            problem: reports.lack(state, fleet, name).map(|(lack, _)| lack).unwrap_or_default(),
            failing_agents: agents.map(|(id, why)| (id.agent.to_string(), why.clone())).collect(),
        }
    };
    fleet.models.routes.keys().map(|name| (name.to_string(), of_route(name))).collect()
}

/// Describes the broken routes and the agents with failing requests, in fleets that have agents.
pub(crate) fn find(state: &State, meters: &Meters, links: &Links, caller: &Caller) -> Vec<Problem> {
    let reports: Reports<'_> = Reports::of(state, meters, links);
    let mut found: Vec<Problem> = Vec::new();
    // A template for `fleet copy` has only stopped bots, and needs no key.
    let needs_routes = |it: &Agent| it.desired == Desired::Running || it.spec.bot.is_none();
    let is_watched = |it: &&Fleet| {
        caller.sees(&it.name)
            && state.suspension(&it.name).is_none()
            && state.fleet_agents(&it.name).any(needs_routes)
    };
    for fleet in state.fleets().values().filter(is_watched) {
        let of_knowledge = |it: &Agent| [reports.search_by_words(it), reports.outdated_files(it)];
        found.extend(state.fleet_agents(&fleet.name).flat_map(of_knowledge).flatten());
        for name in fleet.models.routes.keys() {
            if let Some((lack, action)) = reports.lack(state, fleet, name) {
                let message: String = format!("route {name} of fleet {} has {lack}", fleet.name);
                let subject: String = resource::fleet(&fleet.name);
                found.push(Problem { subject, ..problem(reasons::ROUTE_BROKEN, message, &action) });
            }
            for (id, why) in reports.agents(state, fleet, name) {
                let message: String = format!("agent {id} gets no answer on route {name}: {why}");
                let action: &str = "check the agent's model and settings; the agent gets the whole \
                                    error, and its next good call ends this";
                let subject: String = resource::agent(&id);
                found.push(Problem {
                    subject,
                    ..problem(reasons::MODEL_CALLS_FAILING, message, action)
                });
            }
        }
    }
    found
}
