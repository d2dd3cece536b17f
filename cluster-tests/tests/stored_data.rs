//! Data that a released version wrote is opened by the present build, and nothing in it is lost.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{fs, os::unix::fs::MetadataExt, path::PathBuf, process::Command, time::UNIX_EPOCH};

use cluster_tests::{Cluster, checkout, host_of, until};
use serde_json::Value;
use tempfile::TempDir;

use self::{
    migration::{ALL_SETTINGS, assert_export_keeps_keys, assert_migrated, assert_separated},
    new_voter::{NEW_HOST, assert_new_voter_agrees},
};
use crate::{
    models::{assert_answer, call, shell},
    overview::{Running, at_switch},
};

mod fifth_release;
mod fourth_release;
pub mod migration;
mod new_voter;
mod seventh_release;
mod sixth_release;

/// The file beside the stored data that sets the calendar of a daemon back.
const CLOCK_LIBRARY: &str = "earlier-clock.so";
/// Fields of an agent that follow from its process, which the power cut ended.
const OF_THE_PROCESS: [&str; 3] = ["pid", "starts", "stateMessage"];

/// Returns where `present` lacks something that `stored` has. Fields that only the present build
/// knows are allowed.
fn differences(path: &str, stored: &Value, present: &Value) -> Vec<String> {
    match (stored, present) {
        (Value::Object(stored), Value::Object(present)) => stored
            .iter()
            .filter(|(name, _)| !OF_THE_PROCESS.contains(&name.as_str()))
            .flat_map(|(name, value)| {
                let path = format!("{path}.{name}");
                differences(&path, value, present.get(name).unwrap_or(&Value::Null))
            })
            .collect(),
        (Value::Array(stored), Value::Array(present)) if stored.len() == present.len() => {
            let pairs = stored.iter().zip(present).enumerate();
            pairs.flat_map(|(at, (s, p))| differences(&format!("{path}[{at}]"), s, p)).collect()
        }
        _ if stored == present => Vec::new(),
        _ => vec![format!("{path}: stored {stored}, now {present}")],
    }
}

/// Unpacks an archive of `fixtures`, with the owners of its files.
fn unpacked(archive: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = checkout("cluster-tests/fixtures").join(archive);
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--numeric-owner", "--file"]).arg(archive).arg("-C").arg(dir.path());
    assert!(tar.status().unwrap().success(), "{tar:?}");
    dir
}

fn yaml(text: &str) -> Value {
    serde_yaml_ng::from_str(text).unwrap()
}

/// Returns the state of each agent in a list.
fn states(list: &Value) -> Vec<&Value> {
    list["agents"].as_array().unwrap().iter().map(|agent| &agent["state"]).collect()
}

/// Returns the HOME of a stored agent on its host.
fn home(cluster: &Cluster, agent: &Value) -> PathBuf {
    let home = agent["home"].as_str().unwrap().strip_prefix("/var/lib/fleets/").unwrap();
    cluster.folder(host_of(agent), "fleets").join(home)
}

/// Returns three hosts with the stored data on their disks, and an empty one. None has started.
fn hosts_with(stored: &TempDir) -> Cluster {
    let cluster = Cluster::hosts(NEW_HOST);
    cluster.add_network("10.86.0");
    for number in 1..=3 {
        for folder in ["data", "fleets"] {
            let from = stored.path().join(format!("nodes/{number}/{folder}"));
            cluster.restore(number, folder, &from);
        }
    }
    fs::copy(stored.path().join("context.json"), cluster.context()).unwrap();
    cluster
}

/// Restores a backup of three voters from `source`, and starts the node.
fn restore_on_first_host(cluster: &mut Cluster, source: &[&str], password: &str) {
    let context = cluster.context();
    let restore = ["--context", context.to_str().unwrap(), "restore"];
    let place = ["--advertise", "10.87.0.1", "--name", "n4", "--no-start"];
    let typed = format!("{password}\nn1\nn2\nn3\ndone\n");
    let said = cluster.on(1, &[&restore[..], source, &place].concat(), &typed);
    assert_eq!(said.code, 0, "{said:?}");
    cluster.start(1);
    cluster.wait_active(1);
}

/// Checks the migration and a new voter on data from 0.3.0 or earlier, which has all settings on.
fn assert_upgrade_ends(cluster: &mut Cluster, stored: &TempDir) {
    assert_migrated(cluster, stored, ALL_SETTINGS);
    assert_new_voter_agrees(cluster, stored);
    assert_export_keeps_keys(cluster, stored, ALL_SETTINGS);
}

