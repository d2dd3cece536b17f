//! No ordinary bad day loses a HOME: emptied disks, names that are created again, outages, purges.

use std::{
    fs,
    os::unix::fs::{MetadataExt, chown},
    path::Path,
    process::Command,
};

use cluster_tests::{CALM, Cluster, binary, host_of, trace::Trace, until};

/// Script that adds a line to a file in HOME at each start.
const DIARY: &str = "echo started >> diary; exec sleep infinity";

fn cluster(profile: &str) -> Cluster {
    let cluster = Cluster::formed(3, profile);
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    cluster
}

fn create(cluster: &Cluster, agent: &str, options: &[&str]) {
    let create = ["agent", "create", agent, "--runtime", "exec", "--allow-overcommit"];
    cluster.ok(&[&create[..], options, &["--", "sh", "-c", DIARY]].concat());
}

/// Returns the hosts that have a file with this text in a HOME, a copy or an earlier state.
fn hosts_with(cluster: &Cluster, text: &str) -> Vec<u32> {
    let has = |host: &u32| {
        let mut grep = Command::new("grep");
        grep.args(["-rqs", text]).arg(cluster.folder(*host, "fleets")).status().unwrap().success()
    };
    (1..=3).filter(has).collect()
}

/// Writes a memory into the HOME, and waits for its copy. Returns the agent's host and the keeper.
pub(crate) fn remember(cluster: &Cluster, agent: &str, memory: &str) -> (u32, u32) {
    cluster.ok(&["agent", "exec", agent, "--", "sh", "-c", &format!("echo {memory} > memory")]);
    let host = host_of(&cluster.agent(agent));
    let has_copy = |other: &u32| {
        let store = cluster.folder(*other, "fleets").join(".homes").join(agent);
        let copy = fs::read_to_string(store.join("copy/memory")).unwrap_or_default();
        let is_complete = store.join("copy.json").exists() && !store.join("incoming").exists();
        *other != host && copy.trim() == memory && is_complete
    };
    (host, until(30, "a copy of the memory", || (1..=3).find(has_copy)))
}

/// Returns the memory in the HOME, once the agent runs.
pub(crate) fn memory(cluster: &Cluster, agent: &str) -> String {
    until(60, "an answer of the agent", || {
        let read = ["agent", "exec", agent, "--", "sh", "-c", "cat memory || true"];
        let said = cluster.cli(&read);
        (said.code == 0).then(|| said.out.trim().to_owned())
    })
}

fn await_advice(cluster: &Cluster, agent: &str) -> String {
    until(60, "an agent that waits for its HOME", || {
        let message = cluster.agent(agent)["stateMessage"].as_str()?.to_owned();
        message.contains(&format!("agent home accept {agent}")).then_some(message)
    })
}

fn empty(folder: &Path) {
    let mut find = Command::new("find");
    assert!(find.arg(folder).args(["-mindepth", "1", "-delete"]).status().unwrap().success());
}

pub(crate) fn power_on(cluster: &mut Cluster, host: u32) {
    cluster.power_on(host);
}

#[test]
fn a_node_that_returns_with_an_empty_disk_empties_no_copy() {
    let mut cluster = cluster("fast");
    ["n2", "n3"].iter().for_each(|node| drop(cluster.ok(&["node", "cordon", node])));
    create(&cluster, "f/follow", &[]);
    create(&cluster, "f/exact", &["--home", "exact"]);
    create(&cluster, "f/stopped", &[]);
    for name in ["follow", "exact", "stopped"] {
        remember(&cluster, &format!("f/{name}"), name);
    }
    cluster.ok(&["agent", "stop", "f/stopped"]);
    // The hold keeps the agents on the node while the node is away.
    cluster.ok(&["node", "hold", "n1", "--for", "3m"]);
    cluster.power_off(1);
    empty(&cluster.folder(1, "fleets"));
    power_on(&mut cluster, 1);

    assert_eq!(memory(&cluster, "f/follow"), "follow");
    let events = cluster.ok(&["agent", "events", "f/follow"]);
    assert!(events.contains("HOME_LOST") && events.contains("HOME_COPY_USED"), "{events}");
    cluster.ok(&["agent", "start", "f/stopped"]);
    assert_eq!(memory(&cluster, "f/stopped"), "stopped");

    let advice = await_advice(&cluster, "f/exact");
    assert!(advice.contains("the copy on n"), "{advice}");
    assert_eq!(cluster.cli(&["status"]).code, 6);
    let archive = cluster.ok(&["agent", "home", "export", "f/exact", "-"]);
    assert!(archive.contains("exact\n"), "the export of a waiting agent lacks its copy");
    cluster.ok(&["agent", "home", "accept", "--node", "n1"]);
    assert_eq!(memory(&cluster, "f/exact"), "exact");
}

