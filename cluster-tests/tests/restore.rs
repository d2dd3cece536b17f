//! A restore destroys nothing, says what is true, and gets past a damaged HOME.

use std::{env, fs, os::unix::fs::PermissionsExt, path::Path, process::Command, time::Instant};

use cluster_tests::{CALM, Cluster, Said, checkout, until};
use serde_json::Value;

use crate::{
    backup_checks::Disk,
    backup_target::{KEEP_TWO, burn_and_restore, create, ids, memory, remember, restic},
    stolen::back_up_to,
};

const PAY: [&str; 7] =
    ["task", "submit", "f/payer", "--key", "pay-17", "--", "echo paid >> memory"];
const NEW_PASSWORD: &str = "another password";
const DEEP: &str = "$(printf '%0202d/' $(seq 20))";

fn shell(cluster: &Cluster, agent: &str, script: &str) -> String {
    cluster.ok(&["agent", "exec", agent, "--", "sh", "-ec", script])
}

fn restore(cluster: &Cluster, folder: &Path, options: &[&str]) -> Said {
    let place = ["--advertise", "10.87.0.2", "--name", "n2", "--no-start"];
    let restore = [&["restore", "--from", folder.to_str().unwrap()], &place[..], options].concat();
    cluster.on_with(2, &[], &restore, &format!("{NEW_PASSWORD}\nn1\ndone\n"))
}

/// Gives a repository another password than the recovery code, as its owner may.
fn change_password(cluster: &Cluster, folder: &Path, old: &str) {
    let file = cluster.shared().join("password");
    fs::write(&file, NEW_PASSWORD).unwrap();
    restic(folder, old, &["key", "passwd", "--new-password-file", file.to_str().unwrap()]);
    // The new key would make each of the many later calls of restic compute for half a second.
    let mut weaken = Command::new("node");
    weaken.arg(checkout("cluster-tests/tools/quick-restic/weaken-key.mjs"));
    weaken.env("RESTIC_REPOSITORY", folder).env("RESTIC_PASSWORD", NEW_PASSWORD);
    assert!(weaken.status().unwrap().success());
}

/// Changes a byte in the middle of the largest object.
fn damage(folder: &Path) {
    let list = |path: &Path| fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let objects = list(&folder.join("data")).flat_map(|path| list(&path));
    let largest = objects.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&largest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(largest, bytes).unwrap();
}

/// Creates the agents, and returns the names of a finished task and of an open task.
fn populate(cluster: &Cluster) -> [String; 2] {
    cluster.ok(&["fleet", "create", "f"]);
    create(cluster, "f/odd", &[]);
    create(cluster, "f/hurt", &["--home", "local"]);
    shell(cluster, "f/odd", &format!("mkdir -p {DEEP}; mkfifo pipe; ln -s $(printf '\\351') link"));
    let payer = ["agent", "create", "f/payer", "--runtime", "command", "--allow-overcommit"];
    cluster.ok(&[&payer[..], &["--", "sh"]].concat());
    let paid = cluster.ok(&PAY);
    cluster.ok(&["task", "wait", paid.trim()]);
    [paid, cluster.ok(&["task", "submit", "f/payer", "sleep 3600"])].map(|it| it.trim().to_owned())
}

/// Creates a grant, and returns the path of its context.
fn grant(cluster: &Cluster, name: &str) -> String {
    let file = cluster.shared().join(format!("{name}.json")).to_str().unwrap().to_owned();
    cluster.ok(&["access", "grant", name, "--role", "viewer", "--save", &file]);
    file
}

/// The restored backup has both grants, and only a later backup knows of the revocation.
fn assert_no_grant_returns_unasked(cluster: &Cluster, kept: &str, revoked: &str) {
    let whoami = |file: &str| {
        let read = |path: &Path| serde_json::from_slice::<Value>(&fs::read(path).unwrap()).unwrap();
        let mut context = read(Path::new(file));
        // The grant's own context names the lost voter.
        context["endpoints"] = read(&cluster.context())["endpoints"].take();
        fs::write(file, context.to_string()).unwrap();
        cluster.on(2, &["--context", file, "access", "whoami"], "")
    };
    assert!(whoami(kept).err.contains("access confirm kept"), "{:?}", whoami(kept));
    assert!(cluster.cli(&["status"]).out.contains("GRANTS_UNCONFIRMED"));
    cluster.ok(&["access", "confirm", "--all"]);
    assert_eq!(whoami(kept).code, 0);
    assert!(whoami(revoked).err.contains("was revoked"), "{:?}", whoami(revoked));
    assert!(!cluster.cli(&["status"]).out.contains("GRANTS_UNCONFIRMED"));
}

