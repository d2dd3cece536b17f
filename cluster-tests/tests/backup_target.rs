//! Backups at a target have all HOMEs, and bring back one agent or the whole cluster.
//!
//! `long/backups.rs` has the tests with servers, and with targets that fail.

use std::{
    env, fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::Command,
    thread,
    time::Duration,
};

use cluster_tests::{CALM, Cluster, Said, until};
use fleet_proto::v1::{
    BackupTarget, SetBackupTargetRequest, backup_service_client::BackupServiceClient,
};

use crate::backup_checks::Disk;

/// Timer with which copies are soon newer than the start of a backup.
pub const QUICK_COPIES: &str = "home_copy_pause_ms = 500";
/// All hosts of a test share one disk.
pub const OWN_DISK: &str = "--allow-own-disk";
/// Options with which only the latest two backups stay.
pub const KEEP_TWO: [&str; 8] =
    ["--keep-last", "2", "--keep-hourly", "0", "--keep-daily", "0", "--keep-weekly", "0"];

/// Creates an agent whose HOME has the agent's name as its memory.
pub fn create(cluster: &Cluster, agent: &str, options: &[&str]) {
    let create = ["agent", "create", agent, "--runtime", "exec", "--allow-overcommit"];
    cluster.ok(&[&create[..], options, &["--", "sleep", "infinity"]].concat());
    remember(cluster, agent, agent);
}

pub fn remember(cluster: &Cluster, agent: &str, memory: &str) {
    cluster.ok(&["agent", "exec", agent, "--", "sh", "-c", &format!("echo {memory} > memory")]);
}

/// Returns the memory in the HOME once the agent runs, and checks that the agent may change it.
pub fn memory(cluster: &Cluster, agent: &str) -> String {
    until(90, "an answer of the agent", || {
        let said =
            cluster.cli(&["agent", "exec", agent, "--", "sh", "-c", ": >> memory; cat memory"]);
        (said.code == 0).then(|| said.out.trim().to_owned())
    })
}

/// Returns the ids of the backups, the latest first.
pub fn ids(cluster: &Cluster) -> Vec<String> {
    let listed = cluster.json(&["backup", "list"]);
    let backups = listed["backups"].as_array().unwrap().iter();
    backups.map(|backup| backup["id"].as_str().unwrap().to_owned()).collect()
}

