//! Secrets keep their number, their limits, and the fleets that need them.

use fleet_types::{FleetName, Labels, SecretName, limits::FLEET_SECRETS_BYTES_MAX};

use super::fixed_hosts::{next_commands, steer_latest};
use crate::{
    scheduler::change::Report,
    tests::fixtures::{PLAIN, asking, command, create, fleet, with_nodes},
    *,
};

fn name(text: &str) -> SecretName {
    text.parse().unwrap()
}

fn set(
    state: &mut State,
    of: &FleetName,
    secret: &str,
    version: u64,
    bytes: usize,
) -> Result<Outcome, Rejection> {
    set_at(state, 2_000 + version, of, secret, version, bytes)
}

fn set_at(
    state: &mut State,
    index: u64,
    of: &FleetName,
    secret: &str,
    version: u64,
    bytes: usize,
) -> Result<Outcome, Rejection> {
    let (fleet, name, salt) = (of.clone(), name(secret), vec![1]);
    let set = SetSecret {
        fleet,
        name,
        version,
        salt,
        sealed: vec![2; bytes],
        is_stored: false,
        at_once: 0,
        trial_ms: 0,
    };
    apply(state, index, &command(Operation::SetSecret(set)))
}

fn delete(state: &mut State, of: &FleetName, secret: &str) -> Result<Outcome, Rejection> {
    let delete = DeleteSecret { fleet: of.clone(), name: name(secret) };
    apply(state, 3_000, &command(Operation::DeleteSecret(delete)))
}

#[test]
fn a_value_is_stored_under_the_next_number_only() {
    let (mut state, _) = with_nodes(1);
    let of = fleet(0);
    set(&mut state, &of, "key", 1, 20).unwrap();
    let changed = Rejection::SecretChanged { fleet: of.clone(), name: name("key") };
    let before = state.clone();
    for version in [0, 1, 3] {
        assert_eq!(set(&mut state, &of, "key", version, 20), Err(changed.clone()), "{version}");
    }
    assert_eq!(state, before);
    assert_eq!(changed.kind(), Kind::Aborted);
    set(&mut state, &of, "key", 2, 30).unwrap();
    let secret = state.secret(&of, &name("key")).unwrap();
    assert_eq!((secret.version, secret.sealed.len()), (2, 30));
    assert!(state.take_changed().contains(&Key::Secret(of, name("key"))));
    assert_eq!(State::restore(state.records()), state);
}

/// Creates a fleet that names the secret `key`.
fn make_fleet(state: &mut State) -> FleetName {
    let make = CreateFleet {
        shared: crate::model::Shared::default(),
        fleet: fleet(0),
        config: String::new(),
        labels: Labels::default(),
        wants: Wants::default(),
        ports: 0,
        priority: 0,
        secrets: vec![name("key")],
        models: crate::model::Models::default(),
        adopts: true,
    };
    apply(state, 1_900, &command(Operation::CreateFleet(make))).unwrap();
    fleet(0)
}

/// Returns the number of the value that each agent of the fleet has.
fn versions(state: &State) -> Vec<u64> {
    let of = &state.fleets()[&fleet(0)];
    let version =
        |agent: &Agent| state.settings(of, agent.base).secrets_of(&agent.spec)[&name("key")];
    state.agents().values().map(|agent| version(agent)).collect()
}

/// Carries out the next step of the fleet's change.
fn step(state: &mut State, index: u64, on_trial: Report) {
    let since = latest_change(&state.fleets()[&fleet(0)]);
    let report =
        |agent: &Agent| if agent.rolled < since { Report::Ready } else { on_trial.clone() };
    for operation in next_commands(state, &fleet(0), report, Cost::Live) {
        apply(state, index, &command(operation)).unwrap();
    }
    state.take_changed();
    assert_eq!(State::restore(state.records()), *state);
}

