//! Decides when a node makes a trial call to a model, and remembers the results for waits.
//!
//! # Problem
//! Only a call shows that a key and the name of a model are right, and each call costs money.
//!
//! # Choice
//! Only the acts of a person cause a call: a new bot, key or route, and a wait. The results
//! stay in the leader's memory. The node reports a failure like those of the agent's own calls.
//!
//! # Guarantees
//! - A restart, a move, a failover and an election cause no call.
//! - While a bot works and its route stays the same, waits cost at most one call a minute.
//!   Its node also sends it two messages, once for each definition.
//! - A spent budget allows no paid call.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use fleet_client::{Identity, connect_node};
use fleet_core::{
    Agent, Desired, Fleet, Lifecycle, State,
    model::{ModelRoute, Provider},
};
use fleet_proto::{
    convert::{bots, models, usage::prices},
    host::{
        FleetRoutes, GatewayTrial, TryModelRequest,
        model_entry_service_client::ModelEntryServiceClient,
    },
    v1::{ModelTrial, model_trial::State as Verdict},
};
use fleet_runtime::shares::Places;
use fleet_types::{AgentId, FleetName, NodeId, RouteName, SecretName};
use futures::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::{
    auth::{keyring::Keyring, sealing::open},
    leader::{Budgets, Meters},
};

/// Time for which an answer also counts for later waits.
const ANSWER_LIFETIME: Duration = Duration::from_secs(60);
/// Pause before a wait tries an unavailable provider again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Time in which a node's report shows that a good call has ended a problem.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// Longest wait for a node, which gives the provider 180 s.
const NODE_TIMEOUT: Duration = Duration::from_secs(200);
/// Longest wait for the two turns of a gateway, whose prompt can be long, and for its tests.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(1_500);

/// Most open calls for the bots of one fleet, so that many new bots hit no rate limit.
const CALLS_PER_FLEET_MAX: usize = 4;

/// Returns the routes of a fleet with their keys and prices, and without budgets.
pub(in crate::leader) fn routes_with_keys(
    state: &State,
    fleet: &Fleet,
    keyring: &Keyring,
) -> FleetRoutes {
    let value = |name: &SecretName| {
        let version = secret_version(state, fleet, name)?;
        open(keyring, &state.secret(&fleet.name, name)?.with_version(version)?)
    };
    let routes = &fleet.models.routes;
    let keys = routes
        .iter()
        .filter_map(|(name, route)| Some((name.to_string(), value(route.secret.as_ref()?)?)));
    let secrets = routes.values().flat_map(|it| it.options.secrets());
    let mut sent = models::routes(&fleet.models);
    for (name, _) in routes.iter().filter(|(_, route)| state.refusals_skip_fallbacks(route)) {
        sent.entry(name.to_string()).and_modify(|route| route.refusals_skip_fallbacks = true);
    }
    FleetRoutes {
        routes: sent,
        keys: keys.collect(),
        secrets: secrets.filter_map(|name| Some((name.to_string(), value(name)?))).collect(),
        prices: prices(&fleet.models.prices),
        ..FleetRoutes::default()
    }
}

fn secret_version(state: &State, fleet: &Fleet, name: &SecretName) -> Option<u64> {
    state.settings(fleet, fleet.config_revision).secret_values.get(name).copied()
}

fn result(verdict: Verdict, message: impl Into<String>) -> ModelTrial {
    ModelTrial { state: verdict.into(), message: message.into() }
}

/// Returns the result of a trial whose model has answered, and whose gateway has yet to answer.
pub fn pending() -> ModelTrial {
    result(Verdict::Pending, "the provider has answered, and the bot's own turns follow")
}

fn should_run(agent: &Agent) -> bool {
    agent.desired == Desired::Running && agent.lifecycle == Lifecycle::Live
}

fn has_tools(agent: &Agent) -> bool {
    agent.spec.bot.as_ref().is_some_and(|bot| bot.has_tools())
}

