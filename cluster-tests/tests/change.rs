//! Tests changes of agents that run, from the command line to the processes.

use cluster_tests::{Cluster, SHORT_TRIAL, until};

/// Returns a manifest of four agents that run `command`.
fn manifest(command: &str) -> String {
    format!(
        "fleets:\n  f:\n    agents:\n      web: {{runtime: exec, count: 4, command: [{command}]}}\n"
    )
}

fn pids(cluster: &Cluster) -> Vec<u64> {
    let agents =
        cluster.json(&["agent", "list", "f"])["agents"].as_array().cloned().expect("a list");
    agents.iter().map(|agent| agent["pid"].as_u64().expect("a number")).collect()
}

#[test]
fn a_manifest_changes_agents_one_after_the_other() {
    let cluster = Cluster::hosts(1).timers(SHORT_TRIAL).form(1, "fast");
    let run = |verb: &[&str], text: &str| cluster.cli_with(&[verb, &["-f", "-"]].concat(), text);
    let first = manifest("/bin/sleep, infinity");
    assert_eq!(run(&["apply"], &first).code, 0);
    let before = until(30, "four agents", || {
        let pids = pids(&cluster);
        (pids.len() == 4 && !pids.contains(&0)).then_some(pids)
    });

    let cheap = first.replace("count: 4", "count: 4, priority: 5");
    let applied = run(&["apply"], &cheap);
    assert!(applied.code == 0 && applied.err.contains("priority: no restart"), "{applied:?}");
    assert_eq!(pids(&cluster), before, "no agent restarts for a priority");
    let again = run(&["apply"], &cheap);
    assert!(again.code == 0 && again.err.contains("nothing would change"), "{again:?}");

    // One agent has the wrong command first, and gets the previous one back.
    let wrong = run(&["apply"], &manifest("/bin/false"));
    assert!(wrong.code == 1 && wrong.err.contains("has stopped"), "{wrong:?}");
    let changed = pids(&cluster).iter().zip(&before).filter(|(now, before)| now != before).count();
    assert!(changed <= 1, "{changed} agents were restarted");
    let planned = run(&["plan"], &manifest("/bin/false"));
    assert!(planned.code == 1 && planned.out.contains("resume change"), "{planned:?}");
    let undone = cluster.cli(&["change", "undo", "f"]);
    assert_eq!(undone.code, 0, "{undone:?}");
    let status = cluster.ok(&["change", "status", "f"]);
    assert!(status.contains("done"), "{status}");
    assert_eq!(run(&["plan"], &cheap).code, 0, "all is as before");
}

#[test]
fn a_good_definition_reaches_every_agent_once() {
    let cluster = Cluster::hosts(3).timers(SHORT_TRIAL).form(3, "fast");
    let apply = |word: &str| {
        let command = format!("sh, -c, 'echo {word}; exec sleep infinity'");
        let applied = cluster.cli_with(&["apply", "-f", "-"], &manifest(&command));
        assert_eq!(applied.code, 0, "{applied:?}");
    };
    apply("one");
    for number in 1..=4 {
        cluster.wait_ready(&format!("f/web-{number}"), 1, 60);
    }
    apply("two");
    for number in 1..=4 {
        let name = format!("f/web-{number}");
        assert_eq!(cluster.agent(&name)["starts"], 2, "{name}");
        assert!(cluster.ok(&["agent", "logs", &name]).ends_with("two\n"), "{name}");
    }
}

#[test]
fn an_agent_changes_only_in_what_is_typed() {
    let cluster = Cluster::hosts(1).timers(SHORT_TRIAL).form(1, "fast");
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/a", "--runtime", "exec", "-e", "A=1", "-e", "B=2", "--"];
    cluster.ok(&[&create[..], &["/bin/sleep", "infinity"]].concat());
    let dry = cluster.ok(&["agent", "update", "f/a", "--env", "B=3", "--dry-run"]);
    assert!(dry.contains("environment: restarts"), "{dry}");
    let updated = cluster.cli(&["agent", "update", "f/a", "--env", "B=3", "--memory", "64M"]);
    assert!(updated.code == 0 && updated.out.contains("runs on n1"), "{updated:?}");
    let spec = cluster.agent("f/a")["spec"].clone();
    assert_eq!((&spec["environment"]["A"], &spec["environment"]["B"]), (&"1".into(), &"3".into()));
    assert_eq!(spec["limits"]["memoryBytes"], "67108864");
    let wrong = cluster.cli(&["agent", "update", "f/a", "--", "/bin/false"]);
    assert!(wrong.code == 1 && wrong.err.contains("has its previous definition"), "{wrong:?}");
    let fixed = cluster.cli(&["agent", "update", "f/a", "--ports", "64"]);
    assert!(fixed.code == 5 && fixed.err.contains("FIELD_FIXED"), "{fixed:?}");
    let fleet = ["fleet", "update", "f", "--label", "team=a"];
    assert!(cluster.ok(&fleet).contains("go on as they are"));
}