#[test]
fn a_copy_is_saved_before_an_imported_home_replaces_it_and_a_cut_import_changes_nothing() {
    let cluster = cluster(CALM);
    create(&cluster, "f/a", &[]);
    let (_, keeper) = remember(&cluster, "f/a", "before");
    let archive = cluster.shared().join("a.tar");
    let archive = archive.to_str().unwrap();
    fs::write(cluster.shared().join("memory"), "imported").unwrap();
    let mut tar = Command::new("tar");
    assert!(
        tar.args(["-cf", archive, "-C"])
            .arg(cluster.shared())
            .arg("memory")
            .status()
            .unwrap()
            .success()
    );

    let import = format!("--context={}", cluster.context().display());
    let script =
        format!("head -c 1024 {archive} | {} {import} agent home import f/a -", binary().display());
    assert!(!cluster.spawn_at_switch("sh", &["-c", &script]).wait().unwrap().success());
    assert_eq!(memory(&cluster, "f/a"), "before");

    cluster.ok(&["agent", "home", "import", "f/a", archive]);
    until(30, "the copy of the import", || {
        hosts_with(&cluster, "imported").contains(&keeper).then_some(())
    });
    let states = cluster.ok(&["agent", "home", "list", "f/a"]);
    let is_saved = |line: &str| line.starts_with(&format!("n{keeper} ")) && line.contains("left-");
    assert!(states.lines().any(is_saved), "{states}");
}

#[test]
fn slow_a_name_that_is_created_again_finds_its_copy_or_waits() {
    let mut cluster = cluster("fast");
    ["n1", "n2"].iter().for_each(|node| drop(cluster.ok(&["node", "cordon", node])));
    for (agent, options) in [("f/follow", &[][..]), ("f/exact", &["--home", "exact"])] {
        create(&cluster, agent, options);
        remember(&cluster, agent, &agent[2..]);
    }
    ["n1", "n2"].iter().for_each(|node| drop(cluster.ok(&["node", "uncordon", node])));
    cluster.ok(&["agent", "delete", "f/follow", "f/exact"]);
    cluster.power_off(3);
    cluster.point_at(&[1, 2]);
    until(30, "the fence", || {
        cluster.cli(&["node", "get", "n3"]).out.contains("fenced").then_some(())
    });
    assert_eq!(cluster.ok(&["node", "remove", "n3", "--dry-run"]), "f/exact\nf/follow\n");

    create(&cluster, "f/follow", &[]);
    assert_eq!(memory(&cluster, "f/follow"), "follow");
    create(&cluster, "f/exact", &["--home", "exact", "--no-wait"]);
    await_advice(&cluster, "f/exact");
    power_on(&mut cluster, 3);
    assert_eq!(memory(&cluster, "f/exact"), "exact");
    assert_eq!(host_of(&cluster.agent("f/exact")), 3);
}

