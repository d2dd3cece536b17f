//! Sends the stored requests to their agents while this node leads, one at a time for each agent.
//!
//! A request leaves the state only after the agent's 2xx, which waits for the copy. After the
//! loss of a node, the agent may so get a request twice. The leader drops no request: one that the
//! agent refuses, or fails for a day, is kept until somebody replays or discards it.

use std::{sync::Arc, time::Duration};

use fleet_api::Api;
use fleet_control::{
    auth::{keyring::Keyring, sealing::open_webhook},
    leader::driver::{Jobs, Next, Rhythm, Topic, whenever_leading},
};
use fleet_core::{
    Agent, Operation,
    commands::{RemoveWebhook, SteerWebhooks, WebhookStep},
    model::{Webhook, WebhookFate, WebhookStage},
};
use fleet_ingress::{Backend, Connection, webhooks::deliver};
use fleet_proto::{error::reason, storage::HttpRequest, v1::agent::State as AgentState};
use fleet_runtime::clock;
use fleet_types::{AgentId, limits::WEBHOOKS_REPEATED_MS};
use tokio::time::{Instant, sleep, timeout};

use super::{
    service::{path_of, running, stored_as},
    turns::Turns,
};

/// Time for which the leader collects log entries before it looks for new queues.
const GATHER: Duration = Duration::from_millis(20);
/// Least time from one attempt to the next to reach an agent that is away, or with a deferred
/// request.
const AWAY_PAUSE: Duration = Duration::from_secs(1);
/// Longest time for one attempt to reach an agent.
const OPENING_MAX: Duration = Duration::from_secs(3);
/// Time after an absence in which a 404 may mean that the agent lacks some of its routes yet.
const WARM_UP: Duration = Duration::from_secs(30);

/// The result of one attempt.
enum Attempt {
    /// No byte has reached the agent.
    Away,
    /// The path is not public any more.
    Closed,
    /// The agent has got the request, and has answered with this status, or not at all.
    Sent(Option<u16>),
}

/// Delivers the queues of all agents.
#[derive(Clone)]
pub(crate) struct Courier {
    pub(crate) api: Arc<Api>,
    pub(crate) backend: Arc<dyn Backend>,
}

impl Courier {
    /// Delivers whenever this node leads. Never returns.
    pub(crate) async fn run(self) {
        whenever_leading(&self.api.raft, |_| self.lead()).await;
    }

    /// Keeps one task for each queue. Never returns.
    async fn lead(&self) {
        let rhythm = Rhythm::new("delivery of stored webhooks", &[Topic::Webhooks]);
        let mut duty = self.api.driver.add(rhythm.with_pause(GATHER));
        let mut queues: Jobs<AgentId> = Jobs::default();
        loop {
            queues.forget_ended();
            self.api.raft.read(|state| {
                let is_waiting = |id: &&AgentId| state.waiting_webhooks(id).next().is_some();
                for id in state.agents_with_webhooks().filter(is_waiting) {
                    queues.start(id.clone(), || self.clone().empty_queue(id.clone()));
                }
            });
            duty.rest_or(Next::Change, queues.next_end()).await;
        }
    }

    /// Tries the requests of an agent until none waits any more.
    async fn empty_queue(self, id: AgentId) {
        let mut turns: Turns = Turns::default();
        let mut back_since: Instant = Instant::now();
        loop {
            let (is_empty, next): (bool, Option<Webhook>) = self.api.raft.read(|state| {
                let waiting: Vec<&Webhook> = state.waiting_webhooks(&id).collect();
                (waiting.is_empty(), turns.next(&waiting).cloned())
            });
            match next {
                Some(webhook) => {
                    Box::pin(self.take_turn(&webhook, &mut turns, &mut back_since)).await;
                }
                None if is_empty => return,
                None => sleep(AWAY_PAUSE).await,
            }
        }
    }

    fn is_waiting(&self, webhook: &Webhook) -> bool {
        self.api.raft.read(|state| {
            state.waiting_webhooks(&webhook.agent).any(|it| it.serial == webhook.serial)
        })
    }

    /// Removes a request that the agent has accepted.
    async fn remove(&self, webhook: &Webhook) {
        let remove: Operation = Operation::RemoveWebhook(RemoveWebhook {
            agent: webhook.agent.clone(),
            serial: webhook.serial,
            fate: WebhookFate::Delivered,
            why: String::new(),
        });
        while self.api.proposer.submit(remove.clone()).await.is_err() {
            sleep(AWAY_PAUSE).await;
        }
    }

