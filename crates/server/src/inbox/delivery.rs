//! Sends the stored requests to their agents while this node leads, one at a time for each agent.
//!
//! A request leaves its queue only after the agent's answer, and the agent's node holds a 2xx until
//! a keeper has the HOME. After the loss of either node, the agent may so get a request twice.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fleet_api::Api;
use fleet_control::{
    auth::{keyring::Keyring, sealing::open_webhook},
    leader::driver::{Next, Rhythm, Topic, whenever_leading},
};
use fleet_core::{
    Agent, Operation, State,
    commands::RemoveWebhook,
    model::{Webhook, WebhookFate},
};
use fleet_ingress::{Backend, Connection, webhooks::deliver};
use fleet_proto::{
    convert::api::timestamp, error::reason, storage::HttpRequest, v1::agent::State as AgentState,
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Generation, limits::WEBHOOKS_KEPT_MS};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::service::{path_of, running, stored_as};

/// Time for which the leader collects log entries before it looks for new queues.
const GATHER: Duration = Duration::from_millis(20);
/// Least time from one attempt to the next to reach an agent that is away.
const AWAY_PAUSE: Duration = Duration::from_secs(1);
/// Longest time for one attempt to reach an agent.
const OPENING_MAX: Duration = Duration::from_secs(3);
/// Longest pause after an attempt that the agent has failed.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Failed attempts after which a request is dropped. Their pauses add up to 91 s.
const FAILURES_MAX: u32 = 8;
/// Pause after an agent has asked for a later attempt.
const BUSY_PAUSE: Duration = Duration::from_secs(2);
/// Number of such answers after which a request is dropped. A gateway may drain for 315 s.
const BUSY_MAX: u32 = 300;
/// Time after an absence in which a 404 may mean that the agent lacks some of its routes yet.
const WARM_UP: Duration = Duration::from_secs(30);

/// Longest time for which a queue waits for a copy for which the agent's node has stopped waiting.
const COPY_WAIT_MAX: Duration = Duration::from_secs(120);

