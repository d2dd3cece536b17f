//! Running agents take new configurations, without a restart.

use std::{fs, path::PathBuf, time::SystemTime};

use cluster_tests::{CALM, Cluster, SHORT_TRIAL, until};
use serde_json::Value;

/// A runtime whose agents read their configuration again whenever it changes, and log what they
/// think of it.
const RUNTIME: &str = r#"
name = "reader"
description = "reads its configuration while it runs"
ports = 1
command = ["/bin/sh", "-c", '''
while :; do
    if ! cmp -s config.json seen; then
        cp config.json seen
        if grep -q wrong seen; then echo "refused: no such model"; else echo "took $(wc -l < seen) lines"; fi
    fi
    sleep 0.1
done''']
[config]
path = "config.json"
live = ["model"]
restart = ["model.engine"]
taken = ["took "]
refused = ["refused: "]
[probe]
kind = "none"
"#;

/// Creates a cluster of one node with agents of that runtime.
fn with_readers(agents: usize) -> Cluster {
    let cluster = Cluster::hosts(1).timers(SHORT_TRIAL);
    let runtimes = cluster.folder(1, "runtimes");
    fs::create_dir_all(&runtimes).expect("a folder of ours");
    fs::write(runtimes.join("reader.toml"), RUNTIME).expect("a file of ours");
    cluster.configure(1, &format!("runtime_dirs = [{runtimes:?}]\n"));
    let cluster = cluster.form(1, CALM);
    assert_eq!(apply(&cluster, agents, "first").0, 0);
    cluster
}

/// Applies a manifest, and returns the exit code and the messages.
fn apply(cluster: &Cluster, agents: usize, model: &str) -> (i32, String) {
    let said = cluster.cli_with(&["apply", "-f", "-"], &manifest(agents, model));
    (said.code, said.err)
}

fn manifest(agents: usize, model: &str) -> String {
    format!(
        "fleets: {{f: {{config: {{model: {{name: {model}}}}}, agents: {{a: {{runtime: reader, \
         count: {agents}}}}}}}}}"
    )
}

/// Returns the pid and the number of starts of each agent, once the leader knows them.
fn processes(cluster: &Cluster) -> Vec<(Value, Value)> {
    until(10, "a process of each agent", || {
        let agents = cluster.agents()?;
        let processes = agents.iter().map(|agent| (agent["pid"].clone(), agent["starts"].clone()));
        let processes: Vec<(Value, Value)> = processes.collect();
        processes.iter().all(|(pid, _)| *pid != 0).then_some(processes)
    })
}

fn config(cluster: &Cluster, agent: usize) -> PathBuf {
    cluster.folder(1, "fleets").join(format!("f/a-{agent}/config.json"))
}

/// Returns when the first agent's configuration was written.
fn written(cluster: &Cluster) -> SystemTime {
    fs::metadata(config(cluster, 1)).and_then(|it| it.modified()).expect("a time")
}

fn model(cluster: &Cluster, agent: usize) -> Value {
    let text = fs::read(config(cluster, agent)).expect("a configuration");
    serde_json::from_slice::<Value>(&text).expect("JSON")["model"]["name"].clone()
}

#[test]
fn a_live_key_changes_without_a_restart() {
    let mut cluster = with_readers(3);
    let before = processes(&cluster);
    let planned = cluster.cli_with(&["plan", "-f", "-"], &manifest(3, "second"));
    assert!(planned.out.contains("no restart"), "{planned:?}");
    let (code, said) = apply(&cluster, 3, "second");
    assert!(code == 0 && said.contains("no restart"), "{said}");
    assert!((1..=3).all(|agent| model(&cluster, agent) == "second"));
    assert_eq!(processes(&cluster), before);

    // A restarted daemon knows that the agents have the configuration.
    let second = written(&cluster);
    cluster.end(1, "KILL");
    cluster.start(1);
    cluster.wait_active(1);
    let (code, said) = apply(&cluster, 3, "second");
    assert!(code == 0 && said.contains("nothing would change"), "{said}");
    assert_eq!(written(&cluster), second, "nothing was written again");
    let (code, said) = apply(&cluster, 3, "third");
    assert_eq!(code, 0, "{said}");
    assert_eq!(processes(&cluster), before);
    assert!(written(&cluster) > second);

    let engine = ["agent", "update", "f/a-1", "--config", r#"{"model": {"engine": "new"}}"#];
    let said = cluster.cli(&engine);
    assert!(said.code == 0 && said.err.contains("config: restarts"), "{said:?}");
    let after = processes(&cluster);
    assert_eq!((&after[1..], after[0] == before[0]), (&before[1..], false));
}

#[test]
fn an_agent_that_refuses_a_configuration_keeps_the_previous_one() {
    let cluster = with_readers(3);
    let before = processes(&cluster);
    let (code, said) = apply(&cluster, 3, "wrong");
    assert!(code == 1 && said.contains("has stopped: agent f/a-"), "{said}");
    assert!(said.contains("refused: no such model"), "{said}");
    until(10, "the previous configuration of all agents", || {
        (1..=3).all(|agent| model(&cluster, agent) == "first").then_some(())
    });
    assert_eq!(processes(&cluster), before, "no agent was restarted");
    let (code, said) = apply(&cluster, 3, "right");
    assert!(code == 0 && (1..=3).all(|agent| model(&cluster, agent) == "right"), "{said}");
    assert_eq!(processes(&cluster), before);
}
