//! The cluster fills no disk, and a node that is short of room heals.
//!
//! The disks have 512 MiB, so that their reserves have 44 to 49 MiB.

use std::fs;

use cluster_tests::{CALM, Cluster, host_of, until};

use crate::{
    backup_target::{create, memory, remember},
    stolen::back_up_to,
};

const RESERVE_MIB: u64 = 44;

fn on_small_disks(count: u32) -> Cluster {
    let cluster = Cluster::hosts(count);
    (1..=count).for_each(|host| cluster.own_disk(host, "fleets"));
    let cluster = cluster.form(count, CALM);
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    if count > 1 {
        // The first file brings the first earlier states, which must share no large file.
        fs::write(cluster.folder(host_of(&cluster.agent("f/a")), "fleets/f/a/first"), "1").unwrap();
        hourly_state(&cluster);
    }
    cluster
}

fn hourly_state(cluster: &Cluster) -> String {
    until(30, "an earlier state", || states(cluster, "hourly-").pop()).1
}

/// Lets the agent write a file, which appears in its HOME at one moment.
fn write(cluster: &Cluster, path: &str, mib: u64) {
    let script = format!("mkdir -p tmp && yes | head -c {mib}M > tmp/new && mv tmp/new {path}");
    cluster.ok(&["agent", "exec", "f/a", "--", "sh", "-c", &script]);
}

/// Returns the nodes and the names of the agent's states whose names begin with `prefix`.
fn states(cluster: &Cluster, prefix: &str) -> Vec<(u32, String)> {
    let listed = cluster.json(&["agent", "home", "list", "f/a"]);
    let all = listed["states"].as_array().into_iter().flatten().filter_map(|it| {
        Some((it["nodeDisplayName"].as_str()?[1..].parse().ok()?, it["state"].as_str()?.to_owned()))
    });
    all.filter(|(_, name)| name.starts_with(prefix)).collect()
}

fn has_copy_of(cluster: &Cluster, host: u32, path: &str) -> bool {
    let store = cluster.folder(host, "fleets").join(".homes/f/a");
    store.join("copy").join(path).exists()
        && store.join("copy.json").exists()
        && !store.join("incoming").exists()
}

/// Waits until a copy has a file, and returns the node of that copy.
fn keeper_of(cluster: &Cluster, path: &str) -> u32 {
    until(30, "a copy of the file", || (1..=3).find(|host| has_copy_of(cluster, *host, path)))
}

fn await_status(cluster: &Cluster, text: &str, is_there: bool) {
    until(30, &format!("{text:?} in the status: {is_there}"), || {
        (cluster.cli(&["status", "-o", "json"]).out.contains(text) == is_there).then_some(())
    });
}

#[test]
fn a_copy_goes_only_where_the_home_fits() {
    let cluster = on_small_disks(3);
    write(&cluster, "small", 1);
    let keeper = keeper_of(&cluster, "small");
    let third = 6 - keeper - host_of(&cluster.agent("f/a"));
    cluster.leave_free(keeper, "fleets", 80);
    let ballast = cluster.leave_free(third, "fleets", 80);
    write(&cluster, "large", 50);
    until(30, "word that the HOME fits nowhere", || {
        for host in [keeper, third] {
            let free = cluster.free_mib(host, "fleets");
            assert!(free >= RESERVE_MIB, "n{host} has {free} MiB");
        }
        cluster.cli(&["status"]).out.contains("HOME_NO_ROOM").then_some(())
    });
    assert!(has_copy_of(&cluster, keeper, "small"), "the old copy stays");
    assert!(!cluster.folder(third, "fleets").join(".homes/f/a").exists());

    fs::remove_file(ballast).unwrap();
    assert_eq!(keeper_of(&cluster, "large"), third);
    await_status(&cluster, "HOME_NO_ROOM", false);
}

#[test]
fn a_short_node_hands_over_its_states_and_heals() {
    let cluster = on_small_disks(3);
    let own = host_of(&cluster.agent("f/a"));
    let first = hourly_state(&cluster);
    write(&cluster, "large", 30);
    write(&cluster, "tmp/cache", 1);
    let keeper = keeper_of(&cluster, "large");
    let third = 6 - keeper - own;
    cluster.leave_free(third, "fleets", 40);
    let ballast = cluster.leave_free(keeper, "fleets", 80);
    cluster.ok(&["agent", "home", "restore", "f/a", &first]);
    let left = states(&cluster, "left-").into_iter().find(|it| it.0 == own).unwrap().1;
    let point = |host| cluster.folder(host, "fleets").join(".homes/f/a/points").join(&left);
    until(10, "a replaced HOME without its cache", || {
        (!point(own).join("tmp").exists()).then_some(())
    });

    cluster.leave_free(own, "fleets", 35);
    await_status(&cluster, "earlier states of f/a 30", true);
    for name in ["f/b", "f/c"] {
        cluster.create_sleeper(name);
        assert_eq!(host_of(&cluster.agent(name)), keeper);
    }
    assert!(point(own).join("large").exists(), "no other node has room for this state");

    fs::remove_file(ballast).unwrap();
    await_status(&cluster, &format!("(n{own}): little is left"), false);
    assert!(!point(own).exists() && point(keeper).join("large").exists());

    cluster.ok(&["agent", "home", "remove", "f/a", "--earlier-states"]);
    assert_eq!(states(&cluster, "left-"), []);
}

