//! Answers one call of an agent to a model.
//!
//! # Guarantees
//! - The provider's key reaches no agent, neither in an answer nor in an error.
//! - A call reaches each of its targets at most once, and only while the agent has a lease.
//!   Only a shorter form of a bot's refused request reaches them again.
//! - A call that has begun is finished, even if it spends the rest of a budget.

use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_proto::{
    host::{FleetRoutes, SetRoutesRequest},
    v1::model_route::Api,
};
use fleet_runtime::shares::{Part, Pool};
use fleet_types::{AgentId, limits::MODEL_CALLS_MAX};
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, header, request::Parts};
use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};
use tokio::{sync::watch, time::timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    Body,
    actions::ActionLog,
    answer::Refusal,
    budgets::{Budgets, Permit},
    buffer::Buffers,
    causes::Causes,
    contexts::Contexts,
    counters::Counters,
    embeddings::ForSearch,
    failures::Failures,
    fallback::Admitted,
    formats::{self, Call, Kind},
    gateway_trial::GatewayTrials,
    guest_share,
    history::History,
    plain::{self, LogLine},
    request::Facts,
    search_warnings::SearchWarnings,
    shutdowns::Shutdowns,
    target::{Target, transcription_of},
    tcp_problems::TcpProblems,
    tools::{self, Catalogs},
    trial::TrialNotes,
    upstream::Upstream,
};
use crate::backend::{Backend, BookUsage};

/// Longest time for which a call waits for its route and key, which the leader sends every second.
const ROUTE_WAIT: Duration = Duration::from_secs(5);

/// Longest time for which a call waits until a new daemon has any routes. The keys are not on the
/// disk, so that can take an election, a registration and the leader's next attempt to connect.
const FIRST_ROUTES_WAIT: Duration = Duration::from_secs(15);

/// Longest time to read the rest of a refused request.
const DISCARDING_MAX: Duration = Duration::from_secs(5);

/// The entry of this node.
pub struct Entry {
    pub(super) backend: Arc<dyn Backend>,
    /// The routes and budgets that the leader sent last; none before its first message.
    pub(super) routes: watch::Sender<Option<Arc<SetRoutesRequest>>>,
    pub(super) counters: Arc<Counters>,
    pub(super) actions: Arc<ActionLog>,
    /// Reason why agents cannot connect; empty if they can.
    pub(super) problem: Mutex<String>,
    /// Routes whose providers fail.
    pub(super) failures: Arc<Failures>,
    pub(super) upstream: Arc<Upstream>,
    pub(super) catalogs: Catalogs,
    pub(super) approved_calls: tools::ApprovedCalls,
    pub(super) tool_sessions: tools::Sessions,
    pub(super) budgets: Arc<Budgets>,
    pub(super) gateway_trials: GatewayTrials,
    pub(super) trial_notes: TrialNotes,
    pub(super) shutdowns: Shutdowns,
    /// The sizes of the contexts of the bots' models.
    pub contexts: Contexts,
    /// The true causes of failed turns.
    pub causes: Causes,
    /// The bots whose model for embeddings does not serve their search.
    pub search_warnings: SearchWarnings,
    /// The reasons why TCP routes fail.
    pub tcp_problems: TcpProblems,
    buffers: Buffers,
    open_calls: Pool<AgentId>,
}

/// A call that counts towards the limit of its agent until this value is dropped.
struct OpenCall {
    _counted: Part<AgentId>,
    agent: AgentId,
    book_usage: BookUsage,
    /// Closes the agent's connection when the agent's lease ends.
    _watcher: AbortOnDropHandle<()>,
}

impl OpenCall {
    /// Keeps the call open until the body of its answer has ended.
    fn hold(self, response: Response<Body>) -> Response<Body> {
        let hold = move |frame| {
            let _held_by_the_body = &self;
            frame
        };
        response.map(|body| body.map_frame(hold).boxed_unsync())
    }
}

/// Returns the password of a Basic login, in which programs like Git show a key.
fn basic_password(head: &Parts) -> Option<String> {
    let encoded = head.headers.get(header::AUTHORIZATION)?.as_bytes().strip_prefix(b"Basic ")?;
    let login = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    Some(login.split_once(':')?.1.to_owned())
}

