//! Describes changes in words.

pub use fleet_manifest::words::change::{field, name, progress, stopped, what};
use fleet_proto::v1::{Change, change::State};

use crate::{
    exit::describe,
    output::{age, columns, duration, last, sheet, short},
};

/// Explains that an agent does not work although it runs without a change.
pub fn still_failing(change: &Change, error: &anyhow::Error) -> String {
    let has_files = change.fields.iter().any(|field| field.ends_with(".files"));
    let files = if has_files { ", and so does a stated file that it has changed" } else { "" };
    format!(
        "An agent does not work with its previous definition either: {}\nEverything that the agent \
         wrote meanwhile stays in its HOME{files}. `fleet-cluster agent home list` shows earlier \
         states of a HOME",
        describe(error)
    )
}

/// Returns a line for each known fact about a change.
pub fn facts(change: &Change) -> String {
    let at_once = match change.at_once {
        0 => "a tenth of the fleet".into(),
        count => count.to_string(),
    };
    let unless_zero = |value: u64, text: String| if value == 0 { String::new() } else { text };
    let trial = u64::from(change.trial_seconds);
    let has_stopped = change.state() == State::Stopped;
    let facts = sheet(&[
        ("fleet", last(&change.fleet).to_owned()),
        ("change", unless_zero(change.number, format!("{}: {}", change.number, what(change)))),
        ("state", short(change.state().as_str_name())),
        ("note", if has_stopped { String::new() } else { change.message.clone() }),
        ("progress", progress(change)),
        ("waits", change.waits_for.clone()),
        ("at once", at_once),
        ("trial", unless_zero(trial, duration(trial))),
        ("age", age(change.begin_time.as_ref())),
    ]);
    if has_stopped { format!("{facts}\n\n{}", stopped(change)) } else { facts }
}

/// Returns a table with a row for each change.
pub fn history(changes: &[Change]) -> String {
    let row = |change: &Change| {
        let note = match change.state() {
            State::Running => progress(change),
            _ => change.message.clone(),
        };
        let state = short(change.state().as_str_name());
        vec![change.number.to_string(), age(change.begin_time.as_ref()), state, what(change), note]
    };
    columns(&["CHANGE", "AGE", "STATE", "WHAT", "NOTE"], changes.iter().map(row))
}
