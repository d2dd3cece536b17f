//! `fleet.v1.UsageService`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, RangeBounds, RangeInclusive},
    sync::Arc,
};

use fleet_api::{
    Api,
    paging::{Page, listed_fleet},
    store::Store,
};
use fleet_control::{
    auth::caller::Caller,
    leader::{Ledger, Meters},
};
use fleet_core::{
    AgentSpec, Fleet, Rejection, State,
    model::{Tally, TokenCounts, Usage},
    usage_days, usage_on,
};
use fleet_proto::{
    convert::usage::lines,
    error::{from_rejection, invalid_field},
    resource,
    v1::{
        AgentUsage, BudgetUsage, FleetBudget, ListUsageRequest, ListUsageResponse, ModelUsage,
        usage_service_server::UsageService,
    },
};
use fleet_raft::Node;
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, FleetName, InvalidDate, Month, limits::USAGE_DAYS};
use tonic::Status;

use crate::standing::{Standing, standings};

/// Returns the days that a request asks for, if the state can give their exact sum.
fn period(
    state: &State,
    request: &ListUsageRequest,
    today: Day,
) -> Result<RangeInclusive<Day>, Status> {
    if request.days > USAGE_DAYS {
        let why: String = format!(
            "{} days are too many: the cluster keeps {USAGE_DAYS} single days, so ask for a month \
             or begin on the first day of a month",
            request.days
        );
        return Err(invalid_field("LIMIT_REACHED", "days", &request.days.to_string(), why));
    }
    let (field, value): (&str, &str) = match (&*request.month, &*request.first_day, request.days) {
        ("", "", days) => return Ok(Day(today.0.saturating_sub(days.max(1) - 1))..=today),
        (month, "", 0) => ("month", month),
        ("", day, 0) => ("first_day", day),
        (month, ..) => {
            let why: &str = "state only one of `days`, `first_day` and `month`";
            return Err(invalid_field("PERIOD_INVALID", "month", month, why));
        }
    };
    let refuse =
        |why: String| invalid_field("PERIOD_INVALID", field, value, format!("{value:.40} {why}"));
    let days: Result<(Day, Day), InvalidDate> = match request.month.is_empty() {
        true => value.parse().map(|first| (first, today)),
        false => value.parse().map(|it: Month| (it.first_day(), Day(it.next().first_day().0 - 1))),
    };
    let (first, last): (Day, Day) =
        days.map_err(|why| refuse(format!("is not possible: {why}")))?;
    let month_start: Day = first.month().first_day();
    let first_kept: Day = state.first_monthly_usage_day();
    let first_single: Day = state.first_usage_day();
    if first > today {
        Err(refuse(format!("is in the future: today is {today} in UTC")))
    } else if first < first_kept {
        Err(refuse(format!("is too early: the cluster has the usage since {first_kept}")))
    } else if first < first_single && first != month_start {
        Err(refuse(format!(
            "is too early: before {first_single}, the cluster has only whole months, so begin on \
             {month_start}"
        )))
    } else {
        Ok(first..=last.min(today))
    }
}

/// The records that answer a request.
struct Selection {
    today: Day,
    period: RangeInclusive<Day>,
    /// The single days of the period that have usage.
    days: BTreeSet<Day>,
    reprice: bool,
}

impl Selection {
    /// Returns the first days of the period's months that have sums, the earliest first.
    fn months(&self, state: &State) -> BTreeSet<Day> {
        usage_days(state.monthly_usage()).filter(|it| self.period.contains(it)).collect()
    }

