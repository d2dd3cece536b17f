//! `fleet.v1.UsageService`, and the budgets that run low.

use std::{
    collections::BTreeMap,
    ops::{Bound, RangeBounds},
};

use fleet_control::auth::caller::Caller;
use fleet_core::{Rejection, State, model::TokenCounts};
use fleet_proto::{
    convert::api::timestamp,
    error::{from_rejection, invalid_field},
    resource,
    v1::{
        AgentUsage, FleetBudget, ListUsageRequest, ListUsageResponse,
        usage_service_server::UsageService,
    },
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, FleetName, limits::USAGE_DAYS};
use tonic::{Request, Response, Status};

use super::{Api, paging::Page};

/// The budget of a fleet or an agent, with the tokens of today.
pub(super) struct Budget {
    pub(super) fleet: FleetName,
    /// The agent; none for the budget of the fleet.
    pub(super) agent: Option<AgentId>,
    pub(super) used: u64,
    pub(super) tokens_per_day: u64,
}

/// Returns a day in the form `2026-12-24`.
fn date(day: Day) -> String {
    timestamp(day.start()).to_string().split('T').next().unwrap_or_default().to_owned()
}

fn show(state: &State, id: &AgentId, days: &[(Day, TokenCounts)], today: Day) -> AgentUsage {
    let spec = state.agent(id).map(|agent| agent.wanted());
    let total =
        days.iter().map(|(_, counts)| *counts).fold(TokenCounts::default(), TokenCounts::plus);
    AgentUsage {
        name: resource::agent(id),
        is_known: !days.is_empty() || spec.is_some_and(|spec| !spec.model.is_empty()),
        total: Some(total.into()),
        days: days.iter().map(|(day, counts)| (date(*day), (*counts).into())).collect(),
        tokens_today: days.iter().find(|(day, _)| *day == today).map_or(0, |(_, it)| it.tokens()),
        tokens_per_day: spec.map_or(0, |spec| spec.tokens_per_day),
    }
}

impl Api {
    /// Returns the budgets of all fleets, and of the agents that have used tokens today.
    pub(super) fn budgets(&self, state: &State, caller: &Caller) -> Vec<Budget> {
        let mut of_fleets: BTreeMap<FleetName, u64> = BTreeMap::new();
        let mut of_agents = Vec::new();
        for (id, usage) in self.meters.on(state, Day::of(clock::now()), None) {
            let used = usage.total().tokens();
            let sum = of_fleets.entry(id.fleet.clone()).or_default();
            *sum = sum.saturating_add(used);
            let tokens_per_day = state.agent(&id).map_or(0, |agent| agent.wanted().tokens_per_day);
            of_agents.push(Budget {
                fleet: id.fleet.clone(),
                agent: Some(id),
                used,
                tokens_per_day,
            });
        }
        let fleets = state.fleets().values().map(|fleet| Budget {
            fleet: fleet.name.clone(),
            agent: None,
            used: of_fleets.get(&fleet.name).copied().unwrap_or(0),
            tokens_per_day: fleet.models.tokens_per_day,
        });
        fleets
            .chain(of_agents)
            .filter(|it| it.tokens_per_day > 0 && caller.sees(&it.fleet))
            .collect()
    }
}

#[tonic::async_trait]
impl UsageService for Api {
    async fn list_usage(
        &self,
        request: Request<ListUsageRequest>,
    ) -> Result<Response<ListUsageResponse>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let fleet = match request.parent.as_str() {
            "fleets/-" => None,
            parent => Some(resource::parse_fleet("parent", parent)?),
        };
        if request.days > USAGE_DAYS {
            let why = format!("{} days are too many: the cluster keeps {USAGE_DAYS}", request.days);
            return Err(invalid_field("LIMIT_REACHED", "days", &request.days.to_string(), why));
        }
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let names =
            (page.start(|name| resource::parse_agent("page_token", name))?, Bound::Unbounded);
        let is_asked = |of: &FleetName| caller.sees(of) && fleet.as_ref().is_none_or(|it| it == of);
        let is_listed = |id: &AgentId| is_asked(&id.fleet) && names.contains(id);
        let today = Day::of(clock::now());
        self.linearize().await?;
        let mut agents: BTreeMap<AgentId, Vec<(Day, TokenCounts)>> = BTreeMap::new();
        // Read one day at a time, because commands wait while the state is read.
        for day in (0..request.days.max(1)).map(|back| Day(today.0.saturating_sub(back))) {
            let usage = self.raft.read(|state| self.meters.on(state, day, fleet.as_ref()));
            for (id, usage) in usage.into_iter().filter(|(id, _)| is_listed(id)) {
                agents.entry(id).or_default().push((day, usage.total()));
            }
            tokio::task::yield_now().await;
        }
        let budgets = self.raft.read(|state| {
            let unknown =
                fleet.as_ref().filter(|it| agents.is_empty() && !state.fleets().contains_key(it));
            if let Some(fleet) = unknown {
                return Err(from_rejection(&Rejection::FleetUnknown(fleet.clone())));
            }
            for id in state.agents().keys().filter(|id| is_listed(id)) {
                agents.entry(id.clone()).or_default();
            }
            page.fill(agents.iter().map(|(id, days)| show(state, id, days, today)));
            Ok(if request.page_token.is_empty() {
                self.budgets(state, &caller)
            } else {
                Vec::new()
            })
        })?;
        let budgets = budgets.into_iter().filter(|it| it.agent.is_none() && is_asked(&it.fleet));
        let budgets = budgets.map(|it| FleetBudget {
            name: resource::fleet(&it.fleet),
            tokens_today: it.used,
            tokens_per_day: it.tokens_per_day,
        });
        let (agents, next_page_token) = page.finish(|agent| &agent.name);
        Ok(Response::new(ListUsageResponse { agents, budgets: budgets.collect(), next_page_token }))
    }
}
