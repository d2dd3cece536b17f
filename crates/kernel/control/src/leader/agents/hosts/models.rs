//! Gives a host the routes and budgets of its agents, and reads its counters.
//!
//! The keys of providers travel only here, and never in an assignment, which the host stores.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Fleet, State,
    model::{Quota, Spent},
};
use fleet_proto::host::{
    Addressee, Allowance, FleetRoutes, ReadCountersRequest, SetRoutesRequest,
    model_entry_service_client::ModelEntryServiceClient,
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, FleetName, NodeId, Timestamp};
use tonic::{Status, transport::Channel};

use super::changes::ChangeQueue;
use crate::leader::{
    Leader,
    driver::FULL_PASS,
    hosting::trials::{Trials, routes_with_keys},
};

/// Pause between two exchanges with a host. A fleet can exceed its budget by the calls that begin
/// on other nodes within two such pauses.
const PAUSE: Duration = Duration::from_secs(1);
/// Shortest pause, so that callers who wait for budgets cannot keep the exchanges busy.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// Returns limits with the usage that the host has not counted today.
///
/// Usage without a limit is left out, so that the routes are not sent again after each call.
fn allowance(tokens_per_day: u64, quota: Quota, elsewhere: impl FnOnce() -> Spent) -> Allowance {
    let Spent { today, month } =
        quota.budgets(tokens_per_day).next().map(|_| elsewhere()).unwrap_or_default();
    let under = |limit: u64, used: u64| if limit > 0 { used } else { 0 };
    Allowance {
        tokens_per_day,
        used_elsewhere: under(tokens_per_day, today.tokens()),
        tokens_per_month: quota.tokens_per_month,
        month_tokens_elsewhere: under(quota.tokens_per_month, month.tokens()),
        cost_per_day: quota.cost_per_day.0,
        cost_elsewhere: under(quota.cost_per_day.0, today.cost),
        cost_per_month: quota.cost_per_month.0,
        month_cost_elsewhere: under(quota.cost_per_month.0, month.cost),
        calls_per_minute: 0,
    }
}

/// Returns the number of nodes on which agents of a fleet are placed.
fn nodes_of(state: &State, fleet: &FleetName) -> u32 {
    let nodes: BTreeSet<NodeId> =
        state.fleet_agents(fleet).filter_map(|it| Some(it.placement.as_ref()?.node)).collect();
    u32::try_from(nodes.len()).unwrap_or(u32::MAX)
}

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
    /// The log index, the version of the meters and the minute from which `sent` follows.
    basis: [u64; 3],
    /// Time at which the leader began to talk to the host.
    began: Timestamp,
}