#[test]
fn slow_a_rebuilt_cluster_inherits_the_newest_home_and_never_returns_to_it() {
    let mut old = cluster("fast");
    create(&old, "f/a", &[]);
    for to in ["n2", "n3"] {
        old.ok(&["agent", "move", "f/a", to]);
    }
    remember(&old, "f/a", "old");
    (1..=3).for_each(|host| old.power_off(host));
    let new = Cluster::hosts(3);
    (1..=3).for_each(|host| new.restore(host, "fleets", &old.folder(host, "fleets")));
    drop(old);

    let mut new = new.form(3, "fast");
    new.ok(&["placement", "set", "--rebalance", "false"]);
    new.ok(&["fleet", "create", "f"]);
    ["n1", "n3"].iter().for_each(|node| drop(new.ok(&["node", "cordon", node])));
    until(30, "the reports of all nodes", || {
        new.cli(&["agent", "home", "list", "f/a"]).out.contains("n3").then_some(())
    });
    create(&new, "f/a", &[]);
    assert_eq!(memory(&new, "f/a"), "old");
    ["n1", "n3"].iter().for_each(|node| drop(new.ok(&["node", "uncordon", node])));
    assert_eq!(remember(&new, "f/a", "new").0, 2);
    new.power_off(2);
    new.point_at(&[1, 3]);
    new.wait_ready("f/a", 2, 60);
    assert_eq!(memory(&new, "f/a"), "new");
}

/// Returns the loss that the event `HOME_COPY_USED` states, in seconds.
fn stated_loss(cluster: &Cluster, agent: &str) -> f64 {
    let events = cluster.ok(&["agent", "events", agent]);
    let stated = events.split_once("may be up to ").expect("a stated loss").1;
    stated.split_once(" s newer").unwrap().0.parse().unwrap()
}

#[test]
fn the_stated_loss_covers_what_an_agent_wrote_after_its_node_was_cut_off() {
    let cluster = Cluster::formed(3, "default");
    cluster.ok(&["fleet", "create", "f"]);
    let clock = "while :; do date +%s.%N > new; mv new memory; sleep 0.2; done";
    let script = format!("[ -e found ] || cp memory found; {clock}");
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "sh", "-c", &script]);
    until(30, "a copy of the clock", || {
        let bytes = cluster.agent("f/a")["homeCopies"][0]["bytes"].clone();
        bytes.as_str().is_some_and(|bytes| bytes != "0").then_some(())
    });
    let host = host_of(&cluster.agent("f/a"));
    cluster.cut(host);
    cluster.point_at(&[host % 3 + 1]);
    let next = cluster.wait_ready("f/a", 2, 60);
    let time = |host: u32, file: &str| {
        let path = cluster.folder(host, "fleets").join("f/a").join(file);
        until(10, file, || fs::read_to_string(&path).ok()?.trim().parse::<f64>().ok())
    };
    let lost = time(host, "memory") - time(next, "found");
    let stated = stated_loss(&cluster, "f/a");
    assert!(lost > 3.0 && lost <= stated, "{lost} s are lost, and {stated} s were stated");
}

#[test]
fn slow_the_length_of_an_outage_is_no_lost_work() {
    let mut cluster = cluster("fast");
    create(&cluster, "f/a", &[]);
    let (host, keeper) = remember(&cluster, "f/a", "kept");
    (1..=3).for_each(|host| cluster.power_off(host));
    // Date the disks back by an hour, instead of waiting.
    let others: Vec<u32> = (1..=3).filter(|other| *other != host).collect();
    for other in &others {
        let probe = cluster.folder(*other, "data").join("disk-probe");
        let mut bytes = fs::read(&probe).unwrap();
        let until_ms = u64::from_le_bytes(bytes[8..].try_into().unwrap());
        bytes[8..].copy_from_slice(&(until_ms - 3_600_000).to_le_bytes());
        fs::write(probe, bytes).unwrap();
    }
    let label = cluster.folder(keeper, "fleets").join(".homes/f/a/copy.json");
    let mut touch = Command::new("touch");
    assert!(
        touch.args(["-d", "-1 hour", "-r"]).arg(&label).arg(&label).status().unwrap().success()
    );
    power_on(&mut cluster, others[0]);
    let status = cluster.cli(&["status", "--connect-timeout", "2"]);
    let names = |host: u32| status.err.contains(&format!("10.87.0.{host}:7400"));
    assert!(names(host) && names(others[1]) && status.err.contains("recover"), "{status:?}");
    power_on(&mut cluster, others[1]);
    cluster.point_at(&others);
    until(60, "a leader", || (cluster.cli(&["agent", "get", "f/a"]).code == 0).then_some(()));
    cluster.wait_ready("f/a", 2, 60);
    assert_eq!(memory(&cluster, "f/a"), "kept");
    assert!(stated_loss(&cluster, "f/a") < 60.0);
}