fn assert_same_export(cluster: &Cluster, stored: &TempDir) {
    let export = yaml(&fs::read_to_string(stored.path().join("export.yaml")).unwrap());
    let differs = differences("export", &export, &yaml(&cluster.ok(&["export"])));
    assert!(differs.is_empty(), "{differs:#?}");
}

/// Returns the note in an agent's HOME, as the agent reads the note.
fn note(cluster: &Cluster, agent: &str) -> String {
    cluster.wait_ready_anywhere(agent, 60);
    cluster.ok(&["agent", "exec", agent, "--", "cat", "note"]).trim().to_owned()
}

/// Returns the value of the variable `KEY` in the process of an agent.
fn key_of(cluster: &Cluster, agent: &str) -> String {
    cluster.wait_ready_anywhere(agent, 60);
    let variables = fs::read_to_string(format!("/proc/{}/environ", cluster.agent(agent)["pid"]));
    let variables = variables.unwrap();
    variables.split('\0').find_map(|it| it.strip_prefix("KEY=")).unwrap().to_owned()
}

#[test]
fn data_of_the_first_version_is_opened_whole() {
    let stored = unpacked("data-c8c66d2.tar.xz");
    let mut cluster = hosts_with(&stored);
    (1..=3).for_each(|number| cluster.start(number));
    cluster.wait_active(3);
    assert_same_export(&cluster, &stored);

    let agents = fs::read(stored.path().join("agents.json")).unwrap();
    let agents: Value = serde_json::from_slice(&agents).unwrap();
    until(60, "every agent in its stored state", || {
        let present = cluster.json(&["agent", "list"]);
        (states(&present) == states(&agents)).then_some(())
    });
    let differs = differences("", &agents, &cluster.json(&["agent", "list"]));
    assert!(differs.is_empty(), "{differs:#?}");
    assert_upgrade_ends(&mut cluster, &stored);

    for agent in agents["agents"].as_array().unwrap() {
        if agent["state"] == "STATE_READY" {
            let owner = fs::metadata(home(&cluster, agent)).unwrap().uid();
            assert_eq!(u64::from(owner), agent["uid"].as_u64().unwrap(), "{agent}");
        }
    }
    let support = cluster.agent("shop/support");
    let notes = fs::read_to_string(home(&cluster, &support).join("notes")).unwrap();
    assert_eq!(notes, "kept\nkept\n", "one line from before the power cut, and one from after it");

    cluster.create_sleeper("shop/new");
    let new = cluster.agent("shop/new");
    let taken = |agent: &Value| {
        let place = |agent: &Value| {
            let placement = &agent["placement"];
            (placement["node"].clone(), placement["portBlock"]["base"].clone())
        };
        agent["uid"] == new["uid"] || place(agent) == place(&new)
    };
    assert!(!agents["agents"].as_array().unwrap().iter().any(taken), "{new}");
}

/// Data of release 0.2.0, the first release with copies of HOMEs, secrets and backups.
const SECOND_RELEASE: &str = "data-61913fe.tar.xz";

#[test]
fn data_of_the_second_version_is_opened_whole() {
    let stored = unpacked(SECOND_RELEASE);
    let mut cluster = hosts_with(&stored);
    (1..=3).for_each(|number| cluster.start(number));
    cluster.wait_active(3);
    assert_same_export(&cluster, &stored);
    assert_upgrade_ends(&mut cluster, &stored);
    assert_eq!(key_of(&cluster, "kept/follow"), "second");
    assert_separated(&cluster, "kept/follow");
    assert_eq!(cluster.agent("kept/stopped")["state"], "STATE_STOPPED");
    cluster.ok(&["agent", "start", "kept/stopped"]);
    for (name, host) in [("follow", 1), ("local", 2), ("exact", 3), ("stopped", 3)] {
        let agent = format!("kept/{name}");
        assert_eq!(note(&cluster, &agent), format!("memory of {name}"));
        assert_eq!(host_of(&cluster.agent(&agent)), host, "{agent}");
    }

    let archive = stored.path().join("follow.tar");
    cluster.create_sleeper("kept/new");
    cluster.ok(&["agent", "home", "import", "kept/new", archive.to_str().unwrap()]);
    assert_eq!(note(&cluster, "kept/new"), "memory of follow");
}

