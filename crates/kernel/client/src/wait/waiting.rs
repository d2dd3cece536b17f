//! Looks at agents, a change or a purge until there is a verdict.

use std::time::Duration;

use fleet_proto::v1::{
    Agent, Change, GetChangeRequest, PurgeFleetResponse, WatchWaitResponse, change::State,
};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::{Standing, Verdict, Wait, agents::Agents, shorten};

/// Addition to the pause for each awaited agent, so that the waits of one caller visit about 5,000
/// agents a second.
const PAUSE_PER_AGENT: Duration = Duration::from_micros(200);
/// Longest pause that the other waits of its caller bring upon a wait.
const SHARED_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Pause between two looks at a change or a purge, and in a wait that has lasted for long.
const LONG_PAUSE: Duration = Duration::from_millis(250);
/// Time after which a wait repeats its progress.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Gets the resource name of an agent, the agent if it exists, and its standing if the cluster
/// still owes it something. That standing counts only where [`super::proves_access`] holds.
pub type Visit<'a> =
    dyn FnMut(&str, Option<&Agent>, Option<Standing>) -> Result<(), Status> + Send + 'a;

/// The facts that a wait reads.
pub trait Source: Send + Sync {
    /// Shortest pause between two looks.
    const PAUSE: Duration;

    /// Returns the seconds since 1970.
    fn now_seconds(&self) -> u64;

    /// Returns the number of the caller's open waits. An apply has one for each fleet.
    fn open_waits(&self) -> u32 {
        1
    }

    /// Returns the resource names of the agents of a fleet.
    fn names(&self, parent: &str) -> impl Future<Output = Result<Vec<String>, Status>> + Send;

    /// Visits the named agents in their order.
    fn agents(
        &self,
        names: &[String],
        visit: &mut Visit<'_>,
    ) -> impl Future<Output = Result<(), Status>> + Send;

    /// Returns a change.
    fn change(
        &self,
        request: GetChangeRequest,
    ) -> impl Future<Output = Result<Option<Change>, Status>> + Send;

    /// Returns the progress of the purge of a fleet or of an agent.
    fn purge(&self, name: &str) -> impl Future<Output = Result<PurgeFleetResponse, Status>> + Send;
}

enum Subject {
    Agents(Box<Agents>),
    Change(GetChangeRequest),
    Purge(String),
}

fn judge_change(change: Option<Change>) -> WatchWaitResponse {
    // A fleet without agents may have no change.
    let (verdict, message) = change.as_ref().map_or((Verdict::Done, String::new()), |it| {
        let name = format!("change {} of {}", it.number, it.fleet);
        match it.state() {
            State::Done => (Verdict::Done, String::new()),
            State::Stopped => {
                let advice = "correct, resume or undo the change";
                (Verdict::Failed, format!("{name} has stopped: {}; {advice}", it.message))
            }
            State::Replaced | State::Undone => {
                (Verdict::Failed, format!("{name} did not reach its end: {}", it.message))
            }
            State::Running | State::Unspecified => {
                let all = it.changed + it.starting + it.waiting;
                let text = format!("{name} has reached {} of {all} agents", it.changed);
                let separator = if it.waits_for.is_empty() { "" } else { "; " };
                (Verdict::Waiting, format!("{text}{separator}{}", it.waits_for))
            }
        }
    });
    WatchWaitResponse { verdict: verdict.into(), message, change, ..Default::default() }
}

fn judge_purge(purge: PurgeFleetResponse, is_agent: bool) -> WatchWaitResponse {
    // Once the nodes erase, their names also say where the remaining agents are.
    let names_nodes = !purge.erasing_nodes.is_empty() || !purge.down_nodes.is_empty();
    let (verdict, message) = if purge.stopping_agents > 0 && !names_nodes {
        let count = purge.stopping_agents;
        let agents = if count == 1 { "agent" } else { "agents" };
        (Verdict::Waiting, format!("{count} {agents} must still stop, see `fleet-cluster status`"))
    } else if !purge.erasing_nodes.is_empty() {
        let files = if is_agent { "its files" } else { "files" };
        (Verdict::Waiting, format!("{} must still erase {files}", purge.erasing_nodes.join(", ")))
    } else if purge.done || is_agent {
        (Verdict::Done, String::new())
    } else if purge.down_nodes.is_empty() {
        (Verdict::Waiting, "records are left".into())
    } else {
        let nodes = purge.down_nodes.join(", ");
        (Verdict::TimedOut, format!("files may remain on nodes that are down: {nodes}"))
    };
    WatchWaitResponse { verdict: verdict.into(), message, purge: Some(purge), ..Default::default() }
}