/// Answers with a refusal. A client that is still sending would see only a broken connection, so
/// the node first reads the request.
async fn refuse(refusal: Refusal, mut body: Incoming) -> Response<Body> {
    let discarding = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = timeout(DISCARDING_MAX, discarding).await;
    refusal.into_response()
}

fn not_found(why: String) -> Refusal {
    Refusal::new(StatusCode::NOT_FOUND, "not_found", why)
}

fn unavailable(why: String) -> Refusal {
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "route_unavailable", why)
}

/// Returns the routes of an agent's fleet, if the leader has sent them for this agent.
pub(super) fn routes_of<'a>(all: &'a SetRoutesRequest, agent: &AgentId) -> Option<&'a FleetRoutes> {
    all.fleets.get(agent.fleet.as_str()).filter(|it| it.agents.contains_key(agent.agent.as_str()))
}

/// Returns a bot's request without its oldest turns; none if the request fits the limit.
fn limited(body: &[u8], history_tokens: u32) -> Result<Option<Bytes>, Refusal> {
    let Some(mut history) = (history_tokens > 0).then(|| History::read(body)).flatten() else {
        return Ok(None);
    };
    history.require_whole()?;
    Ok(history.limit(history_tokens.into()).then(|| history.body()))
}

/// Reads a request, and refuses a request that would escape the count or the allowed models.
fn examine(
    target: &Target<'_>,
    head: &Parts,
    call: &Call<'_>,
    body: &[u8],
) -> Result<Facts, Refusal> {
    let mut facts: Facts = Facts::of(call.path, &head.headers, body)?;
    if call.loses_deployment(&target.route.url) && !facts.model_in_body.is_empty() {
        facts.model.clone_from(&facts.model_in_body);
    }
    if !target.allows(head, call, &facts) {
        let why: String = format!(
            "route {} does not allow this request for \"{:.80}\": send JSON or a multipart form \
             that names exactly one model of {}",
            target.subject.route,
            facts.model,
            target.route.allowed_models.join(", ")
        );
        return Err(Refusal::new(StatusCode::BAD_REQUEST, "model_not_allowed", why));
    }
    Ok(facts)
}

impl Entry {
    /// Creates the entry, which keeps its counters and its log of actions in the directory `data`.
    pub fn new(backend: Arc<dyn Backend>, data: &Path) -> Self {
        let routes: watch::Sender<Option<Arc<SetRoutesRequest>>> = watch::Sender::new(None);
        let counters: Arc<Counters> = Arc::new(Counters::open(data.join("usage")));
        Self {
            backend: backend.clone(),
            budgets: Budgets::new(counters.clone(), routes.subscribe()),
            failures: Arc::new(Failures::new(routes.subscribe(), data.join("failed-calls"))),
            gateway_trials: GatewayTrials::default(),
            trial_notes: TrialNotes::default(),
            shutdowns: Shutdowns::default(),
            contexts: Contexts::default(),
            causes: Causes::default(),
            search_warnings: SearchWarnings::default(),
            tcp_problems: TcpProblems::default(),
            buffers: Buffers::new(),
            routes,
            counters,
            actions: ActionLog::new(data.join("logs")),
            problem: Mutex::default(),
            upstream: Arc::new(Upstream::new(backend)),
            catalogs: Catalogs::default(),
            approved_calls: tools::ApprovedCalls::default(),
            tool_sessions: tools::Sessions::default(),
            open_calls: Pool::per_key(MODEL_CALLS_MAX),
        }
    }

