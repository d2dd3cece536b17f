//! Describes tasks for people.

use fleet_proto::{
    resource::shortened,
    v1::{
        Task, TaskCounts, TokenCounts, ToolCall,
        task::{Reason, State, Told},
    },
};
use prost_types::Timestamp;

use crate::{
    commands::usage,
    output::{self, age, columns, number_of, passed, short, since},
};

/// Most characters of a call's arguments in a list.
const LISTED_CHARS_MAX: usize = 60;

/// Returns whether a call of a tool may have been done. Whoever read "failed" would repeat it.
fn is_in_doubt(task: &Task) -> bool {
    !task.tool.is_empty() && matches!(task.reason(), Reason::OutcomeUnknown | Reason::Recovered)
}

/// Returns the state of a task as one word.
pub fn state(task: &Task) -> String {
    if is_in_doubt(task) { "unknown".into() } else { short(task.state().as_str_name()) }
}

/// Returns the agent of a task, or its group while any member may still get the task.
fn recipient(task: &Task) -> String {
    let agent: String = shortened(&task.agent);
    let is_unassigned: bool = task.state() == State::Waiting && task.session.is_empty();
    match agent.split_once('/') {
        Some((fleet, _)) if is_unassigned && !task.group.is_empty() => {
            format!("{fleet}/{}", task.group)
        }
        _ => agent,
    }
}

/// Returns what a task does or how it has ended, as the rest of a sentence about the task.
pub(super) fn progress(task: &Task) -> String {
    let agent = recipient(task);
    let doing = match task.state() {
        State::Running => {
            format!("runs at {agent} on {}, attempt {}", task.node_display_name, task.attempts)
        }
        State::Succeeded => format!("of {agent} has succeeded"),
        State::Failed if is_in_doubt(task) => format!("of {agent} has an unknown outcome"),
        State::Failed => format!("of {agent} has failed"),
        State::Cancelled => format!("of {agent} was cancelled"),
        _ if task.state_message.is_empty() => format!("of {agent} waits"),
        State::Waiting | State::Unspecified => format!("of {agent}"),
    };
    match task.state_message.trim_start_matches("runs; ") {
        "" => doing,
        message => format!("{doing}: {message}"),
    }
}

/// Returns the sum of the numbers of tasks in words, like `2 running, 5 succeeded`.
pub fn counts<'a>(all: impl Iterator<Item = &'a TaskCounts> + Clone) -> String {
    let sum = |of: fn(&TaskCounts) -> u32| all.clone().map(of).sum::<u32>();
    let sums = [
        (sum(|it| it.waiting), "waiting"),
        (sum(|it| it.running), "running"),
        (sum(|it| it.succeeded), "succeeded"),
        (sum(|it| it.failed), "failed"),
        (sum(|it| it.cancelled), "cancelled"),
    ];
    let known = sums.iter().filter(|(count, _)| *count > 0);
    known.map(|(count, state)| format!("{count} {state}")).collect::<Vec<_>>().join(", ")
}

/// Returns the numbers of these tasks by state, in words.
pub(super) fn summary(tasks: &[Task]) -> String {
    let mut all = TaskCounts::default();
    for task in tasks {
        *match task.state() {
            State::Waiting | State::Unspecified => &mut all.waiting,
            State::Running => &mut all.running,
            State::Succeeded => &mut all.succeeded,
            State::Failed => &mut all.failed,
            State::Cancelled => &mut all.cancelled,
        } += 1;
    }
    counts([all].iter())
}

/// Returns the line above the result or the log of a task of a batch.
pub(super) fn heading(task: &Task) -> String {
    format!("==> {} ({}) <==", shortened(&task.agent), shortened(&task.name))
}

/// Returns a text for the lines below a name. The indent keeps an agent from faking other facts.
pub fn indented(text: &str) -> String {
    text.trim_end().lines().map(|line| format!("\n  {line}")).collect()
}

