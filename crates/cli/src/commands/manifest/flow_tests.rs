//! Applies manifests again and again, with a server that plays the cluster.

use std::path::Path;

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_proto::v1::{
    AgentSpec,
    agent::{DesiredState, State},
};

use super::{
    Manifest,
    apply::{Apply, carry_out},
    plan::lines,
};
use crate::{exit::code_of, mock::Cluster};

const MANIFEST: &str = "
fleets:
  f:
    agents:
      a: {runtime: exec, command: [sleep, '60'], priority: 1}
      web: {runtime: exec, command: [sleep, '60'], count: 2}
";

/// A manifest in a directory of its own.
struct Test {
    client: Client,
    directory: tempfile::TempDir,
}

impl Test {
    fn new(cluster: &Cluster) -> Self {
        Self { client: cluster.serve(), directory: tempfile::tempdir().unwrap() }
    }

    fn words<'a>(&self, path: &'a Path, text: &str, options: &[&'a str]) -> Vec<&'a str> {
        std::fs::write(path, text).unwrap();
        [&["test", path.to_str().unwrap()], options].concat()
    }

    async fn apply(&self, text: &str, options: &[&str]) -> Result<()> {
        let path = self.directory.path().join("f.yaml");
        let args = Apply::try_parse_from(self.words(&path, text, options))?;
        carry_out(&self.client, args).await.map(drop)
    }

    /// Returns the lines of the plan with their first two columns.
    async fn plan(&self, text: &str) -> Vec<String> {
        let path = self.directory.path().join("f.yaml");
        let manifest = Manifest::try_parse_from(self.words(&path, text, &[])).unwrap();
        let lines = lines(&self.client, &manifest).await.unwrap();
        lines.iter().map(|line| format!("{} {}: {}", line.what, line.name, line.detail)).collect()
    }
}

#[tokio::test]
async fn the_cluster_becomes_as_the_manifest_says() {
    let cluster = Cluster::default();
    let test = Test::new(&cluster);
    test.apply(MANIFEST, &[]).await.unwrap();
    assert_eq!(cluster.calls(), ["create 3 agents"]);
    assert!(cluster.known().agents.contains_key("fleets/f/agents/web-2"));
    assert!(test.plan(MANIFEST).await.is_empty());
    test.apply(MANIFEST, &[]).await.unwrap();
    assert!(cluster.calls().is_empty(), "a second apply changes nothing");

    let changed = MANIFEST.replace("priority: 1", "priority: 2").replace("count: 2", "count: 3");
    let plan = test.plan(&changed).await;
    assert!(plan[0].starts_with("create agent f/web-3"), "{plan:?}");
    assert_eq!(plan[1..], ["update agent f/a: priority: no restart"]);
    test.apply(&changed, &["--at-once", "2"]).await.unwrap();
    assert_eq!(cluster.calls(), ["change f and 1 agents", "create 1 agents"]);
    assert!(test.plan(&changed).await.is_empty());

    let labelled = changed.replace("    agents:", "    labels: {team: a}\n    agents:");
    assert_eq!(test.plan(&labelled).await, ["update fleet f: labels"]);
    test.apply(&labelled, &[]).await.unwrap();
    assert_eq!(cluster.calls(), ["change f and 0 agents"]);
    assert!(test.plan(&changed).await.is_empty(), "the fleet keeps what the file leaves out");
}

#[tokio::test]
async fn an_agent_runs_or_not_only_if_the_manifest_says_so() {
    let cluster = Cluster::default();
    let test = Test::new(&cluster);
    test.apply(MANIFEST, &[]).await.unwrap();
    let stop = |agent: &str| {
        let name = format!("fleets/f/agents/{agent}");
        cluster.known().agents.get_mut(&name).unwrap().set_desired_state(DesiredState::Stopped);
    };
    stop("a");
    cluster.calls();
    test.apply(MANIFEST, &[]).await.unwrap();
    assert!(cluster.calls().is_empty(), "somebody stopped the agent, and it stays stopped");
    let stated = MANIFEST.replace("priority: 1", "priority: 1, stopped: false");
    test.apply(&stated.replace("count: 2", "count: 2, stopped: true"), &[]).await.unwrap();
    assert_eq!(cluster.calls(), ["start f/a", "stop f/web-1", "stop f/web-2"]);
}

#[tokio::test]
async fn other_agents_are_deleted_only_if_their_number_is_right() {
    let cluster = Cluster::default();
    let test = Test::new(&cluster);
    test.apply(MANIFEST, &[]).await.unwrap();
    cluster.calls();
    let fewer = MANIFEST.replace("count: 2", "count: 0").replace("priority: 1", "priority: 2");
    let plan = test.plan(&fewer).await;
    assert!(plan[1].starts_with("not stated f/web-1: stays; `apply --prune 2`"), "{plan:?}");
    for wrong in ["1", "3"] {
        let refused = test.apply(&fewer, &["--prune", wrong]).await.unwrap_err();
        assert!(refused.to_string().contains("--prune 2"), "{refused}");
        assert_eq!((code_of(&refused), cluster.calls().len()), (5, 0), "nothing else was changed");
    }
    test.apply(&fewer, &["--prune", "2"]).await.unwrap();
    assert_eq!(cluster.calls(), ["change f and 1 agents", "delete f/web-1", "delete f/web-2"]);
    test.apply(&fewer, &["--prune", "2"]).await.unwrap();
    assert!(cluster.calls().is_empty());
}

#[tokio::test]
async fn a_change_that_has_stopped_stays_stopped_with_the_next_apply() {
    let cluster = Cluster::default();
    let test = Test::new(&cluster);
    test.apply(MANIFEST, &[]).await.unwrap();
    cluster.known().is_faulty = true;
    let changed = MANIFEST.replace("'60'", "'61'");
    let stopped = test.apply(&changed, &[]).await.unwrap_err();
    assert_eq!(code_of(&stopped), 1);
    assert!(stopped.to_string().contains("agent f/a: exit code 3"), "{stopped}");
    let plan = test.plan(&changed).await;
    assert!(plan[0].starts_with("stays stopped f: change 1"), "{plan:?}");
    cluster.calls();
    let more = changed.replace("count: 2", "count: 5");
    let again = test.apply(&more, &[]).await.unwrap_err().to_string();
    for expected in ["change resume f 1", "not created, because they would get the same values: 3"]
    {
        assert!(again.contains(expected), "{expected}: {again}");
    }
    assert!(cluster.calls().is_empty(), "nothing is resumed or created");
}

#[tokio::test]
async fn fixed_fields_are_refused_before_anything_changes() {
    let cluster = Cluster::default();
    let test = Test::new(&cluster);
    test.apply(MANIFEST, &[]).await.unwrap();
    cluster.calls();
    let changed = MANIFEST.replace("priority: 1", "priority: 2, class: pinned");
    let refused = test.apply(&changed, &[]).await.unwrap_err().to_string();
    for expected in ["cannot change agent f/a", "its class", "stays on n1", "nothing was created"] {
        assert!(refused.contains(expected), "{expected}: {refused}");
    }
    assert!(cluster.calls().is_empty());
    let spec = cluster.known().agents["fleets/f/agents/a"].spec.clone();
    assert_eq!(spec.map(|spec: AgentSpec| spec.priority), Some(1));
}

#[tokio::test]
async fn a_repeated_apply_fails_while_an_agent_is_not_ready() {
    let larger = MANIFEST.replace("count: 2", "count: 3");
    for (state, generation, manifest) in [
        (State::Pending, 0, MANIFEST),
        (State::Starting, 2, MANIFEST),
        (State::Starting, 1, &larger),
    ] {
        let cluster = Cluster::default();
        let test = Test::new(&cluster);
        test.apply(MANIFEST, &["--no-wait"]).await.unwrap();
        cluster.known().agents.entry("fleets/f/agents/a".into()).and_modify(|agent| {
            agent.set_state(state);
            agent.generation = generation;
        });
        let error = test.apply(manifest, &["--timeout", "1"]).await.unwrap_err();
        assert!(code_of(&error) == 7 && error.to_string().contains("f/a"), "{error}");
    }
}
