//! Placement and moves of agents, and the explanations for both.

use cluster_tests::{CALM, Cluster, host_of, until};
use serde_json::Value;

const SLEEPS: [&str; 3] = ["--", "/bin/sleep", "infinity"];

fn create(cluster: &Cluster, name: &str, more: &[&str]) -> cluster_tests::Said {
    let create = ["agent", "create", name, "--runtime", "exec"];
    cluster.cli(&[&create[..], more, &SLEEPS[..]].concat())
}

fn host(cluster: &Cluster, name: &str) -> u32 {
    host_of(&cluster.agent(name))
}

/// Returns the reasons of an agent's events, the latest first.
fn told(cluster: &Cluster, name: &str) -> Vec<String> {
    let events = cluster.json(&["agent", "events", name]);
    let events = events["events"].as_array().cloned().unwrap_or_default();
    let reasons = events.iter().map(|event| event["reason"].as_str().unwrap_or_default());
    reasons.map(ToOwned::to_owned).collect()
}

#[test]
fn agents_that_could_not_survive_a_loss_are_refused_and_room_is_shown() {
    let mut cluster = Cluster::hosts(2);
    cluster.configure(1, "port_first = 20032\nport_last = 20159\n");
    cluster.configure(2, "port_first = 20032\nport_last = 20159\n");
    cluster = cluster.form(2, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let half = ["--ports", "64", "--no-wait"];
    for name in ["f/a", "f/b"] {
        assert_eq!(create(&cluster, name, &half).code, 0);
    }
    assert_ne!(host(&cluster, "f/a"), host(&cluster, "f/b"), "the least full node is taken");
    let refused = create(&cluster, "f/c", &half);
    assert_eq!(refused.code, 5, "{refused:?}");
    assert!(refused.err.contains("N_MINUS_ONE_VIOLATION"), "{refused:?}");
    assert!(refused.err.contains("--allow-overcommit"), "{refused:?}");
    let status = cluster.cli(&["status"]).out;
    assert!(status.contains("room if the largest node is lost:"), "{status}");
    assert!(status.contains("0 ports"), "{status}");

    let rehearsed =
        create(&cluster, "f/c", &[&half[..], &["--allow-overcommit", "--dry-run"]].concat());
    assert_eq!(rehearsed.code, 0, "{rehearsed:?}");
    assert_eq!(cluster.cli(&["agent", "get", "f/c"]).code, 4, "a dry run creates nothing");
    let made = create(&cluster, "f/c", &[&half[..], &["--allow-overcommit"]].concat());
    assert_eq!(made.code, 0, "{made:?}");

    let wide = create(&cluster, "f/d", &["--ports", "256", "--no-wait", "--allow-overcommit"]);
    assert!(
        wide.err.contains("REQUEST_TOO_LARGE") && wide.err.contains("more than 64"),
        "{wide:?}"
    );
    let huge = create(&cluster, "f/d", &["--request-memory", "900000G", "--no-wait"]);
    assert!(huge.err.contains("REQUEST_TOO_LARGE"), "{huge:?}");
    let torn =
        create(&cluster, "f/d", &["--node-label", "rack=a", "--spread-by", "rack", "--no-wait"]);
    assert!(torn.err.contains("CONSTRAINTS_CONTRADICT"), "{torn:?}");
    let bad = create(&cluster, "f/d", &["--min-version", "new", "--no-wait"]);
    assert!(bad.err.contains("VERSION_INVALID") && bad.err.contains("2026.9.6"), "{bad:?}");
    let old = create(
        &cluster,
        "f/d",
        &["--min-version", "3.1", "--ports", "1", "--no-wait", "--allow-overcommit"],
    );
    assert_eq!(old.code, 0, "{old:?}");
    let why = cluster.ok(&["agent", "explain", "f/d"]);
    assert!(why.contains("OLD_RUNTIME") && why.contains("3.1 or newer"), "{why}");
}

#[test]
fn status_shows_a_node_that_is_refused_for_its_port_range() {
    let mut cluster = Cluster::hosts(2);
    let ports = |first: u32| format!("port_first = {first}\nport_last = {}\n", first + 127);
    cluster.configure(2, &ports(20_032));
    cluster = cluster.form(2, "default");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["node", "cordon", "n1"]);
    assert_eq!(create(&cluster, "f/a", &["--allow-overcommit"]).code, 0);
    let pid = cluster.agent("f/a")["pid"].clone();
    // A refused node gets no lease, and two restarts can take longer than the usual lease.
    cluster.ok(&["node", "hold", "n2", "--for", "5m"]);
    let refused = |cluster: &Cluster| {
        let said = cluster.cli(&["status", "-o", "json"]).out;
        let status: Value = serde_json::from_str(&said).ok()?;
        let problems = status["status"]["problems"].as_array().cloned().unwrap_or_default();
        Some(problems.into_iter().find(|problem| problem["reason"] == "NODE_REFUSED"))
    };
    for (first, is_refused) in [(20_480, true), (20_032, false)] {
        cluster.end(2, "KILL");
        cluster.configure(2, &ports(first));
        cluster.start(2);
        let problem = until(30, "the refusal known", || {
            let known = refused(&cluster)?;
            (known.is_some() == is_refused).then_some(known)
        });
        let message = problem.unwrap_or_default()["message"].as_str().unwrap_or("").to_owned();
        assert_eq!(message.contains("(n2): agents on node"), is_refused, "{message}");
        assert_eq!(message.contains("the old range back"), is_refused, "{message}");
    }
    cluster.wait_ready("f/a", 1, 30);
    assert_eq!(cluster.agent("f/a")["pid"], pid, "the agent was not restarted");
}

