//! Describes changes in words.

use fleet_proto::v1::{Change, change::State};

use super::follow::Followed;
use crate::{
    exit::describe,
    keys::key_of,
    lookup::display_agent,
    output::{age, columns, duration, last, number_of, sheet, short},
};

/// Returns `change 3 of fleet shop`.
pub fn name(change: &Change) -> String {
    match (change.number, last(&change.fleet)) {
        (0, fleet) => format!("the change of fleet {fleet}"),
        (number, fleet) => format!("change {number} of fleet {fleet}"),
    }
}

/// Returns a field of a change as the key of a manifest, or in words.
pub fn field(field: &str) -> String {
    if let Some(secret) = field.strip_prefix("fleet.secret_values") {
        return match secret.strip_prefix('.') {
            Some(secret) => format!("value of secret {secret}"),
            None => "values of secrets".into(),
        };
    }
    match field.strip_prefix("fleet.") {
        Some("restart") => "rolling restart".into(),
        Some(field) => format!("{} of the fleet", key_of(field)),
        None => key_of(field),
    }
}

/// Returns what a change states, such as `command of shop/a`.
pub fn what(change: &Change) -> String {
    let mut text = change.fields.iter().map(|it| field(it)).collect::<Vec<_>>().join(", ");
    let agents: Vec<String> = change.agents.iter().map(|agent| display_agent(agent)).collect();
    match change.agent_count as usize {
        _ if agents.is_empty() => {}
        count if count > agents.len() => text += &format!(" of {}", number_of(count, "agent")),
        _ => text += &format!(" of {}", agents.join(", ")),
    }
    match (change.undoes, text.as_str()) {
        (0, "") => "definitions of agents".into(),
        (0, _) => text,
        (undone, _) => format!("undo of change {undone}: {text}"),
    }
}

/// Returns how many agents of a change have their new definition, in words.
pub fn progress(change: &Change) -> String {
    let all = change.changed + change.starting + change.waiting;
    if all == 0 {
        return "no agent waits for another definition".into();
    }
    let mut text = format!("{} of {all} agents changed", change.changed);
    let others = [
        (change.unready, "of them not ready"),
        (change.starting, "on trial"),
        (change.waiting, "waiting"),
    ];
    for (count, what) in others.into_iter().filter(|(count, _)| *count > 0) {
        text.push_str(&format!(", {count} {what}"));
    }
    text
}

/// Returns the explanation for a change that has stopped, with all ways to go on.
pub fn stopped(change: &Change) -> String {
    let have = match change.changed + change.starting {
        0 => "No agent has the change".to_owned(),
        have => format!("{have} of {} agents have the change", have + change.waiting),
    };
    let is_of_routes = |it: &String| {
        it.starts_with("fleet.models")
            || it.starts_with("fleet.prices")
            || it.split('.').nth(1).is_some_and(|key| key.contains("_per_"))
    };
    let routes = if change.fields.iter().any(is_of_routes) {
        ", but its routes and budgets are in force"
    } else {
        ""
    };
    let named = Followed::from(change);
    format!(
        "{} has stopped: {}\n{have} ({}){routes}. It stays stopped until you state a corrected value, or:\n  \
         fleet-cluster change resume {named}   to try again\n  \
         fleet-cluster change undo {named}     to take it back",
        name(change),
        change.message,
        what(change),
    )
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_change_has_a_reason_and_ways_to_go_on() {
        let change = Change {
            fleet: "fleets/shop".into(),
            number: 7,
            fields: vec!["fleet.secret_values.key".into()],
            message: "agent shop/a: exit code 3".into(),
            changed: 2,
            waiting: 18,
            ..Change::default()
        };
        let said = stopped(&change);
        for expected in [
            "change 7 of fleet shop has stopped: agent shop/a: exit code 3\n",
            "2 of 20 agents have the change (value of secret key)",
            "fleet-cluster change resume shop 7 ",
            "fleet-cluster change undo shop 7 ",
        ] {
            assert!(said.contains(expected), "{expected}: {said}");
        }
        assert_eq!(progress(&change), "2 of 20 agents changed, 18 waiting");
    }
}