/// Writes each character that a reader could miss as JSON would, such as `\u200b`.
///
/// The filter of all output catches only the characters that steer a terminal. But a person who
/// approves a text must also see those that show nothing.
fn revealed(text: &str) -> String {
    // Unicode counts these as letters and signs, although they are blank.
    const BLANKS: [char; 5] = ['\u{115f}', '\u{1160}', '\u{2800}', '\u{3164}', '\u{ffa0}'];
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_ascii() || letter.escape_debug().len() == 1 && !BLANKS.contains(&letter) {
            shown.push(letter);
        } else {
            shown.extend(letter.encode_utf16(&mut [0; 2]).iter().map(|it| format!("\\u{it:04x}")));
        }
    }
    shown
}

/// Says who has approved a task, or how to decide on it; empty if neither applies.
fn approval(task: &Task) -> String {
    if task.reason() == Reason::NeedsApproval {
        let name: String = shortened(&task.name);
        format!("use `fleet-cluster task approve {name}`, or `task decline`")
    } else if task.approver.is_empty() {
        String::new()
    } else {
        format!("by {}, {}", task.approver, moment(task.approve_time.as_ref()))
    }
}

/// Returns what a reader must know before relying on the result of a task.
pub(super) fn notes(task: &Task) -> Vec<String> {
    let is_call: bool = !task.tool.is_empty();
    let equal: String = format!(
        "equals the approved request {}, which was or may have been done",
        shortened(&task.equal_task)
    );
    let notes = [
        (!task.equal_task.is_empty(), equal.as_str()),
        (task.texts_hidden && !is_call, "the texts are hidden; they need the role deployer"),
        (task.texts_hidden && is_call, "the call is hidden; it needs a grant with `--may approve`"),
        (
            task.state() == State::Succeeded && !task.copied && !is_call,
            "no other node had a copy of the agent's files when the task succeeded",
        ),
    ];
    notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.into()).collect()
}

/// Returns what `task.result` lacks; empty if the text is the whole result.
fn lack(task: &Task) -> String {
    match task.state() {
        _ if task.result_gone => "the cluster no longer has the result".into(),
        State::Succeeded if task.result_inexact => format!(
            "the result is not exact here; `fleet-cluster task wait {} --print bytes` prints it",
            shortened(&task.name)
        ),
        State::Succeeded if task.result_cut => format!(
            "the result is not whole here; `fleet-cluster task wait {}` prints all of it",
            shortened(&task.name)
        ),
        _ if task.result_cut => "the error is shortened".into(),
        _ => String::new(),
    }
}

/// Returns the number of the files of a result, and the command that saves them.
pub(super) fn result_files(task: &Task) -> String {
    let files: String = number_of(task.result_file_count as usize, "file");
    format!("{files}; use `fleet-cluster task wait {} --save FOLDER`", shortened(&task.name))
}

/// Returns the tokens of a task by their kind, like `120 input, 30 output`.
fn tokens_by_kind(usage: TokenCounts) -> String {
    let kinds: [(u64, &str); 4] = [
        (usage.input_tokens, "input"),
        (usage.cached_input_tokens, "cached"),
        (usage.output_tokens, "output"),
        (usage.estimated_tokens, "estimated"),
    ];
    let used = kinds.iter().filter(|(count, _)| *count > 0);
    used.map(|(count, kind)| format!("{count} {kind}")).collect::<Vec<String>>().join(", ")
}

/// Returns a time with its distance from now, like `2026-12-24T18:00:00Z (in 5m)`.
pub fn moment(at: Option<&Timestamp>) -> String {
    at.map(|at| format!("{} ({})", Timestamp { nanos: 0, ..*at }, distance(at))).unwrap_or_default()
}

/// Returns the distance of a time from now, like `in 5m` or `2h ago`.
pub fn distance(at: &Timestamp) -> String {
    let now = fleet_runtime::clock::now().0 / 1_000;
    match u64::try_from(at.seconds).unwrap_or(0).saturating_sub(now) {
        0 => format!("{} ago", passed(since(at))),
        ahead => format!("in {}", passed(ahead)),
    }
}