    /// Writes the counters of tokens and of failed calls, and the waiting actions, to the disk.
    pub async fn save_counters(&self) {
        self.actions.flush().await;
        let counters = self.counters.clone();
        let failures: Arc<Failures> = self.failures.clone();
        let save = move || counters.save().and(failures.save());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
            tracing::debug!(%error, "the counters of calls to models were not saved");
        }
    }

    /// Finds the agent that calls, and counts its call as open.
    fn open(&self, head: &Parts, close: &CancellationToken) -> Result<OpenCall, Refusal> {
        let holder = formats::shown_keys(&head.headers, &head.uri)
            .find_map(|it| self.backend.holder_of(it))
            .or_else(|| self.backend.holder_of(&basic_password(head)?));
        let Some(holder) = holder else {
            let why =
                "the call lacks the key of an agent of this node: use $FLEET_KEY as the API key";
            return Err(Refusal::new(StatusCode::UNAUTHORIZED, "invalid_api_key", why));
        };
        let agent = holder.id.clone();
        let Some(_counted) = self.open_calls.take(agent.clone()) else {
            let why =
                format!("agent {agent} has {MODEL_CALLS_MAX} calls open: wait for one of them");
            return Err(Refusal::new(StatusCode::TOO_MANY_REQUESTS, "too_many_calls", why));
        };
        let close = close.clone();
        let watcher = fleet_runtime::spawn(async move {
            holder.lease_ended.await;
            close.cancel();
        });
        Ok(OpenCall {
            _counted,
            agent,
            book_usage: holder.book_usage,
            _watcher: AbortOnDropHandle::new(watcher),
        })
    }

    /// Returns the leader's latest routes. Waits a while if they lack a route or its key, because
    /// the leader answers `SetSecret` and `apply` before it sends the routes.
    pub(super) async fn routes_with(
        &self,
        agent: &AgentId,
        route: &str,
    ) -> Result<Arc<SetRoutesRequest>, Refusal> {
        let has_route = |all: &Option<Arc<SetRoutesRequest>>| {
            all.as_ref()
                .and_then(|all| routes_of(all, agent))
                .is_some_and(|fleet| super::target::is_usable(fleet, route))
        };
        let mut routes = self.routes.subscribe();
        let _ = timeout(FIRST_ROUTES_WAIT, routes.wait_for(Option::is_some)).await;
        // The caller finds out whether the route has come.
        let _ = timeout(ROUTE_WAIT, routes.wait_for(has_route)).await;
        let why = "no leader has sent this node its routes since its daemon started; try again";
        routes.borrow().clone().ok_or_else(|| unavailable(why.into()))
    }

    async fn pass(
        &self,
        head: &Parts,
        body: &mut Incoming,
        open: OpenCall,
    ) -> Result<Response<Body>, Refusal> {
        let agent = &open.agent;
        if head.uri.path() == guest_share::PATH {
            return Ok(guest_share::answer(&self.budgets, agent, &head.uri));
        }
        if head.uri.path() == tools::PATH {
            let request = self.buffers.read(&agent.fleet, body).await?;
            return Box::pin(self.answer_tools(agent, head, &request)).await;
        }
        let body = Box::pin(self.buffers.read(&agent.fleet, body));
        let response = self.call_model(agent, head, body, &open.book_usage).await?;
        Ok(open.hold(response))
    }

    /// Passes a call on for an agent. Reads the body only once the route is known.
    pub(super) async fn call_model(
        &self,
        agent: &AgentId,
        head: &Parts,
        body: BoxFuture<'_, Result<Bytes, Refusal>>,
        book_usage: &BookUsage,
    ) -> Result<Response<Body>, Refusal> {
        let parts = head.uri.path().strip_prefix("/models/").and_then(|rest| rest.split_once('/'));
        let (name, path) =
            parts.ok_or_else(|| not_found("call /models/ROUTE/ and the provider's path".into()))?;
        let all = self.routes_with(agent, name).await?;
        let fleet: Option<&FleetRoutes> = routes_of(&all, agent);
        let Some(mut called) = fleet.and_then(|fleet| Target::called(fleet, agent, name)) else {
            let fleet = &agent.fleet;
            return Err(not_found(format!(
                "fleet {fleet} has no route {name:.60}: add it to `models`"
            )));
        };
        let Some(call) = Call::of(called.route.api(), &head.method, path) else {
            let known: String = formats::known_calls(called.route.api());
            return Err(not_found(format!(
                "{} {path:.80} does not pass; this route offers {known}",
                head.method
            )));
        };
        called.subject.is_conversation = call.kind == Kind::Conversation;
        called.subject.is_for_search = head.extensions.get::<ForSearch>().is_some();
        let bot = fleet.and_then(|it| it.bots.get(agent.agent.as_str()));
        let transcribing = fleet.filter(|_| bot.is_some() && call.path.ends_with("transcriptions"));
        called.subject.transcriber = transcribing.map(|it| transcription_of(it, agent).to_owned());
        let history_tokens = bot.filter(|_| called.subject.is_conversation);
        let whole: Bytes = body.await?;
        // These bytes keep the memory reserved for their shorter copies.
        let _reserved = history_tokens.map(|_| whole.clone());
        let body = limited(&whole, *history_tokens.unwrap_or(&0))?.unwrap_or(whole);
        let facts: Facts = examine(&called, head, &call, &body)
            .inspect_err(|refusal| self.failures.note_refusal(&called.subject, refusal.code))?;
        called.subject.model.clone_from(&facts.model);
        let mut targets: Vec<Target<'_>> = called.with_fallbacks(head, &call, &facts);
        let names: Vec<(&str, &str)> = targets.iter().map(Target::names).collect();
        let permit: Option<Arc<Permit>> = match call.kind {
            Kind::Free => None,
            _ => {
                let admitted = self.budgets.admit(agent, &facts, &names, book_usage).await;
                Some(admitted.inspect_err(|refusal| {
                    if refusal.status == StatusCode::BAD_REQUEST {
                        self.failures.note_refusal(&targets[0].subject, refusal.code);
                    } else if refusal.status == StatusCode::PAYMENT_REQUIRED {
                        self.causes.note(agent, refusal.why.clone());
                    }
                })?)
            }
        };
        if let Some(permit) = &permit {
            targets.retain(|it| {
                !it.subject.is_fallback || permit.allows(&it.subject.route, &it.subject.model)
            });
        }
        let is_for_guest: bool = history_tokens.is_some()
            && self.backend.bot_of(agent).is_some_and(|it| it.has_guests());
        let mut admitted =
            Admitted { head, call, facts, body, permit, is_repeat: false, is_for_guest };
        Ok(match history_tokens {
            Some(_) => admitted.pass_turn(self, &targets).await,
            None => admitted.pass(self, &targets).await.unwrap_or_else(|failed| *failed.response),
        })
    }

    /// Answers a request to a plain route. `rest` is the route's name with the path behind it.
    async fn answer_plain(
        &self,
        head: &Parts,
        rest: &str,
        body: Incoming,
        close: &CancellationToken,
    ) -> Response<Body> {
        let (name, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        // A key in the query would reach the server, which may have a parameter of that name.
        let mut without_query = head.clone();
        without_query.uri = http::Uri::default();
        let open = match self.open(&without_query, close) {
            Ok(open) => open,
            Err(refusal) => {
                let mut response = refuse(refusal, body).await;
                let challenge = HeaderValue::from_static("Basic realm=\"FLEET_KEY\"");
                response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
                return response;
            }
        };
        let agent = &open.agent;
        let all = match self.routes_with(agent, name).await {
            Ok(all) => all,
            Err(refusal) => return refuse(refusal, body).await,
        };
        let target = routes_of(&all, agent).and_then(|fleet| Target::called(fleet, agent, name));
        let Some(target) = target.filter(|it| it.route.api() == Api::Http) else {
            let fleet = &agent.fleet;
            let why = format!("fleet {fleet} has no route {name:.60} with `api: http`: add it");
            return refuse(not_found(why), body).await;
        };
        match self.check_direct_call(&target).and_then(|()| plain::admit(&target, head, path)) {
            Ok(request) => open.hold(self.pass_plain(&target, head, request.map(|()| body)).await),
            Err(refusal) => {
                LogLine::begin(&target, head).end(refusal.status);
                refuse(refusal, body).await
            }
        }
    }

    /// Answers a request. `close` ends the connection that carries the request.
    pub async fn answer(
        &self,
        request: Request<Incoming>,
        close: &CancellationToken,
    ) -> Response<Body> {
        let (head, mut body) = request.into_parts();
        if let Some(rest) = head.uri.path().strip_prefix(plain::PREFIX) {
            return Box::pin(self.answer_plain(&head, rest, body, close)).await;
        }
        let passing = async {
            let open: OpenCall = self.open(&head, close)?;
            let agent: AgentId = open.agent.clone();
            self.pass(&head, &mut body, open).await.inspect_err(|it| {
                let status: u16 = it.status.as_u16();
                tracing::info!(%agent, status, outcome = it.code, "model call");
            })
        };
        // The box keeps idle connections small.
        match Box::pin(passing).await {
            Ok(response) => response,
            Err(refusal) => refuse(refusal, body).await,
        }
    }
}