#[test]
fn an_agent_continues_from_a_copy_of_the_second_version() {
    let stored = unpacked(SECOND_RELEASE);
    let mut cluster = hosts_with(&stored);
    // The first host has the HOME, and never starts.
    (2..=3).for_each(|number| cluster.start(number));
    cluster.point_at(&[2, 3]);
    until(60, "an agent that waits, because its copy is old", || {
        cluster.cli(&["agent", "get", "kept/follow"]).out.contains("home accept").then_some(())
    });
    cluster.ok(&["agent", "home", "accept", "kept/follow"]);
    assert_eq!(note(&cluster, "kept/follow"), "memory of follow");
}

#[test]
fn a_backup_of_the_second_version_is_restored() {
    let stored = unpacked(SECOND_RELEASE);
    let mut cluster = Cluster::hosts(1);
    let code = text_of(&stored, "recovery-code.txt");
    restore_on_first_host(&mut cluster, &[&path_of(&stored, "cluster.backup")], &code);
    assert_same_export(&cluster, &stored);
    assert_migrated(&cluster, &stored, ALL_SETTINGS);

    let create = ["agent", "create", "kept/new", "--runtime", "exec", "--allow-overcommit"];
    cluster.ok(&[&create[..], &["--secret-env", "KEY=key", "--", "sleep", "infinity"]].concat());
    assert_eq!(key_of(&cluster, "kept/new"), "second");
    assert_separated(&cluster, "kept/new");
}

#[test]
fn data_with_lines_of_descent_and_a_purge_is_opened_whole() {
    let stored = unpacked("data-rules-9.tar.xz");
    let mut cluster = hosts_with(&stored);
    (1..=3).for_each(|number| cluster.start(number));
    cluster.wait_active(3);
    assert_same_export(&cluster, &stored);
    // No voter can replay this log, because it is older than the release that fixed rules 9.
    assert_migrated(&cluster, &stored, ALL_SETTINGS);
    assert_export_keeps_keys(&cluster, &stored, ALL_SETTINGS);
    assert_eq!(note(&cluster, "kept/moved"), "memory of moved");

    let homes = cluster.json(&["agent", "home", "list", "kept/deleted"]);
    let mut states = homes["states"].as_array().unwrap().iter();
    let unused = states.find(|state| state["state"] == "home").unwrap();
    assert!(unused["time"].is_null(), "a HOME without an agent must not look new: {unused}");

    cluster.create_sleeper("kept/deleted");
    assert_eq!(note(&cluster, "kept/deleted"), "memory of deleted");
    cluster.create_sleeper("kept/purged");
    cluster.ok(&["agent", "exec", "kept/purged", "--", "test", "!", "-e", "note"]);

    let typo = cluster.cli(&["agent", "delete", "kept/typo", "--purge"]);
    assert!(typo.code == 4 && typo.err.contains("there is no agent kept/typo"), "{typo:?}");
}

#[test]
fn a_cluster_and_its_homes_are_restored_from_a_repository_of_format_1() {
    let stored = unpacked("backup-target-1.tar.xz");
    let mut cluster = Cluster::hosts(1);
    let password = fs::read_to_string(stored.path().join("password.txt")).unwrap();
    let repository = stored.path().join("repository");
    let context = cluster.context();
    let restore = ["--context", context.to_str().unwrap(), "restore", "--from"];
    let place = ["--advertise", "10.87.0.1", "--name", "n4", "--no-start"];
    let typed = format!("{}\nn1\ndone\n", password.trim());
    let said =
        cluster.on(1, &[&restore[..], &[repository.to_str().unwrap()], &place].concat(), &typed);
    assert_eq!(said.code, 0, "{said:?}");
    cluster.start(1);
    cluster.wait_active(1);
    assert_same_export(&cluster, &stored);
    assert_migrated(&cluster, &stored, ALL_SETTINGS);
    assert_eq!(note(&cluster, "kept/a"), "memory of a");
    assert_eq!(key_of(&cluster, "kept/a"), "second");
    assert!(cluster.ok(&["change", "history", "kept"]).contains("environment of the fleet"));
}

/// Data of release 0.3.0, the first release with tasks, model routes, grants and backup targets.
const THIRD_RELEASE: &str = "data-a9bab24.tar.xz";

