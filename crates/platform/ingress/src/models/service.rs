//! `ModelEntryService`: receives routes and budgets from the leader, and reports the counters.

use std::sync::Arc;

use fleet_proto::host::{
    MakeCallRequest, MakeCallResponse, ReadCountersRequest, ReadCountersResponse, SetRoutesRequest,
    SetRoutesResponse, TellOutcomeRequest, TellOutcomeResponse, TryModelRequest, TryModelResponse,
    model_entry_service_server::ModelEntryService,
};
use fleet_types::{AgentId, Timestamp};
use tonic::Status;

use super::{Entry, counters::Counters};

fn parse_bot(name: &str) -> Result<AgentId, Status> {
    name.parse().map_err(|_| Status::invalid_argument("the bot's name is not valid"))
}

/// Gives every route the key `refusals_skip_fallbacks` if a leader of release 0.7.0 has the setting
/// of that name. A later leader sets the flag only beside a route with the key.
fn spread_setting(request: &mut SetRoutesRequest) {
    let mut routes = request.fleets.values().flat_map(|fleet| fleet.routes.values());
    if request.refusals_skip_fallbacks && !routes.any(|route| route.refusals_skip_fallbacks) {
        for route in request.fleets.values_mut().flat_map(|fleet| fleet.routes.values_mut()) {
            route.refusals_skip_fallbacks = true;
        }
    }
}

#[fleet_proto::service]
impl ModelEntryService for Entry {
    async fn set_routes(&self, mut request: SetRoutesRequest) -> Result<SetRoutesResponse, Status> {
        self.backend.check_leader(request.addressee).await?;
        spread_setting(&mut request);
        if self.routes.borrow().is_none() {
            self.failures.restore(&request);
        }
        self.routes.send_replace(Some(Arc::new(request)));
        Ok(SetRoutesResponse {})
    }

    async fn try_model(&self, request: TryModelRequest) -> Result<TryModelResponse, Status> {
        let trial = Box::pin(self.try_route(request)).await;
        let trial = trial.ok_or_else(|| Status::invalid_argument("the request lacks its route"))?;
        Ok(TryModelResponse { trial: Some(trial) })
    }

    async fn make_call(&self, request: MakeCallRequest) -> Result<MakeCallResponse, Status> {
        let only_check: bool = request.only_check;
        let making = async {
            self.backend.check_leader(request.addressee).await?;
            let made = self.send_approved(parse_bot(&request.agent)?, request).await;
            made.map_err(|why| Status::unavailable(format!("the server {why}")))
        };
        match Box::pin(making).await {
            // Nothing has left, but the leader could not tell an error from a broken connection.
            Err(_) if !only_check => Ok(MakeCallResponse::default()),
            made => made,
        }
    }

    async fn tell_outcome(&self, note: TellOutcomeRequest) -> Result<TellOutcomeResponse, Status> {
        let bot = parse_bot(&note.agent)?;
        if note.is_for_owner {
            self.backend.tell_owner(&bot, note.text, note.request_id).await?;
            return Ok(TellOutcomeResponse::default());
        }
        self.backend.resume(&bot, note).await
    }

    async fn read_counters(
        &self,
        request: ReadCountersRequest,
    ) -> Result<ReadCountersResponse, Status> {
        let ReadCountersRequest { addressee, run, version, now_ms, purged_fleets } = request;
        self.backend.check_leader(addressee).await?;
        self.counters.follow_clock(Timestamp(now_ms));
        fleet_runtime::clock::set_told(Timestamp(now_ms));
        if !purged_fleets.is_empty() {
            let counters: Arc<Counters> = self.counters.clone();
            let forget = move || counters.forget(&purged_fleets);
            tokio::task::spawn_blocking(forget).await.map_err(std::io::Error::other)??;
        }
        let problem = self.problem.lock().expect("no holder panics").clone();
        let mut failing_routes = self.failures.failing();
        let routes = self.routes.borrow().clone().unwrap_or_default();
        self.search_warnings.check_new_bots(&self.backend, &routes);
        failing_routes.extend(self.search_warnings.reports());
        failing_routes.extend(self.tcp_problems.reports(&routes));
        Ok(ReadCountersResponse {
            problem,
            failing_routes,
            failed_calls: self.failures.failed_calls(),
            good_call_ages_ms: self.failures.good_call_ages_ms(),
            shutdown_dates: self.shutdowns.dates(),
            trial_steps: self.trial_steps(),
            reserved: self.budgets.reserved(),
            ..self.counters.since(run, version)
        })
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::{host::FleetRoutes, v1::ModelRoute};

    use super::*;

    #[test]
    fn the_flag_reaches_all_routes_only_if_no_route_has_the_key() {
        for (flag, sent, expected) in [
            (false, [false, false], [false, false]),
            (true, [false, false], [true, true]),
            (true, [true, false], [true, false]),
        ] {
            let fleet = |refusals_skip_fallbacks: bool| {
                let route = ModelRoute { refusals_skip_fallbacks, ..ModelRoute::default() };
                FleetRoutes { routes: [("main".into(), route)].into(), ..FleetRoutes::default() }
            };
            let mut request = SetRoutesRequest {
                fleets: [("f".into(), fleet(sent[0])), ("g".into(), fleet(sent[1]))].into(),
                refusals_skip_fallbacks: flag,
                ..SetRoutesRequest::default()
            };
            spread_setting(&mut request);
            let keys =
                ["f", "g"].map(|it| request.fleets[it].routes["main"].refusals_skip_fallbacks);
            assert_eq!(keys, expected, "{flag} {sent:?}");
        }
    }
}
