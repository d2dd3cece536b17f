//! Real nodes find out that an action did no good, and mend that without an operator.

use std::{fs, os::unix::fs::FileExt, path::PathBuf};

use cluster_tests::{CALM, Cluster, browser::Browser, host_of, until};

use crate::overview::serve_page;

const SYNC: &str = r#"curl -s -XPOST -H "Authorization: Bearer $FLEET_KEY" $FLEET_URL/home/sync"#;
const MEMORY: &str = "likes tea\n";

fn create(cluster: &Cluster, agent: &str, script: &str) {
    cluster.ok(&[
        "agent",
        "create",
        agent,
        "--runtime",
        "exec",
        "--allow-overcommit",
        "--no-wait",
        "--",
        "sh",
        "-c",
        script,
    ]);
}

fn exec(cluster: &Cluster, agent: &str, script: &str) -> String {
    cluster.ok(&["agent", "exec", agent, "--", "sh", "-c", script])
}

fn await_host(cluster: &Cluster, agent: &str, is_right: impl Fn(u32) -> bool) -> u32 {
    until(90, "the agent on the right node", || {
        let agent = Some(cluster.agent(agent)).filter(|it| it["state"] == "STATE_READY")?;
        Some(host_of(&agent)).filter(|host| is_right(*host))
    })
}

fn problems(cluster: &Cluster, reason: &str) -> Vec<String> {
    let all = until(30, "a status", || cluster.status()).problems.into_iter();
    all.filter(|it| it.reason == reason).map(|it| it.message).collect()
}

fn await_problem(cluster: &Cluster, reason: &str) -> String {
    until(60, reason, || problems(cluster, reason).pop())
}

fn copy_on(cluster: &Cluster, host: u32) -> PathBuf {
    cluster.folder(host, "fleets/.homes/f/a/copy")
}

/// Creates `f/a` with two files that its keeper has, and returns its node and that keeper.
fn create_copied(cluster: &Cluster, script: &str) -> (u32, u32) {
    cluster.ok(&["fleet", "create", "f"]);
    create(cluster, "f/a", script);
    let home = await_host(cluster, "f/a", |_| true);
    exec(cluster, "f/a", &format!("echo likes tea >memory; touch other; {SYNC}"));
    (
        home,
        until(30, "a copy", || (1..=3).find(|host| copy_on(cluster, *host).join("other").exists())),
    )
}

fn damage(cluster: &Cluster, keeper: u32) {
    let copy = copy_on(cluster, keeper);
    // The lock waits for a round that is still being applied.
    let store = fs::File::open(copy.join("..")).unwrap();
    store.lock().unwrap();
    fs::File::options()
        .write(true)
        .open(copy.join("memory"))
        .unwrap()
        .write_all_at(b"hate", 0)
        .unwrap();
    fs::remove_file(copy.join("other")).unwrap();
}

#[test]
fn an_agent_that_fails_after_a_move_goes_on_elsewhere_and_status_names_the_node() {
    let cluster = Cluster::hosts(3).timers("failing_after_ms = 12000").form(3, CALM);
    let broken = cluster.shared().join("broken");
    let script = format!("! grep -qs $FLEET_NODE_NAME {} && exec sleep infinity", broken.display());
    let (home, keeper) = create_copied(&cluster, &script);
    fs::write(broken, format!("n{keeper}")).unwrap();
    cluster.ok(&["node", "cordon", &format!("n{}", 6 - home - keeper)]);
    cluster.ok(&["node", "drain", &format!("n{home}"), "--no-wait"]);
    until(30, "the move", || (host_of(&cluster.agent("f/a")) == keeper).then_some(()));
    cluster.ok(&["node", "uncordon", &format!("n{home}")]);
    assert!(await_problem(&cluster, "NODE_FAILS_AGENTS").contains(&format!("(n{keeper})")));
    assert_eq!(exec(&cluster, "f/a", "cat memory"), MEMORY);
}