/// The settings for which a result holds.
#[derive(PartialEq)]
struct Settings {
    model: String,
    has_tools: bool,
    /// The route of the model, and those of the tools.
    routes: Vec<ModelRoute>,
    secret_versions: Vec<Option<u64>>,
}

/// The latest trial of one bot.
struct Record {
    uid: u32,
    settings: Settings,
    /// The definition whose gateway `end` is about; none while it is about the node's own call.
    definition: Option<u64>,
    /// The result and its time; unset while the call is open.
    end: Arc<OnceLock<(ModelTrial, Instant)>>,
}

impl Record {
    /// Returns whether a wait that began at this time needs another call.
    fn is_outdated(&self, wait_began: Instant, are_calls_failing: bool) -> bool {
        let Some((trial, ended)) = self.end.get() else { return false };
        match trial.state() {
            Verdict::Answered if !are_calls_failing => *ended + ANSWER_LIFETIME < wait_began,
            Verdict::Pending | Verdict::Unavailable => ended.elapsed() >= RETRY_PAUSE,
            // The owner may have paid the provider meanwhile.
            _ => *ended < wait_began,
        }
    }
}

/// The latest trials of all bots.
pub struct Results {
    records: Mutex<BTreeMap<AgentId, Record>>,
    slots: Places<FleetName>,
    /// The questions that the bots of each node are answering, by `fleet/agent`.
    steps: Mutex<BTreeMap<NodeId, BTreeMap<String, String>>>,
}

impl Default for Results {
    fn default() -> Self {
        let slots: Places<FleetName> = Places::new(CALLS_PER_FLEET_MAX);
        Self { records: Mutex::default(), slots, steps: Mutex::default() }
    }
}

impl Results {
    /// Returns the latest trial of a bot.
    pub fn of(&self, agent: &Agent) -> Option<ModelTrial> {
        agent.spec.bot.as_ref()?;
        let records = self.records.lock().expect("no holder panics");
        let is_current =
            |it: &&Record| it.uid == agent.uid && it.settings.model == agent.spec.model;
        let record = records.get(&agent.id).filter(is_current)?;
        let ended: Option<&ModelTrial> = record.end.get().map(|(trial, _)| trial);
        // The tests of a change may begin after the model has answered.
        if ended.is_none_or(|it| it.state() == Verdict::Answered)
            && let Some(step) = self.step_of(agent)
        {
            return Some(result(Verdict::Pending, format!("the bot is answering {step}")));
        }
        Some(match ended {
            Some(trial) => trial.clone(),
            None if record.definition.is_some() => pending(),
            None => result(Verdict::Pending, "the provider has not answered yet"),
        })
    }

    fn step_of(&self, agent: &Agent) -> Option<String> {
        let steps = self.steps.lock().expect("no holder panics");
        let of_node = steps.get(&agent.placement.as_ref()?.node).filter(|it| !it.is_empty())?;
        of_node.get(&agent.id.to_string()).cloned()
    }

    /// Replaces the questions that the bots of a node are answering.
    pub(in crate::leader) fn note_steps(&self, node: NodeId, steps: BTreeMap<String, String>) {
        self.steps.lock().expect("no holder panics").insert(node, steps);
    }
}

/// Everything that the leader needs to order trial calls.
pub struct Trials<'a> {
    /// This node's certificate.
    pub identity: &'a Identity,
    /// The keys that decrypt secrets.
    pub keys: &'a Keyring,
    /// The usage, and the earlier results.
    pub meters: &'a Meters,
}

/// A secret, and a value for it that is not stored yet.
pub type Candidate<'a> = (&'a SecretName, &'a str);

/// The subject of a trial.
enum Tried<'a> {
    /// A key. Its call is on no bill, because the operator of a fleet sets keys, not its owner.
    Key(Option<Candidate<'a>>),
    /// The model of a bot.
    Model,
    /// The gateway of a bot.
    Gateway(GatewayTrial),
}

