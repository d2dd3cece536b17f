//! Drills for the loss of the majority: one voter continues, and no agent runs twice.

use std::{fs, path::Path, process::Command, time::Instant};

use cluster_tests::{Cluster, Said, host_of, oracle, transcript, until};
use serde_json::Value;
use tempfile::TempDir;

const CLASSES: [&str; 3] = ["strict", "sticky", "pinned"];

/// Creates a stamping agent of a class, called like `f/sticky4`.
fn create(cluster: &Cluster, class: &str, number: u32) -> String {
    let name = format!("f/{class}{number}");
    let create = ["agent", "create", &name, "--runtime", "exec", "--class", class];
    let stamping = cluster.stamping();
    let command = ["--allow-overcommit", "--", &stamping[0], &stamping[1]];
    cluster.ok(&[&create[..], &command].concat());
    name
}

fn state_of(cluster: &Cluster, name: &str) -> Option<String> {
    let said = cluster.cli(&["agent", "get", name, "-o", "json", "--connect-timeout", "2"]);
    let agent: Value = serde_json::from_str(&said.out).ok()?;
    Some(agent["agent"]["state"].as_str()?.to_owned())
}

fn wait_for_state(cluster: &Cluster, name: &str, state: &str, seconds: u64) {
    until(seconds, &format!("{name} in {state}"), || {
        (state_of(cluster, name)? == state).then_some(())
    });
}

fn assert_no_overlap(cluster: &Cluster) {
    let found = oracle::overlaps(&oracle::runs(&cluster.stamps()));
    assert!(found.is_empty(), "{}", found[0]);
}

/// Runs `recover` on a host, types these names, and confirms that there are no unknown machines.
fn recover(cluster: &Cluster, host: u32, typed: &[&str]) -> Said {
    let typed: String = typed.iter().chain([&"done"]).map(|name| format!("{name}\n")).collect();
    cluster.on(host, &["recover", "--no-start"], &typed)
}

/// Returns the messages of a command with the typed answers, as a terminal shows them.
fn typed(said: &Said, answers: &[&str]) -> String {
    let (mut text, mut from) = (said.err.clone(), 0);
    for answer in answers {
        let question = text[from..].find(&format!("Type {answer} to confirm"));
        let start = from + question.expect("a question");
        from = start + text[start..].find(": ").expect("an end of the question") + 2;
        text.insert_str(from, &format!("{answer}\n"));
    }
    text
}

fn assert_refused(said: &Said, why: &str) {
    assert!(said.code != 0 && said.err.contains(why), "{why}: {said:?}");
}

/// Deletes a host's data directory, but keeps the HOMEs.
fn lose_data(cluster: &Cluster, host: u32) {
    let data = cluster.folder(host, "data");
    for entry in fs::read_dir(&data).expect("a file of ours") {
        let path = entry.expect("a file of ours").path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
            .expect("a file of ours");
    }
}

/// Copies the content of a directory, with its owners.
fn copy(from: &Path, to: &Path) {
    let content = format!("{}/.", from.display());
    assert!(
        Command::new("cp").args(["-a", &content]).arg(to).status().expect("a program").success()
    );
}

/// Waits until an agent runs and another node has a copy of its HOME.
fn wait_copied(cluster: &Cluster, agent: &str) {
    cluster.wait_ready(agent, 1, 30);
    until(30, "a copy of the HOME", || {
        let copies = cluster.agent(agent)["homeCopies"].clone();
        copies.as_array().is_some_and(|it| !it.is_empty()).then_some(())
    });
}

