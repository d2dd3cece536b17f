//! Waits until an agent is ready, and reports meanwhile if the agent ends by itself.

use std::cell::{Cell, RefCell};

use anyhow::{Result, bail};
use fleet_client::Client;
use fleet_proto::v1::{self, agent::State};

use super::{
    logs::last_lines,
    trial::{Observed, Proof, Verdict},
};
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

/// Returns an agent's state in one word. An agent that stops for a move is `moving`.
pub fn state(agent: &v1::Agent) -> String {
    if is_moving(agent) { "moving".into() } else { short(agent.state().as_str_name()) }
}

/// Returns whether an agent is leaving its node for another one.
pub fn is_moving(agent: &v1::Agent) -> bool {
    agent.placement.as_ref().is_some_and(|it| it.evicting) && !agent.deleting
}

/// Returns an agent's state and its reason, as the end of a message like "is not ready after 5 s:
/// …".
pub fn now(agent: &v1::Agent) -> String {
    let state = state(agent);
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
    format!("agent {}: {}{lines}", display_agent(&agent.name), why_failed(agent))
}

fn why_failed(agent: &v1::Agent) -> &str {
    match agent.state_message.as_str() {
        "" => "ended by itself, and was started again",
        why => why,
    }
}

/// Messages that were already printed about an agent, and its last observed state.
#[derive(Default)]
struct Said {
    /// Number of the start whose end was reported last.
    start: Cell<Option<u32>>,
    /// True once the last lines of the log were printed.
    lines: Cell<bool>,
    /// The agent's processes so far.
    observed: RefCell<Observed>,
}

/// Polls an agent once, and reports if the agent has ended again.
async fn look(
    client: &Client,
    name: &str,
    said: &Said,
    proof: Proof,
) -> Result<Result<v1::Agent, String>> {
    let agent = get_agent(client, name).await?.agent.unwrap_or_default();
    let shown = display_agent(name);
    let verdict = said.observed.borrow_mut().judge(&agent, proof);
    match verdict {
        Verdict::Works => return Ok(Ok(agent)),
        Verdict::Failed => {
            let lines = match said.lines.get() {
                true => String::new(),
                false => last_lines(client, name, LINES).await,
            };
            bail!("agent {shown}: {}{}", why_failed(&agent), quoted(&lines));
        }
        Verdict::Waits if agent.state() == State::Ready => {
            return Ok(Err("its process is ready, and must stay so".into()));
        }
        Verdict::Waits if has_ended(&agent) && said.start.get() != Some(agent.starts) => {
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
        Verdict::Waits => {}
    }
    Ok(Err(now(&agent)))
}

/// Waits until an agent has given the usual proof that it works.
pub async fn wait_ready(client: &Client, name: &str, wait: Wait) -> Result<v1::Agent> {
    wait_proved(client, name, wait, Proof::stated(None)?).await
}

/// Waits until an agent has given a proof that it works.
///
/// # Errors
/// Fails when the agent is parked, fails its trial, or is not ready in time.
pub async fn wait_proved(
    client: &Client,
    name: &str,
    wait: Wait,
    proof: Proof,
) -> Result<v1::Agent> {
    let said = Said::default();
    let goal = format!("agent {} is not ready", display_agent(name));
    wait_for(wait.timeout, &goal, || look(client, name, &said, proof)).await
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
    fn an_agent_that_stops_for_a_move_is_moving() {
        let placement = Some(v1::Placement { evicting: true, ..v1::Placement::default() });
        let moving = v1::Agent { placement, ..agent(State::Stopping, "moves to n2") };
        assert_eq!(now(&moving), "moving: moves to n2");
        assert_eq!(state(&v1::Agent { deleting: true, ..moving }), "stopping");
    }

    #[test]
    fn quoted_lines_stand_below() {
        assert_eq!(quoted(""), "");
        assert_eq!(quoted("a\nb\n"), "; the last it wrote:\n  a\n  b");
    }
}
