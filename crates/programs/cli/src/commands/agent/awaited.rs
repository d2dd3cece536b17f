//! Lets the cluster wait until many agents work.

use std::time::Duration;

use anyhow::Result;
use fleet_client::{
    Client,
    wait::{Verdict, Wait, duration, follow, waiting_agents},
};
use fleet_proto::v1::{Agent, WaitForAgentsRequest, WatchWaitResponse};
use tokio::time::Instant;

use super::ready::{failure, first_trial};
use crate::exit::{Refused, TimedOut};

/// Pause between two messages about the progress.
const PAUSE: Duration = Duration::from_secs(5);

/// Waits for the agents of a fleet that a change may have tried and put back: they lack the change,
/// and were started more than once.
pub async fn wait_put_back(
    client: &Client,
    all: &[Agent],
    change: u64,
    seconds: u64,
) -> Result<()> {
    let lacks = |agent: &Agent| agent.pending_fields.iter().any(|it| it.change_number == change);
    let agents = all.iter().filter(|agent| agent.starts > 1 && lacks(agent));
    let names = agents.map(|agent| agent.name.clone()).collect();
    // A trial of no time would let an exit pass.
    let trial = first_trial()?.map(|time| prost_types::Duration { nanos: 1, ..time });
    wait_all(client, WaitForAgentsRequest { names, trial, ..Default::default() }, seconds).await
}

/// Waits until those agents of a request work that should run.
pub async fn wait_all(client: &Client, agents: WaitForAgentsRequest, seconds: u64) -> Result<()> {
    if agents.names.is_empty() && agents.parent.is_empty() {
        return Ok(());
    }
    let request = WaitForAgentsRequest {
        timeout: duration(seconds),
        trial_without_probe: first_trial()?,
        skip_stopped: true,
        end_when_stalled: true,
        // A token that was wrong before must not fail a drain or an undo.
        ignore_logins: true,
        ..agents
    };
    let began = Instant::now();
    let mut told = began;
    let text = |now: &WatchWaitResponse| {
        format!("not ready after {} s: {}", began.elapsed().as_secs(), waiting_agents(now))
    };
    let note = |now: &WatchWaitResponse| {
        if told.elapsed() >= PAUSE {
            eprintln!("{}", text(now));
            told = Instant::now();
        }
    };
    let last = follow(client, Wait::Agents(request), note).await?;
    match last.verdict() {
        Verdict::Done => Ok(()),
        Verdict::Failed => Err(Refused { text: failure(client, &last).await, exit: 1 }.into()),
        _ => Err(TimedOut(format!("{}; the cluster goes on trying", text(&last))).into()),
    }
}