fn path_of(stored: &TempDir, file: &str) -> String {
    stored.path().join(file).to_str().unwrap().to_owned()
}

fn text_of(stored: &TempDir, file: &str) -> String {
    fs::read_to_string(stored.path().join(file)).unwrap().trim().to_owned()
}

/// Starts daemons whose calendar is five minutes after `made-at.txt`, so that nothing has expired.
fn start_at_stored_time(cluster: &mut Cluster, stored: &TempDir, hosts: &[u32]) {
    start_later_by(300, cluster, stored, hosts);
}

/// Starts daemons whose calendar is `seconds` after `made-at.txt`.
fn start_later_by(seconds: i64, cluster: &mut Cluster, stored: &TempDir, hosts: &[u32]) {
    let made_at: i64 = text_of(stored, "made-at.txt").parse().unwrap();
    let now = i64::try_from(UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
    let library = stored.path().join(CLOCK_LIBRARY);
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", &format!("-DSECONDS_BACK={}", now - made_at - seconds)]);
    compiler.arg(checkout("cluster-tests/fixtures/earlier-clock.c")).arg("-o").arg(&library);
    assert!(compiler.status().unwrap().success(), "{compiler:?}");
    for &number in hosts {
        cluster.start_with(number, |daemon| {
            daemon.env("LD_PRELOAD", &library);
        });
    }
}

/// Compares the audit and the usage with their stored output, and uses both grants.
fn assert_records_and_grants(cluster: &Cluster, stored: &TempDir) {
    let audit = ["audit", "--limit", "100"];
    for (file, command) in [("audit.json", &audit[..]), ("usage.json", &["usage", "kept"])] {
        let before: Value = serde_json::from_str(&text_of(stored, file)).unwrap();
        let differs = differences(file, &before, &cluster.json(command));
        assert!(differs.is_empty(), "{differs:#?}");
    }
    let bill = cluster.ok(&["usage", "kept", "--since", "2026-01-01", "-o", "csv"]);
    assert!(
        bill.contains(r#""kept","shell","","",1,0,"#) && bill.trim().ends_with(",1,"),
        "{bill}"
    );
    let history = cluster.ok(&["change", "history", "kept"]);
    assert!(history.contains("labels") && history.contains("done"), "{history}");

    let list_as = |file: &str| {
        cluster.cli(&["agent", "list", "--context", stored.path().join(file).to_str().unwrap()])
    };
    let app = list_as("app.json");
    assert!(app.out.contains("kept/shell") && !app.out.contains("demo/"), "{app:?}");
    let gone = list_as("gone.json");
    assert!(gone.code != 0 && gone.err.contains("revoked"), "{gone:?}");
}

/// Reads the finished task, lets the open task finish, and runs a schedule.
fn assert_tasks(cluster: &Cluster, stored: &TempDir) {
    let result = |task: &str| cluster.ok(&["task", "wait", task.trim(), "--timeout", "60"]);
    assert_eq!(result(&text_of(stored, "task-done.txt")).trim(), "result");
    assert_eq!(cluster.agent("kept/stopped")["state"], "STATE_STOPPED");
    cluster.ok(&["agent", "start", "kept/stopped"]);
    // The agent repeats its prompt in capitals, with the result of the finished task below.
    let open = result(&text_of(stored, "task-open.txt"));
    assert!(open.starts_with("STILL TO DO\n") && open.trim().ends_with("\nRESULT"), "{open}");
    assert_eq!(result(&cluster.ok(&["schedule", "run", "kept/yearly"])).trim(), "by schedule");
    // The finished task has appended to `ran`, and the paused schedule would create `fired`.
    let traces = shell(cluster, "kept/shell", "test ! -e fired && cat ran");
    assert_eq!(traces.out, "once\n", "{traces:?}");
}

/// Starts a provider at the address of the stored routes. The provider writes the file `calls`.
fn start_provider(cluster: &Cluster, stored: &TempDir) -> Running {
    let file = stored.path().join("calls");
    let provider = Running(cluster.spawn_provider("by_name", &[file.to_str().unwrap(), "8099"]));
    until(30, "the provider", || {
        let ask = ["curl", "--silent", "--noproxy", "*", "http://10.86.0.254:8099"];
        at_switch(cluster, &ask).contains("data").then_some(())
    });
    provider
}

/// Calls the route and the notifier, whose key and address the cluster stores encrypted.
fn assert_route_and_notifier(cluster: &Cluster, stored: &TempDir) {
    let _provider = start_provider(cluster, stored);
    let answer = call(cluster, "kept/shell", "main/chat/completions", "x", false);
    assert_answer(&answer, 200, "hello from x");
    cluster.ok(&["notify", "test", "pager"]);
    let calls = text_of(stored, "calls");
    assert!(calls.contains("/v1/chat/completions authorization: Bearer model-key"), "{calls}");
    assert!(calls.lines().any(|line| !line.starts_with("/v1/")), "{calls}");
}

/// Reads all HOMEs of `kept`, their files and the secret. Creates the agent `deleted` again.
fn assert_homes_and_secret(cluster: &Cluster) {
    let create = ["agent", "create", "kept/deleted", "--runtime", "exec", "--allow-overcommit"];
    cluster.ok(&[&create[..], &["--secret-env", "KEY=key", "--", "sleep", "infinity"]].concat());
    assert_eq!(key_of(cluster, "kept/deleted"), "second");
    for name in ["follow", "exact", "local", "stopped", "shell", "deleted"] {
        assert_eq!(note(cluster, &format!("kept/{name}")), format!("memory of {name}"));
    }
    let files = shell(cluster, "kept/shell", "bin/hello && cat persona.md");
    assert_eq!(files.out, "hello\nkind and brief", "{files:?}");
    assert_eq!(shell(cluster, "kept/follow", "cat once.md").out.trim(), "own");
}

#[test]
fn data_of_the_third_version_is_opened_whole() {
    let stored = unpacked(THIRD_RELEASE);
    let mut cluster = hosts_with(&stored);
    start_at_stored_time(&mut cluster, &stored, &[1, 2, 3]);
    cluster.wait_active(3);
    cluster.wait_ready_anywhere("kept/shell", 60);
    assert_records_and_grants(&cluster, &stored);
    assert_same_export(&cluster, &stored);
    assert_upgrade_ends(&mut cluster, &stored);
    assert_tasks(&cluster, &stored);
    assert_route_and_notifier(&cluster, &stored);
    assert_homes_and_secret(&cluster);
    let target = cluster.cli(&["backup", "status"]);
    assert!(target.out.contains("/opt/fleet-cluster/backup-a9bab24"), "{target:?}");

    let earlier = format!("n1/{}", text_of(&stored, "earlier-state.txt"));
    cluster.ok(&["agent", "home", "restore", "kept/exact", &earlier]);
    assert_eq!(note(&cluster, "kept/exact"), "earlier");
    let archive = stored.path().join("follow.tar");
    cluster.ok(&["agent", "home", "import", "kept/local", archive.to_str().unwrap()]);
    assert_eq!(note(&cluster, "kept/local"), "memory of follow");
}

#[test]
fn an_agent_continues_from_a_copy_of_the_third_version() {
    let stored = unpacked(THIRD_RELEASE);
    let mut cluster = hosts_with(&stored);
    // The second host has the HOME, and never starts.
    start_at_stored_time(&mut cluster, &stored, &[1, 3]);
    cluster.point_at(&[1, 3]);
    assert_eq!(cluster.wait_ready("kept/follow", 2, 60), 1);
    assert_eq!(note(&cluster, "kept/follow"), "memory of follow");
}

#[test]
fn backups_of_the_third_version_are_opened() {
    let stored = unpacked(THIRD_RELEASE);
    let mut cluster = Cluster::hosts(1);
    let code = text_of(&stored, "recovery-code.txt");
    let file = stored.path().join("cluster.backup");
    let checked = cluster.cli_with(&["backup", "check", file.to_str().unwrap()], &code);
    assert_eq!(checked.code, 0, "{checked:?}");
    assert!((checked.out + &checked.err).contains("7 agents, 2 fleets"));

    let repository = path_of(&stored, "runtimes/backup-a9bab24");
    let source = ["--from", &repository, "--backup", &text_of(&stored, "backup-id.txt")];
    restore_on_first_host(&mut cluster, &source, &code);
    assert_same_export(&cluster, &stored);
    assert_migrated(&cluster, &stored, ALL_SETTINGS);
    cluster.ok(&["agent", "start", "kept/stopped"]);
    assert_homes_and_secret(&cluster);
    assert_eq!(shell(&cluster, "kept/follow", "cat version").out.trim(), "in the backup");
}
