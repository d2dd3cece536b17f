//! Gives a host the routes and budgets of its agents, and reads its counters.
//!
//! The keys of providers travel only here, and never in an assignment, which the host stores.

use std::{collections::BTreeMap, time::Duration};

use fleet_core::{Fleet, State, model::Usage, rules::RULES_OF_MODELS};
use fleet_proto::{
    convert::models,
    host::{
        Addressee, Allowance, FleetRoutes, ReadCountersRequest, SetRoutesRequest,
        model_entry_service_client::ModelEntryServiceClient,
    },
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, FleetName, NodeId, SecretName};
use tonic::{Status, transport::Channel};

use crate::{auth::sealing::open, leader::Leader};

/// Pause between two exchanges with a host. A fleet can exceed its budget by the calls that begin
/// on other nodes within two such pauses.
const PAUSE: Duration = Duration::from_secs(1);

/// The leader's side of the exchange with one host.
struct Exchange<'a> {
    leader: &'a Leader,
    client: ModelEntryServiceClient<Channel>,
    addressee: Addressee,
    /// The run of the host's daemon, and the version of its counters that the leader has.
    read: (u64, u64),
    /// The routes that the host has.
    sent: Option<SetRoutesRequest>,
    /// True if the host has counted, or may count, because it has had routes.
    counts: bool,
}

impl Exchange<'_> {
    fn node(&self) -> NodeId {
        NodeId(self.addressee.node_id)
    }

    /// Returns the value of a secret that the fleet asks for; none if the secret has no value.
    fn key(&self, state: &State, fleet: &Fleet, name: &SecretName) -> Option<String> {
        let version = *state.settings(fleet, fleet.config_revision).secret_values.get(name)?;
        open(&self.leader.agent_token_key, &state.secret(&fleet.name, name)?.with_version(version)?)
    }

    fn allowance<'u>(
        &self,
        tokens_per_day: u64,
        usage: impl Iterator<Item = &'u Usage>,
    ) -> Allowance {
        let runs = usage.filter(|_| tokens_per_day > 0).flat_map(|usage| &usage.runs);
        let others = runs.filter(|(run, _)| *run != self.read.0).map(|(_, counts)| counts.tokens());
        Allowance { tokens_per_day, used_elsewhere: others.fold(0, u64::saturating_add) }
    }

    fn fleet_routes(
        &self,
        state: &State,
        fleet: &Fleet,
        agents: &[&AgentId],
        day: Day,
    ) -> FleetRoutes {
        let budget =
            |id: &AgentId| state.agent(id).map_or(0, |agent| agent.wanted().tokens_per_day);
        let has_budget = fleet.models.tokens_per_day > 0 || agents.iter().any(|id| budget(id) > 0);
        let usage = has_budget.then(|| self.leader.meters.on(state, day, Some(&fleet.name)));
        let usage = usage.unwrap_or_default();
        let keys = fleet.models.routes.iter().filter_map(|(name, route)| {
            Some((name.to_string(), self.key(state, fleet, route.secret.as_ref()?)?))
        });
        let of_agent = |id: &&AgentId| {
            (id.agent.to_string(), self.allowance(budget(id), usage.get(*id).into_iter()))
        };
        FleetRoutes {
            routes: models::routes(&fleet.models),
            keys: keys.collect(),
            allowance: Some(self.allowance(fleet.models.tokens_per_day, usage.values())),
            agents: agents.iter().map(of_agent).collect(),
        }
    }

    fn routes(&self, state: &State) -> SetRoutesRequest {
        let day = Day::of(clock::now());
        let mut by_fleet: BTreeMap<&FleetName, Vec<&AgentId>> = BTreeMap::new();
        state.placed_on(self.node()).for_each(|id| by_fleet.entry(&id.fleet).or_default().push(id));
        let fleets = by_fleet.into_iter().filter_map(|(name, agents)| {
            let fleet = state.fleets().get(name).filter(|it| !it.models.routes.is_empty())?;
            Some((name.to_string(), self.fleet_routes(state, fleet, &agents, day)))
        });
        SetRoutesRequest { addressee: Some(self.addressee), fleets: fleets.collect(), day: day.0 }
    }

    async fn read_counters(&mut self) -> Result<(), Status> {
        let (run, version) = self.read;
        let request = ReadCountersRequest {
            addressee: Some(self.addressee),
            run,
            version,
            now_ms: clock::now().0,
        };
        let answer = self.client.read_counters(request).await?.into_inner();
        if answer.run != run {
            self.sent = None;
        }
        self.read = (answer.run, answer.version);
        self.counts |= !answer.counters.is_empty();
        let is_needed = self.sent.as_ref().is_some_and(|sent| !sent.fleets.is_empty());
        let meters = &self.leader.meters;
        meters.note_problem(self.node(), if is_needed { answer.problem } else { String::new() });
        meters.note_failing(self.node(), answer.failing_routes);
        self.leader.raft.read(|state| meters.note(state, self.node(), answer.counters));
        Ok(())
    }

    async fn step(&mut self) -> Result<(), Status> {
        if self.sent.is_none() || self.counts {
            self.read_counters().await?;
        }
        let routes = self.leader.raft.read(|state| self.routes(state));
        self.counts |= !routes.fleets.is_empty();
        if self.sent.as_ref() != Some(&routes) {
            self.sent = None;
            self.client.set_routes(routes.clone()).await?;
            self.sent = Some(routes);
        }
        Ok(())
    }
}

/// Keeps the routes of a host current. Never returns.
pub(super) async fn run(leader: &Leader, channel: Channel, addressee: Addressee) -> ! {
    let client = ModelEntryServiceClient::new(channel);
    let mut exchange =
        Exchange { leader, client, addressee, read: (0, 0), sent: None, counts: false };
    let node = exchange.node();
    let knows_models = |state: &State| {
        let report = state.nodes().get(&node).and_then(|node| node.report.as_ref());
        report.is_some_and(|report| report.rules >= RULES_OF_MODELS)
    };
    loop {
        if leader.raft.read(knows_models)
            && let Err(status) = exchange.step().await
        {
            tracing::debug!(node.id = node.0, %status, "a host did not get its model routes");
        }
        tokio::time::sleep(PAUSE).await;
    }
}