/// Returns whether a log or the output of a task on a host has this text.
fn has_logged(cluster: &Cluster, host: u32, text: &str) -> bool {
    let folders = ["logs", "task-logs"].map(|it| cluster.folder(host, "data").join(it));
    Command::new("grep").args(["-rqs", text]).args(folders).status().unwrap().success()
}

#[test]
fn a_purge_erases_the_output_of_an_agent_on_its_former_nodes_too() {
    let mut cluster = cluster("fast");
    let create = |cluster: &Cluster, agent: &str, word: &str| {
        let setup = format!("echo log-of-{word}");
        let create = ["agent", "create", agent, "--runtime=command", "--allow-overcommit"];
        cluster.ok(&[&create[..], &["--setup", &setup, "--", "cat"]].concat());
        cluster.ok(&["task", "submit", agent, "--wait", &format!("task-of-{word}")]);
        host_of(&cluster.agent(agent))
    };
    let former: u32 = create(&cluster, "f/a", "purged");
    let (last, other) = (former % 3 + 1, (former + 1) % 3 + 1);
    cluster.ok(&["agent", "move", "f/a", &format!("n{last}")]);
    cluster.ok(&["task", "submit", "f/a", "--wait", "task-of-purged"]);
    cluster.ok(&["node", "cordon", &format!("n{former}")]);
    cluster.ok(&["node", "cordon", &format!("n{other}")]);
    assert_eq!(create(&cluster, "f/a-2", "neighbour"), last);
    assert!(["log-of-purged", "task-of-purged"].iter().all(|it| has_logged(&cluster, former, it)));
    cluster.ok(&["node", "uncordon", &format!("n{other}")]);
    cluster.power_off(former);
    cluster.point_at(&[last, other]);
    cluster.ok(&["agent", "delete", "f/a", "--purge"]);
    let actions = cluster.cli(&["agent", "actions", "f"]);
    assert!(!has_logged(&cluster, last, "of-purged"));
    assert!(
        ["log-of-neighbour", "task-of-neighbour"].iter().all(|it| has_logged(&cluster, last, it))
    );
    assert!(actions.code == 7 && actions.err.contains(&format!("node n{former} ")), "{actions:?}");

    // The next agent of the name keeps its output, although the purge still waits for a node.
    let next: u32 = create(&cluster, "f/a", "next");
    cluster.ok(&["agent", "restart", "f/a"]);
    power_on(&mut cluster, former);
    until(60, "the late purge", || (!has_logged(&cluster, former, "of-purged")).then_some(()));
    assert!(["log-of-next", "task-of-next"].iter().all(|it| has_logged(&cluster, next, it)));
    assert!(cluster.folder(next, "data").join("logs/f/a.log.masks").exists());
}