/// An operator who follows only what the commands print gets all agents back.
#[test]
fn two_of_three_voters_are_lost_and_the_third_continues() {
    let mut cluster = Cluster::formed(4, "fast");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    let mut agents = Vec::new();
    for number in 1..=4 {
        agents.extend(CLASSES.map(|class| create(&cluster, class, number)));
    }
    agents.iter().for_each(|agent| wait_copied(&cluster, agent));
    let left = cluster.leader();
    let lost: Vec<u32> = (1..=3).filter(|host| *host != left).collect();
    let names = lost.iter().map(|host| ["n1", "n2", "n3"][*host as usize - 1]);
    let names: Vec<&str> = names.collect();
    let before = cluster.ok(&["export"]);
    cluster.point_at(&[left, 4]);

    assert_refused(&recover(&cluster, left, &names), "systemctl stop fleet-cluster");
    cluster.end(left, "TERM");
    assert_refused(&recover(&cluster, left, &names), "that is a majority");
    let began = Instant::now();
    lost.iter().for_each(|host| cluster.power_off(*host));
    let old: Vec<_> = lost.iter().map(|host| (*host, tempfile::tempdir().unwrap())).collect();
    for (host, old) in &old {
        copy(&cluster.folder(*host, "data"), old.path());
        lose_data(&cluster, *host);
    }
    assert_refused(&recover(&cluster, left, &["n4"]), "nothing was changed");
    let said = recover(&cluster, left, &names);
    assert_eq!(said.code, 0, "{said:?}");
    let shown = typed(&said, &[&names[..], &["done"]].concat());
    let data = cluster.folder(left, "data").display().to_string();
    let shown = shown.replace(&data, "/var/lib/fleet-cluster");
    // The manual calls the survivor n1, but an election may have made another node the leader.
    let shown = shown.replace(&format!("n{left}"), "SURVIVOR").replace(names[1], "n3");
    let shown = shown.replace(names[0], "n2").replace("SURVIVOR", "n1");
    transcript::check("guides/lost-quorum.md", "fleet-cluster recover", &shown);
    let kept = fs::read_dir(cluster.folder(left, "data")).unwrap();
    let mut kept = kept.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert!(kept.any(|name| name.starts_with("before-recovery-")));
    cluster.start(left);
    // Agents whose HOME and copy were both on the lost machines wait for them.
    until(60, "the agents with a HOME", || {
        let said = Value::from(cluster.agents()?).to_string();
        let waiting = said.matches("its HOME is on a node that is down").count();
        (said.matches("STATE_READY").count() + waiting == agents.len()).then_some(())
    });
    println!("the agents with a HOME were back {} s after the loss", began.elapsed().as_secs());

    // The machines that lost their data join again, as the command said. Their HOMEs are still
    // there.
    let first = format!("10.87.0.{left}:7400");
    for host in &lost {
        cluster.mend(*host);
        let token = cluster.token(&[]);
        let join = cluster.join_at(*host, &token, &first);
        assert_eq!(join.code, 0, "{join:?}");
        cluster.start(*host);
    }
    cluster.wait_active(4);
    for agent in &agents {
        wait_for_state(&cluster, agent, "STATE_READY", 60);
    }
    let seconds = began.elapsed().as_secs();
    println!("everything was back {seconds} s after the loss");
    assert!(seconds < 600);
    assert_no_overlap(&cluster);
    assert_eq!(cluster.ok(&["export"]), before);

    start_old_voters(&mut cluster, left, &old);
}

/// Starts both lost voters with their old data after all. Together they were a majority.
fn start_old_voters(cluster: &mut Cluster, left: u32, old: &[(u32, TempDir)]) {
    for (host, old) in old {
        cluster.power_off(*host);
        lose_data(cluster, *host);
        copy(old.path(), &cluster.folder(*host, "data"));
    }
    for (host, _) in old {
        cluster.mend(*host);
        cluster.start(*host);
    }
    for (host, _) in old {
        until(30, "the old voter is refused", || {
            cluster.log(*host).contains("this node was removed from its cluster").then_some(())
        });
        let note = cluster.folder(*host, "data").join("raft/removed");
        until(30, "the old voter gives up its vote", || note.exists().then_some(()));
    }
    // A daemon that gives up its vote executes its program again, and may miss a SIGTERM meanwhile.
    cluster.end(old[1].0, "KILL");
    let left = format!("n{left}");
    assert_refused(
        &recover(cluster, old[1].0, &[&left]),
        "continues the cluster without this voter",
    );
    assert_no_overlap(cluster);
}