impl Exchange<'_> {
    fn node(&self) -> NodeId {
        NodeId(self.addressee.node_id)
    }

    fn fleet_routes(
        &self,
        state: &State,
        fleet: &Fleet,
        agents: &[&AgentId],
        day: Day,
    ) -> FleetRoutes {
        let spending =
            LazyCell::new(|| self.leader.meters.ledger.spending(state, &fleet.name, day));
        let elsewhere = |agent: Option<&AgentId>| spending.without_run(agent, Some(self.read.0));
        let has_budget: bool = fleet.models.budgets().next().is_some();
        let of_agent = |id: &&AgentId| {
            let (tokens_per_day, quota): (u64, Quota) = state
                .agent(id)
                .map(|it| (it.wanted().tokens_per_day, it.wanted().quota))
                .unwrap_or_default();
            let rates: [u32; 2] = [quota.calls_per_minute, fleet.models.quota.calls_per_minute];
            let own: Allowance = Allowance {
                calls_per_minute: rates.into_iter().filter(|it| *it > 0).min().unwrap_or(0),
                ..allowance(tokens_per_day, quota, || elsewhere(Some(id)))
            };
            (id.agent.to_string(), own)
        };
        let of_bot = |id: &&AgentId| {
            Some((id.agent.to_string(), state.agent(id)?.spec.bot.as_ref()?.history_tokens))
        };
        let of_transcriber = |id: &&AgentId| {
            let stated = &state.agent(id)?.spec.bot.as_ref()?.transcription;
            (!stated.is_empty()).then(|| (id.agent.to_string(), stated.clone()))
        };
        FleetRoutes {
            allowance: Some(allowance(fleet.models.tokens_per_day, fleet.models.quota, || {
                elsewhere(None)
            })),
            nodes: if has_budget { nodes_of(state, &fleet.name) } else { 0 },
            reserved_elsewhere: has_budget
                .then(|| self.leader.meters.reserved_elsewhere(self.node(), &fleet.name)),
            agents: agents.iter().map(of_agent).collect(),
            bots: agents.iter().filter_map(of_bot).collect(),
            transcribers: agents.iter().filter_map(of_transcriber).collect(),
            ..routes_with_keys(state, fleet, &self.leader.secrets.sealing)
        }
    }

    fn routes(&self, state: &State) -> SetRoutesRequest {
        let day = Day::of(clock::cluster_now());
        let mut by_fleet: BTreeMap<&FleetName, Vec<&AgentId>> = BTreeMap::new();
        state.placed_on(self.node()).for_each(|id| by_fleet.entry(&id.fleet).or_default().push(id));
        let fleets = by_fleet.into_iter().filter_map(|(name, agents)| {
            let fleet = state.fleets().get(name).filter(|it| !it.models.routes.is_empty())?;
            Some((name.to_string(), self.fleet_routes(state, fleet, &agents, day)))
        });
        let fleets: BTreeMap<String, FleetRoutes> = fleets.collect();
        let mut routes = fleets.values().flat_map(|fleet| fleet.routes.values());
        let refusals_skip_fallbacks: bool = routes.any(|route| route.refusals_skip_fallbacks);
        SetRoutesRequest {
            addressee: Some(self.addressee),
            fleets,
            day: day.0,
            refusals_skip_fallbacks,
            page_host: crate::auth::sealing::page_host(&self.leader.secrets.sealing, state)
                .unwrap_or_default(),
        }
    }

    async fn read_counters(&mut self) -> Result<(), Status> {
        let (run, version) = self.read;
        let request = ReadCountersRequest {
            addressee: Some(self.addressee),
            run,
            version,
            now_ms: clock::cluster_now().0,
            purged_fleets: Vec::new(),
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
        meters.refusals.note(self.node(), answer.failed_calls, answer.good_call_ages_ms);
        meters.note_shutdowns(self.node(), answer.shutdown_dates);
        meters.trials.note_steps(self.node(), answer.trial_steps);
        self.leader.raft.read(|state| meters.note(state, self.node(), answer.counters));
        meters.note_reserved(self.node(), answer.reserved);
        Ok(())
    }

    /// Tries the models of new bots and of bots whose route has changed, so that `status` names a
    /// mistake even if nobody waits. An election or a failover must cost no call.
    fn try_bots(&self, previous: Option<&SetRoutesRequest>) {
        let Leader { raft, identity, secrets, meters, .. } = self.leader;
        let trials = Trials { identity, keys: &secrets.sealing, meters };
        raft.read(|state| {
            let agents = state.placed_on(self.node()).filter_map(|id| state.agent(id));
            for agent in agents.filter(|it| it.spec.bot.is_some()) {
                let [old, new] = [previous, self.sent.as_ref()].map(|all| {
                    let fleet = all?.fleets.get(agent.id.fleet.as_str())?;
                    fleet.routes.get(agent.spec.route()?.as_str())
                });
                if old.is_some() && old != new {
                    trials.try_bot(state, agent, Some(tokio::time::Instant::now()));
                } else if agent.created >= self.began {
                    trials.try_bot(state, agent, None);
                }
            }
        });
    }

    async fn step(&mut self) -> Result<(), Status> {
        if self.sent.is_none() || self.counts {
            self.read_counters().await?;
        }
        let index = *self.leader.raft.applied_index().borrow();
        // A new day begins with a new minute.
        let basis = [index, self.leader.meters.version(), clock::cluster_now().0 / 60_000];
        if std::mem::replace(&mut self.basis, basis) == basis && self.sent.is_some() {
            return Ok(());
        }
        let routes = self.leader.raft.read(|state| self.routes(state));
        self.counts |= !routes.fleets.is_empty();
        if self.sent.as_ref() != Some(&routes) {
            let previous = self.sent.take();
            self.client.set_routes(routes.clone()).await?;
            self.sent = Some(routes);
            self.try_bots(previous.as_ref());
        }
        self.leader.meters.note_routes(self.node(), index);
        Ok(())
    }
}

/// Keeps the routes of a host current. Never returns.
pub(super) async fn run(
    leader: &Leader,
    channel: Channel,
    addressee: Addressee,
    changes: &ChangeQueue,
) -> ! {
    let client = ModelEntryServiceClient::new(channel);
    let mut exchange = Exchange {
        leader,
        client,
        addressee,
        read: (0, 0),
        sent: None,
        counts: false,
        basis: [0; 3],
        began: clock::cluster_now(),
    };
    let node = exchange.node();
    loop {
        // The future exists before the step, so that it misses no caller.
        let awaited = leader.meters.budgets_awaited.notified();
        if let Err(status) = exchange.step().await {
            tracing::debug!(node.id = node.0, %status, "a host did not get its model routes");
        }
        if tokio::time::timeout(PAUSE, awaited).await.is_ok() {
            tokio::time::sleep(PAUSE_MIN).await;
        }
        let has_work = exchange.counts
            || exchange.sent.is_none()
            || leader.raft.read(|state| state.placed_on(node).len() > 0);
        if !has_work {
            // A timeout and a change are both reasons to look again.
            let _ = tokio::time::timeout(FULL_PASS, changes.for_routes.notified()).await;
        }
    }
}