#[test]
fn a_purge_reaches_a_node_that_returns_later_and_spares_the_next_agent() {
    let mut cluster = cluster("fast");
    create(&cluster, "f/a", &[]);
    let (host, keeper) = remember(&cluster, "f/a", "customer-one");
    cluster.power_off(keeper);
    cluster.point_at(&[host]);
    let purged = cluster.cli(&["agent", "delete", "f/a", "--purge"]);
    assert!(
        purged.code == 0 && purged.err.contains(&format!("n{keeper} will erase")),
        "{purged:?}"
    );
    assert_eq!(hosts_with(&cluster, "customer-one"), [keeper]);

    create(&cluster, "f/a", &[]);
    assert_eq!(memory(&cluster, "f/a"), "");
    remember(&cluster, "f/a", "customer-two");
    power_on(&mut cluster, keeper);
    until(60, "the late purge", || hosts_with(&cluster, "customer-one").is_empty().then_some(()));
    assert_eq!(memory(&cluster, "f/a"), "customer-two");

    cluster.ok(&["agent", "delete", "f/a"]);
    assert_eq!(hosts_with(&cluster, "customer-two").len(), 2);
    cluster.ok(&["agent", "delete", "f/a", "--purge"]);
    assert_eq!(hosts_with(&cluster, "customer-two"), [0; 0]);
    assert!((1..=3).all(|it| !cluster.folder(it, "data").join("starts/f/a").exists()));
    assert_purge_of_fleet(&mut cluster);
}

/// Purges the fleet `f` while a keeper is down. The fleet `g` must lose nothing.
fn assert_purge_of_fleet(cluster: &mut Cluster) {
    cluster.ok(&["fleet", "create", "g", "--max-disk", "4M", "--home-size", "2M"]);
    for (agent, text) in [("f/b", "customer-three"), ("g/b", "neighbour")] {
        cluster.ok(&["agent", "create", agent, "--runtime", "command", "--", "/bin/cat"]);
        cluster.ok(&["task", "submit", agent, "--wait", text]);
    }
    let large = cluster.shared().join("large");
    fs::create_dir(&large).unwrap();
    fs::write(large.join("file"), vec![1; 3 << 20]).unwrap();
    let import = cluster.cli(&["agent", "home", "import", "g/b", large.to_str().unwrap()]);
    assert!(import.code != 0 && import.err.contains("bounds.disk_bytes"), "{import:?}");
    let has_output = |cluster: &Cluster, text: &str| {
        let folders = (1..=3).map(|host| cluster.folder(host, "data").join("task-logs"));
        Command::new("grep").args(["-rqs", text]).args(folders).status().unwrap().success()
    };
    let has_logs =
        |cluster: &Cluster| (1..=3).any(|it| cluster.folder(it, "data").join("logs/f").exists());
    assert!(has_output(cluster, "customer-three") && has_logs(cluster));
    let (host, keeper) = remember(cluster, "f/b", "customer-three");
    cluster.power_off(keeper);
    cluster.point_at(&[host]);
    let purge = ["fleet", "delete", "f", "--with-agents", "1", "--purge"];
    let first = cluster.cli(&purge);
    assert!(first.code == 7 && first.err.contains(&format!("except on n{keeper}")), "{first:?}");
    assert_eq!(hosts_with(cluster, "customer-three"), [keeper]);
    power_on(cluster, keeper);
    until(60, "the late purge", || cluster.cli(&purge).err.contains("no node has").then_some(()));
    assert_eq!(hosts_with(cluster, "customer-three"), [0; 0]);
    assert!(!has_output(cluster, "customer-three") && !has_logs(cluster));
    assert!(has_output(cluster, "neighbour"));
    assert!((1..=3).all(|it| !cluster.folder(it, "fleets").join("f").exists()));
}