/// Runs plain restic, and returns its output.
pub fn restic(folder: &Path, password: &str, args: &[&str]) -> String {
    let mut restic = Command::new("restic");
    restic.env("RESTIC_PASSWORD", password).arg("--no-cache").arg("--repo").arg(folder);
    let output = restic.args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
pub fn assert_fails(said: &Said, why: &str) {
    assert!(said.code != 0 && said.err.contains(why), "{why}: {said:?}");
}

/// Returns whether a file below one of the paths has this text.
pub fn is_stored(text: &str, paths: &[&Path]) -> bool {
    Command::new("grep").args(["-rqsF", "-e", text]).args(paths).status().unwrap().success()
}

/// Switches all hosts off for good, and restores the cluster on a new host, which it returns.
///
/// `typed` has the answers to the questions of the command, which gets `options` and `variables`.
pub fn burn_and_restore(
    cluster: &mut Cluster,
    options: &[&str],
    variables: &[(&str, &str)],
    typed: &str,
) -> u32 {
    let new = u32::try_from(cluster.hosts.len()).unwrap() + 1;
    (1..new).for_each(|host| cluster.power_off(host));
    fs::remove_file(cluster.context()).unwrap();
    cluster.add_hosts(new);
    let (address, name) = (format!("10.87.0.{new}"), format!("n{new}"));
    let restore = ["restore", "--advertise", &address, "--name", &name, "--no-start"];
    let restore = [&restore[..], options].concat();
    let said = cluster.on_with(new, variables, &restore, typed);
    assert_eq!(said.code, 0, "{said:?}");
    new
}

/// Checks that bad targets are refused, and change nothing.
fn assert_refusals(cluster: &Cluster, folder: &str) {
    let missing = format!("{folder}/missing");
    for (args, why) in [
        (&["to", "backups"][..], "target.location: this is no location"),
        (&["to", folder, "--every", "5s"], "target.interval_seconds: 5 s"),
        (&["to", folder, "--keep-last", "0"], "target.retention.last: 0"),
        (&["to", "sftp:u@10.87.0.254:/b"], "--ssh-key"),
        (&["to", &missing], "there is no folder"),
        (&["to", folder], "the folder lies on the node's own disk"),
        (&["now"], "NO_BACKUP_TARGET"),
    ] {
        assert_fails(&cluster.cli(&[&["backup"], args].concat()), why);
    }
    assert_eq!(fs::read_dir(folder).unwrap().count(), 0, "a refused target has a repository");
    let status = cluster.cli(&["status"]);
    assert!(status.code == 0 && status.out.contains("no backup has the HOMEs"), "{status:?}");
}

#[test]
fn a_folder_brings_back_one_agent_and_then_the_whole_cluster() {
    let mut cluster = Cluster::hosts(3).timers(QUICK_COPIES).form(3, CALM);
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    for agent in ["f/running", "f/stopped", "f/deleted", "f/purged"] {
        create(&cluster, agent, &[]);
    }
    // No keeper has a copy of this HOME.
    create(&cluster, "f/local", &["--home", "local"]);
    cluster.ok(&["agent", "stop", "f/stopped"]);
    cluster.ok(&["agent", "delete", "f/deleted"]);
    let folder = cluster.shared().join("backups");
    fs::create_dir(&folder).unwrap();
    let location = folder.to_str().unwrap();
    assert_refusals(&cluster, location);

    let set = cluster.cli(&["backup", "to", location, OWN_DISK]);
    assert!(set.code == 0 && set.err.contains("the state and 5 HOMEs"), "{set:?}");
    let password = set.out.trim();
    let first = cluster.json(&["backup", "status"])["status"]["lastRun"]["backupId"].clone();
    let purged = cluster.cli(&["agent", "delete", "f/purged", "--purge"]);
    assert!(purged.err.contains(&format!("backups at {location} still hold")), "{purged:?}");
    remember(&cluster, "f/running", "later");
    remember(&cluster, "f/local", "later");
    let now = cluster.cli(&["backup", "now"]);
    assert!(now.code == 0 && now.err.contains("the state and 4 HOMEs"), "{now:?}");

    cluster.ok(&["backup", "restore", "f/running", "--backup", first.as_str().unwrap()]);
    assert_eq!(memory(&cluster, "f/running"), "f/running");
    assert!(cluster.ok(&["agent", "home", "list", "f/running"]).contains("left-"));
    let root = cluster.shared().parent().unwrap().to_owned();
    assert!(!is_stored(password, &[&root]), "a log or a data directory has the password");
    assert!(!is_stored("f/running", &[&folder]), "the backup is not encrypted");

    let away = folder.with_extension("away");
    fs::rename(&folder, &away).unwrap();
    fs::create_dir(&folder).unwrap();
    assert_fails(&cluster.cli(&["backup", "now"]), "is the folder mounted");
    assert_fails(&cluster.cli(&["backup", "to", location]), "mount the folder");
    let status = cluster.cli(&["status"]);
    assert!(status.code == 6 && status.out.contains("BACKUP_FAILING"), "{status:?}");
    // This fails if the cluster has written to the empty folder.
    fs::rename(&away, &folder).unwrap();

    let typed = format!("{password}\nn1\nn2\nn3\ndone\n");
    let new = burn_and_restore(&mut cluster, &["--from", location], &[], &typed);
    cluster.start(new);
    assert_eq!(memory(&cluster, "f/running"), "later");
    assert_eq!(memory(&cluster, "f/local"), "later");
    cluster.ok(&["agent", "start", "f/stopped"]);
    assert_eq!(memory(&cluster, "f/stopped"), "f/stopped");
    cluster.create_sleeper("f/deleted");
    assert_eq!(memory(&cluster, "f/deleted"), "f/deleted");
    assert!(!is_stored("f/purged", &[&cluster.folder(new, "fleets")]));
    cluster.ok(&["fleet", "delete", "f", "--with-agents", "4", "--purge"]);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/running");
    let restore = ["backup", "restore", "f/running", "--backup", first.as_str().unwrap()];
    assert_fails(&cluster.cli(&restore), "belonged to a purged fleet");
    cluster.ok(&["backup", "off"]);
    assert!(cluster.ok(&["backup", "status"]).contains("no target"));
}

#[test]
fn a_call_that_omits_the_retention_shortens_nothing() {
    let cluster = Cluster::hosts(1).form(1, CALM);
    let folder = cluster.shared().join("backups");
    fs::create_dir(&folder).unwrap();
    let location = folder.to_str().unwrap().to_owned();
    cluster.ok(&["backup", "to", &location, OWN_DISK, "--keep-weekly=104", "--every=6h"]);
    let target = Some(BackupTarget { location, ..Default::default() });
    let request = SetBackupTargetRequest { target, allow_own_disk: true, ..Default::default() };
    let set = move |link| {
        let request = request.clone();
        async move { BackupServiceClient::new(link).set_backup_target(request).await }
    };
    cluster.new_observer().call_within(Duration::from_secs(120), set).unwrap();
    let target = &cluster.json(&["backup", "status"])["status"]["target"];
    assert_eq!(target["retention"]["weekly"], 104);
    assert_eq!(target["intervalSeconds"], 6 * 3_600);
}

#[test]
fn a_stored_target_on_the_own_disk_is_a_problem_until_it_is_allowed() {
    let disk = Disk::new("32m");
    let cluster = Cluster::hosts(1).form(1, CALM);
    let (mounted, folder) = (disk.0.path().join("backups"), cluster.shared().join("backups"));
    fs::create_dir(&mounted).unwrap();
    symlink(&mounted, &folder).unwrap();
    let location = folder.to_str().unwrap();
    cluster.ok(&["backup", "to", location]);
    let status = || cluster.cli(&["status"]).out;
    assert!(!status().contains("BACKUP_FAILING"), "{}", status());

    // This leaves the target as release 0.7.0 could set it: on the own disk, without the option.
    fs::remove_file(&folder).unwrap();
    assert!(Command::new("cp").arg("-a").args([&mounted, &folder]).status().unwrap().success());
    assert_fails(&cluster.cli(&["backup", "now"]), OWN_DISK);
    let said: String = status();
    assert!(said.contains("BACKUP_FAILING") && said.contains(OWN_DISK), "{said}");
    assert_eq!(ids(&cluster).len(), 2, "the backups must stay, and go on");

    cluster.ok(&["backup", "to", location, OWN_DISK]);
    assert!(!status().contains("BACKUP_FAILING"), "{}", status());
    cluster.ok(&["backup", "now"]);
}

#[test]
fn a_start_removes_the_recovery_code_of_an_interrupted_backup() {
    let mut cluster = Cluster::hosts(1).form(1, CALM);
    cluster.end(1, "KILL");
    let work = cluster.folder(1, "data").join("backup/cluster");
    fs::create_dir_all(&work).unwrap();
    fs::write(work.join("recovery-code"), "the code\n").unwrap();
    cluster.start(1);
    cluster.wait_active(1);
    assert!(!work.exists());
}

#[test]
fn slow_a_purge_during_a_backup_leaves_the_backup_complete() {
    let mut cluster = Cluster::hosts(1);
    let [wrapper, gate, waits, folder] =
        ["restic", "gate", "waits", "backups"].map(|name| cluster.shared().join(name));
    let path = env::var("PATH").unwrap();
    let script = format!(
        "#!/bin/sh\nPATH={path:?}\n\
         while [ -e {gate:?} ]; do touch {waits:?}; sleep 0.1; done\nexec restic \"$@\"\n"
    );
    fs::write(&wrapper, script).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{path}", cluster.shared().display());
    assert_eq!(cluster.init(CALM).code, 0);
    cluster.start_with(1, |command| {
        command.env("PATH", &path);
    });
    cluster.wait_active(1);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["fleet", "create", "g"]);
    ["f/kept", "f/purged", "g/purged"].iter().for_each(|agent| cluster.create_sleeper(agent));
    fs::create_dir(&folder).unwrap();
    cluster.ok(&["backup", "to", folder.to_str().unwrap(), OWN_DISK]);

    fs::write(&gate, "").unwrap();
    let operator = cluster.operator();
    let backup = thread::spawn(move || operator.run(&["backup", "now"], ""));
    until(30, "the start of restic", || waits.exists().then_some(()));
    // Nothing shows when the leader has chosen the HOMEs. An earlier purge would pass, too.
    thread::sleep(Duration::from_secs(2));
    cluster.ok(&["agent", "delete", "f/purged", "--purge"]);
    cluster.ok(&["fleet", "delete", "g", "--with-agents", "1", "--purge"]);
    fs::remove_file(&gate).unwrap();
    let said = backup.join().unwrap();
    assert!(said.code == 0 && said.err.contains("the state and 1 HOME"), "{said:?}");
}