#[test]
fn a_loss_must_leave_a_large_enough_port_block_for_every_agent() {
    let mut cluster = Cluster::hosts(3);
    for node in 1..=3 {
        cluster.configure(node, "port_first = 20032\nport_last = 20095\n");
    }
    cluster = cluster.form(3, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    assert_eq!(create(&cluster, "f/a", &["--ports", "64", "--no-wait"]).code, 0);
    assert_eq!(create(&cluster, "f/b", &["--ports", "16", "--no-wait"]).code, 0);
    // The new agent fits now, and the total number of ports suffices after a loss: 128 ports for
    // 96. But with an agent on each node, no node could take the block of 64 ports.
    let refused = create(&cluster, "f/c", &["--ports", "16", "--no-wait"]);
    assert_eq!(refused.code, 5, "{refused:?}");
    let why = &refused.err;
    assert!(why.contains("N_MINUS_ONE_VIOLATION") && why.contains("matches f/a"), "{why}");
    assert_eq!(cluster.cli(&["agent", "get", "f/c"]).code, 4, "nothing is made");
    let over = create(&cluster, "f/c", &["--ports", "16", "--no-wait", "--allow-overcommit"]);
    assert_eq!(over.code, 0, "{over:?}");
}

#[test]
fn agents_move_by_hand_by_drain_and_for_balance() {
    let mut cluster = Cluster::formed(3, "fast");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    for number in 1..=6 {
        assert_eq!(create(&cluster, &format!("f/a{number}"), &[]).code, 0);
    }
    let from = host(&cluster, "f/a1");
    let to = from % 3 + 1;
    cluster.ok(&["agent", "move", "f/a1", "--to", &format!("n{to}")]);
    assert_eq!(cluster.wait_ready("f/a1", 2, 30), to);
    assert_eq!(told(&cluster, "f/a1"), ["AGENT_PLACED", "AGENT_EVICTED", "AGENT_PLACED"]);
    cluster.ok(&["agent", "move", "f/a1", "--to", &format!("n{to}")]);
    assert_eq!(cluster.agent("f/a1")["generation"], "2", "the agent was there already");
    cluster.ok(&["agent", "move", "f/a1", "--release"]);

    cluster.ok(&["node", "drain", "n3", "--at-once", "1"]);
    let node = cluster.json(&["node", "get", "n3"]);
    assert_eq!(
        (&node["node"]["agents"], &node["node"]["drain"]["agentsLeft"]),
        (&0.into(), &0.into())
    );
    cluster.ok(&["node", "drain", "n2", "--at-once", "0", "--no-wait"]);
    let last = cluster.cli(&["node", "drain", "n1", "--no-wait"]);
    assert!(last.code == 5 && last.err.contains("NOWHERE_TO_GO"), "{last:?}");
    for node in ["n2", "n3"] {
        cluster.ok(&["node", "uncordon", node]);
    }
    until(30, "every agent ready", || {
        let agents = cluster.agents()?;
        agents.iter().all(|agent| agent["state"] == "STATE_READY").then_some(())
    });

    let plan = cluster.json(&["rebalance", "--dry-run"]);
    let moves = plan["moves"].as_array().unwrap().clone();
    assert!(!moves.is_empty(), "{plan}");
    assert!(moves.iter().all(|it| it["toDisplayName"] == "n3" || it["toDisplayName"] == "n2"));
    let begun = cluster.json(&["rebalance", "--moves", "100"]);
    assert_eq!(begun["moves"].as_array().unwrap().len(), moves.len(), "{begun} {plan}");
    until(30, "two agents a node", || {
        cluster.nodes()?.iter().all(|node| node.agents == 2).then_some(())
    });
    let nothing = cluster.json(&["rebalance", "--dry-run"]);
    assert_eq!(nothing["moves"], Value::Array(Vec::new()), "{nothing}");
    cluster.power_off(3);
}

#[test]
fn a_node_that_takes_agents_again_gets_its_share_by_itself() {
    let cluster = Cluster::hosts(3).timers("balance_calm_leases = 2");
    let cluster = cluster.form(3, "fast");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["node", "cordon", "n3"]);
    for number in 1..=6 {
        assert_eq!(create(&cluster, &format!("f/a{number}"), &[]).code, 0);
    }
    cluster.ok(&["node", "uncordon", "n3"]);
    until(60, "two agents a node", || {
        cluster.nodes()?.iter().all(|node| node.agents == 2).then_some(())
    });
    let events = cluster.ok(&["events", "--fleet", "f"]);
    assert_eq!(events.matches("another node has more room").count(), 2, "{events}");
}

