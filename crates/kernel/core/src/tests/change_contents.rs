//! A change concerns only the agents that notice its variables, files or secrets.

use fleet_types::{AgentId, Timestamp};

use super::fixed_hosts::{FixedHosts, next_commands};
use crate::{
    model::{Bundle, BundleFile, Shared},
    scheduler::change::{Report, effects},
    tests::fixtures::{PLAIN, asking, command, create, fleet, with_nodes},
    *,
};

fn id(name: &str) -> AgentId {
    format!("f0/{name}").parse().unwrap()
}

/// Returns a bundle with the variable `V`, the file `soul` and the `once` file `memory`.
fn bundle([variable, soul, memory]: [&str; 3]) -> Bundle {
    let file = |path: &str, text: &str, once| BundleFile {
        path: path.into(),
        content: text.into(),
        once,
        executable: false,
    };
    Bundle {
        fleet: fleet(0),
        digest: format!("{variable} {soul} {memory}"),
        files: [file("memory", memory, true), file("soul", soul, false)].into(),
        compressed: None,
        environment: [("V".into(), variable.into())].into(),
        stored: Timestamp(0),
    }
}

fn shared(bundle: &Bundle) -> Shared {
    Shared { files: bundle.digest.clone(), environment: bundle.digest.clone() }
}

/// Returns a fleet with the agent `plain`, and the agent `own`, which hides the fleet's variable
/// and files and names the secret `key`.
fn with_fleet() -> State {
    let (mut state, nodes) = with_nodes(1);
    let (of_fleet, of_agent) = (bundle(["1"; 3]), bundle(["own"; 3]));
    let make = CreateFleet {
        fleet: fleet(0),
        config: String::new(),
        labels: Default::default(),
        wants: Wants::default(),
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        shared: shared(&of_fleet),
        models: crate::model::Models::default(),
        adopts: false,
    };
    let own = AgentSpec {
        environment: of_agent.environment.clone(),
        files: of_agent.digest.clone(),
        secrets: ["key".parse().unwrap()].into(),
        ..asking(PLAIN)
    };
    [of_fleet, of_agent].into_iter().for_each(|bundle| state.put_bundle(bundle));
    apply(&mut state, 1_500, &command(Operation::CreateFleet(make))).unwrap();
    for (index, name, spec) in [(1_501, "own", own), (1_502, "plain", asking(PLAIN))] {
        let node = Some(nodes[0]);
        create(&mut state, index, fleet(0), name, node, spec, Admission::Overcommit).unwrap();
    }
    state
}

fn edit(shared: Shared, agents: Vec<ChangedAgent>) -> ChangeFleet {
    ChangeFleet {
        fleet: fleet(0),
        config: String::new(),
        labels: Default::default(),
        wants: Wants::default(),
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        shared,
        agents,
        at_once: 0,
        known: None,
        agents_only: false,
        trial_ms: 0,
        restart: false,
        models: crate::model::Models::default(),
    }
}

fn set_key(state: &mut State) {
    let set = SetSecret {
        fleet: fleet(0),
        name: "key".parse().unwrap(),
        version: 1,
        salt: vec![1],
        sealed: vec![1],
        is_stored: false,
        trial_ms: 0,
        at_once: 7,
    };
    apply(state, 2_000, &command(Operation::SetSecret(set))).unwrap();
}

/// Lets the leader finish all changes, and returns the restarts of `own` and of `plain`.
fn restarts_in_the_end(state: &mut State) -> [u64; 2] {
    for index in 3_000..3_010 {
        for operation in next_commands(state, &fleet(0), |_| Report::Ready, Cost::Restart) {
            apply(state, index, &command(operation)).unwrap();
        }
    }
    assert!(!state.has_change(&state.fleets()[&fleet(0)], |change| change.is_unfinished()));
    ["own", "plain"].map(|name| state.agent(&id(name)).unwrap().restarts)
}

#[test]
fn hidden_values_and_texts_of_once_files_restart_nothing() {
    for (values, expected) in
        [(["2", "1", "1"], [0, 1]), (["1", "2", "1"], [0, 1]), (["1", "1", "2"], [0, 0])]
    {
        let (mut state, stated) = (with_fleet(), [bundle(values)]);
        let op = edit(shared(&stated[0]), Vec::new());
        let hosts = FixedHosts { report: |_: &Agent| Report::Ready, reload: Cost::Restart };
        let announced = effects(&state, &op.rehearse(&state).unwrap(), &stated, &hosts);
        let announced = announced.iter().map(|effect| u64::from(effect.cost == Cost::Restart));
        assert_eq!(announced.collect::<Vec<_>>(), expected, "{values:?}");
        state.put_bundle(stated[0].clone());
        apply(&mut state, 2_000, &command(Operation::ChangeFleet(op))).unwrap();
        assert_eq!(restarts_in_the_end(&mut state), expected, "{values:?}");
    }
}

#[test]
fn the_secret_of_one_agent_concerns_only_that_agent() {
    let mut state = with_fleet();
    let missing = |state: &State| {
        ["own", "plain"].map(|name| state.missing_secrets(state.agent(&id(name)).unwrap()).count())
    };
    assert_eq!(missing(&state), [1, 0]);
    set_key(&mut state);
    assert_eq!(missing(&state), [0, 0]);
    let of = &state.fleets()[&fleet(0)];
    let change = state.rollouts(of).list[0].clone();
    assert_eq!((change.agent_count, change.at_once), (1, 7));
    let pending = |name| state.pending_parts(of, state.agent(&id(name)).unwrap()).len();
    assert_eq!(["own", "plain"].map(pending), [1, 0]);
    assert_eq!(restarts_in_the_end(&mut state), [1, 0]);
}

#[test]
fn a_further_secret_of_a_running_agent_needs_a_value() {
    let mut state = with_fleet();
    let missing = |state: &State, name: &str| {
        let spec = AgentSpec { secrets: ["key".parse().unwrap()].into(), ..asking(PLAIN) };
        let agents = vec![ChangedAgent { name: id(name).agent, stated: None, spec }];
        let op = ChangeFleet { agents_only: true, ..edit(Shared::default(), agents) };
        op.rehearse(state).unwrap().missing_secret(state)
    };
    assert_eq!(missing(&state, "plain"), Some((id("plain"), "key".parse().unwrap())));
    assert_eq!(missing(&state, "own"), None, "the agent has named the secret before");
    set_key(&mut state);
    assert_eq!(missing(&state, "plain"), None);
}