/// The survivor does not know where agents ran last.
#[test]
fn an_agent_that_the_survivor_does_not_know_of_ends_before_it_starts_again() {
    let mut cluster = Cluster::formed(4, "fast");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    // The first host must not lead, because it is about to miss the last decisions.
    let behind = cluster.leader() % 3 + 1;
    let others: Vec<u32> = (1..=3).filter(|host| *host != behind).collect();
    let name = format!("n{behind}");
    for host in others.iter().chain([&4]) {
        cluster.ok(&["node", "cordon", &format!("n{host}")]);
    }
    let sticky = create(&cluster, "sticky", 1);
    assert_eq!(cluster.wait_ready(&sticky, 1, 30), behind);
    for host in others.iter().chain([&4]) {
        cluster.ok(&["node", "uncordon", &format!("n{host}")]);
    }
    cluster.point_at(&others);
    cluster.power_off(behind);
    let confirm = ["node", "confirm-dead", &name, "--i-have-powered-it-off"];
    for host in &others {
        cluster.ok(&["node", "cordon", &format!("n{host}")]);
    }
    until(20, "the operator's word is taken", || (cluster.cli(&confirm).code == 0).then_some(()));
    assert_eq!(cluster.wait_ready(&sticky, 2, 60), 4);
    // An agent of which the survivor has never heard.
    let unknown = create(&cluster, "sticky", 2);
    assert_eq!(cluster.wait_ready(&unknown, 1, 30), 4);

    for host in &others {
        cluster.power_off(*host);
    }
    cluster.cut(4);
    cluster.mend(behind);
    let names: Vec<String> = others.iter().map(|host| format!("n{host}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let said = recover(&cluster, behind, &names);
    assert_eq!(said.code, 0, "{said:?}");
    cluster.start(behind);
    cluster.point_at(&[behind]);
    until(30, "the problem is named", || {
        let status = cluster.cli(&["status", "--connect-timeout", "2"]).out;
        (status.contains("NODES_AWAITED") && status.contains("(n4)")).then_some(())
    });
    assert_eq!(state_of(&cluster, &sticky).unwrap(), "STATE_PENDING");
    // The user creates the forgotten agent again. Its earlier copy still runs on the cut-off host.
    let stamping = cluster.stamping();
    let again = ["agent", "create", &unknown, "--runtime", "exec", "--class", "sticky"];
    let again =
        [&again[..], &["--no-wait", "--allow-overcommit", "--", &stamping[0], &stamping[1]]];
    cluster.ok(&again.concat());
    assert_eq!(state_of(&cluster, &unknown).unwrap(), "STATE_PENDING");

    cluster.mend(4);
    for agent in [&sticky, &unknown] {
        wait_for_state(&cluster, agent, "STATE_READY", 60);
    }
    // The HOME of the last run is on the host that the survivor did not know of.
    assert_eq!(host_of(&cluster.agent(&sticky)), 4);
    assert_no_overlap(&cluster);
}

/// All voters are lost, and a new machine continues the cluster from a backup.
#[test]
fn a_new_machine_continues_from_a_backup_and_the_worker_comes_back() {
    let mut cluster = Cluster::formed(4, "fast");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    // The agents run on the worker and on the first voter, which has its copies on the worker.
    cluster.ok(&["node", "cordon", "n2"]);
    cluster.ok(&["node", "cordon", "n3"]);
    let agents: Vec<String> = (1..=4).map(|number| create(&cluster, "strict", number)).collect();
    for agent in &agents {
        cluster.wait_ready(agent, 1, 30);
    }
    let on_worker: Vec<bool> =
        agents.iter().map(|agent| host_of(&cluster.agent(agent)) == 4).collect();
    assert!(on_worker.contains(&true) && on_worker.contains(&false), "{on_worker:?}");
    until(30, "copies on the worker", || {
        let agents = cluster.agents()?;
        let is_kept = |agent: &Value| {
            let copies = agent["homeCopies"].as_array().cloned().unwrap_or_default();
            host_of(agent) == 4 || copies.iter().any(|copy| copy["nodeDisplayName"] == "n4")
        };
        agents.iter().all(is_kept).then_some(())
    });
    let code = cluster.on(1, &["backup", "code"], "").out.trim().to_owned();
    let file = cluster.shared().join("shop.backup");
    let file = file.to_str().unwrap();
    cluster.ok(&["backup", "export-state", file]);
    cluster.add_hosts(5);

    let context = cluster.context();
    let restore = ["--context", context.to_str().unwrap(), "restore", file];
    let place = ["--advertise", "10.87.0.5", "--name", "n5", "--no-start"];
    let restore = |cluster: &Cluster, typed: &str| {
        cluster.on(5, &[&restore[..], &place].concat(), &format!("{typed}\nn1\nn2\nn3\ndone\n"))
    };
    assert_refused(&restore(&cluster, &code), "still answers");
    for host in 1..=3 {
        cluster.power_off(host);
        lose_data(&cluster, host);
    }
    assert_refused(&restore(&cluster, ""), "recovery code");
    let began = Instant::now();
    let said = restore(&cluster, &code);
    assert_eq!(said.code, 0, "{said:?}");
    let shown = typed(&said, &["n1", "n2", "n3", "done"]);
    let shown =
        shown.replace(context.to_str().unwrap(), "/root/.config/fleet-cluster/context.json");
    let command = "fleet-cluster restore shop.backup --advertise 10.0.0.9";
    transcript::check("guides/lost-quorum.md", command, &shown);
    cluster.start(5);
    cluster.point_at(&[5]);
    for agent in &agents {
        wait_for_state(&cluster, agent, "STATE_READY", 60);
    }
    let seconds = began.elapsed().as_secs();
    println!("the agents were back {seconds} s after the restore began");
    assert!(seconds < 60);
    for (agent, was_on_worker) in agents.iter().zip(on_worker) {
        assert!(!was_on_worker || host_of(&cluster.agent(agent)) == 4, "{agent} left its HOME");
    }
    let found = fs::read_to_string(cluster.stamps().with_extension("homes")).unwrap();
    assert!(!found.contains("broken"), "{found}");
    assert_no_overlap(&cluster);
    assert_refused(&restore(&cluster, &code), "already belongs to node");
}

/// A voter and its agents go on at another address, and the cluster needs that voter afterwards.
#[test]
fn a_voter_moves_to_another_address() {
    let mut cluster = Cluster::formed(3, "fast");
    let moved = (1..=3).find(|host| *host != cluster.leader()).unwrap();
    cluster.ok(&["fleet", "create", "f"]);
    let others = (1..=3).filter(|host| *host != moved).map(|host| format!("n{host}"));
    let others: Vec<String> = others.collect();
    others.iter().for_each(|name| drop(cluster.ok(&["node", "cordon", name])));
    let agent = create(&cluster, "strict", moved);
    cluster.wait_ready(&agent, 1, 30);
    others.iter().for_each(|name| drop(cluster.ok(&["node", "uncordon", name])));
    let address = |change: &str, number: u32| {
        let address = format!("10.87.0.{number}/24");
        let args = ["address", change, &address, "dev", "eth0"];
        assert!(cluster.spawn_on(moved, "ip", &args).wait().unwrap().success());
    };
    let new = format!("10.87.0.{}", moved + 100);
    let refused = cluster.on(moved, &["set-address", &new, "--no-start"], "");
    assert_refused(&refused, "daemon runs in");
    address("del", moved);
    address("add", moved + 100);
    cluster.end(moved, "TERM");
    let said = cluster.on(moved, &["set-address", &new, "--no-start"], "");
    assert_eq!(said.code, 0, "{said:?}");
    cluster.start(moved);
    until(30, "the new address", || {
        let nodes = cluster.json(&["node", "list"])["nodes"].to_string();
        nodes.contains(&format!("{new}:7400")).then_some(())
    });
    cluster.wait_active(3);
    cluster.wait_ready_anywhere(&agent, 30);

    // Without the leader, the two other voters need each other.
    let leader = cluster.leader();
    let left = (1..=3).find(|host| ![leader, moved].contains(host)).unwrap_or(moved);
    cluster.power_off(leader);
    cluster.point_at(&[left]);
    cluster.ok(&["fleet", "create", "g"]);
}
