//! Agents keep the version of their runtime, and only nodes with that version can run them.

use alloc::collections::BTreeMap;

use fleet_types::{ExactVersion, NodeId};

use super::fixed_hosts::{next_commands, steer_latest};
use crate::{
    scheduler::{
        change::Report,
        explain::{Obstacle, Verdict, explain},
        planner::Planner,
        versions,
    },
    tests::fixtures::{PLAIN, Size, asking, cluster, command, create, fleet},
    *,
};

fn version(text: &str) -> ExactVersion {
    text.parse().unwrap()
}

fn of_version(text: &str) -> AgentSpec {
    let mut spec = asking(PLAIN);
    spec.wants.version = Some(version(text));
    spec
}

/// Reports installed versions of a node, and the versions that agents run there.
fn report(state: &mut State, node: NodeId, installed: &[&str], running: &[(&str, &str)]) {
    let epoch = state.nodes()[&node].epoch;
    let versions = installed.iter().map(ToString::to_string).collect::<Vec<_>>();
    let running = running.iter().map(|(agent, runs)| {
        let agent: fleet_types::AgentId = agent.parse().unwrap();
        let generation = state.agent(&agent).unwrap().generation;
        RunningVersion { agent, generation, version: version(runs) }
    });
    let running = running.collect();
    let installed = match versions.is_empty() {
        true => BTreeMap::new(),
        false => BTreeMap::from([("exec".parse().unwrap(), versions)]),
    };
    let report = ReportVersions { node, epoch, installed, running };
    apply(state, 2_500, &command(Operation::ReportVersions(report))).unwrap();
    assert_eq!(audit(state), vec![]);
    state.take_changed();
    assert!(State::restore(state.records()) == *state);
}

/// Returns three nodes, of which only the first has version 2, and a fleet.
fn three_nodes() -> (State, Vec<NodeId>) {
    let size = Size { ports: 300, memory_gib: 4, rack: 0, version: 1 };
    let (mut state, nodes) = cluster(&[size, size, size]);
    report(&mut state, nodes[0], &["2.0", "1.0"], &[]);
    (state, nodes)
}

#[test]
fn only_nodes_with_its_version_suit_an_agent() {
    let (mut state, nodes) = three_nodes();
    let planned = Planner::beside_moves(&state).choose(&fleet(0), &of_version("2.0"));
    assert_eq!(planned, Some(nodes[0]));
    let on = Some(nodes[1]);
    create(&mut state, 2_600, fleet(0), "a", on, of_version("2.0"), Admission::Unchecked).unwrap();
    let agent = state.agents().values().next().unwrap().clone();
    assert_eq!((agent.placement, agent.pending), (None, Some(PendingReason::NoVersion)));
    let agent = state.agents().values().next().unwrap();
    let verdicts: Vec<Verdict> = explain(&state, agent).into_iter().map(|it| it.1).collect();
    assert!(matches!(verdicts[0], Verdict::Suits { .. }), "{verdicts:?}");
    assert_eq!(verdicts[1], Verdict::Hindered(vec![Obstacle::NoVersion]));
    create(&mut state, 2_601, fleet(0), "b", None, of_version("3.0"), Admission::Unchecked)
        .unwrap();
    assert_eq!(state.agents().values().last().unwrap().pending, Some(PendingReason::NoVersion));
    report(&mut state, nodes[0], &["1.0"], &[]);
    assert_eq!(Planner::beside_moves(&state).choose(&fleet(0), &of_version("2.0")), None);
}

#[test]
fn a_new_agent_gets_the_newest_version_that_most_nodes_have() {
    let (mut state, nodes) = three_nodes();
    let choose = |state: &State| versions::choose(state, &asking(PLAIN)).unwrap().to_string();
    assert_eq!(choose(&state), "1.0");
    report(&mut state, nodes[1], &["2.0", "1.0"], &[]);
    assert_eq!(choose(&state), "2.0");
    report(&mut state, nodes[2], &["3.0"], &[]);
    assert_eq!(choose(&state), "2.0");
    report(&mut state, nodes[2], &["-"], &[]);
    assert_eq!(versions::installed(&state, &"exec".parse().unwrap()).len(), 2);
}

