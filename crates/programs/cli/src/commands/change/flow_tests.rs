//! Changes an agent and a fleet, with a server that plays the cluster.

use clap::Parser;
use fleet_proto::v1::{Agent, AgentSpec, Fleet, Placement, agent::State, change};

use super::{Change, Named, carry_out, follow::Follow};
use crate::{
    args::Global,
    commands::{agent::update, fleet},
    exit::code_of,
    mock::Cluster,
};

/// Returns a cluster with the agent `f/a`, which has two variables.
fn cluster() -> Cluster {
    let cluster = Cluster::default();
    let spec = AgentSpec {
        runtime: "exec".into(),
        environment: [("A".into(), "1".into()), ("B".into(), "2".into())].into(),
        ..AgentSpec::default()
    };
    let agent = Agent {
        name: "fleets/f/agents/a".into(),
        spec: Some(spec),
        state: State::Ready.into(),
        placement: Some(Placement::default()),
        ..Agent::default()
    };
    let fleet = Fleet { name: "fleets/f".into(), ..Fleet::default() };
    cluster.known().agents.insert(agent.name.clone(), agent);
    cluster.known().fleets.insert(fleet.name.clone(), fleet);
    cluster
}

fn global() -> Global {
    Global::try_parse_from(["test"]).unwrap()
}

async fn update_agent(cluster: &Cluster, options: &[&str]) -> anyhow::Result<()> {
    let args = update::UpdateAgent::try_parse_from([&["test", "f/a"], options].concat())?;
    Box::pin(update::run(&global(), &cluster.serve(), args)).await
}

#[tokio::test]
async fn an_agent_changes_only_in_what_is_typed() {
    let cluster = cluster();
    let typed = ["--env", "B=3", "--remove-env", "A", "--priority", "5", "--", "sleep", "9"];
    update_agent(&cluster, &[&["--dry-run"], &typed[..]].concat()).await.unwrap();
    assert!(cluster.calls().is_empty(), "a dry run changes nothing");
    update_agent(&cluster, &typed).await.unwrap();
    assert_eq!(cluster.calls(), ["update f/a: spec.command spec.environment spec.priority"]);
    assert_eq!(cluster.known().change.as_ref().unwrap().state(), change::State::Done);
    let spec = cluster.known().agents["fleets/f/agents/a"].spec.clone().unwrap();
    assert_eq!(spec.environment, [("B".to_owned(), "3".to_owned())].into());
    let nothing = update_agent(&cluster, &[]).await.unwrap_err();
    assert_eq!(code_of(&nothing), 2);
}

#[tokio::test]
async fn an_agent_that_was_put_back_has_its_reason() {
    let cluster = cluster();
    cluster.known().is_faulty = true;
    let stopped = update_agent(&cluster, &["--", "false"]).await.unwrap_err();
    let said = stopped.to_string();
    for expected in ["agent f/a has its previous definition", "exit code 3", "change undo f"] {
        assert!(said.contains(expected), "{expected}: {said}");
    }
    assert_eq!(code_of(&stopped), 1);
    let follow = Follow { no_wait: false, timeout: 60 };
    cluster.known().is_faulty = false;
    let resume =
        Change::Resume { named: Named { fleet: "f".into(), number: None }, now: false, follow };
    carry_out(&global(), &cluster.serve(), resume).await.unwrap();
    assert!(!cluster.known().agents["fleets/f/agents/a"].change_pending);
}

#[tokio::test]
async fn a_command_that_waits_too_long_leaves_the_change_running() {
    let cluster = cluster();
    let update = async |options: &[&str]| {
        let words =
            [&["test", "f", "--config", "{models: {}}", "--at-once", "2"], options].concat();
        fleet::update(&global(), &cluster.serve(), fleet::UpdateFleet::try_parse_from(words)?).await
    };
    update(&["--dry-run"]).await.unwrap();
    assert!(cluster.calls().is_empty());
    let late = update(&["--timeout", "0"]).await.unwrap_err();
    assert_eq!(code_of(&late), 7);
    assert!(late.to_string().contains("`fleet-cluster change status f --follow`"), "{late}");
    assert_eq!(cluster.calls(), ["update f: config_json, 2"]);
    assert_eq!(cluster.known().change.as_ref().unwrap().state(), change::State::Running);
    let status = Change::Status { named: Named { fleet: "f".into(), number: None }, follow: true };
    carry_out(&global(), &cluster.serve(), status).await.unwrap();
}