#[test]
fn pinned_agents_on_a_dead_node_delay_only_that_nodes_part_of_a_purge() {
    let cluster = cluster("fast");
    assert_eq!(cluster.cli_with(&["secret", "set", "f/key"], "value").code, 0);
    cluster.ok(&["fleet", "update", "f", "--secret", "key"]);
    ["n1", "n2"].iter().for_each(|node| drop(cluster.ok(&["node", "cordon", node])));
    let pinned = ["--class", "pinned", "--home", "follow"];
    create(&cluster, "f/single", &pinned);
    let busy = ["agent", "create", "f/busy", "--runtime", "command", "--allow-overcommit"];
    cluster.ok(&[&busy[..], &pinned, &["--", "sh", "-c", "touch begun; sleep infinity"]].concat());
    ["n1", "n2"].iter().for_each(|node| drop(cluster.ok(&["node", "uncordon", node])));
    remember(&cluster, "f/single", "customer-one");
    remember(&cluster, "f/busy", "customer-two");
    cluster.ok(&["task", "submit", "f/busy", "private"]);
    let begun = cluster.folder(3, "fleets").join("f/busy/begun");
    until(30, "the attempt", || begun.exists().then_some(()));
    // The agents keep running behind the cut, so the cluster must still stop them later.
    cluster.cut(3);
    cluster.point_at(&[1, 2]);

    cluster.ok(&["agent", "delete", "f/single", "--purge"]);
    assert_eq!(hosts_with(&cluster, "customer-one"), [3]);
    let purge = ["fleet", "delete", "f", "--with-agents", "1", "--purge"];
    let first = cluster.cli(&purge);
    assert!(first.code == 7 && first.err.contains("except on n3"), "{first:?}");
    assert_eq!(hosts_with(&cluster, "customer-two"), [3]);
    assert!(!cluster.ok(&["task", "list"]).contains("busy"));

    cluster.mend(3);
    until(60, "the late purge", || cluster.cli(&purge).err.contains("no node has").then_some(()));
    assert_eq!(hosts_with(&cluster, "customer-"), [0; 0]);
    assert!(!cluster.populated(3));
    cluster.ok(&["fleet", "create", "f"]);
}

/// Returns the earlier states of `f/a` on a host.
fn earlier_states(cluster: &Cluster, host: u32) -> Vec<String> {
    let states = cluster.ok(&["agent", "home", "list", "f/a"]);
    let own = states.lines().filter(|line| line.starts_with(&format!("n{host} ")));
    let names = own.filter_map(|line| line.split_whitespace().nth(1));
    names.filter(|name| name.contains('-')).map(str::to_owned).collect()
}

#[test]
fn earlier_states_follow_the_copy_and_a_removal_names_those_that_would_be_lost() {
    let mut cluster = Cluster::hosts(3).timers("home_copy_pause_ms = 300").form(3, CALM);
    let daemons: Vec<u32> = (1..=3).map(|host| cluster.daemon_pid(host)).collect();
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    create(&cluster, "f/a", &[]);
    // The hourly state comes first, so that only the saved states have the memory "linked".
    let (host, keeper) = remember(&cluster, "f/a", "first");
    until(30, "an hourly state", || earlier_states(&cluster, keeper).concat().find("hourly-"));
    remember(&cluster, "f/a", "linked");
    let other = 6 - host - keeper;
    // The keeper saves its copy before an import replaces the copy, and only there is that state.
    let empty = cluster.shared().join("import");
    fs::create_dir(&empty).unwrap();
    fs::write(empty.join("memory"), "imported").unwrap();
    cluster.ok(&["agent", "home", "import", "f/a", empty.to_str().unwrap()]);
    remember(&cluster, "f/a", "later");
    let saved = earlier_states(&cluster, keeper);
    assert!(["left-", "hourly-"].iter().all(|kind| saved.concat().contains(kind)), "{saved:?}");
    let node = format!("n{keeper}");
    let would_lose = || cluster.ok(&["node", "remove", &node, "--dry-run"]);
    until(30, "a warning of the lost states", || (would_lose() == "f/a\n").then_some(()));

    // The copies on both keepers go on while the transfer of a state hangs.
    let store = |host: u32| cluster.folder(host, "fleets").join(".homes/f/a");
    // All states hang, because the keeper may have fetched the replaced HOME by now, and the new
    // keeper may take that one state from the agent's node.
    let traced = |state: &String| {
        ["diary", "memory"]
            .map(|file| format!("--trace-path=/var/lib/fleets/.homes/f/a/points/{state}/{file}"))
    };
    let files: Vec<String> = saved.iter().flat_map(traced).collect();
    let hang = ["--trace=lseek", "--inject=lseek:delay_enter=600s"];
    let options: Vec<&str> = files.iter().map(String::as_str).chain(hang).collect();
    let hanging = Trace::start(daemons[keeper as usize - 1], &options);
    cluster.ok(&["node", "drain", &node, "--no-wait"]);
    for word in ["one", "two", "three"] {
        remember(&cluster, "f/a", word);
        until(30, "the word on the new keeper", || {
            let copied = fs::read_to_string(store(other).join("copy/memory")).ok()?;
            (copied.trim() == word).then_some(())
        });
        until(30, "a transfer", || store(other).join("arriving/new").exists().then_some(()));
    }
    drop(hanging);

    cluster.ok(&["node", "drain", &node]);
    assert_eq!(would_lose(), "");
    let moved = earlier_states(&cluster, other);
    assert!(moved.len() >= saved.len(), "{moved:?} lacks some of {saved:?}");
    let left = moved.iter().find(|name| name.starts_with("left-")).unwrap();
    cluster.ok(&["agent", "home", "restore", "f/a", &format!("n{other}/{left}")]);
    assert_eq!(memory(&cluster, "f/a"), "linked");
}

