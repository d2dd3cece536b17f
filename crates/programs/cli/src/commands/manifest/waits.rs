//! Prints the progress of the waits of `apply` and `delete`, and turns verdicts into exit codes.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use fleet_client::{Client, wait};
use fleet_manifest::{
    Refusal,
    apply::{Begun, CHANGE_FAILED, Waits},
};
use fleet_proto::v1::{
    WaitForAgentsRequest, WatchWaitResponse, wait_for_agents_request::Goal,
    watch_wait_request::Wait, watch_wait_response::Verdict,
};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tonic::Code;

use crate::{
    commands::{
        agent::ready::failure,
        change::follow::{self, Followed, goes_on},
    },
    exit::{INTERRUPTED, NOT_FOUND, REFUSED, Refused, code_of, describe},
    output::number_of,
};

/// Pause between two messages about agents that start.
const START_PAUSE: Duration = Duration::from_secs(5);
/// Pause between two messages about agents that are being deleted.
const DELETE_PAUSE: Duration = Duration::from_secs(2);

/// The waits of a command.
pub struct Printing<'a> {
    client: &'a Client,
    /// Longest time for one wait, in seconds.
    timeout: u64,
    /// Trial of an agent without a probe; none for the default.
    first_trial: Option<prost_types::Duration>,
    /// Time of the latest message about agents. The waits of all fleets share the pauses.
    told: Mutex<Instant>,
    /// The changes that the command follows now.
    changes: watch::Sender<Vec<Followed>>,
}

fn followed(changes: &[Begun]) -> Vec<Followed> {
    changes.iter().map(|change| Followed::new(&change.fleet, change.number)).collect()
}

/// Names the fleet, because each fleet has its own wait, and the count leaves out the others.
fn not_ready(now: &WatchWaitResponse, waited_s: u64) -> String {
    let fleet: Option<&str> = now.waiting_names.first().and_then(|it| it.split('/').nth(1));
    let place: String = fleet.map(|it| format!(" in fleet {it}")).unwrap_or_default();
    format!("not ready after {waited_s} s{place}: {}", wait::waiting_agents(now))
}

impl Waits for Printing<'_> {
    fn change(&self, change: Begun) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            let change = Followed::new(&change.fleet, change.number);
            self.changes.send_modify(|all| all.push(change.clone()));
            let ended = follow::one(self.client, &change, Duration::from_secs(self.timeout)).await;
            self.changes.send_modify(|all| all.retain(|it| it.fleet != change.fleet));
            ended.map_err(|error| {
                let (code, reason) = match code_of(&error) {
                    1 => (Code::FailedPrecondition, CHANGE_FAILED),
                    7 => (Code::DeadlineExceeded, "WAIT_TIMED_OUT"),
                    NOT_FOUND => (Code::NotFound, "MANIFEST_STEP_FAILED"),
                    REFUSED => (Code::FailedPrecondition, "MANIFEST_STEP_FAILED"),
                    _ => (Code::Unavailable, "MANIFEST_STEP_FAILED"),
                };
                Refusal::new(code, reason, describe(&error))
            })
        })
    }

    fn leave(&self, changes: &[Begun]) {
        eprintln!("{}", goes_on(&followed(changes)));
    }

    fn agents(&self, request: WaitForAgentsRequest) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(self.await_agents(request))
    }
}

impl<'a> Printing<'a> {
    pub fn new(
        client: &'a Client,
        timeout: u64,
        first_trial: Option<prost_types::Duration>,
    ) -> Self {
        Self {
            client,
            timeout,
            first_trial,
            told: Instant::now().into(),
            changes: watch::Sender::default(),
        }
    }

    /// Returns the error for Ctrl+C. Until the first change, the signal simply ends the process.
    pub async fn interrupted(&self) -> anyhow::Error {
        // The wait fails only without a sender.
        let _ = self.changes.subscribe().changed().await;
        if let Err(error) = tokio::signal::ctrl_c().await {
            return error.into();
        }
        let text = match self.changes.borrow().as_slice() {
            [] => "interrupted; apply again, which does only what is left".into(),
            changes => format!("interrupted; {}", goes_on(changes)),
        };
        Refused { text, exit: INTERRUPTED }.into()
    }

    async fn await_agents(&self, mut request: WaitForAgentsRequest) -> Result<(), Refusal> {
        request.timeout = wait::duration(self.timeout);
        request.trial_without_probe = self.first_trial;
        let deletes = request.goal() == Goal::Deleted;
        let pause = if deletes { DELETE_PAUSE } else { START_PAUSE };
        let all = number_of(request.names.len(), "agent");
        let begin = Instant::now();
        let in_words = |now: &WatchWaitResponse| match deletes {
            true => format!("{} of {all} are gone", now.agent_count),
            false => not_ready(now, begin.elapsed().as_secs()),
        };

        let tell = |now: &WatchWaitResponse| {
            let mut told = self.told.lock().expect("no holder panics");
            if now.verdict() == Verdict::Waiting && begin.max(*told).elapsed() >= pause {
                eprintln!("{}", in_words(now));
                *told = Instant::now();
            }
        };
        let last = wait::follow(self.client, Wait::Agents(request), tell).await?;
        let text = match last.verdict() {
            Verdict::Done => return Ok(()),
            Verdict::TimedOut if deletes => format!(
                "{} of {all} have not stopped yet after {} s. They go on stopping, unless their \
                 node is out of reach: see `fleet-cluster status`. Repeat this command to see it \
                 through",
                last.waiting_count, self.timeout
            ),
            Verdict::TimedOut => format!("{}; the cluster goes on trying", in_words(&last)),
            _ => failure(self.client, &last).await,
        };
        wait::into_result(last).map(drop).map_err(|status| Refusal { text, ..status.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_names_the_fleet_whose_agents_it_counts() {
        let waiting_names: Vec<String> = vec!["fleets/shop/agents/a".into()];
        let now = WatchWaitResponse { waiting_names, waiting_count: 1, ..Default::default() };
        let text: String = not_ready(&now, 15);
        assert!(text.starts_with("not ready after 15 s in fleet shop: shop/a"), "{text}");
    }
}
