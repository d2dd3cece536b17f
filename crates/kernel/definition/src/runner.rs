//! Puts `fleet-runner` in front of the program of a runtime that has the table `turn`.
//!
//! The runner is the agent's main process. It answers the probe and the conversation, so that the
//! rest of the host treats such an agent like a gateway.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use fleet_runner::{Part, ReplyDetails, TOO_MANY, Turn, UsageSource};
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
                "text": "{text}", "log": "{log}", "seconds_max": "{seconds_max}", "stream": true,
                "arguments": "{images}",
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
    let mut conversation: Conversation =
        serde_json::from_value(conversation).expect("this is a conversation");
    conversation.message.iter_mut().for_each(|message| message.is_turn = true);
    conversation
}

/// Returns the details in an answer of a runner. Only the last answer of a turn has details.
pub(super) fn details(answer: &Value) -> Result<ReplyDetails, String> {
    let Some(details) = answer.get("details") else { return Ok(ReplyDetails::default()) };
    serde_json::from_value(details.clone())
        .map_err(|error| format!("its runner sent unreadable details: {error}"))
}

/// Refuses a path into a message that lacks its first slash, and would thus find a wrong value.
pub(super) fn check_paths<'p>(
    key: &str,
    mut paths: impl Iterator<Item = &'p String>,
) -> Result<(), String> {
    let wrong: Option<&String> = paths.find(|path| !path.starts_with('/'));
    wrong.map_or(Ok(()), |path| Err(format!("{key}: begin the path {path:?} with a slash")))
}

/// Checks the keys that follow a turn and clean up after it.
fn check_further_keys(turn: &Turn) -> Result<(), String> {
    let parts: [(&str, Option<&Part>); 3] = [
        ("turn.delta", turn.delta.as_ref()),
        ("turn.cut.text", turn.cut.as_ref().map(|it| &it.text)),
        ("turn.background.names", turn.background.as_ref().map(|it| &it.names)),
    ];
    let has_lists: bool = !turn.progress.is_empty() || !turn.usage.is_empty();
    if turn.reply.is_none() && (has_lists || parts.iter().any(|(_, part)| part.is_some())) {
        return Err("turn.delta, progress, usage, cut and background need turn.reply".into());
    }
    for (key, part) in parts {
        check_paths(key, part.into_iter().map(|part| &part.value))?;
    }
    check_paths("turn.progress", turn.progress.iter().flat_map(|line| &line.values))?;
    check_paths("turn.usage", turn.usage.iter().flat_map(UsageSource::paths))?;
    let is_valid = |path: &str| -> bool {
        (path.contains("{id}") || path.contains("{short_id}"))
            && path.split('/').all(|it| !["", ".."].contains(&it) && it.matches('*').count() < 2)
    };
    turn.session_files.iter().find(|path| !is_valid(path)).map_or(Ok(()), |path| {
        Err(format!(
            "turn.session_files {path:?}: write a path below HOME with {{id}} or {{short_id}}, and \
             with at most one * in each name"
        ))
    })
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
    check_further_keys(turn)?;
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
    let turn: String = serde_json::to_string(turn).map_err(|error| format!("turn: {error}"))?;
    Ok(vec![variables.fill("{runner}")?, turn])
}
