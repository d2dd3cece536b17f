//! Tries a key and a model with one short call, before a customer does.
//!
//! The node calls the provider itself, because a gateway turns every error into a polite reply, and
//! its prompt has thousands of tokens. A trial takes no fallback, which would hide a wrong key.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_core::model::TokenCounts;
use fleet_proto::{
    convert::usage::parse_prices,
    host::{FleetRoutes, SetRoutesRequest, TryModelRequest},
    v1::{ModelRoute, ModelTrial, model_route::Api, model_trial::State},
};
use fleet_types::AgentId;
use http::{HeaderValue, Method, Request, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Limited};
use hyper::body::Bytes;
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::{
    Entry,
    answer::{JSON, error_text, whole},
    attempt::why_unreachable,
    entry::routes_of,
    failures::Subject,
    faults::{Cause, Fault, error_in},
    figures::Figures,
    formats::Call,
    mask::Masks,
    scanner::Scanner,
    target::{Target, fingerprint},
    upstream::{Upstream, send_once},
};

/// Longest wait for an answer. A local server may have to load its model first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(180);
/// Longest wait for the leader to send the tried route, which the leader does every second.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest list of models, in bytes. A broker describes hundreds of models.
const LIST_BYTES_MAX: usize = 4 << 20;
/// Largest answer to a chat, in bytes.
const CHAT_BYTES_MAX: usize = 256 << 10;
/// Most tokens of the answer. OpenAI's responses take no smaller limit.
const OUTPUT_TOKENS: u32 = 16;
const QUESTION: &str = "Say OK.";
/// Name of a route that belongs to no fleet, and of its secret.
const STANDALONE: &str = "main";

/// The tasks whose results wait for their routes, by agent, route, fingerprint and model.
pub(super) type TrialNotes = Mutex<BTreeMap<(AgentId, String, u64, String), AbortOnDropHandle<()>>>;

/// Returns the paths and the bodies that ask a model, the most widely accepted form first.
fn questions(api: Api, model: &str) -> Vec<(String, Value)> {
    let messages = json!([{"role": "user", "content": QUESTION}]);
    let chat = |limit: &str| json!({"model": model, "messages": messages, limit: OUTPUT_TOKENS});
    match api {
        Api::Anthropic => vec![("messages".into(), chat("max_tokens"))],
        Api::Gemini => vec![(
            format!("models/{}:generateContent", model.trim_start_matches("models/")),
            json!({
                "contents": [{"role": "user", "parts": [{"text": QUESTION}]}],
                "generationConfig": {"maxOutputTokens": OUTPUT_TOKENS},
            }),
        )],
        // OpenAI's newer models refuse `max_tokens`, and some offer only responses.
        Api::Openai | Api::Unspecified | Api::Http | Api::Tcp => vec![
            ("chat/completions".into(), chat("max_tokens")),
            ("chat/completions".into(), chat("max_completion_tokens")),
            (
                "responses".into(),
                json!({"model": model, "input": messages, "max_output_tokens": OUTPUT_TOKENS}),
            ),
        ],
    }
}

/// Returns a tool in the form that the question at `path` needs.
fn tool(api: Api, path: &str) -> Value {
    let name = "unused";
    let description = "Never call this tool.";
    let schema = json!({"type": "object", "properties": {"text": {"type": "string"}}});
    let mut function = json!({"name": name, "description": description, "parameters": schema});
    match api {
        Api::Anthropic => json!({"name": name, "description": description, "input_schema": schema}),
        Api::Gemini => json!({"functionDeclarations": [function]}),
        _ if path == "responses" => {
            function["type"] = "function".into();
            function
        }
        _ => json!({"type": "function", "function": function}),
    }
}

/// Returns the agent of calls that nobody pays for. No counter and no report gets this name.
fn nobody() -> AgentId {
    "no/agent".parse().expect("a valid name")
}

/// The trial of one route.
struct Trial<'a> {
    target: Target<'a>,
    /// None outside a daemon.
    upstream: Option<&'a Upstream>,
    /// True if the question offers a tool.
    has_tools: bool,
}

