//! Puts `fleet-runner` in front of the program of a runtime that has the table `turn`.
//!
//! The runner is the agent's main process. It answers the probe and the conversation, so that the
//! rest of the host treats such an agent like a gateway.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use fleet_runner::{TOO_MANY, Turn};
use serde_json::{Value, json};

use crate::{
    conversation::Conversation,
    definition::{Definition, Probe},
    template::Variables,
};

/// Variable with the path of the runner.
pub(super) const VARIABLE: &str = "runner";
const URL: &str = "ws://127.0.0.1:{port}/";

/// Returns the path of the runner on a node whose configuration names none.
pub(super) fn usual_path() -> String {
    let own = std::env::current_exe().unwrap_or_default();
    own.with_file_name("fleet-runner").display().to_string()
}

fn login() -> Value {
    json!([
        {"send": {"type": "login", "token": "{token}"}},
        {"expect": {"type": "welcome"}},
        {"failed": {"when": {"type": "failed"}, "value": "/error/message"}},
    ])
}

/// Returns the readiness probe of a runner.
pub(super) fn probe() -> Probe {
    let probe = json!({
        "kind": "websocket", "url": URL, "steps": login(), "interval_ms": 10_000,
        "timeout_ms": 5_000,
    });
    serde_json::from_value(probe).expect("this is a probe")
}

fn conversation(turn: &Turn) -> Conversation {
    let failed = json!([{"when": {"type": "failed"}, "value": "/error/message"}]);
    let conversation = json!({
        "url": URL,
        "login": login(),
        "commands_begin_with": turn.commands_begin_with,
        "message": {
            "send": {
                "type": "turn", "request": "{request}", "session": "{session}", "to": "{to}",
                "text": "{text}", "log": "{log}", "seconds_max": "{seconds_max}",
            },
            "delta": {"when": {"type": "delta"}, "value": "/text"},
            "reply": {"when": {"type": "reply"}, "value": "/text"},
            "failed": failed,
            "passing": [TOO_MANY],
        },
        "cancel": {
            "send": {"type": "cancel", "request": "{request}"},
            "reply": {"when": {"type": "cancelled"}, "value": "/type"},
            "failed": failed,
        },
    });
    serde_json::from_value(conversation).expect("this is a conversation")
}

/// Adds the conversation with the runner to a definition that has the table `turn`.
pub(super) fn complete(definition: &mut Definition) -> Result<(), String> {
    let has_probe = definition.probe != probe();
    let Some(turn) = &definition.turn else {
        return if has_probe { Ok(()) } else { Err("probe is missing: add it, or turn".into()) };
    };
    if has_probe || definition.agent_probe || definition.conversation.is_some() {
        return Err("turn brings its own probe and conversation: remove these keys".into());
    }
    if turn.session.is_some() == turn.resume.is_empty() {
        return Err("turn.session and turn.resume need each other".into());
    }
    if turn.reply.is_none() && (turn.session.is_some() || !turn.failed.is_empty()) {
        return Err("turn.session and turn.failed need turn.reply".into());
    }
    definition.conversation = Some(conversation(turn));
    Ok(())
}

/// Checks that the users of agents can execute the runner.
pub(super) fn check(variables: &Variables) -> Result<(), String> {
    let path = variables.fill("{runner}")?;
    let Ok(real) = fs::canonicalize(&path) else {
        return Err(format!("{path} does not exist: install all programs of the release"));
    };
    let is_closed = |it: &&Path| fs::metadata(it).is_ok_and(|it| it.permissions().mode() & 1 == 0);
    real.ancestors().find(is_closed).map_or(Ok(()), |closed| {
        Err(format!(
            "agents cannot execute {path}, because {} is closed to other users: name a copy as \
             `{VARIABLE}` in [runtime_variables] of the configuration",
            closed.display()
        ))
    })
}

/// Returns the words that come before the program in the command of an agent.
pub(super) fn words(definition: &Definition, variables: &Variables) -> Result<Vec<String>, String> {
    let Some(turn) = &definition.turn else { return Ok(Vec::new()) };
    let turn = serde_json::to_string(turn).map_err(|error| format!("turn: {error}"))?;
    Ok(vec![variables.fill("{runner}")?, turn])
}
