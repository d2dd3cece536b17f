//! Says in words what a change means for agents.

use std::collections::BTreeMap;

use fleet_client::lookup::display_agent;
use fleet_proto::v1::{ChangeEffect, change_effect::Cost};
use fleet_text::words::some_of;

use super::change::field;

/// Returns what a change costs an agent.
pub fn cost(effect: &ChangeEffect) -> &'static str {
    match effect.cost() {
        Cost::Restart => "restarts",
        Cost::Move => "moves",
        Cost::None | Cost::Unspecified => "no restart",
    }
}

/// Returns the fields that change, as the keys of a manifest.
pub fn keys(effect: &ChangeEffect) -> Vec<String> {
    effect.fields.iter().map(|it| field(it)).collect()
}

/// Returns the fields that change and the cost, like `command, priority: restarts`.
pub fn words(effect: &ChangeEffect) -> String {
    format!("{}: {}{}", keys(effect).join(", "), cost(effect), home(effect))
}

/// Says which HOME an agent gets, if it does not keep its present one.
fn home(effect: &ChangeEffect) -> String {
    let Some(time) = effect.home_time.as_ref().filter(|_| effect.older_home) else {
        let earlier = ", with the HOME that it had with that version";
        return if effect.older_home { earlier.into() } else { String::new() };
    };
    let now_s = fleet_runtime::clock::now().0 / 1_000;
    let minutes = match now_s.saturating_sub(time.seconds.unsigned_abs()) / 60 {
        0 => "less than a minute".into(),
        1 => "1 minute".into(),
        minutes => format!("{minutes} minutes"),
    };
    format!(", with its HOME from before the upgrade, which lacks the last {minutes} of work")
}

/// Says where the present HOMEs of agents stay that get earlier ones; none if all keep theirs.
pub fn replaced_homes(effects: &[ChangeEffect]) -> Option<String> {
    let one = effects.iter().find(|effect| effect.older_home)?;
    Some(format!(
        "The present HOMEs stay as earlier states: `fleet-cluster agent home list {}` shows them",
        display_agent(&one.agent)
    ))
}

/// Returns a line for each kind of effect, with the agents that it concerns.
pub fn lines(effects: &[ChangeEffect]) -> Vec<String> {
    let mut agents: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for effect in effects {
        agents.entry(words(effect)).or_default().push(display_agent(&effect.agent));
    }
    let line = |(what, names): (String, Vec<String>)| format!("{}: {what}", some_of(&names));
    agents.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(agent: &str, fields: &[&str], cost: Cost) -> ChangeEffect {
        let fields = fields.iter().map(ToString::to_string).collect();
        let (agent, cost) = (format!("fleets/f/agents/{agent}"), cost.into());
        ChangeEffect { agent, fields, cost, ..ChangeEffect::default() }
    }

    #[test]
    fn fields_have_the_names_of_manifests() {
        let fields = ["spec.config_json:models", "spec.requests.memory_bytes", "fleet.config_json"];
        assert_eq!(
            words(&effect("a", &fields, Cost::Restart)),
            "config.models, wants.memory_bytes, config of the fleet: restarts"
        );
        assert_eq!(words(&effect("a", &["spec.apart"], Cost::Move)), "wants.apart: moves");
    }

    #[test]
    fn an_older_home_is_said_with_the_work_that_it_lacks() {
        let now = i64::try_from(fleet_runtime::clock::now().0 / 1_000).unwrap();
        let mut back = effect("a", &["spec.version"], Cost::Restart);
        assert_eq!(
            (words(&back).as_str(), replaced_homes(&[back.clone()])),
            ("version: restarts", None)
        );
        back.older_home = true;
        assert!(words(&back).ends_with("restarts, with the HOME that it had with that version"));
        back.home_time = Some(prost_types::Timestamp { seconds: now - 14 * 60 - 5, nanos: 0 });
        assert!(words(&back).ends_with("lacks the last 14 minutes of work"), "{}", words(&back));
        assert!(replaced_homes(&[back]).unwrap().contains("agent home list f/a"));
    }

    #[test]
    fn agents_with_the_same_effect_share_a_line() {
        let mut effects: Vec<ChangeEffect> =
            (0..12).map(|n| effect(&format!("a{n}"), &["spec.labels"], Cost::None)).collect();
        effects.push(effect("b", &["spec.command"], Cost::Restart));
        let lines = lines(&effects);
        assert_eq!(lines[0], "f/b: command: restarts");
        assert!(lines[1].starts_with("f/a0, f/a1"), "{lines:?}");
        assert!(lines[1].ends_with("f/a9 and 2 more: labels: no restart"), "{lines:?}");
        assert_eq!(lines.len(), 2);
    }
}