#[test]
fn an_agent_gets_other_ports_when_its_ports_are_taken() {
    let mut cluster = Cluster::hosts(1);
    cluster.configure(1, "port_first = 20000\nport_last = 20063\n");
    cluster = cluster.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let hold = "import socket, time; s = socket.socket(); s.bind(('0.0.0.0', 20005)); s.listen(); time.sleep(600)";
    let mut foreign = cluster.spawn_on(1, "python3", &["-c", hold]);
    until(10, "the listener", || {
        let status = cluster
            .spawn_on(
                1,
                "python3",
                &["-c", "import socket; socket.create_connection(('127.0.0.1', 20005))"],
            )
            .wait();
        status.unwrap().success().then_some(())
    });
    assert_eq!(create(&cluster, "f/a", &[]).code, 0);
    let agent = cluster.agent("f/a");
    assert_eq!(agent["placement"]["portBlock"]["base"], 20_016, "{agent}");
    assert!(told(&cluster, "f/a").contains(&"PORTS_QUARANTINED".to_owned()));
    let why = cluster.ok(&["agent", "explain", "f/a"]);
    assert!(why.contains("moved (another program listened on its ports)"), "{why}");
    let ports = cluster.ok(&["node", "ports", "n1"]);
    let holder = format!("port 20005 is taken by pid {} (python3)", foreign.id());
    assert!(ports.contains("quarantined") && ports.contains(&holder), "{ports}");

    foreign.kill().unwrap();
    foreign.wait().unwrap();
    let free = || {
        let ports = cluster.json(&["node", "ports", "n1"]);
        let quarantined = ports["quarantined"].as_u64();
        (quarantined == Some(0)).then(|| ports["free"].as_u64().unwrap())
    };
    assert_eq!(until(90, "the ports free again", free), 48);
    cluster.ok(&["agent", "delete", "f/a"]);
    assert_eq!(until(90, "its ports free again", free), 64);
    let gone = cluster.ok(&["events", "--fleet", "f"]);
    assert!(gone.contains("AGENT_DELETED"), "{gone}");
}

