//! Answers one call of an agent to a model.
//!
//! # Guarantees
//! - The provider's key reaches no agent, neither in an answer nor in an error.
//! - A call reaches the provider at most once, and only while the agent has a lease.
//! - A call that has begun is finished, even if it spends the rest of a budget.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use fleet_proto::{
    host::{Allowance, FleetRoutes, SetRoutesRequest},
    v1::ModelRoute,
};
use fleet_types::{
    AgentId,
    limits::{MODEL_CALLS_MAX, MODEL_REQUEST_BYTES_MAX},
};
use http::{Request, Response, StatusCode, request::Parts};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body as _, Bytes, Frame, Incoming};
use tokio::{sync::watch, time::timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    Body,
    answer::{self, Meter, Refusal, SILENCE_MAX},
    counters::Counters,
    formats::{self, Call},
    upstream::{Upstream, base_of},
};
use crate::backend::Backend;

/// Longest time for which a call waits for its route, which the leader sends every second.
const ROUTE_WAIT: Duration = Duration::from_secs(5);

/// Longest time to read the rest of a refused request.
const DISCARDING_MAX: Duration = Duration::from_secs(5);

/// The entry of this node.
pub struct Entry {
    pub(super) backend: Arc<dyn Backend>,
    /// The routes and budgets that the leader sent last; none before its first message.
    pub(super) routes: watch::Sender<Option<Arc<SetRoutesRequest>>>,
    pub(super) counters: Arc<Counters>,
    /// Reason why agents cannot connect; empty if they can.
    pub(super) problem: Mutex<String>,
    /// Routes whose providers fail.
    pub(super) failures: Arc<super::failures::Failures>,
    upstream: Upstream,
    open_calls: Arc<Mutex<BTreeMap<AgentId, usize>>>,
}

/// A call that counts towards the limit of its agent until this value is dropped.
struct OpenCall {
    all: Arc<Mutex<BTreeMap<AgentId, usize>>>,
    agent: AgentId,
    /// Closes the agent's connection when the agent's lease ends.
    _watcher: AbortOnDropHandle<()>,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        let mut all = self.all.lock().expect("no holder panics");
        if let Some(open) = all.get_mut(&self.agent) {
            *open -= 1;
            if *open == 0 {
                all.remove(&self.agent);
            }
        }
    }
}

/// A call that has passed all checks.
struct Checked {
    /// The route, as `fleet/route`.
    route: String,
    /// The request for the provider, without its body.
    request: Request<()>,
    is_for_agent: bool,
    /// Names the route and its provider in errors.
    provider: String,
    key: String,
    uses_tokens: bool,
    open: OpenCall,
}

fn too_large() -> Refusal {
    let why =
        format!("a request to a model may have {} MiB: send less", MODEL_REQUEST_BYTES_MAX >> 20);
    Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "request_too_large", why)
}

fn not_found(why: String) -> Refusal {
    Refusal::new(StatusCode::NOT_FOUND, "not_found", why)
}

fn unavailable(why: String) -> Refusal {
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "route_unavailable", why)
}

/// Returns the routes of an agent's fleet, if the leader has sent them for this agent.
fn routes_of<'a>(all: &'a SetRoutesRequest, agent: &AgentId) -> Option<&'a FleetRoutes> {
    all.fleets.get(agent.fleet.as_str()).filter(|it| it.agents.contains_key(agent.agent.as_str()))
}

/// Returns the request for the provider of a route, and whether the call uses tokens.
fn request_for(
    route: &ModelRoute,
    key: &str,
    head: &Parts,
    path: &str,
) -> Result<(Request<()>, bool), Refusal> {
    let api = route.api();
    let Some(call) = Call::of(api, &head.method, path) else {
        let (method, known) = (&head.method, formats::known_calls(api));
        return Err(not_found(format!(
            "{method} {path:.80} does not pass; this route offers GET models, and {known}"
        )));
    };
    let base = route.target_agent.parse().map_or_else(|_| route.url.clone(), |it| base_of(&it));
    let mut request = Request::new(());
    *request.method_mut() = head.method.clone();
    let uri = call.at(api, &base, head.uri.query());
    *request.uri_mut() = uri.ok_or_else(|| not_found("the query is not valid".into()))?;
    *request.headers_mut() =
        formats::request_headers(api, &head.headers, key).ok_or_else(|| {
            unavailable(format!(
                "the secret {} has several lines, so it is no key: set it again",
                route.secret
            ))
        })?;
    Ok((request, call.uses_tokens))
}

