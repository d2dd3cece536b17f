//! A real OpenClaw sleeps until its job is due, and its agents share one browser.

use std::fs;

use cluster_tests::{Cluster, until};

use super::moving_in::Installation;

#[test]
fn a_gateway_sleeps_until_its_job_or_a_call_needs_it() {
    let (cluster, _installation) =
        Installation::on_one_node(Cluster::hosts(1).timers("idle_after_ms = 8000"));
    cluster.ok(&["fleet", "create", "f"]);
    let config = r#"{"agents": {"defaults": {"heartbeat": {"every": "0m"}}}}"#;
    cluster.ok(&[
        "agent",
        "create",
        "f/a",
        "--idle",
        "sleep",
        "--config",
        config,
        "--timeout",
        "5m",
    ]);
    let job = [
        "cron",
        "add",
        "--name",
        "note",
        "--at",
        "100s",
        "--command",
        "touch $HOME/ran",
        "--no-deliver",
    ];
    cluster.ok(&[&["agent", "exec", "-n", "f/a", "--", "openclaw"], &job[..]].concat());
    let ran = cluster.folder(1, "fleets").join("f/a/ran");
    let events = cluster.agent_group(1, "f.a").join("cgroup.events");
    let await_sleep = || {
        until(90, "the sleep", || {
            fs::read_to_string(&events).unwrap().contains("frozen 1").then_some(())
        })
    };
    await_sleep();
    assert!(!ran.exists(), "the gateway fell asleep only after its job");
    until(120, "the job", || ran.exists().then_some(()));

    await_sleep();
    cluster.ok(&["agent", "update", "f/a", "--config", r#"{"messages": {"ackReaction": "x"}}"#]);
    assert!(
        cluster.ok(&["agent", "logs", "f/a"]).contains("hot reload applied"),
        "the change has not arrived"
    );
    assert!(cluster.ok(&["agent", "tools", "f/a"]).contains("exec"));
    assert_eq!(cluster.agent("f/a")["starts"], 1);
}

#[test]
fn the_agents_of_the_example_share_one_browser_that_counts_against_their_gateway() {
    let (cluster, _installation) = Installation::on_one_node(Cluster::hosts(1));
    assert_eq!(cluster.cli_with(&["secret", "set", "acme/model"], "made-up-key").code, 0);
    cluster.ok(&["apply", cluster_tests::checkout("examples/browser.yaml").to_str().unwrap()]);
    let memory =
        || cluster.agent("acme/office")["load"]["memoryBytes"].as_str()?.parse::<u64>().ok();
    let before = until(20, "a measurement", memory);
    let browser = |member: &str, arguments: &str| {
        until(120, "an answer of the browser", || {
            let said = cluster.cli(&[
                "agent",
                "tools",
                "acme/office",
                "browser",
                arguments,
                "--to",
                member,
            ]);
            println!("{said:?}");
            (said.code == 0).then_some(said.out)
        })
    };
    for member in ["buyer", "researcher"] {
        browser(member, r#"{"action": "open", "targetUrl": "about:blank"}"#);
    }
    let tabs = browser("watcher", r#"{"action": "tabs"}"#);
    assert!(tabs.matches("about:blank").count() >= 2, "{tabs}");
    let pids =
        fs::read_to_string(cluster.agent_group(1, "acme.office").join("cgroup.procs")).unwrap();
    let commands =
        pids.lines().filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).ok());
    let browsers =
        commands.filter(|it| it.contains("--remote-debugging-port") && !it.contains("--type="));
    assert_eq!(browsers.count(), 1);
    until(20, "the browser's memory", || (memory()? > before + (100 << 20)).then_some(()));
}
