//! Explanations of placement decisions.

use cluster_tests::{CALM, Cluster, until};

#[test]
fn explain_gives_a_reason_for_every_node_and_plan_loss_a_target_for_every_agent() {
    let cluster = Cluster::formed(2, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["node", "cordon", "n1"]);
    let create = |name: &str, class: &str, ports: &str| {
        let create =
            ["agent", "create", name, "--runtime", "exec", "--no-wait", "--allow-overcommit"];
        let spec = ["--class", class, "--ports", ports, "--stopped", "--", "/bin/true"];
        cluster.ok(&[&create[..], &spec[..]].concat());
    };
    create("f/a", "strict", "1");
    create("f/b", "pinned", "1");
    let a = cluster.ok(&["agent", "explain", "f/a"]);
    assert!(a.contains("NOT_OPEN") && a.contains("uncordon"), "{a}");
    assert!(a.contains("PLACED"), "{a}");
    cluster.ok(&["node", "cordon", "n2"]);
    create("f/c", "strict", "1");
    let c = cluster.ok(&["agent", "explain", "f/c"]);
    assert_eq!(c.matches("NOT_OPEN").count(), 2, "{c}");
    assert!(c.starts_with("f/c is stopped. no node is up and open"), "{c}");
    let (_, help) = c.split_once("What would help:").unwrap();
    let ways: Vec<_> = help.trim().lines().map(str::trim).collect();
    let uncordon = |n| format!("n{n}: `fleet-cluster node uncordon n{n}`");
    let other = "or join another node with runtime exec, 1 ports";
    assert_eq!(ways, [&*uncordon(1), &*uncordon(2), other], "{c}");
    assert!(!a.contains("What would help"), "it is placed: {a}");

    let stays = cluster.ok(&["node", "plan-loss", "n2"]);
    let why = "no other node suits the agent and has room; the other nodes: 1 cordoned or drained";
    assert!(stays.contains(why) && stays.contains("pinned: the agent waits"), "{stays}");
    cluster.ok(&["node", "uncordon", "n1"]);
    let both_vote = cluster.json(&["node", "plan-loss", "n2"]);
    assert_eq!(both_vote["majorityLost"], true, "{both_vote}");
    assert!(both_vote["losses"][0]["after"].is_null(), "{both_vote}");
    cluster.ok(&["node", "demote", "n2"]);
    let goes = cluster.json(&["node", "plan-loss", "n2"]);
    let to: Vec<_> = goes["losses"].as_array().unwrap().iter().collect();
    assert_eq!(
        (&to[0]["agent"], &to[0]["nodeDisplayName"]),
        (&"fleets/f/agents/a".into(), &"n1".into())
    );
    assert_eq!(to[0]["after"], "31.900s", "the fence of a lease of 30 s");
    assert_ne!(goes["majorityLost"], true, "{goes}");
    assert_eq!(cluster.cli(&["agent", "explain", "f/none"]).code, 4);
}

#[test]
fn an_agent_runs_only_on_nodes_with_the_labels_it_requests() {
    let mut cluster = Cluster::hosts(2);
    cluster.configure(2, "[labels]\nrack = \"r2\"\n");
    assert_eq!(cluster.init(CALM).code, 0);
    cluster.start(1);
    cluster.wait_active(1);
    cluster.ok(&["fleet", "create", "f"]);
    for number in 1..=3 {
        let name = format!("f/a{number}");
        let create = ["agent", "create", &name, "--runtime", "exec", "--node-label", "rack=r2"];
        cluster.ok(&[&create[..], &["--no-wait", "--", "/bin/sleep", "infinity"]].concat());
    }
    let why = cluster.ok(&["agent", "explain", "f/a1"]);
    assert!(why.contains("no open node has rack=r2") && why.contains("NO_LABELS"), "{why}");
    let help = cluster.json(&["agent", "explain", "f/a1"])["help"].clone();
    assert_eq!(help[0]["reasons"], serde_json::json!(["NO_LABELS"]), "{help}");
    assert!(help[1]["message"].as_str().unwrap().contains("exec, rack=r2"), "{help}");
    let token = cluster.token(&[]);
    assert_eq!(cluster.join(2, &token).code, 0);
    cluster.start(2);
    for number in 1..=3 {
        assert_eq!(cluster.wait_ready(&format!("f/a{number}"), 1, 30), 2);
    }
    let drained = cluster.cli(&["node", "drain", "n2", "--deadline", "1s"]);
    assert!(drained.code == 7 && drained.err.contains("f/a1"), "{drained:?}");
    assert!(drained.err.contains("is empty, but not all its agents serve"), "{drained:?}");
    until(30, "the end of an agent that no other node can take", || {
        (cluster.agent("f/a1")["state"] == "STATE_PENDING").then_some(())
    });
    let events = cluster.ok(&["events", "--agent", "f/a1"]);
    assert!(events.contains("the deadline for that has passed"), "{events}");
}