/// Returns the duration of the latest attempt of a task that runs or has ended.
fn took(task: &Task) -> String {
    match (&task.start_time, &task.end_time) {
        (Some(start), Some(end)) => passed(u64::try_from(end.seconds - start.seconds).unwrap_or(0)),
        (Some(start), None) if task.state() == State::Running => age(Some(start)),
        _ => "-".into(),
    }
}

/// Returns the title of a task, or the tool with the arguments and the guest of its call.
fn subject(task: &Task) -> String {
    let Some(ToolCall { arguments, guest, .. }) = &task.tool_call else {
        return if task.title.is_empty() { "-".into() } else { task.title.clone() };
    };
    let rest: &str = if arguments.chars().count() > LISTED_CHARS_MAX { "…" } else { "" };
    let asker: String = if guest.is_empty() { String::new() } else { format!(" for {guest}") };
    revealed(&format!("{} {arguments:.LISTED_CHARS_MAX$}{rest}{asker}", task.tool))
}

/// Returns what a list says about the state of a task.
fn remarks(task: &Task) -> String {
    let is_untold: bool = !task.tool.is_empty() && task.told() == Told::Failed;
    let all: [&str; 3] = [
        &task.state_message,
        if task.equal_task.is_empty() { "" } else { "equals an approved request" },
        if is_untold { "tell the guest yourself" } else { "" },
    ];
    Vec::from_iter(all.into_iter().filter(|it| !it.is_empty())).join("; ")
}

/// Returns a row for each task.
pub(super) fn table(tasks: &[Task], wide: bool) -> String {
    let mut header = vec!["TASK", "AGENT", "STATE", "ATTEMPTS", "AGE", "TOOK"];
    if wide {
        header.extend(["NODE", "SUBMITTER", "BATCH", "PARENT", "PRIORITY", "TOKENS", "COST"]);
    }
    header.extend(["TITLE", "MESSAGE"]);
    let row = |task: &Task| {
        let mut row = vec![
            shortened(&task.name),
            recipient(task),
            state(task),
            task.attempts.to_string(),
            age(task.create_time.as_ref()),
            took(task),
        ];
        if wide {
            let more = [
                task.node_display_name.clone(),
                task.submitter.clone(),
                shortened(&task.batch),
                shortened(&task.parent_task),
                task.priority.to_string(),
                task.usage.map(|it| usage::tokens(&it).to_string()).unwrap_or_default(),
                task.usage.map(usage::cost).unwrap_or_default(),
            ];
            row.extend(more.map(|cell| if cell.is_empty() { "-".into() } else { cell }));
        }
        row.extend([subject(task), remarks(task)]);
        row
    };
    columns(&header, tasks.iter().map(row))
}