impl Entry {
    /// Creates the entry, which keeps its counters in the directory `data`.
    pub fn new(backend: Arc<dyn Backend>, data: &Path) -> Self {
        Self {
            backend: backend.clone(),
            routes: watch::Sender::new(None),
            counters: Arc::new(Counters::open(data.join("usage"))),
            problem: Mutex::default(),
            failures: Arc::default(),
            upstream: Upstream::new(backend),
            open_calls: Arc::default(),
        }
    }

    /// Writes the counters to the disk.
    pub async fn save_counters(&self) {
        let counters = self.counters.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || counters.save()).await {
            tracing::debug!(%error, "the counters of tokens were not saved");
        }
    }

    /// Finds the agent that calls, and counts its call as open.
    fn open(&self, head: &Parts, close: &CancellationToken) -> Result<OpenCall, Refusal> {
        let holder =
            formats::shown_keys(&head.headers, &head.uri).find_map(|it| self.backend.holder_of(it));
        let Some(holder) = holder else {
            let why =
                "the call lacks the key of an agent of this node: use $FLEET_KEY as the API key";
            return Err(Refusal::new(StatusCode::UNAUTHORIZED, "invalid_api_key", why));
        };
        let agent = holder.id.clone();
        let mut all = self.open_calls.lock().expect("no holder panics");
        let open = all.entry(agent.clone()).or_default();
        if *open >= MODEL_CALLS_MAX {
            let why =
                format!("agent {agent} has {MODEL_CALLS_MAX} calls open: wait for one of them");
            return Err(Refusal::new(StatusCode::TOO_MANY_REQUESTS, "too_many_calls", why));
        }
        *open += 1;
        let close = close.clone();
        let watcher = tokio::spawn(async move {
            holder.lease_ended.await;
            close.cancel();
        });
        Ok(OpenCall {
            all: self.open_calls.clone(),
            agent,
            _watcher: AbortOnDropHandle::new(watcher),
        })
    }

    /// Returns the leader's latest routes. Waits a while if they lack a route, which may be new.
    async fn routes_with(
        &self,
        agent: &AgentId,
        route: &str,
    ) -> Result<Arc<SetRoutesRequest>, Refusal> {
        let has_route = |all: &Option<Arc<SetRoutesRequest>>| {
            all.as_ref()
                .and_then(|all| routes_of(all, agent))
                .is_some_and(|it| it.routes.contains_key(route))
        };
        let mut routes = self.routes.subscribe();
        // The caller finds out whether the route has come.
        let _ = timeout(ROUTE_WAIT, routes.wait_for(has_route)).await;
        let why = "no leader has sent this node its routes since its daemon started; try again";
        routes.borrow().clone().ok_or_else(|| unavailable(why.into()))
    }

    /// Refuses a call when the budget of the agent or of its fleet is spent.
    fn check_budgets(&self, day: u32, fleet: &FleetRoutes, agent: &AgentId) -> Result<(), Refusal> {
        let today = self.counters.today();
        let check = |allowance: Option<&Allowance>, is_fleet: bool| {
            let Some(allowance) = allowance.filter(|it| it.tokens_per_day > 0) else {
                return Ok(());
            };
            let is_counted =
                |it: &AgentId| if is_fleet { it.fleet == agent.fleet } else { it == agent };
            let elsewhere = if day == today.0 { allowance.used_elsewhere } else { 0 };
            let used = self.counters.tokens(today, is_counted).saturating_add(elsewhere);
            if used < allowance.tokens_per_day {
                return Ok(());
            }
            let (kind, name) = if is_fleet {
                ("fleet", agent.fleet.to_string())
            } else {
                ("agent", agent.to_string())
            };
            // OpenClaw takes other words for an unpaid bill, and then gives the route up for long.
            let why = format!(
                "daily usage limit reached; the budget of {kind} {name} is spent: {used} of {} tokens. \
                 Try again at 00:00 UTC, or raise it with `fleet-cluster {kind} update {name} --tokens-per-day`",
                allowance.tokens_per_day
            );
            Err(Refusal::new(StatusCode::PAYMENT_REQUIRED, "budget_spent", why))
        };
        check(fleet.agents.get(agent.agent.as_str()), false)?;
        check(fleet.allowance.as_ref(), true)
    }

    async fn check(&self, head: &Parts, close: &CancellationToken) -> Result<Checked, Refusal> {
        let open = self.open(head, close)?;
        let agent = &open.agent;
        let parts = head.uri.path().strip_prefix("/models/").and_then(|rest| rest.split_once('/'));
        let (name, path) =
            parts.ok_or_else(|| not_found("call /models/ROUTE/ and the provider's path".into()))?;
        let all = self.routes_with(agent, name).await?;
        let found = routes_of(&all, agent).and_then(|fleet| Some((fleet, fleet.routes.get(name)?)));
        let Some((fleet, route)) = found else {
            let fleet = &agent.fleet;
            return Err(not_found(format!(
                "fleet {fleet} has no route {name:.60}: add it to `models`"
            )));
        };
        let key = fleet.keys.get(name).map_or("", |key| key.trim());
        if key.is_empty() && !route.secret.is_empty() {
            let command = format!("fleet-cluster secret set {}/{}", agent.fleet, route.secret);
            return Err(unavailable(format!("route {name} has no key yet: run `{command}`")));
        }
        let (request, uses_tokens) = request_for(route, key, head, path)?;
        if uses_tokens {
            self.check_budgets(all.day, fleet, agent)?;
        }
        let provider =
            format!("the provider of route {name} ({}{})", route.url, route.target_agent);
        Ok(Checked {
            route: format!("{}/{name}", agent.fleet),
            request,
            is_for_agent: route.url.is_empty(),
            provider,
            key: key.to_owned(),
            uses_tokens,
            open,
        })
    }

    async fn pass(&self, checked: Checked, body: Incoming) -> Result<Response<Body>, Refusal> {
        let Checked { request, is_for_agent, provider, key, uses_tokens, open, .. } = checked;
        let failed = |status, why: String| {
            Refusal::new(status, "provider_failed", format!("{provider} {why}"))
        };
        let mut meter = Meter::new(self.counters.clone(), open.agent.clone(), uses_tokens);
        let sent = meter.sent.clone();
        let measure = move |frame: Frame<Bytes>| {
            sent.fetch_add(frame.data_ref().map_or(0, Bytes::len) as u64, Ordering::Relaxed);
            frame
        };
        let body = Limited::new(body, MODEL_REQUEST_BYTES_MAX).map_frame(measure).boxed_unsync();
        let answer =
            timeout(SILENCE_MAX, self.upstream.send(request.map(|()| body), is_for_agent)).await;
        let late = format!("sent nothing for {} s", SILENCE_MAX.as_secs());
        let answer =
            answer.map_err(|_| failed(StatusCode::GATEWAY_TIMEOUT, late))?.map_err(|error| {
                meter.has_failed = true;
                let first: &dyn std::error::Error = &error;
                match std::iter::successors(Some(first), |cause| cause.source())
                    .last()
                    .unwrap_or(first)
                {
                    cause if cause.is::<LengthLimitError>() => too_large(),
                    cause => failed(StatusCode::BAD_GATEWAY, format!("does not answer: {cause}")),
                }
            })?;
        let response = answer::pass(answer, &key, meter).await;
        let hold = move |frame| {
            let _held_by_the_body = &open;
            frame
        };
        let response = response.map_err(|why| failed(StatusCode::BAD_GATEWAY, why))?;
        Ok(response.map(|body| body.map_frame(hold).boxed_unsync()))
    }

    /// Answers a request. `close` ends the connection that carries the request.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        close: &CancellationToken,
    ) -> Response<Body> {
        let (head, mut body) = request.into_parts();
        let fits = body.size_hint().lower() <= MODEL_REQUEST_BYTES_MAX as u64;
        let checked = if fits { self.check(&head, close).await } else { Err(too_large()) };
        let answered = match checked {
            Ok(checked) => {
                let route = checked.uses_tokens.then(|| checked.route.clone());
                let response =
                    self.pass(checked, body).await.unwrap_or_else(Refusal::into_response);
                if let Some(route) = route {
                    self.failures.note(route, response.status());
                }
                Ok(response)
            }
            Err(refusal) => {
                // A client that is still sending would see a broken connection, and not the
                // refusal.
                let discarding = async { while let Some(Ok(_)) = body.frame().await {} };
                let _ = timeout(DISCARDING_MAX, discarding).await;
                Err(refusal)
            }
        };
        answered.unwrap_or_else(Refusal::into_response)
    }
}