#[test]
fn a_new_value_reaches_one_agent_first_and_can_be_taken_back() {
    let (mut state, nodes) = with_nodes(1);
    let of = make_fleet(&mut state);
    for agent in ["a", "b"] {
        let index = 1_900 + u64::from(agent.as_bytes()[0]);
        let spec = asking(PLAIN);
        create(&mut state, index, of.clone(), agent, Some(nodes[0]), spec, Admission::Overcommit)
            .unwrap();
    }
    let key = |state: &mut State, index, version| {
        set_at(state, index, &fleet(0), "key", version, 20).unwrap();
    };
    key(&mut state, 2_100, 1);
    assert_eq!(versions(&state), [0, 0], "the agents began without a value");
    let well = [(1, [1, 0]), (2, [1, 1]), (3, [1, 1])];
    for (index, expected) in well {
        step(&mut state, 2_100 + index, Report::Ready);
        assert_eq!(versions(&state), expected);
    }

    key(&mut state, 2_200, 2);
    step(&mut state, 2_201, Report::Ready);
    assert_eq!(versions(&state), [2, 1]);
    step(&mut state, 2_202, Report::Refused("wrong".into()));
    assert_eq!(versions(&state), [1, 1], "the agent has the earlier value again");
    let undo = |state: &mut State, index| {
        let undo = steer_latest(state, &fleet(0), ChangeStep::Undo).unwrap();
        apply(state, index, &command(undo)).unwrap();
    };
    undo(&mut state, 2_210);
    step(&mut state, 2_211, Report::Ready);

    key(&mut state, 2_300, 3);
    assert_eq!(versions(&state), [1, 1], "nobody gets the wrong value");
    (2_301..2_304).for_each(|index| step(&mut state, index, Report::Ready));
    assert_eq!(versions(&state), [3, 3]);

    undo(&mut state, 2_400);
    (2_401..2_404).for_each(|index| step(&mut state, index, Report::Ready));
    assert_eq!(versions(&state), [1, 1]);
    undo(&mut state, 2_500);
    (2_501..2_504).for_each(|index| step(&mut state, index, Report::Ready));
    assert_eq!(versions(&state), [3, 3], "a second undo brings the newer value back");
    let asked = state.fleet_spec(&state.fleets()[&of]).settings;
    assert_eq!(asked.secret_values[&name("key")], 3, "later settings have this value, too");

    key(&mut state, 2_600, 4);
    (2_601..2_603).for_each(|index| step(&mut state, index, Report::Ready));
    key(&mut state, 2_700, 5);
    step(&mut state, 2_701, Report::Ready);
    step(&mut state, 2_702, Report::Refused("wrong".into()));
    assert_eq!(versions(&state), [3, 4], "the value from before both changes is still there");
    assert!(state.agents().values().all(|agent| agent.restarts == 0));
}

#[test]
fn a_secret_that_a_fleet_names_is_not_deleted() {
    let (mut state, _) = with_nodes(1);
    let of = make_fleet(&mut state);
    let unknown = delete(&mut state, &of, "key").unwrap_err();
    assert_eq!((unknown.kind(), unknown.subject().as_str()), (Kind::NotFound, "f0/key"));
    set(&mut state, &of, "key", 1, 20).unwrap();
    set(&mut state, &of, "other", 1, 20).unwrap();
    assert_eq!(delete(&mut state, &of, "key").unwrap_err().reason(), "SECRET_IN_USE");
    delete(&mut state, &of, "other").unwrap();
    let remove = DeleteFleet { fleet: of.clone() };
    apply(&mut state, 3_001, &command(Operation::DeleteFleet(remove))).unwrap();
    assert_eq!(state.fleet_secrets(&of).count(), 1, "a secret outlives its fleet");
    delete(&mut state, &of, "key").unwrap();
    assert!(state.secrets().is_empty());
}

#[test]
fn the_values_of_one_fleet_have_a_common_limit() {
    let (mut state, _) = with_nodes(1);
    // The encryption adds 16 bytes to each value, which do not count.
    let half = FLEET_SECRETS_BYTES_MAX / 2 + 16;
    set(&mut state, &fleet(0), "a", 1, half).unwrap();
    set(&mut state, &fleet(0), "b", 1, half).unwrap();
    assert_eq!(set(&mut state, &fleet(0), "c", 1, 17).unwrap_err().reason(), "LIMIT_REACHED");
    set(&mut state, &fleet(1), "c", 1, 1).unwrap();
    set(&mut state, &fleet(0), "b", 2, half).expect("the old value makes room for the new one");
}

#[test]
fn a_value_that_was_taken_back_does_not_return_with_a_new_fleet() {
    let (mut state, _) = with_nodes(1);
    let of = make_fleet(&mut state);
    set(&mut state, &of, "key", 1, 20).unwrap();
    set(&mut state, &of, "key", 2, 20).unwrap();
    let undo = steer_latest(&state, &of, ChangeStep::Undo).unwrap();
    apply(&mut state, 2_010, &command(undo)).unwrap();
    let remove = DeleteFleet { fleet: of.clone() };
    apply(&mut state, 2_011, &command(Operation::DeleteFleet(remove))).unwrap();
    make_fleet(&mut state);
    let asked = state.fleet_spec(&state.fleets()[&of]).settings;
    assert_eq!(asked.secret_values[&name("key")], 1);
    assert!(state.secret(&of, &name("key")).unwrap().with_version(1).is_some());
}