    /// Defers or keeps a request. If the log does not take that, as during an upgrade, the request
    /// comes here again in its next turn.
    async fn set_aside(
        &self,
        webhook: &Webhook,
        turns: &mut Turns,
        step: WebhookStep,
        why: String,
    ) {
        turns.defer(webhook, clock::cluster_now());
        if step == WebhookStep::Defer && webhook.stage == WebhookStage::Deferred {
            return sleep(AWAY_PAUSE).await;
        }
        let Webhook { agent, serial, .. } = webhook;
        let steer =
            SteerWebhooks { agent: agent.clone(), serials: vec![*serial], step, why: why.clone() };
        match self.api.proposer.submit(Operation::SteerWebhooks(steer)).await {
            Ok(_) => tracing::warn!(%agent, id = serial, ?step, "a stored webhook fails: {why}"),
            Err(error) => {
                tracing::debug!(%agent, id = serial, "cannot set a webhook aside: {error}");
            }
        }
    }

    /// Returns the state of an agent that should run and has a node.
    fn state_of(&self, id: &AgentId) -> Option<AgentState> {
        self.api.raft.read(|state| {
            let agent: &Agent = running(state, id).filter(|it| it.placement.is_some())?;
            Some(self.api.observed.state(state, agent))
        })
    }

    /// Names a request by the owner's stored path, because the real path may contain a secret.
    fn describe(&self, webhook: &Webhook, path: &str) -> String {
        self.api.raft.read(|state| {
            let listed: Option<&str> =
                state.agent(&webhook.agent).and_then(|it| stored_as(it, path));
            let listed: &str = listed.unwrap_or("a former stored path");
            format!("the request for {listed:.100}")
        })
    }

    async fn attempt(&self, webhook: &Webhook, request: &HttpRequest) -> Attempt {
        if self.state_of(&webhook.agent).is_none() {
            return Attempt::Away;
        }
        let opening = self.backend.open_public(&webhook.agent, path_of(request));
        let connection: Box<dyn Connection> = match timeout(OPENING_MAX, opening).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(refusal)) if reason(&refusal).as_deref() == Some("PATH_NOT_PUBLIC") => {
                return Attempt::Closed;
            }
            _ => return Attempt::Away,
        };
        // A newer leader may have delivered the request, or a new agent may have taken the name.
        if self.api.raft.linearize().await.is_err() || !self.is_waiting(webhook) {
            return Attempt::Away;
        }
        Attempt::Sent(deliver(connection, request).await)
    }

    /// Makes one attempt for a request, acts on the result, and pauses after a failure.
    async fn take_turn(&self, webhook: &Webhook, turns: &mut Turns, back_since: &mut Instant) {
        use WebhookStep::{Defer, Keep};
        let keys: &Keyring = &self.api.secrets.sealing;
        let Some(request) = open_webhook(keys, &webhook.agent, &webhook.sealed) else {
            let why: String = "the request could not be decrypted".into();
            return self.set_aside(webhook, turns, Keep, why).await;
        };
        let why = |words: &str| format!("{} {words}", self.describe(webhook, path_of(&request)));
        if clock::cluster_now() >= webhook.due_since().plus_ms(WEBHOOKS_REPEATED_MS) {
            return self.set_aside(webhook, turns, Keep, why("was not accepted in 24 hours")).await;
        }
        if self.state_of(&webhook.agent) == Some(AgentState::Starting) {
            *back_since = Instant::now();
        }
        let is_warm: bool = back_since.elapsed() >= WARM_UP;
        let began: Instant = Instant::now();
        let status: Option<u16> = match self.attempt(webhook, &request).await {
            Attempt::Away => {
                // A node holds the attempt while the agent wakes, which is pause enough.
                sleep(AWAY_PAUSE.saturating_sub(began.elapsed())).await;
                *back_since = Instant::now();
                return;
            }
            Attempt::Closed if is_warm => {
                return self.set_aside(webhook, turns, Keep, why("has no public path")).await;
            }
            // The agent's node may not have heard of a new path yet.
            Attempt::Closed => Some(404),
            Attempt::Sent(Some(200..300)) => return self.remove(webhook).await,
            Attempt::Sent(status) => status,
        };
        let answer: String =
            status.map_or_else(|| "got no answer".into(), |it| format!("got {it}"));
        let is_busy: bool = matches!(status, Some(429 | 503)) || status == Some(404) && !is_warm;
        if !is_busy && !matches!(status, None | Some(408 | 500..)) {
            return self.set_aside(webhook, turns, Keep, why(&answer)).await;
        }
        match turns.fail(began.elapsed(), is_busy) {
            Some(pause) => sleep(pause).await,
            None => self.set_aside(webhook, turns, Defer, why(&answer)).await,
        }
    }
}
