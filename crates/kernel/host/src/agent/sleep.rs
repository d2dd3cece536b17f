//! Asks an agent to hold its work back for a sleep, and to take it up again.

use std::{path::Path, sync::Arc, time::Duration};

use fleet_definition::{channels::one_line, conversation::Exchange, idle::IdleTable};
use fleet_proto::{convert::api::home, host::Assignment};
use fleet_runtime::clock;
use fleet_types::{AgentId, limits::QUOTE_CHARS_MAX};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::agent::{
    context::NodeState,
    exchange::{LoggedIn, Unanswered, as_text},
};

/// Time before its next job at which an agent wakes, in milliseconds.
const JOB_LEAD_MS: u64 = 15_000;

/// Longest time for which a sleeper does not look at the clock, which somebody may set.
const CLOCK_POLL_MS: u64 = 60_000;

/// Longest time in which an agent must answer.
const ANSWER_MAX: Duration = Duration::from_secs(40);

/// Number of times that an agent is asked without an answer.
const ATTEMPTS_MAX: usize = 3;

/// The sleep of an agent. The host stores this value with the agent's control group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sleep {
    /// The agent's name for the sleep.
    suspension: String,
    /// Time of the agent's next job, in milliseconds since 1970.
    pub(super) next_job_ms: Option<u64>,
}

impl Sleep {
    /// Returns a rest that lasts until a job, and that needs no resumption.
    pub(super) fn before(next_job_ms: Option<u64>) -> Self {
        Self { suspension: String::new(), next_job_ms }
    }

    /// Returns the time until the agent must wake for its next job, in milliseconds.
    fn left_ms(&self) -> u64 {
        let wake_ms = self.next_job_ms.map_or(u64::MAX, |at| at.saturating_sub(JOB_LEAD_MS));
        wake_ms.saturating_sub(clock::now().0)
    }

    /// Waits until the agent must wake for its next job.
    pub(super) async fn until_job(self) {
        if self.next_job_ms.is_none() {
            return std::future::pending().await;
        }
        while self.left_ms() > 0 {
            tokio::time::sleep(Duration::from_millis(self.left_ms().min(CLOCK_POLL_MS))).await;
        }
    }
}

/// Talks to an agent about its sleep.
pub(super) struct Talk {
    pub(super) node: Arc<NodeState>,
    pub(super) id: AgentId,
    pub(super) assignment: Arc<Assignment>,
}

impl Talk {
    /// Carries out an exchange of the runtime, and returns the first value of the reply; null if the
    /// runtime lacks the exchange.
    async fn exchange(
        &self,
        choose: fn(&IdleTable) -> &Option<Exchange>,
        sleep: &Sleep,
    ) -> Result<Value, Unanswered> {
        let context = &self.node.context;
        let definition =
            context.definition(&self.assignment).map_err(|it| Unanswered::NotNow(it.why))?;
        let chosen = definition.conversation.as_ref().zip(choose(&definition.idle).as_ref());
        let Some((conversation, exchange)) = chosen else { return Ok(Value::Null) };
        let variables =
            context.variables(&self.id, &self.assignment, Path::new(&home(&self.id)), None);
        let variables = variables.with("suspension", &sleep.suspension);
        let asking = || async {
            let logged_in = LoggedIn::new(conversation, exchange, &variables).await;
            logged_in.map_err(Unanswered::Lost)?.run(|_| async {}).await
        };
        let mut attempts: usize = 0;
        let reply = loop {
            attempts += 1;
            let reply = tokio::time::timeout(ANSWER_MAX, asking()).await;
            match reply.unwrap_or_else(|_| Err(Unanswered::Lost("no answer".into()))) {
                Ok(reply) => break reply,
                // An agent whose answer was lost may be suspended, and nobody else would resume it.
                Err(Unanswered::Lost(_)) if attempts < ATTEMPTS_MAX => {}
                Err(unanswered) => return Err(unanswered.masked(&self.assignment)),
            }
        };
        Ok(reply.into_iter().next().unwrap_or_default())
    }

    /// Like [`Talk::exchange`], with any failure as one line of text.
    async fn ask(
        &self,
        choose: fn(&IdleTable) -> &Option<Exchange>,
        sleep: &Sleep,
    ) -> Result<Value, String> {
        self.exchange(choose, sleep).await.map_err(|failure| {
            let (Unanswered::Lost(why) | Unanswered::NotNow(why) | Unanswered::Refused(why)) =
                failure;
            one_line(&why, QUOTE_CHARS_MAX)
        })
    }

    /// Asks the agent for its next job, and to begin no new work.
    ///
    /// # Errors
    /// If the agent is busy, or a sleep would be shorter than `least`; the text says why.
    pub(super) async fn suspend(&self, least: Duration) -> Result<Sleep, String> {
        let mut sleep = Sleep::default();
        let next_job = self.ask(|table| &table.next_job, &sleep).await;
        sleep.next_job_ms =
            next_job.map_err(|why| format!("it does not name its next job: {why}"))?.as_u64();
        if Duration::from_millis(sleep.left_ms()) < least {
            return Err("its next job is due soon".into());
        }
        let suspension = self.ask(|table| &table.suspend, &sleep).await;
        sleep.suspension = as_text(&suspension.map_err(|why| format!("it is busy: {why}"))?);
        Ok(sleep)
    }

    /// Returns the agent's words about its work; none if the agent is idle, or cannot be asked.
    pub(super) async fn work(&self) -> Option<String> {
        let suspension: Value = match self.exchange(|it| &it.suspend, &Sleep::default()).await {
            Ok(suspension) => suspension,
            Err(Unanswered::Refused(why)) if why.is_empty() => {
                return Some("the agent says that it is busy".into());
            }
            Err(Unanswered::Refused(why)) => return Some(one_line(&why, QUOTE_CHARS_MAX)),
            // A broken agent must not delay the change that repairs the agent.
            Err(Unanswered::Lost(_) | Unanswered::NotNow(_)) => return None,
        };
        // The agent must keep serving, because the leader may never stop the agent.
        self.resume(&Sleep { suspension: as_text(&suspension), next_job_ms: None }).await;
        None
    }

    /// Tells the thawed agent that it may work again.
    ///
    /// The probes deal with an agent that does not answer.
    pub(super) async fn resume(&self, sleep: &Sleep) {
        if let Err(why) = self.ask(|table| &table.resume, sleep).await {
            tracing::warn!(agent = %self.id, why, "a woken agent does not resume");
        }
    }
}