impl Trials<'_> {
    /// Prepares a call from `node` to the model of `payer`, or without a payer a free call.
    fn call(
        &self,
        state: &State,
        fleet: &Fleet,
        route: &RouteName,
        node: NodeId,
        payer: Option<&Agent>,
        tried: Tried<'_>,
    ) -> BoxFuture<'static, ModelTrial> {
        let mut secrets = fleet.models.routes.get(route).into_iter().flat_map(ModelRoute::secrets);
        if let Some(secret) = secrets.find(|it| !state.has_value(fleet, it)) {
            let command = format!("fleet-cluster secret set {}/{secret}", fleet.name);
            let why = format!("route {route} has no key: run `{command}`");
            return std::future::ready(result(Verdict::KeyRefused, why)).boxed();
        }
        let model = payer.and_then(|it| it.spec.model.split_once('/')).unwrap_or_default().1;
        let is_unbilled: bool = matches!(tried, Tried::Key(_));
        let mut routes: FleetRoutes = routes_with_keys(state, fleet, self.keys);
        if let Tried::Key(Some((secret, value))) = tried {
            routes.secrets.insert(secret.to_string(), value.into());
            if fleet.models.routes[route].secret.as_ref() == Some(secret) {
                routes.keys.insert(route.to_string(), value.into());
            }
        }
        let gateway = if let Tried::Gateway(trial) = tried { Some(trial) } else { None };
        let limit = if gateway.is_some() { GATEWAY_TIMEOUT } else { NODE_TIMEOUT };
        let request = TryModelRequest {
            fleet: Some(routes),
            route: route.to_string(),
            agent: payer.map(|it| it.id.to_string()).unwrap_or_default(),
            model: model.into(),
            is_bot: payer.is_some_and(|it| it.spec.bot.is_some()),
            has_tools: payer.is_some_and(has_tools),
            gateway,
            is_unbilled,
        };
        let record = state.nodes().get(&node);
        let name = record.map(|it| it.name.to_string()).unwrap_or_default();
        let address = record.map(|it| it.address.peer.clone()).unwrap_or_default();
        let identity = self.identity.clone();
        let ask = async move {
            let mut client = ModelEntryServiceClient::new(connect_node(&identity, node, &address)?);
            Ok::<_, Status>(client.try_model(request).await?.into_inner().trial)
        };
        Box::pin(async move {
            match timeout(limit, ask).await {
                Ok(Ok(Some(trial))) if trial.state() == Verdict::Answered => trial,
                Ok(Ok(Some(it))) => result(it.state(), format!("on {name}, {}", it.message)),
                _ => result(Verdict::Pending, format!("{name} is away")),
            }
        })
    }

    /// Prepares the trial of a route's key. Also returns whether a running bot needs the route.
    ///
    /// If no agent can pay for a chat, the node `own` asks for the list of models.
    pub fn try_key(
        &self,
        state: &State,
        fleet: &Fleet,
        route: &RouteName,
        own: NodeId,
        candidate: Option<Candidate<'_>>,
    ) -> (BoxFuture<'static, ModelTrial>, bool) {
        let uses_route = |it: &&Agent| should_run(it) && it.spec.route().as_ref() == Some(route);
        let mut users: Vec<&Agent> = state.fleet_agents(&fleet.name).filter(uses_route).collect();
        users.sort_by_key(|it| it.spec.bot.is_none());
        let has_bots = users.first().is_some_and(|it| it.spec.bot.is_some());
        let mut budgets = Budgets::default();
        let mut placed = users.into_iter().filter(|it| it.placement.is_some());
        let payer = placed.find(|it| !budgets.is_spent(state, self.meters, it));
        let node = payer.and_then(|it| it.placement.as_ref()).map_or(own, |it| it.node);
        (self.call(state, fleet, route, node, payer, Tried::Key(candidate)), has_bots)
    }

    /// Lets a ready bot whose model has answered take two turns, because a provider may refuse only
    /// the requests of a gateway. Returns whether a trial has begun.
    pub fn try_gateway(&self, state: &State, agent: &Agent) -> bool {
        let Some((bot, route)) = agent.spec.bot.as_ref().zip(agent.spec.route()) else {
            return false;
        };
        let Some((fleet, placement)) =
            state.fleets().get(&agent.id.fleet).zip(agent.placement.as_ref())
        else {
            return false;
        };
        let definition = agent.rolled.0;
        let mut records = self.meters.trials.records.lock().expect("no holder panics");
        let Some(record) =
            records.get_mut(&agent.id).filter(|it| it.definition != Some(definition))
        else {
            return false;
        };
        record.definition = Some(definition);
        record.end = Arc::default();
        let end = record.end.clone();
        drop(records);
        let apology = bots::bot(bot).apology_in_force().into();
        let gateway = GatewayTrial { uid: agent.uid, definition, apology };
        let call =
            self.call(state, fleet, &route, placement.node, Some(agent), Tried::Gateway(gateway));
        let slots = self.meters.trials.slots.of(fleet.name.clone());
        fleet_runtime::spawn(async move {
            let _slot = slots.acquire().await;
            let trial = call.await;
            end.get_or_init(|| (trial, Instant::now()));
        });
        true
    }

    /// Begins a trial of a bot's model, unless the latest trial suffices for a wait that began at
    /// this time. Without a wait, any earlier trial suffices. Does nothing for other agents.
    pub fn try_bot(&self, state: &State, agent: &Agent, wait_began: Option<Instant>) {
        if agent.spec.bot.is_none() || !should_run(agent) {
            return;
        }
        let Some(fleet) = state.fleets().get(&agent.id.fleet) else { return };
        let Some(name) = agent.spec.route() else { return };
        let Some(route) = fleet.models.routes.get(&name) else { return };
        let Some(placement) = &agent.placement else { return };
        let servers = agent.spec.bot.iter().flat_map(|bot| &bot.tools);
        let routes =
            servers.filter_map(|(_, it)| fleet.models.routes.get(&it.route)).chain([route]);
        let settings = || Settings {
            model: agent.spec.model.clone(),
            has_tools: has_tools(agent),
            routes: routes.clone().cloned().collect(),
            secret_versions: routes
                .clone()
                .flat_map(ModelRoute::secrets)
                .map(|it| secret_version(state, fleet, it))
                .collect(),
        };
        let is_failing = self.meters.are_calls_failing(state, agent);
        let mut records = self.meters.trials.records.lock().expect("no holder panics");
        if let Some(known) = records.get(&agent.id).filter(|it| it.uid == agent.uid)
            && wait_began
                .is_none_or(|at| known.settings == settings() && !known.is_outdated(at, is_failing))
        {
            return;
        }
        if records.len() > 2 * state.agents().len() {
            records.retain(|id, _| state.agent(id).is_some());
        }
        let end = Arc::new(OnceLock::new());
        let record =
            Record { uid: agent.uid, settings: settings(), definition: None, end: end.clone() };
        records.insert(agent.id.clone(), record);
        drop(records);
        if Budgets::default().is_spent(state, self.meters, agent) {
            end.get_or_init(|| (result(Verdict::Pending, "its budget is spent"), Instant::now()));
            return;
        }
        let call = self.call(state, fleet, &name, placement.node, Some(agent), Tried::Model);
        let slots = self.meters.trials.slots.of(fleet.name.clone());
        let is_local = matches!(route.provider, Provider::Agent(_));
        fleet_runtime::spawn(async move {
            let slot = slots.acquire().await;
            let mut trial = call.await;
            drop(slot);
            match trial.state() {
                // The same manifest may have created the server, which still loads its model.
                Verdict::Unavailable if is_local => trial.set_state(Verdict::Pending),
                Verdict::Answered if is_failing => sleep(REPORT_DELAY).await,
                _ => {}
            }
            end.get_or_init(|| (trial, Instant::now()));
        });
    }
}