#[test]
fn programs_that_crash_late_are_named_and_blame_no_node() {
    let cluster = Cluster::hosts(2).timers("failing_after_ms = 6000").form(2, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["fleet", "create", "g"]);
    // On each node, the first run outlasts the 1.5 s that prove a recovery.
    create(&cluster, "f/a", "mkdir $FLEET_NODE_NAME && sleep 5; exit 2");
    create(
        &cluster,
        "g/b",
        "echo >>runs; [ $(wc -l <runs) -gt 3 ] && exec sleep infinity; sleep 3; exit 2",
    );
    let first: u32 = await_host(&cluster, "f/a", |_| true);
    until(90, "two crashes on the other node", || {
        assert_eq!(problems(&cluster, "NODE_FAILS_AGENTS"), [""; 0]);
        let agent = cluster.agent("f/a");
        (agent["starts"].as_u64() > Some(2) && host_of(&agent) != first).then_some(())
    });
    cluster.ok(&["agent", "stop", "f/a"]);
    let message: String = await_problem(&cluster, "AGENT_CRASHING");
    assert!(message.contains("g/b has crashed at least 3 times"), "{message}");

    let (_web, link) = serve_page(&cluster, &cluster.context());
    let mut browser = Browser::start(&cluster, &[]);
    browser.open(&link);
    browser.wait_for("g/b keeps crashing");
    assert!(!browser.shows("All is well"));
    browser.inspect("crashes");
    browser.look(390, 844, "light");
    browser.value("location.hash = 'agents/g/b'");
    browser.wait_for("It is ready");
    browser.wait_for("exit code 2");
    browser.inspect("crashes-agent");
    cluster.ok(&["agent", "restart", "g/b"]);
    assert_eq!(problems(&cluster, "AGENT_CRASHING"), [""; 0]);
}

