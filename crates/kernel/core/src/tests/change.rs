//! A new definition reaches one agent first, and a bad one no other agent.

use fleet_types::{AgentId, Labels, Revision};

use super::fixed_hosts::{FixedHosts, next_commands, steer_latest};
use crate::{
    rules::RULES_OF_JOINED_CHANGES,
    scheduler::change::{Report, effects},
    tests::fixtures::{PLAIN, asking, command, create, fleet, with_nodes},
    *,
};

fn id(number: usize) -> AgentId {
    format!("f0/a{number}").parse().unwrap()
}

/// Returns a fleet of 20 agents on three nodes.
fn with_fleet() -> State {
    with_fleet_by(RULES)
}

fn with_fleet_by(rules: u32) -> State {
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
        models: crate::model::Models::default(),
        adopts: false,
    };
    apply_by(rules, &mut state, 1_500, &command(Operation::CreateFleet(make))).unwrap();
    for number in 0..20 {
        let node = Some(nodes[number % 3]);
        let name = id(number).agent.to_string();
        let index = 1_501 + number as u64;
        let spec = asking(PLAIN);
        create(&mut state, index, fleet(0), &name, node, spec, Admission::Overcommit).unwrap();
    }
    state
}

pub(super) fn change(config: &str, agents: Vec<ChangedAgent>) -> Operation {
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
        trial_ms: 0,
        restart: false,
        models: crate::model::Models::default(),
    })
}

/// The last thing that the leader did in one look.
#[derive(Debug, PartialEq)]
enum NextStep {
    Roll(Vec<RolledAgent>),
    PutBack { agent: AgentId, goes_on: bool },
    End,
    Wait,
}

/// Carries out the next step, and returns it. The agents take no configuration while they run.
fn step(state: &mut State, index: u64, report: impl Fn(&Agent) -> Report) -> NextStep {
    step_of(state, index, report, false)
}

/// Carries out the next step, and returns it. A fleet without numbered changes keeps its rules.
fn step_of(
    state: &mut State,
    index: u64,
    report: impl Fn(&Agent) -> Report,
    takes_live: bool,
) -> NextStep {
    let rules =
        if state.fleets()[&fleet(0)].rollouts.is_some() { RULES } else { RULES_OF_JOINED_CHANGES };
    let reload = if takes_live { Cost::Live } else { Cost::Restart };
    let mut next = NextStep::Wait;
    for operation in next_commands(state, &fleet(0), report, reload) {
        apply_by(rules, state, index, &command(operation.clone())).unwrap();
        next = match operation {
            Operation::RollAgents(roll) => NextStep::Roll(roll.agents),
            Operation::SteerChange(SteerChange {
                step: ChangeStep::Stop { put_back: Some(agent), goes_on, .. },
                ..
            }) => NextStep::PutBack { agent, goes_on },
            _ => NextStep::End,
        };
    }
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
    assert_eq!(rolled(step(&mut state, 2_001, |_| Report::Ready)), 1);
    assert_eq!(step(&mut state, 2_002, new_ones_start), NextStep::Wait);
    let sizes: Vec<usize> =
        (0..10).map(|n| rolled(step(&mut state, 2_010 + n, |_| Report::Ready))).collect();
    assert_eq!(sizes, [2, 2, 2, 2, 2, 2, 2, 2, 2, 1]);
    assert_eq!(step(&mut state, 2_030, |_| Report::Ready), NextStep::End);
    let of = &state.fleets()[&fleet(0)];
    assert_eq!(state.rollouts(of).state_of(1), ChangeState::Done);
    assert!(state.agents().values().all(|agent| agent.restarts == 1));
    assert!(
        state.agents().values().all(|agent| state.settings(of, agent.base).config == r#"{"a":1}"#)
    );
}

fn new_ones_start(agent: &Agent) -> Report {
    if agent.rolled.0 > 0 { Report::NotReady(String::new()) } else { Report::Ready }
}

#[test]
fn a_bad_definition_is_taken_back_from_the_first_agent() {
    let mut state = with_fleet();
    apply(&mut state, 2_000, &command(change("{}", vec![]))).unwrap();
    assert_eq!(rolled(step(&mut state, 2_001, |_| Report::Ready)), 1);
    let failed = |agent: &Agent| match agent.rolled.0 {
        0 => Report::Ready,
        _ => Report::Parked("exit code 1".into()),
    };
    assert!(matches!(step(&mut state, 2_002, failed), NextStep::PutBack { .. }));
    let of = state.fleets()[&fleet(0)].clone();
    assert_eq!(
        step(&mut state, 2_003, |_| Report::Ready),
        NextStep::Wait,
        "the change has stopped"
    );
    assert!(state.agents().values().all(|agent| state.settings(&of, agent.base).config.is_empty()));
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
        step(&mut state, index, |_| Report::Ready);
    }
    assert_eq!(state.agent(&id(3)).unwrap().spec.command, ["new"]);
    step(&mut state, 2_012, |_| Report::Ready);
    let fleet = fleet(0);
    let undo = steer_latest(&state, &fleet, ChangeStep::Undo).unwrap();
    apply(&mut state, 2_100, &command(undo.clone())).unwrap();
    assert!(apply(&mut state, 2_101, &command(undo)).is_err());
    while step(&mut state, 2_102, |_| Report::Ready) != NextStep::End {}
    let of = &state.fleets()[&fleet];
    assert!(of.config.is_empty() && state.agent(&id(3)).unwrap().spec.command.is_empty());
    assert!(state.agents().values().all(|agent| state.settings(of, agent.base).config.is_empty()));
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
    let NextStep::Roll(agents) = step(&mut state, 2_002, |_| Report::Ready) else { panic!() };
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
    let stopped = step(&mut state, 2_001, |_| Report::Ready);
    assert!(matches!(stopped, NextStep::PutBack { .. }), "no node has the label: {stopped:?}");
}

