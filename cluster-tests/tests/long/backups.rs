//! Backups to real servers, and to targets that fail.

use std::{
    collections::BTreeMap,
    fs,
    process::{Command, Stdio},
    time::Instant,
};

use cluster_tests::{Cluster, host_of, until};
use serde_json::{Value, json};

use super::backup_servers::{S3_KEYS, S3_LOCATION, Server, installed, key_pair, s3, sftp};
use crate::backup_target::{
    KEEP_TWO, OWN_DISK, QUICK_COPIES, assert_fails, burn_and_restore, create, ids, is_stored,
    memory, remember, restic,
};

fn cluster(nodes: u32) -> Cluster {
    let cluster = Cluster::hosts(nodes).timers(QUICK_COPIES).form(nodes, "default");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    cluster
}

fn shell(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

/// Checks that a backup fails for a reason, and that `status` has that problem.
#[track_caller]
fn assert_failing(cluster: &Cluster, why: &str) {
    assert_fails(&cluster.cli(&["backup", "now"]), why);
    let status = cluster.cli(&["status"]);
    assert!(status.code == 6 && status.out.contains("BACKUP_FAILING"), "{status:?}");
    assert!(status.out.contains(why), "{status:?}");
}

/// Makes OpenClaw and a model available, and returns the model's server and the hosts' settings.
fn openclaw(cluster: &Cluster) -> (Server, String) {
    // Agents cannot read the build folder, which may lie in root's HOME.
    let (from, to) = (installed("openclaw-2026.9.6"), cluster.shared().join("openclaw"));
    let (from, to) = (from.display(), to.display());
    shell(&format!("cp -al {from}/. {to} || cp -a {from}/. {to}"));
    let scripts = cluster_tests::checkout("cluster-tests/gateways");
    let config = fs::read_to_string(scripts.join("openclaw-fleet.json")).unwrap();
    fs::write(cluster.shared().join("fleet.json"), config.replace("10.86.", "10.87.")).unwrap();
    let model = format!("exec {to}/node {}/echo-model.mjs 10.87.0.254 8086", scripts.display());
    let settings = format!(
        "runtime_variables = {{ node = \"{to}/node\", openclaw = \"{to}/node_modules/openclaw\" }}"
    );
    (Server::start(cluster, 8_086, &model), settings)
}

#[test]
fn a_gateway_remembers_its_conversation_after_a_restore_from_s3() {
    let cluster = Cluster::hosts(3);
    let (_model, settings) = openclaw(&cluster);
    (1..=3).for_each(|host| cluster.configure(host, &settings));
    let mut cluster = cluster.form(3, "default");
    let _server = s3(&cluster);
    let config = cluster.shared().join("fleet.json");
    cluster.ok(&["fleet", "create", "f", "--config-file", config.to_str().unwrap()]);
    let create = ["agent", "create", "f/a", "--runtime", "openclaw", "--allow-overcommit"];
    cluster.ok(&[&create[..], &["--timeout", "10m"]].concat());
    assert!(cluster.ok(&["agent", "send", "f/a", "I like tea"]).contains("I like tea"));
    let set = cluster.on_with(1, &S3_KEYS, &["backup", "to", S3_LOCATION], "");
    assert_eq!(set.code, 0, "{set:?}");

    // People copy the code from paper.
    let typed = format!("{}n1\nn2\nn3\ndone\n", set.out.to_lowercase());
    let new = burn_and_restore(&mut cluster, &["--from", S3_LOCATION], &S3_KEYS, &typed);
    cluster.configure(new, &settings);
    cluster.start(new);
    cluster.wait_active(1);
    cluster.wait_ready_anywhere("f/a", 600);
    let reply = cluster.ok(&["agent", "send", "f/a", "what do I like?"]);
    assert!(
        reply.split("you began with").nth(1).is_some_and(|it| it.contains("I like tea")),
        "{reply}"
    );
    cluster.ok(&["backup", "now"]);
}

#[test]
fn s3_that_is_down_costs_no_backup_and_the_timer_catches_up() {
    let cluster = cluster(1);
    create(&cluster, "f/a", &[]);
    let server = s3(&cluster);
    let to = ["backup", "to", S3_LOCATION, "--every", "1m"];
    assert_fails(
        &cluster.on_with(1, &[(S3_KEYS[0].0, ""), S3_KEYS[1]], &to, ""),
        "AWS_ACCESS_KEY_ID",
    );
    let wrong = [S3_KEYS[0], (S3_KEYS[1].0, "another-secret")];
    assert_fails(&cluster.on_with(1, &wrong, &to, ""), "BACKUP_TARGET_FAILED");
    let set = cluster.on_with(1, &S3_KEYS, &to, "");
    assert_eq!(set.code, 0, "{set:?}");
    let first = ids(&cluster).remove(0);
    assert!(!is_stored(S3_KEYS[1].1, &[&cluster.folder(1, "data")]));
    assert!(!cluster.log(1).contains(S3_KEYS[1].1));
    assert!(!cluster.log(1).contains("the reserve at the target"), "S3 refuses our own requests");

    drop(server);
    remember(&cluster, "f/a", "later");
    assert_failing(&cluster, "on node n1");
    let _server = s3(&cluster);
    until(240, "a backup on the timer", || (cluster.cli(&["status"]).code == 0).then_some(()));
    cluster.ok(&["backup", "restore", "f/a", "--backup", &first]);
    assert_eq!(memory(&cluster, "f/a"), "f/a");
}

#[test]
fn sftp_needs_the_right_keys_and_outlasts_the_leader() {
    let mut cluster = cluster(3);
    create(&cluster, "f/a", &[]);
    let folder = cluster.shared().join("sshd");
    let _server = sftp(&cluster, &folder);
    let path = |name: &str| folder.join(name).to_str().unwrap().to_owned();
    let location = format!("sftp://backup@10.87.0.254:2222/{}", path("repository"));
    let stranger = key_pair(&folder.join("stranger"));
    fs::write(path("other_hosts"), format!("[10.87.0.254]:2222 {stranger}")).unwrap();
    fs::write(path("password"), "\u{feff}correct horse\r\n").unwrap();
    let set = |key: &str, hosts: &str| {
        let (key, hosts, password) = (path(key), path(hosts), path("password"));
        let keys = ["--ssh-key", &key, "--ssh-known-hosts", &hosts, "--password-file", &password];
        cluster.cli(&[&["backup", "to", &location], &keys[..]].concat())
    };
    for (key, hosts, cause) in [
        ("stranger", "known_hosts", "Permission denied"),
        ("key", "other_hosts", "HOST IDENTIFICATION HAS CHANGED"),
    ] {
        // On a busy machine, restic may exit before it has passed on the words of ssh.
        until(60, cause, || {
            let said = set(key, hosts);
            assert_fails(&said, "BACKUP_TARGET_FAILED");
            said.err.contains(cause).then_some(())
        });
    }
    let said = set("key", "known_hosts");
    assert!(said.code == 0 && said.out.is_empty(), "{said:?}");
    // The credentials stay.
    cluster.ok(&["backup", "to", &location, "--every", "2h"]);

    remember(&cluster, "f/a", "later");
    // The agent may run on the leader, and then goes on with its copy.
    let copy = |host| cluster.folder(host, "fleets").join(".homes/f/a/copy/memory");
    let has_it = |host: &u32| fs::read_to_string(copy(*host)).is_ok_and(|it| it == "later\n");
    until(30, "a copy of the memory", || (1..=3).find(has_it));
    let before = cluster.json(&["backup", "status"]);
    cluster.ok(&["backup", "now", "--no-wait"]);
    cluster.power_off(cluster.leader());
    until(180, "a backup of the next leader", || {
        let said = cluster.cli(&["backup", "status", "-o", "json"]);
        let now: Value = serde_json::from_str(&said.out).ok()?;
        (now["status"]["lastRun"] != before["status"]["lastRun"]).then_some(())
    });
    assert_eq!(memory(&cluster, "f/a"), "later");
    until(120, "a complete backup", || (cluster.cli(&["backup", "now"]).code == 0).then_some(()));

    let (key, hosts) = (path("key"), path("known_hosts"));
    let options = ["--from", &location, "--ssh-key", &key, "--ssh-known-hosts", &hosts];
    let new = burn_and_restore(&mut cluster, &options, &[], "correct horse\nn1\nn2\nn3\ndone\n");
    cluster.start(new);
    assert_eq!(memory(&cluster, "f/a"), "later");
}

#[test]
fn a_full_folder_a_wrong_password_and_a_rebuilt_cluster_cost_no_backup() {
    let disk = crate::backup_checks::Disk::new("4m");
    let (folder, location) = (disk.0.path(), disk.0.path().to_str().unwrap());
    let old = cluster(1);
    create(&old, "f/a", &[]);
    let to = [&["backup", "to", location], &KEEP_TWO[..]].concat();
    let password = old.ok(&to).trim().to_owned();
    let first = ids(&old);

    old.ok(&["agent", "exec", "f/a", "--", "sh", "-c", "head -c 8M /dev/urandom > large"]);
    assert_failing(&old, "no space left");
    old.ok(&["agent", "exec", "f/a", "--", "rm", "large"]);
    let other = old.shared().join("password");
    fs::write(&other, "another password").unwrap();
    let other = other.to_str().unwrap();
    restic(folder, &password, &["key", "passwd", "--new-password-file", other]);
    assert_failing(&old, "the password is wrong");
    let to = [&to[..], &["--password-file", other]].concat();
    old.ok(&to);
    assert!(ids(&old).contains(&first[0]), "a backup that failed has pushed a good one out");
    old.ok(&["backup", "now"]);
    let kept = ids(&old);
    assert!(kept.len() == 2 && !kept.contains(&first[0]), "{kept:?}");
    assert_eq!(old.cli(&["status"]).code, 0);
    restic(folder, "another password", &["check"]);
    let plain = ["dump", "latest", "--host", "n1", "/homes/f/a/memory"];
    assert_eq!(restic(folder, "another password", &plain), "f/a\n");
    old.ok(&["backup", "off"]);
    let mirrors = old.folder(1, "fleets").join(".backup/mirrors");
    until(30, "the end of the mirrors", || (!mirrors.exists()).then_some(()));

    let rebuilt = cluster(1);
    assert_fails(&rebuilt.cli(&["backup", "to", location]), "another password");
    rebuilt.ok(&to);
    (0..2).for_each(|_| drop(rebuilt.ok(&["backup", "now"])));
    assert_eq!(ids(&rebuilt)[2..], kept);
    rebuilt.create_sleeper("f/a");
    assert_fails(&rebuilt.cli(&["backup", "restore", "f/a"]), "has no HOME of f/a");
    rebuilt.ok(&["backup", "restore", "f/a", "--backup", &kept[0]]);
    assert_eq!(memory(&rebuilt, "f/a"), "f/a");
}

#[test]
fn the_last_backup_of_a_lost_home_stays_and_starts_its_agent() {
    let mut cluster = cluster(3);
    ["n1", "n2"].iter().for_each(|node| drop(cluster.ok(&["node", "cordon", node])));
    create(&cluster, "f/waiting", &["--home", "exact"]);
    create(&cluster, "f/deleted", &["--home", "local"]);
    cluster.ok(&["agent", "delete", "f/deleted"]);
    ["n1", "n2"].iter().for_each(|node| drop(cluster.ok(&["node", "uncordon", node])));
    // Each host has a folder of its own at this path.
    let unshared = cluster.cli(&["backup", "to", "/etc/fleet-cluster", OWN_DISK]);
    assert_fails(&unshared, "is the folder mounted");
    let folder = cluster.shared().join("backups");
    fs::create_dir(&folder).unwrap();
    cluster.ok(&[&["backup", "to", folder.to_str().unwrap(), OWN_DISK], &KEEP_TWO[..]].concat());
    let first = ids(&cluster).remove(0);

    cluster.power_off(host_of(&cluster.agent("f/waiting")));
    until(90, "an agent that waits", || {
        let said = cluster.cli(&["agent", "get", "f/waiting"]);
        said.out.contains("home accept").then_some(())
    });
    (0..3).for_each(|_| drop(cluster.ok(&["backup", "now"])));
    assert!(!ids(&cluster).contains(&first));
    cluster.ok(&["backup", "restore", "f/waiting"]);
    assert_eq!(memory(&cluster, "f/waiting"), "f/waiting");
    let deleted = ["agent", "create", "f/deleted", "--runtime", "exec", "--home", "local"];
    cluster.ok(&[&deleted[..], &["--allow-overcommit", "--", "sleep", "infinity"]].concat());
    // The latest backup began before the new agent had its empty HOME.
    cluster.ok(&["backup", "restore", "f/deleted"]);
    assert_eq!(memory(&cluster, "f/deleted"), "f/deleted");
}

#[test]
fn a_node_without_restic_is_named() {
    let mut cluster = cluster(3);
    let folder = cluster.shared().join("backups");
    fs::create_dir(&folder).unwrap();
    cluster.ok(&["backup", "to", folder.to_str().unwrap(), OWN_DISK]);
    let programs = cluster.shared().join("bin");
    let programs = programs.display();
    shell(&format!(
        "mkdir {programs}; ln -sf /usr/bin/* /usr/sbin/* {programs}; rm {programs}/restic"
    ));
    let host = (1..=3).find(|host| *host != cluster.leader()).unwrap();
    cluster.end(host, "TERM");
    cluster.start_with(host, |command| {
        command.env("PATH", programs.to_string());
    });
    let why = format!("on node n{host}, the program restic is not installed");
    until(120, "a problem", || cluster.cli(&["backup", "now"]).err.contains(&why).then_some(()));
    assert!(cluster.cli(&["status"]).out.contains(&why));
    assert_fails(&cluster.cli(&["backup", "to", folder.to_str().unwrap(), OWN_DISK]), &why);
}

#[test]
fn a_busy_home_is_stored_at_a_single_moment_and_a_stale_lock_is_removed() {
    let cluster = cluster(3);
    // The first file is never behind the last one, and never ahead by more than one step.
    let writer = "mkdir m; (cd m; seq 2000 | xargs touch); i=0
        while :; do i=$((i+1)); for f in a z; do echo $i > new; mv new $f; done; done";
    for home in ["follow", "local"] {
        let create = ["agent", "create", &format!("f/{home}"), "--runtime", "exec", "--home", home];
        cluster.ok(&[&create[..], &["--allow-overcommit", "--", "sh", "-c", writer]].concat());
        let wait = "until [ -e z ]; do sleep 0.1; done";
        cluster.ok(&["agent", "exec", create[2], "--", "sh", "-c", wait]);
    }
    let folder = cluster.shared().join("backups");
    fs::create_dir(&folder).unwrap();
    let password =
        cluster
            .ok(&[&["backup", "to", folder.to_str().unwrap(), OWN_DISK], &KEEP_TWO[..]].concat());
    let password = password.trim();
    let mut holder = Command::new("restic");
    holder.env("RESTIC_PASSWORD", password).args(["--no-cache", "backup", "--stdin", "--repo"]);
    let mut holder = holder.arg(&folder).stdin(Stdio::piped()).spawn().unwrap();
    until(60, "a lock", || fs::read_dir(folder.join("locks")).unwrap().next().map(drop));
    cluster.ok(&["backup", "now"]);
    let locked = cluster.cli(&["backup", "now"]);
    assert!(locked.code == 0 && locked.err.contains("old backups are not removed"), "{locked:?}");
    holder.kill().unwrap();
    holder.wait().unwrap();
    let unlocked = cluster.cli(&["backup", "now"]);
    assert!(unlocked.code == 0 && !unlocked.err.contains("warning"), "{unlocked:?}");

    let catalog = ["dump", "latest", "--tag", "fleet-cluster-state", "/cluster/homes.json"];
    let catalog: Value = serde_json::from_str(&restic(&folder, password, &catalog)).unwrap();
    for agent in ["f/follow", "f/local"] {
        let snapshot = catalog["homes"][agent]["snapshot"].as_str().unwrap();
        let [first, last] = ["a", "z"].map(|file| {
            let dump = ["dump", snapshot, &format!("/homes/{agent}/{file}")];
            restic(&folder, password, &dump).trim().parse::<i64>().unwrap()
        });
        assert!((0..=1).contains(&(first - last)), "{agent} has {first} and {last}");
    }
}

#[test]
fn many_homes_share_one_snapshot() {
    const AGENTS: usize = 300;
    let mut cluster = cluster(1);
    let script = "[ -e memory ] || echo $(date +%N) > memory; exec sleep infinity";
    let agents =
        json!({"a": {"count": AGENTS, "runtime": "exec", "command": ["sh", "-c", script]}});
    let manifest = json!({"fleets": {"f": {"agents": agents}}}).to_string();
    let applied = cluster.cli_with(&["apply", "-f", "-"], &manifest);
    assert_eq!(applied.code, 0, "{applied:?}");
    let memories = |cluster: &Cluster, host| {
        until(300, "a memory in each HOME", || {
            let homes = fs::read_dir(cluster.folder(host, "fleets").join("f")).ok()?.flatten();
            let read = homes.filter_map(|home| {
                let memory = fs::read_to_string(home.path().join("memory")).ok()?;
                (!memory.is_empty()).then(|| (home.file_name(), memory))
            });
            Some(read.collect::<BTreeMap<_, _>>()).filter(|all| all.len() == AGENTS)
        })
    };
    let before = memories(&cluster, 1);
    // This agent has no HOME, before the restore and after it.
    cluster.ok(&["agent", "create", "f/new", "--runtime", "exec", "--stopped", "--", "true"]);
    let folder = cluster.shared().join("backups");
    fs::create_dir(&folder).unwrap();
    let location = folder.to_str().unwrap();
    let password = cluster.ok(&["backup", "to", location, OWN_DISK]);
    for _ in 0..7 {
        let began = Instant::now();
        cluster.ok(&["backup", "now"]);
        println!("a further backup of {AGENTS} HOMEs took {:?}", began.elapsed());
    }
    let snapshots = restic(&folder, password.trim(), &["list", "snapshots"]);
    assert_eq!(snapshots.lines().count(), 2 * ids(&cluster).len());
    let typed = format!("{password}n1\ndone\n");
    let new = burn_and_restore(&mut cluster, &["--from", location], &[], &typed);
    cluster.start(new);
    assert_eq!(memories(&cluster, new), before);
    cluster.ok(&["backup", "now"]);
}