    /// Sums up an agent within one read, so that a day that moves into its month counts once.
    fn agent_usage(&self, state: &State, ledger: &Ledger, id: &AgentId) -> AgentUsage {
        let on = |day: Day| -> Option<Usage> { ledger.get(state, day, id) };
        let months = self.months(state).into_iter().filter_map(|day| {
            Some((day.month().to_string(), state.monthly_usage().get(&(day, id.clone()))?.tally()))
        });
        let single = self.days.iter().filter_map(|day| Some((day.to_string(), on(*day)?.tally())));
        let repriced: Option<&Fleet> = state.fleets().get(&id.fleet).filter(|_| self.reprice);
        let mut usage: AgentUsage = AgentUsage::default();
        let mut sum: Tally = Tally::default();
        for (date, mut tally) in months.chain(single) {
            if let Some(fleet) = repriced {
                tally.reprice(&fleet.models.prices);
            }
            sum.add_all(&tally);
            usage.days.insert(date, tally.total.into());
        }
        let rest: Option<ModelUsage> = (sum.rest() != TokenCounts::default())
            .then(|| ModelUsage { counts: Some(sum.rest().into()), ..ModelUsage::default() });
        let spec: Option<&AgentSpec> = state.agent(id).map(|it| &**it.wanted());
        AgentUsage {
            name: resource::agent(id),
            is_known: !usage.days.is_empty() || spec.is_some_and(|spec| !spec.model.is_empty()),
            total: Some(sum.total.into()),
            models: rest.into_iter().chain(lines(&sum)).collect(),
            tokens_today: on(self.today).map_or(0, |it| it.total().tokens()),
            tokens_per_day: spec.map_or(0, |spec| spec.tokens_per_day),
            ..usage
        }
    }
}

/// Serves `UsageService`.
pub(crate) struct Service {
    store: Store,
    raft: Node,
    meters: Arc<Meters>,
}

impl Service {
    pub(crate) fn new(api: &Api) -> Self {
        Self { store: api.store.clone(), raft: api.raft.clone(), meters: api.meters.clone() }
    }

    /// Returns the agents that exist, and the deleted agents that have usage in the period.
    async fn billed_agents(
        &self,
        fleet: Option<&FleetName>,
        selection: &Selection,
    ) -> BTreeSet<AgentId> {
        let mut agents: BTreeSet<AgentId> = BTreeSet::new();
        // Read one day at a time, because commands wait while the state is read.
        for day in &selection.days {
            agents.extend(self.raft.read(|state| self.meters.ledger.agents_on(state, *day, fleet)));
            tokio::task::yield_now().await;
        }
        for day in self.raft.read(|state| selection.months(state)) {
            self.raft.read(|state| {
                agents
                    .extend(usage_on(state.monthly_usage(), day, fleet).map(|it| it.agent.clone()));
            });
            tokio::task::yield_now().await;
        }
        let is_asked = |id: &&AgentId| fleet.is_none_or(|it| *it == id.fleet);
        self.raft.read(|state| agents.extend(state.agents().keys().filter(is_asked).cloned()));
        agents
    }
}