#[test]
fn an_agent_without_a_version_gets_the_one_that_it_runs_once() {
    let (mut state, nodes) = three_nodes();
    let on = Some(nodes[0]);
    create(&mut state, 2_600, fleet(0), "a", on, asking(PLAIN), Admission::Unchecked).unwrap();
    let id = "f0/a".parse().unwrap();
    let restarts = state.agent(&id).unwrap().restarts;
    report(&mut state, nodes[1], &[], &[("f0/a", "2.0")]);
    assert!(is_without_version(state.agent(&id).unwrap()), "another node does not know");
    report(&mut state, nodes[0], &[], &[("f0/a", "1.0")]);
    report(&mut state, nodes[0], &[], &[("f0/a", "2.0")]);
    let agent = state.agent(&id).unwrap();
    assert_eq!((&agent.spec.wants.version, agent.restarts), (&Some(version("1.0")), restarts));
}

fn change(state: &mut State, index: u64, spec: AgentSpec) -> Result<Outcome, Rejection> {
    let agents = vec![ChangedAgent { name: "a".parse().unwrap(), stated: None, spec }];
    let of = state.fleets()[&fleet(0)].clone();
    let change = ChangeFleet {
        shared: crate::model::Shared::default(),
        fleet: fleet(0),
        config: of.config,
        labels: of.labels,
        wants: of.wants,
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        agents,
        at_once: 0,
        known: None,
        agents_only: false,
        trial_ms: 0,
        restart: false,
        models: crate::model::Models::default(),
    };
    apply(state, index, &command(Operation::ChangeFleet(change)))
}

#[test]
fn an_agent_that_moved_for_a_bad_version_goes_back() {
    let (mut state, nodes) = three_nodes();
    let on = Some(nodes[1]);
    create(&mut state, 2_600, fleet(0), "a", on, of_version("1.0"), Admission::Unchecked).unwrap();
    let id = "f0/a".parse().unwrap();
    change(&mut state, 2_601, of_version("2.0")).unwrap();
    let next = next_commands(&state, &fleet(0), |_| Report::Ready, Cost::Restart).pop();
    let Some(Operation::RollAgents(RollAgents { agents })) = next else { panic!() };
    assert_eq!((agents[0].cost, agents[0].to), (Cost::Move, Some(nodes[0])));
    apply(&mut state, 2_602, &command(Operation::RollAgents(RollAgents { agents }))).unwrap();
    assert!(state.agent(&id).unwrap().upgraded.0 > 0);
    crate::tests::fixtures::stopped(&mut state, &id, Some(nodes[0]));
    assert_eq!(state.agent(&id).unwrap().placement.as_ref().unwrap().node, nodes[0]);

    // The node loses the older version, so that the agent has to leave it again.
    report(&mut state, nodes[0], &["2.0"], &[]);
    let stop =
        ChangeStep::Stop { why: "exit code 1".into(), put_back: Some(id.clone()), goes_on: false };
    let steer = steer_latest(&state, &fleet(0), stop).unwrap();
    apply(&mut state, 3_010, &command(steer)).unwrap();
    let agent = state.agent(&id).unwrap().clone();
    let placement = agent.placement.as_ref().unwrap();
    assert_eq!((placement.evicting, placement.next), (true, Some(nodes[1])));
    assert_eq!(agent.spec.wants.version, Some(version("1.0")));

    // A definition without a version does not try the bad one again.
    change(&mut state, 3_011, AgentSpec { priority: 5, ..asking(PLAIN) }).unwrap();
    let roll = next_commands(&state, &fleet(0), |_| Report::Ready, Cost::Restart).pop().unwrap();
    apply(&mut state, 3_012, &command(roll)).unwrap();
    let spec = &state.agent(&id).unwrap().spec;
    assert_eq!((spec.priority, &spec.wants.version), (5, &Some(version("1.0"))));
    let mut newer = asking(PLAIN);
    newer.wants.runtime_version = Some("3".parse().unwrap());
    let refused = change(&mut state, 3_013, newer);
    assert!(matches!(refused, Err(Rejection::Contradiction(_))), "{refused:?}");
}
