//! Describes changes in words.

use fleet_client::lookup::display_agent;
use fleet_proto::v1::Change;
use fleet_text::words::{last, number_of};

use crate::keys::key_of;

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
    let named = match change.number {
        0 => last(&change.fleet).to_owned(),
        number => format!("{} {number}", last(&change.fleet)),
    };
    format!(
        "{} has stopped: {}\n{have} ({}){routes}. It stays stopped until you state a \
         corrected value, or:\n  \
         fleet-cluster change resume {named}   to try again\n  \
         fleet-cluster change undo {named}     to take it back",
        name(change),
        change.message,
        what(change),
    )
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
