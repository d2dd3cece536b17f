//! A new definition reaches one agent first, and a bad one no other agent.

use fleet_types::{AgentId, Labels, Revision};

use crate::{
    scheduler::change::{Health, NextStep, next},
    tests::fixtures::{PLAIN, asking, command, create, fleet, with_nodes},
    *,
};

fn id(number: usize) -> AgentId {
    format!("f0/a{number}").parse().unwrap()
}

/// Returns a fleet of 20 agents on three nodes.
fn with_fleet() -> State {
    let (mut state, nodes) = with_nodes(3);
    let (config, labels, wants) = (String::new(), Default::default(), Wants::default());
    let make = CreateFleet {
        shared: crate::model::Shared::default(),
        fleet: fleet(0),
        config,
        labels,
        wants,
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
    };
    apply(&mut state, 1_500, &command(Operation::CreateFleet(make))).unwrap();
    for number in 0..20 {
        let node = Some(nodes[number % 3]);
        let name = id(number).agent.to_string();
        let index = 1_501 + number as u64;
        let spec = asking(PLAIN);
        create(&mut state, index, fleet(0), &name, node, spec, Admission::Overcommit).unwrap();
    }
    state
}

fn change(config: &str, agents: Vec<ChangedAgent>) -> Operation {
    let (config, labels, wants) = (config.to_owned(), Default::default(), Wants::default());
    let (ports, priority, at_once) = (0, 0, 0);
    Operation::ChangeFleet(ChangeFleet {
        shared: crate::model::Shared::default(),
        fleet: fleet(0),
        config,
        labels,
        wants,
        ports,
        priority,
        secrets: Vec::new(),
        agents,
        at_once,
        known: None,
        agents_only: false,
    })
}

/// Carries out the next step, and returns it. The agents take no configuration while they run.
fn step(state: &mut State, index: u64, health: impl FnMut(&Agent) -> Health) -> NextStep {
    step_of(state, index, health, false)
}

/// Carries out the next step, and returns it.
fn step_of(
    state: &mut State,
    index: u64,
    health: impl FnMut(&Agent) -> Health,
    takes_live: bool,
) -> NextStep {
    let of = state.fleets()[&fleet(0)].clone();
    let next = next(state, &of, health, |_, _| takes_live).unwrap();
    let since = of.change.as_ref().unwrap().since;
    let steer = |step| Operation::SteerChange(SteerChange { fleet: fleet(0), since, step });
    let operation = match next.clone() {
        NextStep::Roll(agents) => Operation::RollAgents(RollAgents { agents }),
        NextStep::PutBack { agent, why, goes_on } => {
            steer(ChangeStep::Stop { why, put_back: Some(agent), goes_on })
        }
        NextStep::End => steer(ChangeStep::End),
        NextStep::Wait => return next,
    };
    apply(state, index, &command(operation)).unwrap();
    assert_eq!(audit(state), vec![]);
    assert!(
        State::restore(state.records()) == {
            state.take_changed();
            state.clone()
        }
    );
    next
}

fn rolled(step: NextStep) -> usize {
    let NextStep::Roll(agents) = step else { panic!("{step:?}") };
    assert!(agents.iter().all(|agent| agent.cost == Cost::Restart));
    agents.len()
}