#[test]
fn the_keeper_learns_which_home_a_restore_has_replaced() {
    let cluster = Cluster::formed(2, CALM);
    let (_, keeper) = create_copied(&cluster, "exec sleep infinity");
    cluster.ok(&["agent", "home", "restore", "f/a", &format!("n{keeper}/copy")]);
    until(60, "a marked state on the keeper", || {
        let labels = fs::read_dir(cluster.folder(keeper, "fleets/.homes/f/a/points")).ok()?;
        let mut labels = labels.flatten().filter_map(|it| fs::read_to_string(it.path()).ok());
        labels.find(|label| label.contains(r#""is_replaced":true"#))
    });
}

#[test]
fn no_restore_move_or_failover_takes_a_damaged_copy_unasked() {
    let mut cluster = Cluster::formed(3, "default");
    let (_, keeper) = create_copied(&cluster, "exec sleep infinity");
    damage(&cluster, keeper);
    let restored = cluster.cli(&["agent", "home", "restore", "f/a", &format!("n{keeper}/copy")]);
    assert!(restored.code != 0 && restored.err.contains("is damaged"), "{restored:?}");
    assert_eq!(exec(&cluster, "f/a", "cat memory other"), MEMORY);
    cluster.ok(&["agent", "move", "f/a", &format!("n{keeper}")]);
    assert_eq!(exec(&cluster, "f/a", "cat memory other"), MEMORY);
    await_problem(&cluster, "NODE_DISK_DAMAGE");
    cluster.end(keeper, "KILL");
    cluster.start(keeper);
    until(30, "the new daemon", || {
        (cluster.cli(&["agent", "exec", "f/a", "--", "true"]).code == 0).then_some(())
    });
    exec(&cluster, "f/a", SYNC);
    assert!(await_problem(&cluster, "NODE_DISK_DAMAGE").contains(&format!("(n{keeper})")));

    exec(&cluster, "f/a", &format!("touch third; {SYNC}"));
    let next = until(30, "a copy", || {
        (1..=3).find(|host| copy_on(&cluster, *host).join("third").exists())
    });
    damage(&cluster, next);
    cluster.power_off(keeper);
    cluster.point_at(&[next]);
    until(60, "the wait", || {
        let agent = cluster.agent("f/a");
        (agent["waitsForHome"] == true && agent.to_string().contains("damaged")).then_some(())
    });
    cluster.ok(&["agent", "home", "accept", "f/a"]);
    assert_eq!(exec(&cluster, "f/a", "cat memory"), "hates tea\n");
}

#[test]
fn a_copy_is_repaired_in_the_background_and_its_keeper_is_replaced_behind_a_broken_link() {
    let cluster = Cluster::hosts(3).timers("home_check_pause_ms = 1000").form(3, CALM);
    let (home, keeper) = create_copied(&cluster, "exec sleep infinity");
    damage(&cluster, keeper);
    until(30, "the repair", || copy_on(&cluster, keeper).join("other").exists().then_some(()));
    assert_eq!(fs::read_to_string(copy_on(&cluster, keeper).join("memory")).unwrap(), MEMORY);

    let third = 6 - home - keeper;
    cluster.point_at(&[third]);
    cluster.part(home, keeper);
    until(90, "another keeper, and the lead on the node that reaches both", || {
        (copy_on(&cluster, third).join("other").exists() && cluster.leader() == third).then_some(())
    });
    until(30, "an answer with a copy", || {
        exec(&cluster, "f/a", SYNC).contains("true").then_some(())
    });
    await_problem(&cluster, "PORT_BLOCKED");
    assert_eq!(problems(&cluster, "PORT_BLOCKED").len(), 1);
    let refused = cluster.cli(&["node", "may-stop", &format!("n{third}")]);
    assert!(refused.code == 1 && refused.err.contains("only 1 of 3 voters"), "{refused:?}");
}

#[test]
fn no_voter_may_stop_in_the_moment_after_another_has_died() {
    let mut cluster = Cluster::formed(3, CALM);
    let leader = cluster.leader();
    let name = format!("n{leader}");
    cluster.point_at(&[leader]);
    cluster.ok(&["node", "may-stop", &name, "--wait", "1m"]);
    cluster.power_off(leader % 3 + 1);
    let refused = cluster.cli(&["node", "may-stop", &name]);
    assert!(refused.code == 1 && refused.err.contains("only 1 of 3 voters"), "{refused:?}");
}

#[test]
fn voters_that_have_all_moved_find_each_other() {
    let mut cluster = Cluster::formed(3, "default");
    (1..=3).for_each(|host| assert_eq!(cluster.end(host, "TERM"), Some(0)));
    let peers = [1, 2, 3].map(|host| format!("--peer=10.87.0.{host}=10.87.0.10{host}"));
    for host in 1..=3 {
        let new = format!("10.87.0.10{host}");
        let script =
            format!("ip address del 10.87.0.{host}/24 dev eth0; ip address add {new}/24 dev eth0");
        assert!(cluster.spawn_on(host, "sh", &["-ec", &script]).wait().unwrap().success());
        let said = cluster.on(
            host,
            &["set-address", &new, "--no-start", &peers[0], &peers[1], &peers[2]],
            "",
        );
        assert_eq!(said.code, 0, "{said:?}");
        cluster.start(host);
    }
    cluster.point_at(&[101]);
    until(60, "the new addresses", || {
        cluster
            .status()?
            .nodes
            .iter()
            .all(|it| it.api_address.starts_with("10.87.0.10"))
            .then_some(())
    });
    cluster.wait_active(3);
}

#[test]
fn workers_that_have_swapped_their_addresses_are_named_with_the_way_out() {
    let mut cluster = Cluster::hosts(5).timers("sick_after_ms = 3000").form(5, "default");
    [4, 5].into_iter().for_each(|host| assert_eq!(cluster.end(host, "TERM"), Some(0)));
    renumber(&mut cluster, &[(4, 5), (5, 4)]);
    cluster.point_at(&[1]);
    until(60, "the advice", || {
        let advice = "run `fleet-cluster set-address 10.87.0.5:7400` on n4";
        cluster.status()?.problems.into_iter().find(|it| it.action.starts_with(advice))
    });
}

/// Gives stopped hosts other addresses, and starts their daemons.
fn renumber(cluster: &mut Cluster, moves: &[(u32, u32)]) {
    for (host, new) in moves {
        let script = format!(
            "ip address del 10.87.0.{host}/24 dev eth0; ip address add 10.87.0.{new}/24 dev eth0"
        );
        assert!(cluster.spawn_on(*host, "sh", &["-ec", &script]).wait().unwrap().success());
    }
    (1..=3).for_each(|host| drop(cluster.shell(host, "ip neighbour flush all")));
    moves.iter().for_each(|(host, _)| cluster.start(*host));
}

#[test]
fn a_voter_at_a_new_address_and_voters_that_have_swapped_are_named_with_the_way_out() {
    let mut cluster = Cluster::hosts(3).timers("port_check_pause_ms = 1000").form(3, "default");
    let doctor = |cluster: &Cluster, host| cluster.on(host, &["doctor"], "").out;
    assert_eq!(cluster.end(3, "TERM"), Some(0));
    renumber(&mut cluster, &[(3, 103)]);
    cluster.point_at(&[1]);
    let moved = until(60, "the advice", || {
        cluster.status()?.problems.into_iter().find(|it| it.reason == "NODE_MOVED")
    });
    let advice = "`fleet-cluster set-address 10.87.0.103:7400`";
    assert!(moved.action.contains(advice), "{moved:?}");
    println!("{}", cluster.cli(&["status"]).out);
    let said = doctor(&cluster, 3);
    assert!(said.contains(advice) && !said.contains("allow TCP"), "{said}");

    [2, 3].into_iter().for_each(|host| assert_eq!(cluster.end(host, "TERM"), Some(0)));
    cluster
        .shell(3, "ip address del 10.87.0.103/24 dev eth0; ip address add 10.87.0.3/24 dev eth0");
    renumber(&mut cluster, &[(2, 3), (3, 2)]);
    for (host, words) in [(2, "set-address 10.87.0.3:7400"), (1, "is no longer at 10.87.0.2:7400")]
    {
        until(30, words, || doctor(&cluster, host).contains(words).then_some(()));
    }
    until(60, "the advice", || {
        let said = cluster.cli(&["status"]);
        println!("{}{}", said.out, said.err);
        (said.out + &said.err).contains("set-address").then_some(())
    });
}

/// Creates 30 agents, and returns their names once all are ready.
fn create_crowd(cluster: &Cluster, script: &str) -> Vec<String> {
    cluster.ok(&["fleet", "create", "f"]);
    let agents: Vec<String> = (0..30).map(|number| format!("f/a{number}x")).collect();
    for agent in &agents {
        create(cluster, agent, script);
    }
    for agent in &agents {
        await_host(cluster, agent, |_| true);
    }
    agents
}

#[test]
fn slow_first_copies_on_a_narrow_link_delay_no_other_answers() {
    let mut cluster = Cluster::formed(3, "default");
    let script = format!(
        "[ -e large ] || head -c 30M /dev/urandom >large; while sleep 3; do {SYNC} >>answers; done"
    );
    let agents = create_crowd(&cluster, &script);
    let has_copy = |cluster: &Cluster, host, agent: &str| {
        let store = cluster.folder(host, "fleets/.homes").join(agent);
        store.join("copy.json").exists() && store.join("copy/answers").exists()
    };
    let await_copies = |cluster: &Cluster, hosts| {
        until(240, "all copies", || {
            agents
                .iter()
                .all(|agent| (1..=hosts).any(|host| has_copy(cluster, host, agent)))
                .then_some(())
        });
    };
    await_copies(&cluster, 3);
    let spared: Vec<&String> = agents
        .iter()
        .filter(|it| host_of(&cluster.agent(it)) != 3 && !has_copy(&cluster, 3, it))
        .collect();
    assert!(!spared.is_empty());
    for agent in &spared {
        exec(&cluster, agent, "echo >answers");
    }
    for host in 1..=3 {
        let narrow = "tc qdisc add dev eth0 root tbf rate 50mbit burst 64kb latency 50ms";
        assert!(cluster.spawn_on(host, "sh", &["-c", narrow]).wait().unwrap().success());
    }
    cluster.power_off(3);
    cluster.point_at(&[1, 2]);
    for agent in &agents {
        await_host(&cluster, agent, |host| host != 3);
    }
    await_copies(&cluster, 2);
    let answers: String = spared.iter().map(|agent| exec(&cluster, agent, "cat answers")).collect();
    let [copied, uncopied] = ["true", "false"].map(|word| answers.matches(word).count());
    println!("{} agents: {copied} answers with a copy, {uncopied} without", spared.len());
    assert!(copied > 0 && uncopied == 0);
}