/// Returns the loss that the events state for an agent, in seconds.
fn stated_loss(cluster: &Cluster) -> f64 {
    let events = cluster.ok(&["events"]);
    let after = events.rsplit_once("may be up to ").unwrap_or_else(|| panic!("{events}")).1;
    after.split(' ').next().unwrap().parse().unwrap()
}

#[test]
fn a_damaged_home_waits_alone_and_a_named_backup_is_neither_mixed_nor_removed() {
    let disk = Disk::new("32m");
    let mut cluster = Cluster::hosts(1).form(1, CALM);
    let [paid, open] = populate(&cluster);
    let [kept, revoked] = ["kept", "revoked"].map(|name| grant(&cluster, name));
    let (before, folder) = (disk.0.path().join("before"), disk.0.path().join("backups"));
    fs::create_dir(&before).unwrap();
    let set = cluster.cli(&[&["backup", "to", before.to_str().unwrap()], &KEEP_TWO[..]].concat());
    assert!(set.code == 0 && set.err.contains("f/odd: pipe (a socket"), "{set:?}");
    let first_ended = Instant::now();
    remember(&cluster, "f/odd", "bad");
    shell(&cluster, "f/hurt", "head -c 400K /dev/urandom > large");
    cluster.ok(&["access", "revoke", "revoked"]);
    cluster.ok(&["backup", "now"]);
    let earlier = ids(&cluster);
    cluster.power_off(1);
    cluster.add_hosts(2);
    fs::rename(before, &folder).unwrap();
    change_password(&cluster, &folder, set.out.trim());
    damage(&folder);

    let said = restore(&cluster, &folder, &[]);
    assert!(said.code == 6 && said.err.contains("HOME of f/hurt is NOT restored"), "{said:?}");
    println!("{}", said.err);
    cluster.start(2);
    assert_eq!(memory(&cluster, "f/odd"), "bad");
    shell(&cluster, "f/odd", &format!("test -d {DEEP}; test $(readlink link) = $(printf '\\351')"));
    assert_eq!(cluster.ok(&PAY).trim(), paid);
    cluster.ok(&["task", "wait", &paid]);
    assert_eq!(memory(&cluster, "f/payer"), "paid");
    assert!(cluster.ok(&["task", "get", &open, "-o", "json"]).contains("RECOVERED"));
    let audit = cluster.ok(&["audit"]);
    assert!(audit.contains("RestoreCluster") && audit.contains(&earlier[0]), "{audit}");
    assert_eq!(cluster.agent("f/hurt")["waitsForHome"], true);
    cluster.ok(&["backup", "restore", "f/hurt", "--backup", &earlier[1]]);
    assert_eq!(memory(&cluster, "f/hurt"), "f/hurt");
    until(120, "a complete backup", || (cluster.cli(&["backup", "now"]).code == 0).then_some(()));

    cluster.power_off(2);
    cluster.mend(2);
    fs::remove_dir_all(cluster.folder(2, "data")).unwrap();
    fs::create_dir(cluster.folder(2, "data")).unwrap();
    let lost = first_ended.elapsed().as_secs_f64();
    let said = restore(&cluster, &folder, &["--backup", &earlier[1]]);
    assert!(said.code == 0 && said.err.contains("newer HOMEs of f/hurt, f/odd"), "{said:?}");
    cluster.start(2);
    assert_eq!(memory(&cluster, "f/odd"), "f/odd");
    assert!(cluster.ok(&["agent", "home", "list", "f/odd"]).contains("left-"));
    assert!(stated_loss(&cluster) >= lost);
    assert_no_grant_returns_unasked(&cluster, &kept, &revoked);
}

/// Runs restic, and then lists the files with the recovery code, which a power cut would leave.
const SEARCHING_RESTIC: &str = r#"#!/bin/sh
PATH=${PATH#*:}
restic "$@"
status=$?
grep -rlsF -f "$0.code" /var/lib/fleets /var/lib/fleet-cluster >>"$0.found"
exit $status
"#;

#[test]
fn a_restore_downloads_the_recovery_code_to_no_disk() {
    let mut cluster = Cluster::hosts(1).form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    create(&cluster, "f/a", &[]);
    let (folder, code) = back_up_to(&cluster, "backups");
    let program = cluster.shared().join("restic");
    fs::write(&program, SEARCHING_RESTIC).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(program.with_extension("code"), &code).unwrap();
    let path = format!("{}:{}", cluster.shared().display(), env::var("PATH").unwrap());
    let typed = format!("{code}\nn1\ndone\n");
    burn_and_restore(&mut cluster, &["--from", &folder], &[("PATH", path.as_str())], &typed);
    assert_eq!(fs::read_to_string(program.with_extension("found")).unwrap(), "");
}