impl Trial<'_> {
    /// Posts `body`, or makes a GET request without one. Returns the body of a good answer.
    async fn call(&self, path: &str, body: Option<Value>) -> Result<Bytes, Fault> {
        let api = self.target.route.api();
        let (mut head, ()) = Request::new(()).into_parts();
        if body.is_some() {
            head.method = Method::POST;
            head.headers.insert(CONTENT_TYPE, JSON);
        }
        head.headers.insert("user-agent", HeaderValue::from_static("fleet-cluster"));
        if api == Api::Anthropic {
            head.headers.insert("anthropic-version", HeaderValue::from_static("2023-06-01"));
        }
        let call = Call::of(api, &head.method, path);
        let call = call.ok_or_else(|| Fault::new(Cause::Model, "the name is not valid"))?;
        let request = self.target.request(&head, &call, None);
        let request = request.map_err(|why| Fault::new(Cause::Account, why))?;
        let bytes_max = if body.is_some() { CHAT_BYTES_MAX } else { LIST_BYTES_MAX };
        let request = request.map(|()| whole(body.map(|it| it.to_string()).unwrap_or_default()));
        let broken = |why: &str| Fault::new(Cause::Provider, format!("the provider {why}"));
        let exchange = async {
            let options = self.target.connection();
            let answer = match self.upstream {
                Some(upstream) => upstream.send(request, options).await,
                None => send_once(request, options.unwrap_or_default()).await,
            };
            let (head, body) = answer.map_err(|it| broken(&why_unreachable(&*it)))?.into_parts();
            if !head.status.is_success() {
                return Err(self.fault(head.status, error_text(body).await));
            }
            let body = Limited::new(body, bytes_max).collect().await;
            Ok(body.map_err(|_| broken("has sent a cut or overlong answer"))?.to_bytes())
        };
        let late = |_| broken(&format!("is silent for {} s", ANSWER_TIMEOUT.as_secs()));
        timeout(ANSWER_TIMEOUT, exchange).await.map_err(late)?
    }

    fn fault(&self, status: http::StatusCode, error: Vec<u8>) -> Fault {
        Fault::of(status, &error_in(&Masks::new(&self.target.keys()).without_pieces(error)))
    }

    async fn ask(&self, path: &str, body: Value) -> Result<TokenCounts, Fault> {
        let answer = self.call(path, Some(body)).await?;
        let mut figures = Figures::default();
        Scanner::default().read(&answer, &mut figures);
        if let Some(error) = &figures.error {
            return Err(self.fault(http::StatusCode::OK, error.to_string().into()));
        }
        // A model that thinks may use up its tokens without any text.
        if !figures.has_output() && figures.counts.is_none() {
            return Err(Fault::new(Cause::Provider, "the answer has no output of a model"));
        }
        let calls_without_figures = figures.counts.is_none().into();
        Ok(TokenCounts { calls: 1, calls_without_figures, ..figures.counts.unwrap_or_default() })
    }

    /// Asks the model in each form until the provider accepts one. Refused forms cost nothing.
    async fn chat(&self) -> Result<TokenCounts, Fault> {
        let mut refusal = None;
        let api = self.target.route.api();
        for (path, mut body) in questions(api, &self.target.subject.model) {
            if self.has_tools {
                body["tools"] = json!([tool(api, &path)]);
            }
            match self.ask(&path, body).await {
                Err(fault) if fault.cause == Cause::Model || fault.cause.is_in_request() => {
                    refusal.get_or_insert(fault);
                }
                // Most providers have no responses, which says nothing about their health.
                Err(_) if path == "responses" => {}
                result => return result,
            }
        }
        Err(refusal.expect("the first form was refused"))
    }

    fn verdict(&self, fault: Option<&Fault>) -> ModelTrial {
        let Some(Fault { cause, why }) = fault else {
            return ModelTrial { state: State::Answered.into(), message: String::new() };
        };
        let model = &self.target.subject.model;
        let tools = if self.has_tools { ". This bot's model must take tools" } else { "" };
        let (state, message) = match cause {
            Cause::Account => (
                State::KeyRefused,
                format!("the provider refuses the key or the account ({why}): check both"),
            ),
            Cause::Model | Cause::Request | Cause::Reference if !model.is_empty() => (
                State::ModelRefused,
                format!(
                    "the provider refuses a chat with {model:.100} ({why}): check the model's \
                     name, and the provider's address{tools}"
                ),
            ),
            _ => (
                State::Unavailable,
                format!("the call has failed ({why}): check the provider's address, or try later"),
            ),
        };
        ModelTrial { state: state.into(), message }
    }
}