/// Returns a line for each known fact about a task, and its texts.
pub(super) fn sheet(task: &Task) -> String {
    let after: Vec<String> = task.after.iter().map(|name| shortened(name)).collect();
    let has_succeeded = task.state() == State::Succeeded;
    let deadline = task.deadline_time.as_ref().filter(|_| task.end_time.is_none());
    let only_if = |applies: bool, fact: String| if applies { fact } else { String::new() };
    let inputs: usize = task.input_file_count as usize;
    let attempts: String = format!("{}, and at most {} may fail", task.attempts, task.attempts_max);
    let call: ToolCall = task.tool_call.clone().unwrap_or_default();
    let mut lines = vec![
        ("task", shortened(&task.name)),
        ("title", only_if(task.title != task.tool, task.title.clone())),
        ("tell", super::tell::words(task.tell.as_ref())),
        ("told", super::tell::progress(task)),
        ("agent", recipient(task)),
        ("state", state(task)),
        ("message", task.state_message.clone()),
        ("approval", approval(task)),
        ("tool", task.tool.clone()),
        ("guest", revealed(&call.guest)),
        ("attempts", only_if(task.tool.is_empty(), attempts)),
        ("priority", only_if(task.priority != 0, task.priority.to_string())),
        ("tokens", task.usage.map(tokens_by_kind).unwrap_or_default()),
        ("cost", task.usage.map(usage::cost).unwrap_or_default()),
        ("node", task.node_display_name.clone()),
        ("submitter", task.submitter.clone()),
        ("session", task.session.clone()),
        ("batch", shortened(&task.batch)),
        ("parent", shortened(&task.parent_task)),
        ("after", output::some_of(&after)),
        ("submitted", moment(task.create_time.as_ref())),
        ("started", moment(task.start_time.as_ref())),
        ("ended", moment(task.end_time.as_ref())),
        ("deadline", moment(deadline)),
        ("kept until", moment(task.result_expire_time.as_ref())),
        ("input", only_if(inputs > 0, number_of(inputs, "file"))),
        ("output", only_if(task.result_file_count > 0, result_files(task))),
        ("files", only_if(task.copied, "copied to another node".into())),
        ("note", lack(task)),
    ];
    lines.extend(notes(task).into_iter().map(|note| ("note", note)));
    let is_held: bool = task.reason() == Reason::NeedsApproval;
    let prompt: String = if is_held { revealed(&task.text) } else { task.text.clone() };
    lines.push(("prompt", indented(&prompt)));
    lines.push(("arguments", indented(&revealed(&call.arguments))));
    lines.push((if has_succeeded { "result" } else { "error" }, indented(&task.result)));
    output::sheet(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn succeeded() -> Task {
        Task {
            name: "fleets/f/tasks/0000000000000400".into(),
            state: State::Succeeded.into(),
            result: "done\nstate        failed".into(),
            copied: true,
            ..Task::default()
        }
    }

    #[test]
    fn a_result_cannot_pass_for_a_fact() {
        let shown = sheet(&succeeded());
        assert!(shown.ends_with("\nresult\n  done\n  state        failed"), "{shown}");
    }

    #[test]
    fn the_arguments_of_a_call_hide_no_character_and_keep_their_meaning() {
        let arguments: String = "{\"to\":\"Zoë 李\u{200b}\u{202e}\u{a0}\u{3164}\u{e0041}\"}".into();
        let call = ToolCall { arguments: arguments.clone(), ..ToolCall::default() };
        let shown: String = sheet(&Task { tool_call: Some(call), ..Task::default() });
        let expected: &str = r#"{"to":"Zoë 李\u200b\u202e\u00a0\u3164\udb40\udc41"}"#;
        assert!(shown.ends_with(expected), "{shown}");
        let parsed = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
        assert_eq!(parsed(expected), parsed(&arguments));
    }

    #[test]
    fn a_list_names_the_call_and_never_calls_a_doubt_a_failure() {
        let (arguments, guest) = (r#"{"euros":5}"#.into(), "web:ab".into());
        let task = Task {
            state: State::Failed.into(),
            reason: Reason::OutcomeUnknown.into(),
            told: Told::Failed.into(),
            tool: "refund".into(),
            tool_call: Some(ToolCall { arguments, guest, ..ToolCall::default() }),
            ..Task::default()
        };
        let shown: String = table(std::slice::from_ref(&task), false);
        for part in [" unknown ", r#"refund {"euros":5} for web:ab"#, "tell the guest yourself"] {
            assert!(shown.contains(part), "{shown}");
        }
        assert!(!format!("{shown}{}{}", sheet(&task), progress(&task)).contains("failed"));
    }

    #[test]
    fn each_doubt_about_a_result_is_named() {
        assert!(notes(&succeeded()).is_empty());
        for (task, expected) in [
            (Task { result_cut: true, ..succeeded() }, "task wait f/0000000000000400"),
            (Task { texts_hidden: true, ..succeeded() }, "role deployer"),
            (Task { result_gone: true, ..succeeded() }, "no longer has"),
            (Task { copied: false, ..succeeded() }, "no other node"),
        ] {
            assert!(sheet(&task).contains(expected), "{expected}");
        }
    }

    #[test]
    fn states_without_tasks_are_left_out() {
        let waiting = Task { state: State::Waiting.into(), ..Task::default() };
        assert_eq!(summary(&[succeeded(), waiting, succeeded()]), "1 waiting, 2 succeeded");
    }
}
