//! A worker has no access to the backups or to the HOMEs of other nodes, and the commands of
//! `docs/guides/lost-quorum.md` replace the key and the password.

use std::{env, fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

use cluster_tests::{CALM, Cluster, until};

use crate::backup_target::{
    OWN_DISK, assert_fails, burn_and_restore, create, is_stored, memory, remember,
};

/// Adds a worker on which restic fails, so that no order with the password can succeed there.
fn add_worker(cluster: &mut Cluster, host: u32) {
    let program = cluster.shared().join("restic");
    fs::write(&program, "#!/bin/sh\necho a worker has got the password >&2; exit 1\n").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", cluster.shared().display(), env::var("PATH").unwrap());
    assert_eq!(cluster.join(host, &cluster.token(&["--role", "worker"])).code, 0);
    cluster.start_with(host, |daemon| {
        daemon.env("PATH", path);
    });
    until(30, "the worker", || cluster.log(host).contains("this node is ready").then_some(()));
}

/// Sets a new folder as the target. Returns the folder and its password.
pub fn back_up_to(cluster: &Cluster, name: &str) -> (String, String) {
    let folder = cluster.shared().join(name).to_str().unwrap().to_owned();
    fs::create_dir(&folder).unwrap();
    let password = cluster.ok(&["backup", "to", &folder, OWN_DISK]).trim().to_owned();
    (folder, password)
}

pub fn shell(cluster: &Cluster, agent: &str, script: &str) -> String {
    cluster.ok(&["agent", "exec", agent, "--", "sh", "-c", script])
}

/// Returns voters of which the first has 32 MiB for HOMEs, and a worker for all agents.
pub fn with_small_voter(voters: u32) -> Cluster {
    let cluster = Cluster::hosts(voters + 1);
    let mount = ["-t", "tmpfs", "-o", "size=32m,mode=755", "tmpfs"];
    assert!(
        Command::new("mount")
            .args(mount)
            .arg(cluster.folder(1, "fleets"))
            .status()
            .unwrap()
            .success()
    );
    let mut cluster = cluster.form(1, CALM);
    for host in 2..=voters {
        assert_eq!(cluster.join(host, &cluster.token(&["--role", "voter"])).code, 0);
        cluster.start(host);
        until(30, "a voter", || cluster.log(host).contains("this node is ready").then_some(()));
    }
    add_worker(&mut cluster, voters + 1);
    for host in 1..=voters {
        cluster.ok(&["node", "drain", &format!("n{host}")]);
    }
    cluster.ok(&["fleet", "create", "f"]);
    cluster
}

/// Backs up 36 MiB through a voter with 32 MiB, and restores one agent. Returns the cluster.
pub fn back_up_and_restore() -> Cluster {
    let cluster = with_small_voter(1);
    for (agent, size) in [("f/a", 1), ("f/b", 7), ("f/c", 14), ("f/d", 14)] {
        // Otherwise copies would take the room, because the drained voter is the only other node.
        create(&cluster, agent, &["--home", "local"]);
        shell(
            &cluster,
            agent,
            &format!("yes | head -c {size}M > big; ln -s big link; chmod 604 big"),
        );
    }
    cluster.ok(&["agent", "delete", "f/b"]);
    let describe = || shell(&cluster, "f/d", "stat -c '%N %a %u %Y' big link; cksum big");
    let before = describe();
    back_up_to(&cluster, "backups");
    assert_eq!(cluster.json(&["backup", "status"])["status"]["lastRun"]["homes"], 4);
    shell(&cluster, "f/d", "rm big link; echo later > memory");
    let restored = cluster.cli(&["backup", "restore", "f/d"]);
    assert!(restored.code == 0 && restored.err.contains("left-"), "{restored:?}");
    assert_eq!((memory(&cluster, "f/d"), describe()), ("f/d".into(), before));
    let files = cluster.folder(1, "fleets").join(".backup");
    let has = |text| is_stored(text, &[&files.join("mirrors"), &files.join("downloads")]);
    assert!(has("f/a") && !has("f/d"), "only the small mirror stays");
    cluster
}

#[test]
fn a_small_voter_backs_up_and_restores_the_homes_of_a_worker() {
    back_up_and_restore();
}

#[test]
fn a_permission_to_copy_outlasts_the_leader_and_ends_with_the_keeper() {
    let mut cluster = Cluster::hosts(3).timers("home_copy_pause_ms = 200").form(1, "default");
    add_worker(&mut cluster, 2);
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["node", "drain", "n1"]);
    cluster.ok(&["fleet", "create", "f"]);
    create(&cluster, "f/a", &["--class", "pinned"]);
    add_worker(&mut cluster, 3);
    let home = cluster.folder(2, "fleets").join("f/a/memory");
    let [first, third] =
        [1, 3].map(|it| cluster.folder(it, "fleets").join(".homes/f/a/copy/memory"));
    let write = |text: &str, copy: &Path| {
        fs::write(&home, text).unwrap();
        until(60, text, || fs::read_to_string(copy).ok().filter(|it| it == text));
    };
    write("with a leader", &third);
    cluster.end(1, "TERM");
    write("without a leader", &third);
    // The first keeper still reaches the agent's node, and never hears that it was replaced.
    cluster.part(1, 3);
    cluster.start(1);
    cluster.ok(&["node", "uncordon", "n1"]);
    write("with another keeper", &first);
    (0..8).for_each(|round| write(&format!("private {round}"), &first));
    assert!(fs::read_to_string(&third).unwrap().starts_with("with"));
}