#[test]
fn a_power_cut_of_all_nodes_loses_nothing_that_a_copy_had() {
    let mut cluster =
        Cluster::hosts(3).timers("home_copy_pause_ms = 300").on_disks().form(3, "fast");
    cluster.ok(&["fleet", "create", "f"]);
    let agents = ["f/a", "f/b", "f/c"];
    for agent in agents {
        create(&cluster, agent, &["--home", "exact"]);
    }
    for agent in agents {
        remember(&cluster, agent, &agent[2..]);
    }
    cluster.ok(&["fleet", "create", "acknowledged"]);
    let unsynced = cluster.folder(1, "data").join("unsynced");
    fs::write(&unsynced, "in memory").unwrap();
    cluster.cut_power(&[1, 2, 3]);
    assert_ne!(fs::read_to_string(unsynced).unwrap_or_default(), "in memory", "no real power cut");
    (1..=3).for_each(|host| power_on(&mut cluster, host));

    for agent in agents {
        assert_eq!(memory(&cluster, agent), agent[2..]);
    }
    cluster.ok(&["fleet", "get", "acknowledged"]);
}

#[test]
fn a_deleted_agent_keeps_its_last_changes_when_its_node_is_drained_and_lost() {
    let mut cluster = cluster("fast");
    create(&cluster, "f/a", &[]);
    let (host, _) = remember(&cluster, "f/a", "old");
    cluster.ok(&["agent", "exec", "f/a", "--", "sh", "-c", "echo last > memory"]);
    cluster.ok(&["agent", "delete", "f/a"]);
    cluster.ok(&["node", "drain", &format!("n{host}")]);
    cluster.power_off(host);
    cluster.point_at(&Vec::from_iter((1..=3).filter(|other| *other != host)));
    until(60, "the fence", || cluster.cli(&["status"]).out.contains("NODE_FENCED").then_some(()));
    create(&cluster, "f/a", &[]);
    assert_eq!(memory(&cluster, "f/a"), "last");
}

#[test]
fn a_new_node_does_not_start_while_an_old_home_has_the_uid_of_an_agent() {
    let mut cluster = Cluster::hosts(1);
    cluster.own_disk(1, "fleets");
    assert_eq!(cluster.init(CALM).code, 0);
    let home = cluster.folder(1, "fleets").join("old/agent");
    fs::create_dir_all(&home).unwrap();
    chown(&home, Some(0x7000_0000), None).unwrap();
    let chattr = |flag: &str| Command::new("chattr").arg(flag).arg(&home).status().unwrap();
    assert!(chattr("+i").success());
    cluster.start(1);
    let refusal: &str = "repair or remove that folder: /var/lib/fleets/old/agent";
    until(30, "the refusal", || cluster.log(1).contains(refusal).then_some(()));

    cluster.end(1, "KILL");
    assert!(chattr("-i").success());
    cluster.start(1);
    cluster.wait_active(1);
    assert_eq!(fs::metadata(&home).unwrap().uid(), 0);
}