#[test]
fn one_agent_is_first_and_a_tenth_follows() {
    let mut state = with_fleet();
    apply(&mut state, 2_000, &command(change(r#"{"a":1}"#, vec![]))).unwrap();
    assert_eq!(rolled(step(&mut state, 2_001, |_| Health::Well)), 1);
    assert_eq!(step(&mut state, 2_002, new_ones_start), NextStep::Wait);
    let sizes: Vec<usize> =
        (0..10).map(|n| rolled(step(&mut state, 2_010 + n, |_| Health::Well))).collect();
    assert_eq!(sizes, [2, 2, 2, 2, 2, 2, 2, 2, 2, 1]);
    assert_eq!(step(&mut state, 2_030, |_| Health::Well), NextStep::End);
    let of = &state.fleets()[&fleet(0)];
    assert_eq!(of.change.as_ref().unwrap().state, ChangeState::Done);
    assert!(state.agents().values().all(|agent| agent.restarts == 1));
    assert!(state.agents().values().all(|agent| state.base_config(of, agent) == r#"{"a":1}"#));
}

fn new_ones_start(agent: &Agent) -> Health {
    if agent.rolled.0 > 0 { Health::Starting } else { Health::Well }
}

#[test]
fn a_bad_definition_is_taken_back_from_the_first_agent() {
    let mut state = with_fleet();
    apply(&mut state, 2_000, &command(change("{}", vec![]))).unwrap();
    assert_eq!(rolled(step(&mut state, 2_001, |_| Health::Well)), 1);
    let failed = |agent: &Agent| match agent.rolled.0 {
        0 => Health::Well,
        _ => Health::Failed("exit code 1".into()),
    };
    assert!(matches!(step(&mut state, 2_002, failed), NextStep::PutBack { .. }));
    let of = state.fleets()[&fleet(0)].clone();
    assert_eq!(next(&state, &of, |_| Health::Well, |_, _| false), None, "the change has stopped");
    assert!(state.agents().values().all(|agent| state.base_config(&of, agent).is_empty()));
    let restarts: u64 = state.agents().values().map(|agent| agent.restarts).sum();
    assert_eq!(restarts, 2, "the first agent got the new definition and the old one");
}

#[test]
fn an_undo_brings_all_definitions_back() {
    let mut state = with_fleet();
    let mut spec = asking(PLAIN);
    spec.command = vec!["new".into()];
    let agents = vec![ChangedAgent { name: id(3).agent, stated: None, spec: spec.clone() }];
    apply(&mut state, 2_000, &command(change("{}", agents.clone()))).unwrap();
    for index in 2_001..2_012 {
        step(&mut state, index, |_| Health::Well);
    }
    assert_eq!(state.agent(&id(3)).unwrap().spec.command, ["new"]);
    let (fleet, since) = (fleet(0), state.fleets()[&fleet(0)].change.as_ref().unwrap().since);
    let undo = SteerChange { fleet: fleet.clone(), since, step: ChangeStep::Undo };
    apply(&mut state, 2_100, &command(Operation::SteerChange(undo.clone()))).unwrap();
    assert!(apply(&mut state, 2_101, &command(Operation::SteerChange(undo))).is_err());
    while step(&mut state, 2_102, |_| Health::Well) != NextStep::End {}
    let of = &state.fleets()[&fleet];
    assert!(of.config.is_empty() && state.agent(&id(3)).unwrap().spec.command.is_empty());
    assert!(state.agents().values().all(|agent| state.base_config(of, agent).is_empty()));
}

#[test]
fn only_the_first_of_two_changes_with_one_etag_counts() {
    let mut state = with_fleet();
    let changed = |priority| {
        let spec = AgentSpec { priority, ..asking(PLAIN) };
        let agent = ChangedAgent { name: id(1).agent, stated: Some(Revision(0)), spec };
        command(change("", vec![agent]))
    };
    apply(&mut state, 2_000, &changed(1)).unwrap();
    assert_eq!(apply(&mut state, 2_001, &changed(2)), Err(Rejection::DefinitionChanged(id(1))));
    let NextStep::Roll(agents) = step(&mut state, 2_002, |_| Health::Well) else { panic!() };
    assert_eq!((agents.len(), agents[0].cost), (1, Cost::None));
    assert_eq!(state.agent(&id(1)).unwrap().spec.priority, 1);
}

#[test]
fn an_agent_moves_if_its_node_no_longer_suits() {
    let mut state = with_fleet();
    let mut spec = asking(PLAIN);
    spec.wants.node_labels = Labels::new([("rack".into(), "nowhere".into())]).unwrap();
    let agents = vec![ChangedAgent { name: id(1).agent, stated: None, spec }];
    apply(&mut state, 2_000, &command(change("", agents))).unwrap();
    let stopped = step(&mut state, 2_001, |_| Health::Well);
    assert!(matches!(stopped, NextStep::PutBack { .. }), "no node has the label: {stopped:?}");
}

#[test]
fn agents_that_take_a_configuration_while_they_run_are_not_restarted() {
    let mut state = with_fleet();
    apply(&mut state, 2_000, &command(change(r#"{"a":1}"#, vec![]))).unwrap();
    let live = |state: &mut State, index| {
        let NextStep::Roll(agents) = step_of(state, index, |_| Health::Well, true) else {
            panic!()
        };
        assert!(agents.iter().all(|agent| agent.cost == Cost::Live));
        agents.len()
    };
    assert_eq!((live(&mut state, 2_001), live(&mut state, 2_002)), (1, 2), "one agent is first");
    let refused = |agent: &Agent| match agent.rolled.0 {
        2_002 => Health::Refused("no such model".into()),
        _ => Health::Well,
    };
    let NextStep::PutBack { agent, goes_on: true, .. } = step_of(&mut state, 2_003, refused, true)
    else {
        panic!()
    };
    assert!(state.agents().values().all(|agent| agent.restarts == 0));
    let (of, agent) = (&state.fleets()[&fleet(0)], state.agent(&agent).unwrap());
    assert_eq!((state.base_config(of, agent), agent.rolled), ("", Revision(2_003)));
}

#[test]
fn an_agent_that_never_got_the_new_definition_is_not_put_back() {
    let mut state = with_fleet();
    let changed = |spec: AgentSpec| {
        let agents = vec![ChangedAgent { name: id(1).agent, stated: None, spec }];
        command(change("", agents))
    };
    let first = AgentSpec { command: vec!["first".into()], ..asking(PLAIN) };
    apply(&mut state, 2_000, &changed(first.clone())).unwrap();
    step(&mut state, 2_001, |_| Health::Well);
    assert_eq!(step(&mut state, 2_002, |_| Health::Well), NextStep::End);
    let mut second = first.clone();
    second.wants.node_labels = Labels::new([("rack".into(), "nowhere".into())]).unwrap();
    apply(&mut state, 2_003, &changed(second)).unwrap();
    assert!(matches!(step(&mut state, 2_004, |_| Health::Well), NextStep::PutBack { .. }));
    let agent = state.agent(&id(1)).unwrap();
    assert_eq!((&*agent.spec, agent.restarts), (&first, 1));
}

/// Returns a change of the command of some agents, and of the priority of another one.
fn commands(agents: impl IntoIterator<Item = usize>, other: usize) -> Command {
    let changed = |number, spec| ChangedAgent { name: id(number).agent, stated: None, spec };
    let new = AgentSpec { command: vec!["new".into()], ..asking(PLAIN) };
    let other = changed(other, AgentSpec { priority: 5, ..asking(PLAIN) });
    let agents = agents.into_iter().map(|number| changed(number, new.clone()));
    command(change("", agents.chain([other]).collect()))
}

#[test]
fn an_agent_without_a_new_process_proves_nothing() {
    let mut state = with_fleet();
    apply(&mut state, 2_000, &commands(2..10, 1)).unwrap();
    let NextStep::Roll(agents) = step(&mut state, 2_001, |_| Health::Well) else { panic!() };
    assert_eq!(agents.iter().map(|it| it.cost).collect::<Vec<_>>(), [Cost::None, Cost::Restart]);
    let starting = |agent: &Agent| match agent.id == id(2) {
        true => Health::Starting,
        false => Health::Well,
    };
    assert_eq!(step(&mut state, 2_002, starting), NextStep::Wait);
}

#[test]
fn a_later_change_takes_over_an_unfinished_one() {
    let mut state = with_fleet();
    let new = |state: &State| state.agent(&id(2)).unwrap().spec.command.clone();
    apply(&mut state, 2_000, &commands([2], 3)).unwrap();
    step(&mut state, 2_001, |_| Health::Well);
    assert_eq!(new(&state), ["new"]);
    apply(&mut state, 2_002, &commands([], 4)).unwrap();
    let failed = |agent: &Agent| match agent.id == id(2) {
        true => Health::Failed("exit code 1".into()),
        false => Health::Well,
    };
    let NextStep::PutBack { agent, .. } = step(&mut state, 2_003, failed) else { panic!() };
    assert_eq!(agent, id(2));
    assert!(new(&state).is_empty(), "the agent has the definition from before both changes");
}

#[test]
fn a_change_of_an_outdated_fleet_is_refused() {
    let mut state = with_fleet();
    let Operation::ChangeFleet(first) = change("{}", vec![]) else { panic!() };
    let first = ChangeFleet { known: Some(Revision(0)), ..first };
    apply(&mut state, 2_000, &command(Operation::ChangeFleet(first.clone()))).unwrap();
    let second = apply(&mut state, 2_001, &command(Operation::ChangeFleet(first)));
    assert_eq!(second, Err(Rejection::FleetChanged(fleet(0))));
}

#[test]
fn under_earlier_rules_a_later_change_stands_alone() {
    let mut state = with_fleet();
    let old = RULES_OF_JOINED_CHANGES - 1;
    apply_by(old, &mut state, 2_000, &commands([2], 3)).unwrap();
    step(&mut state, 2_001, |_| Health::Well);
    apply_by(old, &mut state, 2_002, &commands([], 4)).unwrap();
    assert_eq!(state.agent(&id(2)).unwrap().rolled, Revision(2_001));
}