#[test]
fn slow_a_short_keeper_gives_its_copies_away() {
    let cluster = on_small_disks(3);
    write(&cluster, "small", 2);
    let keeper = keeper_of(&cluster, "small");
    cluster.leave_free(keeper, "fleets", 1);
    until(60, "an empty keeper", || {
        states(&cluster, "").iter().all(|it| it.0 != keeper).then_some(())
    });
    let next = keeper_of(&cluster, "small");
    assert!(states(&cluster, "hourly-").iter().any(|it| it.0 == next));

    // No node is left for the large copy, but the agents on its node need the room.
    write(&cluster, "large", 30);
    keeper_of(&cluster, "large");
    cluster.leave_free(next, "fleets", 41);
    await_status(&cluster, "copy of f/a 3", true);
    // Nothing may happen for a whole period of the reports.
    std::thread::sleep(std::time::Duration::from_secs(7));
    assert!(has_copy_of(&cluster, next, "large"), "the only copy stays at 91 %");
    cluster.leave_free(next, "fleets", 32);
    until(30, "room", || (cluster.free_mib(next, "fleets") > 60).then_some(()));
    await_status(&cluster, "HOME_NO_ROOM", true);
    cluster.ok(&["agent", "delete", "f/a", "--purge"]);
}

#[test]
fn the_owner_removes_the_files_of_a_parked_agent() {
    let cluster = on_small_disks(1);
    cluster.leave_free(1, "fleets", 70);
    let script = "[ -e ran ] && exec sleep infinity; touch ran; mkdir junk; fallocate -l 40M junk/0; \
                  while sleep 0.3; do n=$((n + 1)); fallocate -l 1M junk/$n; done";
    cluster.ok(&["agent", "create", "f/w", "--runtime", "exec", "--", "sh", "-c", script]);
    until(30, "a parked agent", || {
        (cluster.agent("f/w")["state"] == "STATE_CRASH_LOOPING").then_some(())
    });
    await_status(&cluster, "HOME of f/w", true);
    let said =
        cluster.cli(&["agent", "create", "f/n", "--stopped", "--runtime", "exec", "--", "true"]);
    assert!(said.code == 0 && said.err.contains("n1 is short of disk"), "{said:?}");
    let files = cluster.ok(&["agent", "home", "files", "f/w"]);
    assert!(files.lines().nth(1).unwrap().contains("junk/"), "{files}");
    for (agent, path, why) in [("f/a", "tmp", "stop it first"), ("f/w", "../a", "not below HOME")] {
        let said = cluster.cli(&["agent", "home", "remove", agent, path]);
        assert!(said.code != 0 && said.err.contains(why), "{said:?}");
    }
    println!("{}{files}", cluster.cli(&["status"]).out);
    println!("{}", cluster.ok(&["agent", "home", "remove", "f/w", "junk/*"]));
    await_status(&cluster, "NODE_DISK_LOW", false);
    cluster.ok(&["agent", "restart", "f/w"]);
}

#[test]
fn a_log_keeps_only_its_last_lines_while_the_reserve_is_in_use() {
    let cluster = Cluster::hosts(1);
    cluster.own_disk(1, "data");
    let cluster = cluster.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.leave_free(1, "data", 40);
    // One write, because some file systems lose a line that is written during a cut.
    let script = "seq 300000 | dd bs=4M iflag=fullblock status=none; exec sleep infinity";
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "sh", "-c", script]);
    let last_lines: String = (295_001..=300_000).map(|number| format!("{number}\n")).collect();
    let read = |name| fs::read_to_string(cluster.folder(1, "data").join(name)).ok();
    until(10, "a short log with the last lines", || {
        let log = read("logs/f/a.log.1")? + &read("logs/f/a.log")?;
        (log.len() <= 128 << 10 && log.contains(&last_lines)).then_some(())
    });
}

#[test]
fn slow_a_failover_onto_a_nearly_full_keeper_deletes_no_earlier_state() {
    let mut cluster = on_small_disks(3);
    // On the XFS of n2, the duplicate of a file takes no room.
    cluster.ok(&["node", "drain", "n2"]);
    let own = host_of(&cluster.agent("f/a"));
    let hourly = hourly_state(&cluster);
    write(&cluster, "large", 30);
    let keeper = keeper_of(&cluster, "large");
    // The state of the next hour would share the file in this way.
    let store = cluster.folder(keeper, "fleets").join(".homes/f/a");
    fs::hard_link(store.join("copy/large"), store.join(format!("points/{hourly}/large"))).unwrap();
    cluster.leave_free(6 - keeper - own, "fleets", 60);
    let ballast = cluster.leave_free(keeper, "fleets", 30);
    await_status(&cluster, "copy of f/a 30", true);
    cluster.power_off(own);
    until(90, "a refused start with the way out", || {
        cluster.cli(&["agent", "get", "f/a"]).out.contains("--earlier-states").then_some(())
    });
    assert!(store.join(format!("points/{hourly}/large")).exists());
    fs::remove_file(ballast).unwrap();
    assert_eq!(cluster.wait_ready("f/a", 2, 90), keeper);
    cluster.ok(&["agent", "exec", "f/a", "--", "test", "-s", "large"]);
    assert!(store.join(format!("points/{hourly}/large")).exists());
}

#[test]
fn a_voter_without_room_costs_its_agents_no_backup() {
    let cluster = on_small_disks(3);
    // No keeper has a copy of this HOME, so a backup needs a mirror.
    create(&cluster, "f/local", &["--home", "local"]);
    let ballast = cluster.leave_free(host_of(&cluster.agent("f/local")), "fleets", 35);
    back_up_to(&cluster, "backups");
    fs::remove_file(ballast).unwrap();
    remember(&cluster, "f/local", "lost");
    cluster.ok(&["backup", "restore", "f/local"]);
    assert_eq!(memory(&cluster, "f/local"), "f/local");
}
