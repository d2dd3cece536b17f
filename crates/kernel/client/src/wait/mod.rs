//! Waits for agents, changes and purges, and gives the verdict.
//!
//! The leader runs a [`Waiting`] on its own state, and callers [`follow`] it. If the leader has no
//! room for another wait, the caller runs the same code on the answers of that leader.
//!
//! - `goal.rs` and `trial.rs` judge one agent, and `agents.rs` all agents of a wait.
//! - `bot.rs` has the further proof that a bot owes.
//! - `waiting.rs` repeats the looks until there is a verdict.
//! - `caller.rs` is the caller's side.

mod agents;
mod bot;
mod caller;
mod goal;
mod trial;
mod waiting;

use std::time::Duration;

pub use fleet_proto::v1::{
    wait_for_agents_request::Goal, watch_wait_request::Wait, watch_wait_response::Verdict,
};
use fleet_proto::{
    error::{invalid_field, status},
    v1::WatchWaitResponse,
};
use tonic::{Code, Status};

pub use self::{
    bot::{proves_access, proves_bots},
    caller::{Purge, follow, follow_purge},
    goal::{Standing, has_exited, is_moving, state_in_words, state_name},
    waiting::{Source, Visit, Waiting},
};
use crate::lookup::display_agent;

/// Longest wait.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Time for which an agent without a probe must keep its process, unless the caller states one.
pub const FIRST_TRIAL: Duration = Duration::from_secs(2);
/// Most agents that a message names.
const NAMED_MAX: usize = 10;

/// Returns a time for a request, at most [`TIMEOUT_MAX`].
pub fn duration(seconds: u64) -> Option<prost_types::Duration> {
    Duration::from_secs(seconds).min(TIMEOUT_MAX).try_into().ok()
}

fn parse_time(
    field: &str,
    stated: Option<prost_types::Duration>,
) -> Result<Option<Duration>, Status> {
    let Some(stated) = stated else { return Ok(None) };
    let time = Duration::try_from(stated).ok().filter(|time| *time <= TIMEOUT_MAX);
    time.map(Some).ok_or_else(|| {
        let why = format!("state a time from 0 to {} seconds", TIMEOUT_MAX.as_secs());
        invalid_field("WAIT_INVALID", field, &format!("{}s", stated.seconds), why)
    })
}

/// Shortens the timeout of a wait by the time that has `passed`, and returns the rest.
pub fn shorten(wait: &mut Wait, passed: Duration) -> Result<Duration, Status> {
    let (timeout, default_seconds) = match wait {
        Wait::Agents(request) => (&mut request.timeout, 300),
        Wait::Change(request) => (&mut request.timeout, 3_600),
        Wait::Purge(request) => (&mut request.timeout, 300),
    };
    let whole = parse_time("timeout", *timeout)?;
    let rest = whole.unwrap_or(Duration::from_secs(default_seconds)).saturating_sub(passed);
    *timeout = rest.try_into().ok();
    Ok(rest)
}

/// Names the awaited agents and one obstacle, like `f/a, f/b (f/a: starting)`.
pub fn waiting_agents(progress: &WatchWaitResponse) -> String {
    let names = progress.waiting_names.iter().take(NAMED_MAX).map(|name| display_agent(name));
    let names = names.collect::<Vec<_>>().join(", ");
    let more = match (progress.waiting_count as usize).saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    if progress.on_trial {
        return format!("{names}{more} (they must stay ready for their trial)");
    }
    format!("{names}{more} ({}: {})", display_agent(&progress.agent), progress.message)
}

/// Turns every verdict but success into the error of the unary calls.
pub fn into_result(last: WatchWaitResponse) -> Result<WatchWaitResponse, Status> {
    let WatchWaitResponse { agent, message, .. } = &last;
    let named = [("agent", agent.as_str())];
    match last.verdict() {
        Verdict::Done => Ok(last),
        Verdict::Failed if agent.is_empty() => {
            let change = last.change.clone().unwrap_or_default();
            let number = change.number.to_string();
            let details = [
                ("fleet", change.fleet.as_str()),
                ("change", &number),
                ("change_state", change.state().as_str_name()),
            ];
            Err(status(Code::FailedPrecondition, "CHANGE_FAILED", message, &details))
        }
        Verdict::Failed => {
            let agent = display_agent(agent);
            let place = match last.node_display_name.as_str() {
                "" => String::new(),
                node => format!(" on {node}"),
            };
            let text =
                format!("agent {agent}{place}: {message}; see `fleet-cluster agent logs {agent}`");
            Err(status(Code::FailedPrecondition, "AGENT_FAILED", text, &named))
        }
        Verdict::TimedOut | Verdict::Waiting | Verdict::Unspecified => {
            let obstacle = if agent.is_empty() { message.clone() } else { waiting_agents(&last) };
            let text = format!("not done in time: {obstacle}; the cluster goes on, so call again");
            let metadata = if agent.is_empty() { &[][..] } else { &named };
            Err(status(Code::DeadlineExceeded, "WAIT_TIMED_OUT", text, metadata))
        }
    }
}