/// Returns the secret of `f/a` once the agent runs.
fn secret(cluster: &Cluster) -> String {
    memory(cluster, "f/a");
    let pid = until(60, "the agent", || cluster.agent("f/a")["pid"].as_u64().filter(|it| *it > 0));
    let variables = fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
    variables.split('\0').find_map(|it| it.strip_prefix("KEY=")).unwrap().to_owned()
}

#[test]
fn backups_from_before_and_after_a_new_key_restore_the_secrets() {
    let mut cluster = Cluster::formed(1, CALM);
    assert_eq!(cluster.cli_with(&["secret", "set", "f/key"], "sk-1").code, 0);
    cluster.ok(&["fleet", "create", "f", "--secret", "key"]);
    create(&cluster, "f/a", &["--secret-env", "KEY=key"]);
    let old = back_up_to(&cluster, "old");
    let pid = cluster.agent("f/a")["pid"].clone();
    let replaced = cluster.json(&["secret", "replace-key"]);
    assert_eq!((&replaced["values"], &replaced["backupPassword"]), (&2.into(), &(*old.1).into()));
    cluster.ok(&["backup", "list"]);
    cluster.ok(&["backup", "off"]);
    let printed = cluster.ok(&["secret", "replace-key"]);
    remember(&cluster, "f/a", "later");
    assert_eq!(cluster.agent("f/a")["pid"], pid);
    assert!(cluster.ok(&["audit"]).contains("ReplaceSealingKey"));
    let new = back_up_to(&cluster, "new");
    assert!(new.1 != old.1 && printed.contains(&new.1), "{printed}");
    assert_eq!(cluster.on(1, &["backup", "code"], "").out.trim(), new.1);
    let file = cluster.shared().join("state").to_str().unwrap().to_owned();
    cluster.ok(&["backup", "export-state", &file]);
    assert_fails(&cluster.cli_with(&["backup", "check", &file], &old.1), "does not open");
    for ((folder, password), expected) in [(new, "later"), (old, "f/a")] {
        let typed = format!("{password}\nn1\ndone\n");
        let host = burn_and_restore(&mut cluster, &["--from", &folder], &[], &typed);
        cluster.start(host);
        assert_eq!((&*secret(&cluster), &*memory(&cluster, "f/a")), ("sk-1", expected));
    }
}
