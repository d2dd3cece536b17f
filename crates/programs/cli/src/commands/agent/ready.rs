//! Lets the cluster wait for one agent, and reports meanwhile if the agent ends by itself.

use anyhow::{Context as _, Result, bail};
pub use fleet_client::wait::{is_moving, state_name as state};
use fleet_client::{
    Client,
    wait::{self, FIRST_TRIAL, Goal, Verdict, duration},
};
use fleet_proto::v1::{Agent, WaitForAgentsRequest, WatchWaitResponse};
use tokio::sync::mpsc;

use super::logs::last_lines;
use crate::{
    args::{Wait, seconds},
    client::Progress,
    lookup::{display_agent, get_agent},
};

/// Number of log lines to show for an agent that has ended.
const LINES: u32 = 10;
/// Most exits that wait while the command reads the log.
const EXITS_MAX: usize = 16;
/// Environment variable that replaces [`FIRST_TRIAL`], for scripts that start many agents.
const FIRST_TRIAL_VARIABLE: &str = "FLEET_CLUSTER_FIRST_TRIAL";

/// Returns the time for which an agent without a probe must keep its process.
pub fn first_trial() -> Result<Option<prost_types::Duration>> {
    Ok(duration(match std::env::var(FIRST_TRIAL_VARIABLE) {
        Ok(text) => {
            seconds(&text).with_context(|| format!("{FIRST_TRIAL_VARIABLE} is {text:?}"))?
        }
        Err(_) => FIRST_TRIAL.as_secs(),
    }))
}

/// Returns the last log lines of an agent, indented below an introduction.
async fn quoted_log(client: &Client, name: &str) -> String {
    let lines = last_lines(client, name, LINES).await;
    let lines: String = lines.lines().map(|line| format!("\n  {line}")).collect();
    if lines.is_empty() { lines } else { format!("; the last it wrote:{lines}") }
}

/// Describes the agent that has failed a wait, with the last lines of its log.
pub async fn failure(client: &Client, last: &WatchWaitResponse) -> String {
    let lines = quoted_log(client, &last.agent).await;
    format!("agent {}: {}{lines}", display_agent(&last.agent), last.message)
}

/// Returns the request that waits for the agent with this resource name.
pub fn request(name: &str, goal: Goal, wait: Wait) -> Result<WaitForAgentsRequest> {
    Ok(WaitForAgentsRequest {
        names: vec![name.into()],
        goal: goal.into(),
        timeout: duration(wait.timeout),
        trial_without_probe: first_trial()?,
        // A token that was wrong before must not fail a move, a restart or a restore.
        ignore_logins: true,
        ..WaitForAgentsRequest::default()
    })
}

/// Follows the wait for one agent. `missing` follows its name in messages, like "is not ready".
pub async fn follow(client: &Client, request: WaitForAgentsRequest, missing: &str) -> Result<()> {
    let name = request.names.concat();
    let agent = display_agent(&name);
    let seconds = request.timeout.unwrap_or_default().seconds.unsigned_abs();
    let reports_exits = request.goal() == Goal::Ready;
    let progress = &mut Progress::new(format!("agent {agent} {missing}"));
    let (sender, mut exits) = mpsc::channel(EXITS_MAX);
    let waiting = async {
        let sender = sender;
        let note = |now: &WatchWaitResponse| {
            progress.note(&now.message);
            if reports_exits && !now.exit.is_empty() {
                let _ = sender.try_send(format!("{}: {}", now.node_display_name, now.exit));
            }
        };
        wait::follow(client, wait::Wait::Agents(request), note).await
    };
    let mut has_quoted = false;
    let reporting = async {
        while let Some(exit) = exits.recv().await {
            let lines = if has_quoted { String::new() } else { quoted_log(client, &name).await };
            has_quoted |= !lines.is_empty();
            eprintln!("agent {agent} on {exit}, trying again{lines}");
        }
    };
    let last = Box::pin(futures::future::join(waiting, reporting)).await.0?;
    match last.verdict() {
        Verdict::Done => Ok(()),
        Verdict::Failed if has_quoted => bail!("agent {agent}: {}", last.message),
        Verdict::Failed => bail!(failure(client, &last).await),
        _ => Err(progress.timed_out(seconds, &last.message)),
    }
}

/// Like [`follow`], and returns the agent.
pub async fn reach(client: &Client, request: WaitForAgentsRequest, missing: &str) -> Result<Agent> {
    let name = request.names.concat();
    Box::pin(follow(client, request, missing)).await?;
    Ok(get_agent(client, &name).await?.agent.unwrap_or_default())
}

/// Waits until an agent has given the usual proof that it works.
pub async fn wait_ready(client: &Client, name: &str, wait: Wait) -> Result<Agent> {
    reach(client, request(name, Goal::Ready, wait)?, "is not ready").await
}
