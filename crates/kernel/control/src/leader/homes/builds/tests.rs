//! Tests of the decisions about builds.

use fleet_core::{Evidence, Placement, Record, model::Build, model::Setup};
use fleet_types::{PortBlock, Timestamp};

use super::*;
use crate::test_records::agent;

const OWN: NodeId = NodeId(1);
const KEEPER: NodeId = NodeId(2);

/// Returns an agent on [`OWN`] whose build has this name.
fn building(number: usize, name: &str) -> Agent {
    let step = Setup { command: name.into(), timeout_seconds: 0 };
    let build = Some(Box::new(Build { step, inputs: Vec::new(), variables: Vec::new() }));
    let block = PortBlock { base: 20_000 + u16::try_from(number).unwrap(), size: 1 };
    Agent {
        id: format!("{}/a{number}", &name[..1]).parse().unwrap(),
        spec: Arc::new(AgentSpec { build, ..AgentSpec::clone(&agent(0).spec) }),
        placement: Some(Placement::new(OWN, block, Evidence::First, Timestamp(0))),
        pending: None,
        ..agent(number)
    }
}

fn state_with(agent: &Agent) -> State {
    State::restore([Record::Agent(Box::new(agent.clone()))])
}

/// Reports of a node, with lines such as "has f/1".
fn report(builds: &Builds, node: NodeId, lines: &[&str]) {
    let mut report = SyncBuildsResponse::default();
    for (fact, name) in lines.iter().map(|line| line.split_once(' ').unwrap()) {
        match fact {
            "has" => report.results.push(name.into()),
            "runs" => report.running.push(name.into()),
            "awaits" => report.awaited.push(name.into()),
            "failed" => report.failures = [(name.into(), "exit code 1".into())].into(),
            _ => report.platform = name.into(),
        }
    }
    builds.note(node, Some(report));
}

/// Returns the builds that a node begins, each with its sources.
fn begun(builds: &Builds, node: NodeId, agents: &[&Agent]) -> Vec<String> {
    let state: State = state_with(agents[0]);
    let naming = |_: &Agent, spec: &AgentSpec| Some(spec.build.as_ref()?.step.command.clone());
    let needs: Vec<Need<'_>> = builds.needs(&state, node, agents, &naming);
    let words = |(need, from): (&Need<'_>, Vec<NodeId>)| {
        format!("{} {:?}", need.name, Vec::from_iter(from.iter().map(|it| it.0)))
    };
    builds.begin(node, &needs).into_iter().map(words).collect()
}

#[test]
fn one_node_of_each_platform_runs_a_build_and_the_others_fetch_it() {
    let (builds, agent, other) = (Builds::default(), building(0, "f/1"), NodeId(3));
    report(&builds, OWN, &["awaits f/1"]);
    report(&builds, KEEPER, &["awaits f/1"]);
    report(&builds, other, &["platform arm"]);
    assert_eq!(begun(&builds, OWN, &[&agent]), ["f/1 []"]);
    assert!([OWN, KEEPER, other].iter().all(|it| begun(&builds, *it, &[&agent]).is_empty()));
    report(&builds, OWN, &["has f/1"]);
    assert_eq!(begun(&builds, KEEPER, &[&agent]), ["f/1 [1]"]);
    assert_eq!(begun(&builds, other, &[&agent]), ["f/1 []"]);
}

#[test]
fn nobody_waits_for_the_run_of_a_silent_node() {
    let (builds, agent) = (Builds::default(), building(0, "f/1"));
    report(&builds, OWN, &["runs f/1"]);
    report(&builds, KEEPER, &["awaits f/1"]);
    assert!(begun(&builds, KEEPER, &[&agent]).is_empty());
    builds.note(OWN, None);
    assert_eq!(begun(&builds, KEEPER, &[&agent]), ["f/1 []"]);
}

#[test]
fn one_fleet_leaves_slots_for_the_others() {
    let builds = Builds::default();
    let agents = [(0, "f/1"), (1, "f/2"), (2, "f/3"), (3, "g/1")].map(|it| building(it.0, it.1));
    report(&builds, OWN, &["awaits f/1", "awaits f/2", "awaits f/3", "awaits g/1"]);
    assert_eq!(begun(&builds, OWN, &agents.each_ref()), ["f/1 []", "f/2 []", "g/1 []"]);
}

#[tokio::test(start_paused = true)]
async fn a_change_waits_for_the_keeper_and_only_a_new_failure_on_its_own_node_stops_it() {
    let (builds, agent, new) = (Builds::default(), building(0, "f/1"), building(0, "f/2").spec);
    let state: State = state_with(&agent);
    let request = || builds.request_for_change(&state, (&agent, &new), OWN, &[KEEPER]);
    let waits = || matches!(request(), Some(Unbuilt::Awaited(_)));
    report(&builds, OWN, &["has f/1"]);
    report(&builds, KEEPER, &["has f/1"]);
    assert!(waits() && begun(&builds, OWN, &[&agent]) == ["f/2 []"]);
    report(&builds, OWN, &["has f/1", "failed f/2"]);
    assert_eq!(request(), Some(Unbuilt::Failed("exit code 1".into())));
    tokio::time::advance(Duration::from_millis(1)).await;
    assert!(waits() && begun(&builds, OWN, &[&agent]) == ["f/2 []"] && waits());
    report(&builds, OWN, &["has f/1", "has f/2"]);
    assert!(waits() && begun(&builds, KEEPER, &[&agent]) == ["f/2 [1]"] && waits());
    report(&builds, KEEPER, &["has f/1", "failed f/2"]);
    assert_eq!(request(), None);
    let agent: Agent = building(0, "f/2");
    assert!(begun(&builds, KEEPER, &[&agent]).is_empty());
    tokio::time::advance(RETRY_MIN).await;
    assert_eq!(begun(&builds, KEEPER, &[&agent]), ["f/2 [1]"]);
}

#[tokio::test(start_paused = true)]
async fn the_late_report_of_an_earlier_failure_stops_no_change() {
    let (builds, agent) = (Builds::default(), building(0, "f/1"));
    let state: State = state_with(&agent);
    let request = || builds.request_for_change(&state, (&agent, &agent.spec), OWN, &[]);
    let waits = || matches!(request(), Some(Unbuilt::Awaited(_)));
    report(&builds, OWN, &["awaits f/1"]);
    assert_eq!(begun(&builds, OWN, &[&agent]), ["f/1 []"]);
    tokio::time::advance(Duration::from_millis(1)).await;
    assert!(waits() && begun(&builds, OWN, &[&agent]).is_empty());
    report(&builds, OWN, &["failed f/1"]);
    assert!(waits());
    assert_eq!(begun(&builds, OWN, &[&agent]), ["f/1 []"]);
    report(&builds, OWN, &["failed f/1"]);
    assert_eq!(request(), Some(Unbuilt::Failed("exit code 1".into())));
}

#[test]
fn a_move_waits_only_for_a_result_that_the_agent_has() {
    for (own, waits) in [("has f/1", true), ("failed f/1", false)] {
        let (builds, agent) = (Builds::default(), building(0, "f/1"));
        report(&builds, OWN, &[own]);
        report(&builds, KEEPER, &[]);
        builds.request_for_move(&agent, KEEPER);
        assert_eq!(begun(&builds, KEEPER, &[&agent]).len(), usize::from(waits));
        assert_eq!(builds.request_for_move(&agent, KEEPER).is_some(), waits);
    }
}
