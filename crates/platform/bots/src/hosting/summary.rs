//! Sums up the state and the cost of fleets, from the leader's records alone, so no bot wakes.

use std::ops::Bound;

use fleet_api::paging::Page;
use fleet_control::auth::caller::Caller;
use fleet_core::{Agent, Desired, Lifecycle, Rejection, State, model::TokenCounts, usage_on};
use fleet_models::Standing;
use fleet_proto::{
    convert::{api::timestamp, condition},
    error::from_rejection,
    resource,
    v1::{FleetSummary, ListFleetSummariesRequest, ListFleetSummariesResponse},
};
use fleet_runtime::clock;
use fleet_types::{Day, FleetName};
use tonic::Status;

use super::Service;

/// Returns the usage of the month before `today`, whose days move into its sum one by one.
fn last_month(state: &State, fleet: &FleetName, today: Day) -> TokenCounts {
    let end = today.month().first_day();
    let first = Day(end.0.saturating_sub(1)).month().first_day();
    let days = (first.0..end.0).flat_map(|day| usage_on(state.usage(), Day(day), Some(fleet)));
    days.chain(usage_on(state.monthly_usage(), first, Some(fleet))).map(|it| it.total()).sum()
}

impl Service {
    fn count_in(&self, state: &State, agent: &Agent, summary: &mut FleetSummary) {
        summary.agents += 1;
        if agent.desired == Desired::Stopped {
            summary.stopped += 1;
            return;
        }
        let found = self.api.observed.condition(state, agent, &self.api.leases, &self.api.meters);
        if found.is_serving() {
            summary.serving += 1;
        } else if summary.reason == 0 {
            summary.reason = condition::condition(&found).reason;
        }
    }

    /// Returns the summary of a fleet; none if there is no such fleet.
    pub(super) fn summary(&self, state: &State, name: &FleetName) -> Option<FleetSummary> {
        let fleet = state.fleets().get(name)?;
        let today = Day::of(clock::cluster_now());
        let spent = self.api.meters.ledger.spending(state, name, today).of(None);
        let budgets = fleet.models.budgets().collect();
        let suspension = state.suspension(name);
        let mut summary = FleetSummary {
            name: resource::fleet(name),
            suspend_time: suspension.map(|it| timestamp(it.since)),
            suspend_message: suspension.map(|it| it.message.clone()).unwrap_or_default(),
            currency: fleet.models.currency.clone(),
            contact: fleet.models.contact.clone(),
            today: Some(spent.today.into()),
            this_month: Some(spent.month.into()),
            last_month: Some(last_month(state, name, today).into()),
            budgets: Standing { fleet: name.clone(), agent: None, budgets, spent }.show(),
            ..FleetSummary::default()
        };
        let mut missing = state.named_secrets(fleet);
        missing.retain(|secret| !state.has_value(fleet, secret));
        for agent in state.fleet_agents(name).filter(|it| it.lifecycle == Lifecycle::Live) {
            self.count_in(state, agent, &mut summary);
            let of_channels = agent.wanted().channel_secrets().filter(|it| missing.remove(it));
            summary.missing_channel_secret_ids.extend(of_channels.map(ToString::to_string));
        }
        summary.missing_secret_ids = missing.iter().map(ToString::to_string).collect();
        Some(summary)
    }

    pub(super) async fn summaries(
        &self,
        caller: &Caller,
        request: &ListFleetSummariesRequest,
    ) -> Result<ListFleetSummariesResponse, Status> {
        let only = match request.parent.as_str() {
            "" | "fleets/-" => None,
            parent => Some(resource::parse_fleet("parent", parent)?),
        };
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let start = page.start(|name| resource::parse_fleet("page_token", name))?;
        let is_listed = |name: &&FleetName| caller.sees(name) && only.iter().all(|it| it == *name);
        let list = |state: &State| -> Vec<FleetName> {
            let names = state.fleets().range((start, Bound::Unbounded)).map(|(name, _)| name);
            names.filter(is_listed).cloned().collect()
        };
        let names = self.api.store.read(list).await?;
        if let Some(name) = only.filter(|_| names.is_empty()) {
            return Err(from_rejection(&Rejection::FleetUnknown(name)));
        }
        // Read one fleet at a time, because commands wait while the state is read.
        page.fill(names.iter().filter_map(|name| self.api.raft.read(|it| self.summary(it, name))));
        let (summaries, next_page_token) = page.finish(|summary| &summary.name);
        Ok(ListFleetSummariesResponse { summaries, next_page_token })
    }
}