#[fleet_proto::service]
impl UsageService for Service {
    async fn list_usage(
        &self,
        caller: Caller,
        request: ListUsageRequest,
    ) -> Result<ListUsageResponse, Status> {
        let fleet: Option<FleetName> = listed_fleet(&request.parent)?;
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let names =
            (page.start(|name| resource::parse_agent("page_token", name))?, Bound::Unbounded);
        // A purged fleet's usage has another name, which no grant for the old name covers.
        let billed_as = |state: &State| state.tenancy(fleet.as_ref()?)?.billed_as.clone();
        let billed_as: Option<FleetName> = self.store.read(billed_as).await?;
        let fleet: Option<FleetName> = billed_as.filter(|it| caller.sees(it)).or(fleet);
        let is_asked = |of: &FleetName| caller.sees(of) && fleet.as_ref().is_none_or(|it| it == of);
        let today = Day::of(clock::cluster_now());
        let period: RangeInclusive<Day> = self.raft.read(|state| period(state, &request, today))?;
        let mut days: BTreeSet<Day> = self.raft.read(|state| self.meters.ledger.days(state));
        days.retain(|day| period.contains(day));
        let selection: Selection = Selection { today, period, days, reprice: request.reprice };
        let agents: BTreeSet<AgentId> = self.billed_agents(fleet.as_ref(), &selection).await;
        if let Some(fleet) = fleet.as_ref().filter(|_| agents.is_empty())
            && !self.raft.read(|state| {
                state.fleets().contains_key(fleet)
                    || state.tenancy(fleet).is_some_and(|it| it.purge > 0)
            })
        {
            return Err(from_rejection(&Rejection::FleetUnknown(fleet.clone())));
        }
        let standings: Vec<Standing> =
            self.raft.read(|state| standings(state, &self.meters.ledger, is_asked));
        let mut of_agents: BTreeMap<&AgentId, Vec<BudgetUsage>> =
            standings.iter().filter_map(|it| Some((it.agent.as_ref()?, it.show()))).collect();
        let listed = agents.iter().filter(|id| is_asked(&id.fleet) && names.contains(*id));
        page.fill(listed.map(|id| AgentUsage {
            budgets: of_agents.remove(id).unwrap_or_default(),
            ..self.raft.read(|state| selection.agent_usage(state, &self.meters.ledger, id))
        }));
        let of_fleets =
            standings.iter().filter(|it| it.agent.is_none() && request.page_token.is_empty());
        let budgets = of_fleets.map(|of| FleetBudget {
            name: resource::fleet(&of.fleet),
            tokens_today: of.spent.today.tokens(),
            tokens_per_day: of
                .budgets
                .iter()
                .find(|it| !it.is_cost && !it.is_monthly)
                .map_or(0, |it| it.limit),
            budgets: of.show(),
        });
        let (agents, next_page_token) = page.finish(|agent| &agent.name);
        Ok(ListUsageResponse {
            agents,
            budgets: budgets.collect(),
            next_page_token,
            first_day: selection.period.start().to_string(),
            last_day: selection.period.end().to_string(),
        })
    }
}

#[cfg(test)]
mod tests {
    use fleet_core::Record;

    use super::*;

    /// Returns the calls in a period on 2026-12-28. A stored month has 100 calls, and a day 1.
    fn calls(month: &str, first_day: &str) -> Result<u64, String> {
        let (today, id): (Day, AgentId) = ("2026-12-28".parse().unwrap(), "f/a".parse().unwrap());
        let usage = |day, calls| {
            let runs = vec![(0, TokenCounts { calls, ..TokenCounts::default() }.into())];
            Usage { day, agent: id.clone(), runs }
        };
        let days = (0..35).map(|back| Record::Usage(usage(Day(today.0 - back), 1)));
        let months = (1..=13).map(|back| usage(Month(today.month().0 - back).first_day(), 100));
        let state = State::restore(days.chain(months.map(Record::MonthlyUsage)));
        let request = ListUsageRequest {
            month: month.into(),
            first_day: first_day.into(),
            ..Default::default()
        };
        let period = period(&state, &request, today).map_err(|it| it.message().to_owned())?;
        let days = usage_days(state.usage()).filter(|it| period.contains(it)).collect();
        let selection = Selection { today, period, days, reprice: false };
        let sum = selection.agent_usage(&state, &Ledger::default(), &id);
        assert_eq!(sum.models[0].counts, sum.total);
        Ok(sum.total.unwrap().calls)
    }

    #[test]
    fn a_period_has_its_exact_sum_or_is_refused() {
        for (month, day, sum) in [
            ("2026-12", "", 28),
            ("2026-11", "", 107),
            ("2025-11", "", 100),
            ("", "2026-11-24", 35),
            ("", "2026-10-01", 235),
        ] {
            assert_eq!(calls(month, day), Ok(sum), "{month}{day}");
        }
        for (month, day, why) in [
            ("2025-10", "", "since 2025-11-01"),
            ("2027-01", "", "future"),
            ("December", "", "like 2026-12"),
            ("", "2026-11-23", "begin on 2026-11-01"),
            ("2026-12", "2026-12-01", "only one"),
        ] {
            assert!(calls(month, day).unwrap_err().contains(why), "{month}{day}");
        }
    }
}