#[test]
fn a_manifest_is_planned_and_applied() {
    let cluster = Cluster::formed(1, CALM);
    let manifest = "
fleets:
  shop:
    wants: {memory_bytes: 1000000}
    ports: 4
    priority: 7
    agents:
      a: {runtime: exec, command: [/bin/sleep, infinity]}
      b: {runtime: exec, command: [/bin/sleep, infinity], priority: 3}
";
    let run = |verb: &str, text: &str| cluster.cli_with(&[verb, "-f", "-"], text);
    let plan = run("plan", manifest);
    assert_eq!(plan.code, 1, "{plan:?}");
    assert!(plan.out.contains("create fleet") && plan.out.contains("shop/b"), "{plan:?}");
    assert_eq!(plan.out.matches("on n1").count(), 2, "{plan:?}");
    let many = |n| format!("      a{n}: {{runtime: exec, command: [/bin/sleep, infinity]}}\n");
    let many: String = (0..2_000).map(many).collect();
    let plan_of_many = run("plan", &format!("fleets:\n  many:\n    agents:\n{many}"));
    assert_eq!(plan_of_many.code, 1, "{}", plan_of_many.err);
    let waits = plan_of_many.out.matches("waits: no node has room for it besides").count();
    let placed = plan_of_many.out.matches("on n1").count();
    assert!(waits > 0 && placed > 1_000 && waits + placed == 2_000, "{waits} and {placed}");
    let applied = run("apply", manifest);
    assert_eq!(applied.code, 0, "{applied:?}");
    let again = run("plan", manifest);
    assert_eq!((again.code, again.out.trim()), (0, "nothing would change"), "{again:?}");
    let spec = cluster.agent("shop/a")["spec"].clone();
    assert_eq!(spec["requests"]["memoryBytes"], "1000000");
    assert_eq!((&spec["ports"], &spec["priority"]), (&4.into(), &7.into()), "as its fleet says");
    assert_eq!(cluster.agent("shop/b")["spec"]["priority"], 3, "its own wins");
    let other = manifest.replace("priority: 3", "priority: 4");
    let plan = run("plan", &other);
    assert!(plan.code == 1 && plan.out.contains("priority: no restart"), "{plan:?}");
    let applied = run("apply", &other);
    assert_eq!(applied.code, 0, "{applied:?}");
    assert_eq!(cluster.agent("shop/b")["spec"]["priority"], 4);
    let fleet = manifest.replace("memory_bytes: 1000000", "memory_bytes: 2000000");
    let plan = run("plan", &fleet);
    assert!(plan.code == 1 && plan.out.contains("update fleet"), "{plan:?}");
    let applied = run("apply", &fleet);
    assert_eq!(applied.code, 0, "{applied:?}");
    let silent = manifest.replace("    wants: {memory_bytes: 1000000}\n", "");
    assert_eq!(run("plan", &silent).code, 0, "what is not stated is left alone");
    cluster.ok(&["agent", "stop", "shop/b"]);
    let written = cluster.ok(&["export"]);
    let again = run("plan", &written);
    assert_eq!((again.code, again.out.trim()), (0, "nothing would change"), "{written}: {again:?}");
    cluster.ok(&["agent", "delete", "shop/a"]);
    cluster.ok(&["agent", "delete", "shop/b"]);
    assert_eq!(run("apply", &written).code, 0);
    assert_eq!(cluster.ok(&["export"]), written, "all as it was");
    assert!(written.contains("stopped: true"), "{written}");
    let wrong = run("plan", "fleets: {shop: {agnets: {}}}");
    assert!(wrong.code == 2 && wrong.err.contains("agnets"), "{wrong:?}");
    let named = run("plan", &manifest.replace("      b:", "      c: {runtime: none}\n      b:"));
    assert!(named.code == 2 && named.err.contains("shop/c: "), "{named:?}");
    let unreachable = cluster.cli_with(&["plan", "-f", "-", "--context", "/nonexistent"], manifest);
    assert_eq!(unreachable.code, 2, "{unreachable:?}");
}

#[test]
fn a_manifest_larger_than_a_call_is_applied() {
    let cluster = Cluster::formed(1, CALM);
    let run = |verb: &str, text: &str| cluster.cli_with(&[verb, "-f", "-"], text);
    let large = "x".repeat(4_000);
    let variables: String = (0..60).map(|n| format!("V{n}: {large}, ")).collect();
    let agent = |n| {
        format!(
            "      a{n}: {{runtime: exec, command: [sleep, 1d], environment: {{{variables}}}}}\n"
        )
    };
    let agents: String = (0..40).map(agent).collect();
    let manifest_of_large = format!("fleets:\n  large:\n    agents:\n{agents}");
    assert_eq!(run("apply", &manifest_of_large).code, 0, "in several calls");
    let again = run("plan", &manifest_of_large);
    assert_eq!((again.code, again.out.trim()), (0, "nothing would change"), "{}", again.err);
}
