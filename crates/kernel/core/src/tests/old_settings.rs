//! The settings of earlier releases become keys, and their behaviours never lapse on the way.

use fleet_types::NodeId;

use super::fixtures::{command, fleet, init, report};
use crate::{
    commands::{SeparateFleets, SetCompatibility},
    model::{Compatibility, ModelApi, ModelRoute, Models, Provider, RouteOptions},
    rules::OLDEST_PEER,
    *,
};

fn run(rules: u32, state: &mut State, operation: Operation) {
    let index = 10 + state.events().len() as u64 + state.fleets().len() as u64;
    apply_by(rules, state, index, &command(operation)).unwrap();
    assert_eq!(audit(state), vec![]);
}

/// Registers the only voter with the version `knows`, in an entry of the version `rules`.
fn register(rules: u32, state: &mut State, knows: u32) {
    let (node, storage) = (NodeId(1), state.nodes()[&NodeId(1)].storage.clone());
    let report = NodeReport { rules: knows, ..report(100) };
    run(rules, state, Operation::RegisterNode(RegisterNode { node, storage, held: None, report }));
}

/// Returns a cluster of the release with these `rules`. Its second fleet has chosen repeats.
fn cluster_of(rules: u32) -> State {
    let mut state = State::default();
    run(rules, &mut state, init());
    register(rules, &mut state, rules);
    let route = |api| ModelRoute {
        api,
        provider: Provider::Url("http://192.0.2.1".into()),
        secret: None,
        options: RouteOptions::default(),
    };
    for (number, repeats_chats) in [(0, None), (1, Some(true))] {
        let routes = [("main", ModelApi::OpenAi), ("plain", ModelApi::Http)];
        let routes = routes.map(|(name, api)| (name.parse().unwrap(), route(api))).into();
        let create = CreateFleet {
            shared: model::Shared::default(),
            fleet: fleet(number),
            config: String::new(),
            labels: fleet_types::Labels::default(),
            wants: Wants::default(),
            ports: 0,
            priority: 0,
            secrets: Vec::new(),
            models: Models { routes, repeats_chats, ..Models::default() },
            adopts: false,
        };
        let create = Command { by_admin: true, ..command(Operation::CreateFleet(create)) };
        apply_by(rules, &mut state, 5, &create).unwrap();
    }
    state
}

/// Returns the behaviours of each fleet: its repeats, its trials, and the refusals of its routes.
fn behaviours(state: &State) -> Vec<(Option<bool>, bool, Vec<bool>)> {
    let of_fleet = |fleet: &Fleet| {
        let routes = fleet.models.routes.values().map(|it| state.refusals_skip_fallbacks(it));
        (state.repeats_chats(fleet), state.trials_ignore_chats(fleet), routes.collect())
    };
    state.fleets().values().map(of_fleet).collect()
}

/// Upgrades the voter as a leader of this build would. Returns the settings of each event.
fn upgrade(state: &mut State) -> Vec<Vec<String>> {
    let before = behaviours(state);
    for rules in [OLDEST_PEER, RULES, RULES] {
        register(rules, state, RULES);
        assert_eq!(behaviours(state), before, "after an entry with rules {rules}");
    }
    let cluster = state.cluster().unwrap();
    assert!(cluster.separates_fleets && cluster.compatibility == Compatibility::default());
    let named = state.events().values().filter_map(|event| match &event.what {
        EventKind::SettingsMigrated { settings } => Some(settings.clone()),
        _ => None,
    });
    named.collect()
}

#[test]
fn stored_settings_become_keys_with_one_event() {
    let mut state = cluster_of(OLDEST_PEER);
    let set = SetCompatibility {
        chats_run_once: Some(true),
        refusals_skip_fallbacks: Some(true),
        ..SetCompatibility::default()
    };
    run(OLDEST_PEER, &mut state, Operation::SetCompatibility(set));
    run(OLDEST_PEER, &mut state, Operation::SeparateFleets(SeparateFleets { is_on: false }));
    let named = ["chats-run-once", "refusals-skip-fallbacks", "separate-fleets --off"];
    assert_eq!(upgrade(&mut state), [named]);
    let expected = [Some(false), Some(true)].map(|repeats| (repeats, false, vec![true, false]));
    assert_eq!(behaviours(&state), expected);
}

#[test]
fn a_cluster_with_the_defaults_keeps_its_fleets_as_they_are() {
    let mut state = cluster_of(OLDEST_PEER);
    let fleets = state.fleets().clone();
    assert_eq!(upgrade(&mut state).len(), 0);
    assert_eq!(*state.fleets(), fleets);
}

#[test]
fn a_cold_upgrade_keeps_the_behaviours_of_a_release_that_stored_no_settings() {
    for (rules, repeats, count) in [(9, Some(false), 9), (10, None, 4)] {
        let mut state = cluster_of(rules);
        assert_eq!(upgrade(&mut state).concat().len(), count, "from rules {rules}");
        assert_eq!(behaviours(&state)[0], (repeats, true, vec![true, false]));
    }
}
