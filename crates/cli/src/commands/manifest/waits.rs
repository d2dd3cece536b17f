//! Prints the progress of the waits of `apply` and `delete`, and turns verdicts into exit codes.

use std::time::{Duration, Instant};

use anyhow::Result;
use fleet_client::{Client, wait};
use fleet_manifest::apply::{Begun, Waits};
use fleet_proto::v1::{
    WaitForAgentsRequest, WatchWaitResponse, wait_for_agents_request::Goal,
    watch_wait_request::Wait, watch_wait_response::Verdict,
};

use crate::{
    commands::{
        agent::ready::failure,
        change::follow::{Follow, Followed, goes_on, until_done},
    },
    exit::{Refused, TimedOut},
    output::number_of,
};

/// Pause between two messages about agents that start.
const START_PAUSE: Duration = Duration::from_secs(5);
/// Pause between two messages about agents that are being deleted.
const DELETE_PAUSE: Duration = Duration::from_secs(2);

/// The waits of a command.
pub struct Printing<'a> {
    pub client: &'a Client,
    /// Longest time for one wait, in seconds.
    pub timeout: u64,
    /// Trial of an agent without a probe; none for the default.
    pub first_trial: Option<prost_types::Duration>,
}

fn followed(changes: &[Begun]) -> Vec<Followed> {
    changes.iter().map(|change| Followed::new(&change.fleet, change.number)).collect()
}

impl Waits for Printing<'_> {
    async fn changes(&self, changes: &[Begun]) -> Result<()> {
        let follow = Follow { no_wait: false, timeout: self.timeout };
        until_done(self.client, &followed(changes), follow).await
    }

    fn leave(&self, changes: &[Begun]) {
        eprintln!("{}", goes_on(&followed(changes)));
    }

    async fn agents(&self, mut request: WaitForAgentsRequest) -> Result<()> {
        request.timeout = wait::duration(self.timeout);
        request.trial_without_probe = self.first_trial;
        let deletes = request.goal() == Goal::Deleted;
        let pause = if deletes { DELETE_PAUSE } else { START_PAUSE };
        let all = number_of(request.names.len(), "agent");
        let begin = Instant::now();
        let in_words = |now: &WatchWaitResponse| match deletes {
            true => format!("{} of {all} are gone", now.agent_count),
            false => {
                let waited = begin.elapsed().as_secs();
                format!("not ready after {waited} s: {}", wait::waiting_agents(now))
            }
        };
        let mut told = begin;
        let tell = |now: &WatchWaitResponse| {
            if now.verdict() == Verdict::Waiting && told.elapsed() >= pause {
                eprintln!("{}", in_words(now));
                told = Instant::now();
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
            _ => return Err(Refused { text: failure(self.client, &last).await, exit: 1 }.into()),
        };
        Err(TimedOut(text).into())
    }
}
