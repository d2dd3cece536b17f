//! Waits until an agent is ready, and reports meanwhile if the agent ends by itself.

use std::cell::Cell;

use anyhow::{Result, bail};
use fleet_client::Client;
use fleet_proto::v1::{self, agent::State};

use super::logs::last_lines;
use crate::{
    args::Wait,
    client::wait_for,
    lookup::{display_agent, get_agent},
    output::short,
};

/// Number of log lines to show for an agent that has ended.
const LINES: u32 = 10;

/// Returns the host's message about an agent. A message about an agent that is still starting
/// begins with "not ready yet", because it is no fault yet.
pub fn message(agent: &v1::Agent) -> String {
    let text = &agent.state_message;
    if agent.state() == State::Starting && !text.is_empty() && !has_ended(agent) {
        return format!("not ready yet: {text}");
    }
    text.clone()
}

/// Returns an agent's state and its reason, as the end of a message like "is not ready after 5 s:
/// …".
pub fn now(agent: &v1::Agent) -> String {
    let state = short(agent.state().as_str_name());
    match agent.state_message.as_str() {
        "" => state,
        why => format!("{state}: {why}"),
    }
}

/// Returns whether the message about an agent explains how its last run ended.
fn has_ended(agent: &v1::Agent) -> bool {
    agent.state() == State::BackingOff || agent.state_message.starts_with("ended by itself")
}

/// Returns the last log lines, indented below an introduction.
fn quoted(lines: &str) -> String {
    let lines: String = lines.lines().map(|line| format!("\n  {line}")).collect();
    if lines.is_empty() { lines } else { format!("; the last it wrote:{lines}") }
}

/// Describes an agent that has ended, with the last lines of its log.
pub async fn failure(client: &Client, agent: &v1::Agent) -> String {
    let lines = quoted(&last_lines(client, &agent.name, LINES).await);
    let why = match agent.state_message.as_str() {
        "" => "ended by itself, and was started again",
        why => why,
    };
    format!("agent {}: {why}{lines}", display_agent(&agent.name))
}

/// Messages that were already printed about an agent, and its last observed state.
#[derive(Default)]
struct Said {
    /// Number of the start whose end was reported last.
    start: Cell<Option<u32>>,
    /// True once the last lines of the log were printed.
    lines: Cell<bool>,
    /// Number of the start and the process id of the agent when it was last seen ready.
    ready: Cell<Option<(u32, u32)>>,
}

/// Polls an agent once, and reports if the agent has ended again.
async fn look(client: &Client, name: &str, said: &Said) -> Result<Result<v1::Agent, String>> {
    let agent = get_agent(client, name).await?.agent.unwrap_or_default();
    let shown = display_agent(name);
    match agent.state() {
        State::Ready => {
            // An agent without a probe is ready as soon as it runs, and may end a moment later.
            // Therefore the same process must be ready twice.
            let now = (agent.starts, agent.pid);
            if said.ready.replace(Some(now)) == Some(now) {
                return Ok(Ok(agent));
            }
            return Ok(Err("its process became ready, and a second check follows".into()));
        }
        State::CrashLooping => {
            let lines = match said.lines.get() {
                true => String::new(),
                false => last_lines(client, name, LINES).await,
            };
            bail!("agent {shown}: {}{}", agent.state_message, quoted(&lines));
        }
        _ if has_ended(&agent) && said.start.get() != Some(agent.starts) => {
            let lines = match said.lines.get() {
                true => String::new(),
                false => last_lines(client, name, LINES).await,
            };
            said.start.set(Some(agent.starts));
            said.lines.set(said.lines.get() || !lines.is_empty());
            let node = agent.placement.clone().unwrap_or_default().node_display_name;
            let why = &agent.state_message;
            eprintln!("agent {shown} on {node}: {why}, trying again{}", quoted(&lines));
        }
        _ => {}
    }
    Ok(Err(now(&agent)))
}

/// Waits until an agent is ready.
///
/// # Errors
/// Fails when the agent is parked, or is not ready in time.
pub async fn wait_ready(client: &Client, name: &str, wait: Wait) -> Result<v1::Agent> {
    let said = Said::default();
    let goal = format!("agent {} is not ready", display_agent(name));
    wait_for(wait.timeout, &goal, || look(client, name, &said)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(state: State, message: &str) -> v1::Agent {
        let state_message = message.into();
        v1::Agent { state: state.into(), state_message, ..v1::Agent::default() }
    }

    #[test]
    fn a_failed_probe_of_a_new_agent_is_no_fault_yet() {
        let refused = "nothing listens on port 10240";
        let starting = message(&agent(State::Starting, refused));
        assert_eq!(starting, format!("not ready yet: {refused}"));
        assert_eq!(now(&agent(State::Starting, refused)), format!("starting: {refused}"));
        assert_eq!(message(&agent(State::Unready, refused)), refused);
        assert_eq!(message(&agent(State::Starting, "")), "");
        let ended = "ended by itself with exit code 3";
        assert_eq!(message(&agent(State::Starting, ended)), ended);
    }

    #[test]
    fn quoted_lines_stand_below() {
        assert_eq!(quoted(""), "");
        assert_eq!(quoted("a\nb\n"), "; the last it wrote:\n  a\n  b");
    }
}