/// The result of one attempt.
enum Attempt {
    /// No byte has reached the agent, or the agent has left its node without a copy of the request.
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
        let mut tasks: JoinSet<AgentId> = JoinSet::new();
        let mut served: BTreeSet<AgentId> = BTreeSet::new();
        loop {
            let new: Vec<AgentId> = self.api.raft.read(|state| {
                state.agents_with_webhooks().filter(|id| !served.contains(id)).cloned().collect()
            });
            for id in new {
                served.insert(id.clone());
                tasks.spawn(self.clone().empty_queue(id));
            }
            if tasks.is_empty() {
                duty.rest(Next::Change).await;
            } else if let Some(Some(id)) = duty.rest_or(Next::Change, tasks.join_next()).await {
                served.remove(&id.expect("no task panics"));
            }
        }
    }

    async fn empty_queue(self, id: AgentId) -> AgentId {
        let mut back_since: Instant = Instant::now();
        let mut uncopied_since: Option<Instant> = None;
        while let Some(webhook) = self.api.raft.read(|state| state.webhooks_of(&id).next().cloned())
        {
            let settling = self.settle(&webhook, &mut back_since, &mut uncopied_since);
            let Some((fate, why)) = Box::pin(settling).await else {
                continue;
            };
            if fate != WebhookFate::Delivered {
                tracing::warn!(agent = %id, "a stored webhook is lost: {why}");
            }
            let remove: RemoveWebhook =
                RemoveWebhook { agent: id.clone(), serial: webhook.serial, fate, why };
            while self.api.proposer.submit(Operation::RemoveWebhook(remove.clone())).await.is_err()
            {
                sleep(AWAY_PAUSE).await;
            }
        }
        id
    }

    fn is_first(&self, webhook: &Webhook) -> bool {
        let first = |state: &State| Some(state.webhooks_of(&webhook.agent).next()?.serial);
        self.api.raft.read(first) == Some(webhook.serial)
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
            format!("the request of {} for {listed:.100}", timestamp(webhook.stored))
        })
    }

    /// Returns the generation of an agent that has a node.
    fn generation_of(&self, id: &AgentId) -> Option<Generation> {
        let read = |state: &State| {
            state.agent(id).filter(|it| it.placement.is_some()).map(|it| it.generation)
        };
        self.api.raft.read(read)
    }

    /// Waits until a keeper has the agent's files, because no sender waits for a stored request.
    /// Returns false if the agent has left its node first.
    ///
    /// The limit counts from `uncopied_since`, so that a broken keeper delays a queue only once.
    async fn await_copy(
        &self,
        id: &AgentId,
        generation: Option<Generation>,
        uncopied_since: &mut Option<Instant>,
    ) -> bool {
        let answered: Instant = Instant::now();
        let end: Instant = *uncopied_since.get_or_insert(answered) + COPY_WAIT_MAX;
        let is_due = |state: &State| {
            state.agent(id).is_some_and(|agent| self.api.copies.is_due(state, agent, answered))
        };
        while Instant::now() < end && self.generation_of(id) == generation {
            if !self.api.raft.read(is_due) {
                *uncopied_since = None;
                break;
            }
            sleep(AWAY_PAUSE).await;
        }
        self.generation_of(id) == generation
    }

    async fn attempt(
        &self,
        webhook: &Webhook,
        request: &HttpRequest,
        uncopied_since: &mut Option<Instant>,
    ) -> Attempt {
        let generation: Option<Generation> = self.generation_of(&webhook.agent);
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
        if self.api.raft.linearize().await.is_err() || !self.is_first(webhook) {
            return Attempt::Away;
        }
        let Some((status, is_copied)) = deliver(connection, request).await else {
            return Attempt::Sent(None);
        };
        if is_copied {
            uncopied_since.take_if(|_| status < 300);
        } else if !self.await_copy(&webhook.agent, generation, uncopied_since).await {
            return Attempt::Away;
        }
        Attempt::Sent(Some(status))
    }

    /// Tries a request until its fate is decided; none if the request has left the queue meanwhile.
    async fn settle(
        &self,
        webhook: &Webhook,
        back_since: &mut Instant,
        uncopied_since: &mut Option<Instant>,
    ) -> Option<(WebhookFate, String)> {
        let keys: &Keyring = &self.api.secrets.sealing;
        let Some(request) = open_webhook(keys, &webhook.agent, &webhook.sealed) else {
            return Some((WebhookFate::Dropped, "a request could not be decrypted".into()));
        };
        let lost = |fate: WebhookFate, why: &str| {
            Some((fate, format!("{} {why}", self.describe(webhook, path_of(&request)))))
        };
        if let Some(accepted_by) = request.accepted_by_generation.map(Generation)
            && self.await_copy(&webhook.agent, Some(accepted_by), uncopied_since).await
        {
            return Some((WebhookFate::Delivered, String::new()));
        }
        let mut failures: u32 = 0;
        let mut busy: u32 = 0;
        while self.is_first(webhook) {
            if clock::cluster_now() >= webhook.stored.plus_ms(WEBHOOKS_KEPT_MS) {
                return lost(WebhookFate::Expired, "has expired");
            }
            if self.state_of(&webhook.agent) == Some(AgentState::Starting) {
                *back_since = Instant::now();
            }
            let is_warm: bool = back_since.elapsed() >= WARM_UP;
            let began: Instant = Instant::now();
            let status: Option<u16> = match self.attempt(webhook, &request, uncopied_since).await {
                Attempt::Away => {
                    // A node holds the attempt while the agent wakes, which is pause enough.
                    sleep(AWAY_PAUSE.saturating_sub(began.elapsed())).await;
                    *back_since = Instant::now();
                    continue;
                }
                Attempt::Closed if is_warm => {
                    return lost(WebhookFate::Dropped, "has a path that is not public");
                }
                // The agent's node may not have heard of a new path yet.
                Attempt::Closed => Some(404),
                Attempt::Sent(status) => status,
            };
            let answer: String = status.map_or_else(|| "no answer".into(), |it| it.to_string());
            let is_busy: bool =
                matches!(status, Some(429 | 503)) || status == Some(404) && !is_warm;
            match status {
                Some(200..300) => return Some((WebhookFate::Delivered, String::new())),
                _ if is_busy => busy += 1,
                None | Some(408 | 500..) => failures += 1,
                Some(_) => {
                    return lost(WebhookFate::Dropped, &format!("got {answer} from the agent"));
                }
            }
            if failures == FAILURES_MAX || busy == BUSY_MAX {
                let why: String =
                    format!("got {answer} in the last of {} attempts", failures + busy);
                return lost(WebhookFate::Dropped, &why);
            }
            let backoff: Duration = Duration::from_millis(500 << failures).min(BACKOFF_MAX);
            sleep(if is_busy { BUSY_PAUSE } else { backoff }).await;
        }
        None
    }
}