#[test]
fn agents_that_take_a_configuration_while_they_run_are_not_restarted() {
    let mut state = with_fleet();
    apply(&mut state, 2_000, &command(change(r#"{"a":1}"#, vec![]))).unwrap();
    let live = |state: &mut State, index| {
        let NextStep::Roll(agents) = step_of(state, index, |_| Report::Ready, true) else {
            panic!()
        };
        assert!(agents.iter().all(|agent| agent.cost == Cost::Live));
        agents.len()
    };
    assert_eq!((live(&mut state, 2_001), live(&mut state, 2_002)), (1, 2), "one agent is first");
    let refused = |agent: &Agent| match agent.rolled.0 {
        2_002 => Report::Refused("no such model".into()),
        _ => Report::Ready,
    };
    let NextStep::PutBack { agent, goes_on: true, .. } = step_of(&mut state, 2_003, refused, true)
    else {
        panic!()
    };
    assert!(state.agents().values().all(|agent| agent.restarts == 0));
    let (of, agent) = (&state.fleets()[&fleet(0)], state.agent(&agent).unwrap());
    assert_eq!(
        (state.settings(of, agent.base).config.as_str(), agent.rolled),
        ("", Revision(2_003))
    );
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
    step(&mut state, 2_001, |_| Report::Ready);
    assert_eq!(step(&mut state, 2_002, |_| Report::Ready), NextStep::End);
    let mut second = first.clone();
    second.wants.node_labels = Labels::new([("rack".into(), "nowhere".into())]).unwrap();
    apply(&mut state, 2_003, &changed(second)).unwrap();
    assert!(matches!(step(&mut state, 2_004, |_| Report::Ready), NextStep::PutBack { .. }));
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
    let NextStep::Roll(agents) = step(&mut state, 2_001, |_| Report::Ready) else { panic!() };
    assert_eq!(agents.iter().map(|it| it.cost).collect::<Vec<_>>(), [Cost::None, Cost::Restart]);
    let starting = |agent: &Agent| match agent.id == id(2) {
        true => Report::NotReady(String::new()),
        false => Report::Ready,
    };
    assert_eq!(step(&mut state, 2_002, starting), NextStep::Wait);
}

#[test]
fn a_running_change_is_judged_beside_a_later_one() {
    let mut state = with_fleet();
    let new = |state: &State| state.agent(&id(2)).unwrap().spec.command.clone();
    apply(&mut state, 2_000, &commands([2], 3)).unwrap();
    step(&mut state, 2_001, |_| Report::Ready);
    assert_eq!(new(&state), ["new"]);
    apply(&mut state, 2_002, &commands([], 4)).unwrap();
    let failed = |agent: &Agent| match agent.id == id(2) {
        true => Report::Parked("exit code 1".into()),
        false => Report::Ready,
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
    let old = RULES_OF_JOINED_CHANGES - 1;
    let mut state = with_fleet_by(old);
    apply_by(old, &mut state, 2_000, &commands([2], 3)).unwrap();
    step(&mut state, 2_001, |_| Report::Ready);
    apply_by(old, &mut state, 2_002, &commands([], 4)).unwrap();
    assert_eq!(state.agent(&id(2)).unwrap().rolled, Revision(2_001));
}

#[test]
fn under_rules_8_a_later_change_takes_over_an_unfinished_one() {
    let old = RULES_OF_JOINED_CHANGES;
    let mut state = with_fleet_by(old);
    apply_by(old, &mut state, 2_000, &commands([2], 3)).unwrap();
    step(&mut state, 2_001, |_| Report::Ready);
    apply_by(old, &mut state, 2_002, &commands([], 4)).unwrap();
    assert_eq!(state.agent(&id(2)).unwrap().rolled, Revision(2_002));
    let step = step(&mut state, 2_003, new_commands_fail);
    assert_eq!(step, NextStep::PutBack { agent: id(2), goes_on: false });
    assert!(state.agent(&id(2)).unwrap().spec.command.is_empty());
    assert!(state.fleets()[&fleet(0)].rollouts.is_none());
}

fn new_commands_fail(agent: &Agent) -> Report {
    if agent.spec.command == ["new"] { Report::Parked("exit code 1".into()) } else { Report::Ready }
}

/// Returns a fleet in which the new command of the agents 2 to 5 has failed.
fn with_failed_change(rules: u32) -> State {
    let mut state = with_fleet_by(rules);
    apply_by(rules, &mut state, 2_000, &commands(2..6, 1)).unwrap();
    step(&mut state, 2_001, new_commands_fail);
    assert!(matches!(step(&mut state, 2_002, new_commands_fail), NextStep::PutBack { .. }));
    state
}

/// Carries out an edit to its end. Returns the agents that it has restarted, after checking that
/// its dry run named exactly these.
fn restarted_by(state: &mut State, index: u64, edit: Operation) -> Vec<AgentId> {
    let Operation::ChangeFleet(op) = &edit else { panic!() };
    let hosts = FixedHosts { report: new_commands_fail, reload: Cost::Restart };
    let announced = effects(state, &op.rehearse(state).unwrap(), &[], &hosts).into_iter();
    let announced = announced.filter(|it| it.cost == Cost::Restart).map(|it| it.agent);
    let announced: Vec<AgentId> = announced.collect();
    let before = state.clone();
    apply(state, index, &command(edit)).unwrap();
    (1..30).for_each(|n| drop(step(state, index + n, new_commands_fail)));
    let restarted =
        state.agents().values().filter(|it| it.restarts > before.agents()[&it.id].restarts);
    let restarted: Vec<AgentId> = restarted.map(|agent| agent.id.clone()).collect();
    assert_eq!(restarted, announced);
    restarted
}

/// Returns an edit of what is asked for some agents.
fn edit(state: &State, agents: &[usize], write: impl Fn(usize, &mut AgentSpec)) -> Operation {
    let changed = |number: &usize| {
        let mut spec = AgentSpec::clone(state.agent(&id(*number)).unwrap().wanted());
        write(*number, &mut spec);
        ChangedAgent { name: id(*number).agent, stated: None, spec }
    };
    change("", agents.iter().map(changed).collect())
}

#[test]
fn other_edits_leave_a_failed_change_stopped() {
    for rules in [RULES_OF_JOINED_CHANGES, RULES] {
        let mut state = with_failed_change(rules);
        let priority = edit(&state, &[2], |_, spec| spec.priority = 9);
        assert_eq!(restarted_by(&mut state, 2_100, priority), []);
        let variable =
            edit(&state, &[3], |_, it| it.environment = [("A".into(), "b".into())].into());
        assert_eq!(restarted_by(&mut state, 2_200, variable), [id(3)]);
        let same = edit(&state, &[2, 3, 4, 5], |_, _| {});
        assert_eq!(restarted_by(&mut state, 2_300, same), []);
        assert_eq!(restarted_by(&mut state, 2_400, change("{}", vec![])).len(), 20);
        assert!(state.agents().values().all(|agent| agent.spec.command.is_empty()));
        let rollouts = state.rollouts(&state.fleets()[&fleet(0)]);
        assert_eq!(rollouts.next_to_undo().unwrap().state, ChangeState::Stopped);
        assert_eq!(rollouts.list.len(), 4, "an edit without a difference is no change");
    }
}

#[test]
fn a_correction_takes_over_the_agents_that_it_names() {
    let mut state = with_failed_change(RULES);
    let correct = |_, spec: &mut AgentSpec| spec.command = vec!["good".into()];
    let one = edit(&state, &[2], correct);
    assert_eq!(restarted_by(&mut state, 2_100, one), [id(2)]);
    let state_of = |state: &State| state.rollouts(&state.fleets()[&fleet(0)]).state_of(1);
    assert_eq!(state_of(&state), ChangeState::Stopped);
    let rest = edit(&state, &[1, 3, 4, 5], |n, spec| {
        if n > 1 {
            correct(n, spec)
        }
    });
    assert_eq!(restarted_by(&mut state, 2_200, rest), [id(3), id(4), id(5)]);
    assert_eq!(state_of(&state), ChangeState::Replaced);
    let undo = steer_latest(&state, &fleet(0), ChangeStep::Undo).unwrap();
    apply(&mut state, 2_300, &command(undo)).unwrap();
    assert!(state.agent(&id(3)).unwrap().wanted().command.is_empty(), "not the failed command");
}

#[test]
fn a_new_agent_gets_nothing_of_a_stopped_change() {
    let mut state = with_fleet();
    apply(&mut state, 2_000, &command(change("{}", vec![]))).unwrap();
    let stop = ChangeStep::Stop { why: "an operator".into(), put_back: None, goes_on: true };
    let stop = steer_latest(&state, &fleet(0), stop).unwrap();
    apply(&mut state, 2_001, &command(stop)).unwrap();
    let held = |it: &Event| matches!(it.what, EventKind::ChangeHeld { number: 1, .. });
    assert!(state.events().values().any(|event| held(event)));
    create(&mut state, 2_002, fleet(0), "a20", None, asking(PLAIN), Admission::Overcommit).unwrap();
    let (of, new) = (&state.fleets()[&fleet(0)], state.agent(&id(20)).unwrap());
    let waits = ("fleet.config_json".to_owned(), 1, ChangeState::Stopped);
    assert_eq!(state.pending_parts(of, new), [waits]);
}