/// A wait in progress.
pub struct Waiting<S> {
    source: S,
    subject: Subject,
    began: Instant,
    deadline: Instant,
    next_look: Instant,
    told: WatchWaitResponse,
}

impl<S: Source> Waiting<S> {
    /// Checks a request, and begins its wait.
    pub async fn begin(source: S, mut wait: Wait) -> Result<Self, Status> {
        let began = Instant::now();
        let deadline = began + shorten(&mut wait, Duration::ZERO)?;
        let subject = match wait {
            Wait::Agents(it) => Subject::Agents(Box::new(Agents::new(&source, it).await?)),
            Wait::Change(it) => {
                Subject::Change(GetChangeRequest { fleet: it.fleet, number: it.number })
            }
            Wait::Purge(it) => Subject::Purge(it.name),
        };
        Ok(Self { source, subject, began, deadline, next_look: began, told: Default::default() })
    }

    async fn look(&mut self) -> Result<WatchWaitResponse, Status> {
        let mut pause = LONG_PAUSE;
        let response = match &mut self.subject {
            Subject::Agents(agents) => {
                let response = agents.look(&self.source).await?;
                pause = (self.began.elapsed() / 50).min(LONG_PAUSE).max(S::PAUSE);
                let alone: Duration = PAUSE_PER_AGENT * response.waiting_count;
                pause += (alone * self.source.open_waits()).min(SHARED_PAUSE_MAX).max(alone);
                response
            }
            Subject::Change(request) => {
                let change = self.source.change(request.clone()).await?;
                // The success of a later change must not hide the failure of this one.
                request.number = change.as_ref().map_or(0, |it| it.number);
                judge_change(change)
            }
            Subject::Purge(name) => {
                judge_purge(self.source.purge(name).await?, name.contains("/agents/"))
            }
        };
        self.next_look = self.deadline.min(Instant::now() + pause);
        Ok(response)
    }

    /// Returns the verdict, or the progress as soon as it changes or a second has passed.
    pub async fn next(&mut self) -> Result<WatchWaitResponse, Status> {
        let asked = Instant::now();
        loop {
            sleep_until(self.next_look).await;
            let mut response = Box::pin(self.look()).await?;
            if response.verdict() == Verdict::Waiting && Instant::now() >= self.deadline {
                response.set_verdict(Verdict::TimedOut);
            }
            if response != self.told
                || Instant::now() >= self.deadline
                || asked.elapsed() >= SILENCE_MAX
            {
                self.told.clone_from(&response);
                return Ok(response);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use fleet_proto::v1::WaitForAgentsRequest;

    use super::*;

    /// A fleet of 100 agents that never start, for a caller with this number of waits.
    struct Stuck(u32, AtomicU32);

    impl Source for Stuck {
        const PAUSE: Duration = Duration::from_millis(50);

        fn now_seconds(&self) -> u64 {
            0
        }

        fn open_waits(&self) -> u32 {
            self.0
        }

        async fn names(&self, parent: &str) -> Result<Vec<String>, Status> {
            Ok((0..100).map(|number| format!("{parent}/agents/a{number}")).collect())
        }

        async fn agents(&self, names: &[String], visit: &mut Visit<'_>) -> Result<(), Status> {
            self.1.fetch_add(1, Relaxed);
            names.iter().try_for_each(|name| visit(name, Some(&Agent::default()), None))
        }

        async fn change(&self, _: GetChangeRequest) -> Result<Option<Change>, Status> {
            unreachable!("the wait is for agents")
        }

        async fn purge(&self, _: &str) -> Result<PurgeFleetResponse, Status> {
            unreachable!("the wait is for agents")
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_waits_of_a_caller_share_their_visits_and_none_starves() {
        let looks_in_ten_seconds = async |waits: u32| {
            let agents = WaitForAgentsRequest { parent: "fleets/f".into(), ..Default::default() };
            let source = Stuck(waits, AtomicU32::new(0));
            let mut waiting = Waiting::begin(source, Wait::Agents(agents)).await.unwrap();
            while waiting.began.elapsed() < Duration::from_secs(10) {
                assert_eq!(waiting.next().await.unwrap().verdict(), Verdict::Waiting);
            }
            waiting.source.1.into_inner()
        };
        assert!(looks_in_ten_seconds(1).await > 60);
        assert!(looks_in_ten_seconds(20).await * 20 * 100 <= 50_000);
        assert!(looks_in_ten_seconds(256).await >= 5);
    }
}