impl Entry {
    /// Carries out a trial for the leader; none if the request lacks its route.
    pub(super) async fn try_route(&self, request: TryModelRequest) -> Option<ModelTrial> {
        let is_unbilled: bool = request.is_unbilled;
        let TryModelRequest { fleet, route, agent, model, is_bot, has_tools, gateway, .. } =
            request;
        let fleet = fleet?;
        let payer: Option<AgentId> = agent.parse().ok();
        let mut target = Target::called(&fleet, &payer.clone().unwrap_or_else(nobody), &route)?;
        if let Some(trial) = gateway {
            if !self.await_routes(&fleet, payer.as_ref()?, &route).await {
                let message = "the bot's routes have not arrived yet".into();
                return Some(ModelTrial { state: State::Pending.into(), message });
            }
            if let Err(message) = self.try_tools(Some(&fleet), payer.as_ref()?).await {
                return Some(ModelTrial { state: State::BotFailed.into(), message });
            }
            let route = target.subject.fingerprint;
            return Some(self.gateway_trials.run(self, payer?, trial, route).await);
        }
        target.subject.model.clone_from(&model);
        target.subject.is_conversation = true;
        let trial = Trial { target, upstream: Some(&self.upstream), has_tools };
        let Some(agent) = payer else {
            // The result raises no problem, because a key may lack only the right to list models.
            return Some(trial.verdict(trial.call("models", None).await.err().as_ref()));
        };
        let result = trial.chat().await;
        let verdict = trial.verdict(result.as_ref().err());
        tracing::info!(%agent, route, outcome = verdict.state().as_str_name(), "trial call");
        if let Ok(counts) = &result {
            if !is_unbilled {
                let prices = parse_prices(&fleet.prices).unwrap_or_default();
                self.counters.add(&agent, &route, &model, counts.priced(prices.of(&route, &model)));
            }
            if is_bot {
                self.shutdowns.watch(&trial.target);
            }
        }
        // The model of another agent may be one for images or embeddings.
        if is_bot || matches!(verdict.state(), State::Answered | State::KeyRefused) {
            self.note_trial(trial.target.subject, result.err());
        }
        Some(verdict)
    }

    /// Waits until a bot's calls take the routes in `tried`, and returns whether they do.
    ///
    /// The order for a trial can overtake the changed routes, and would then judge the old ones.
    async fn await_routes(&self, tried: &FleetRoutes, bot: &AgentId, model_route: &str) -> bool {
        let servers = self.backend.bot_of(bot).unwrap_or_default().tools;
        let have_arrived = |all: &Option<Arc<SetRoutesRequest>>| {
            all.as_ref().and_then(|all| routes_of(all, bot)).is_some_and(|known| {
                servers.values().map(|it| it.route.as_str()).chain([model_route]).all(|name| {
                    known.routes.get(name) == tried.routes.get(name)
                        && fingerprint(known, name) == fingerprint(tried, name)
                })
            })
        };
        timeout(ROUTE_TIMEOUT, self.routes.subscribe().wait_for(have_arrived)).await.is_ok()
    }

    /// Notes a result once the node has the tried route, because it forgets those of other routes.
    fn note_trial(&self, subject: Subject, fault: Option<Fault>) {
        let mut routes = self.routes.subscribe();
        let failures = self.failures.clone();
        let Subject { agent, route, fingerprint: of_route, model, .. } = subject.clone();
        let note = fleet_runtime::spawn(async move {
            let has_route = |all: &Option<Arc<SetRoutesRequest>>| {
                let fleet = all.as_ref().and_then(|it| it.fleets.get(subject.agent.fleet.as_str()));
                fleet.is_some_and(|fleet| {
                    fleet.agents.contains_key(subject.agent.agent.as_str())
                        && fingerprint(fleet, &subject.route) == subject.fingerprint
                })
            };
            if timeout(ROUTE_TIMEOUT, routes.wait_for(has_route)).await.is_ok() {
                failures.note_trial(&subject, fault.as_ref());
            }
        });
        let mut notes = self.trial_notes.lock().expect("no holder panics");
        notes.retain(|_, it| !it.is_finished());
        // A key that was refused and not stored may pass its next trial, and then only that counts.
        notes.insert((agent, route, of_route, model), AbortOnDropHandle::new(note));
    }
}

/// Lets a model at the `url` of a route answer a short chat, without any cluster. An empty `key`
/// stands for none.
pub async fn try_model(route: &ModelRoute, key: &str, model: &str, has_tools: bool) -> ModelTrial {
    let secret = if key.is_empty() { "" } else { STANDALONE }.into();
    let fleet = FleetRoutes {
        routes: [(STANDALONE.into(), ModelRoute { secret, ..route.clone() })].into(),
        keys: [(STANDALONE.into(), key.into())].into(),
        ..FleetRoutes::default()
    };
    let mut target = Target::called(&fleet, &nobody(), STANDALONE).expect("the only route");
    target.subject.model = model.into();
    let trial = Trial { target, upstream: None, has_tools };
    trial.verdict(Box::pin(trial.chat()).await.err().as_ref())
}
