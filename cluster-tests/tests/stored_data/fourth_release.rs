//! Data of release 0.4.0, the first release with bounds, bills, stored webhooks and files of tasks.

use std::fs;

use cluster_tests::{Cluster, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    assert_same_export, differences, hosts_with,
    migration::{assert_export_keeps_keys, assert_migrated},
    new_voter::assert_new_voter_agrees,
    note, path_of, restore_on_first_host, start_at_stored_time, start_provider, text_of, unpacked,
};
use crate::{
    models::{assert_answer, call, shell},
    overview::at_switch,
};

const ARCHIVE: &str = "data-fc3ad30.tar.xz";
/// The behaviours that release 0.5.0 reversed.
const SETTINGS: &[&str] = &[
    "webhooks-pass-errors",
    "retries-run-again",
    "refusals-skip-fallbacks",
    "trials-ignore-chats",
];

pub fn json_of(stored: &TempDir, file: &str) -> Value {
    serde_json::from_str(&text_of(stored, file)).unwrap()
}

pub fn assert_audit_and_events(cluster: &Cluster, stored: &TempDir) {
    for (command, list) in [("audit", "entries"), ("events", "events")] {
        let present = cluster.json(&[command, "--limit", "200"]);
        let present = present[list].as_array().unwrap();
        // The messages of events are not stored, and those about drains have other words now.
        let earlier = text_of(stored, &format!("{command}.json"))
            .replace("\"is drained\"", "\"begins a drain\"")
            .replace("its node is drained", "its node is being drained");
        let earlier: Value = serde_json::from_str(&earlier).unwrap();
        for record in earlier[list].as_array().unwrap() {
            assert!(present.iter().any(|it| differences("", record, it).is_empty()), "{record}");
        }
    }
}

/// Compares the audit, the events and the bill with their stored output, and uses both grants.
fn assert_records_and_grants(cluster: &Cluster, stored: &TempDir) {
    assert_audit_and_events(cluster, stored);
    let bill = cluster.ok(&["usage", "--month", "2026-12", "-o", "csv"]);
    // The first two columns have the days of the query.
    let sums = |bill: &str| -> Vec<String> {
        bill.lines().map(|line| line.splitn(3, ',').last().unwrap().to_owned()).collect()
    };
    assert_eq!(sums(&bill), sums(&text_of(stored, "bill.csv")));

    let list_as = |file| cluster.cli(&["agent", "list", "--context", &path_of(stored, file)]);
    let owner = list_as("owner.json");
    assert!(owner.out.contains("kept/shell") && !owner.out.contains("demo/"), "{owner:?}");
    let purged = list_as("purged.json");
    assert!(purged.code != 0 && purged.err.contains("revoked"), "{purged:?}");
}

/// Reads the finished task, lets the open task finish, and runs the schedule.
fn assert_tasks(cluster: &Cluster, stored: &TempDir) {
    let wait = |name: &str| {
        let task = text_of(stored, &format!("task-{name}.txt"));
        cluster.ok(&["task", "wait", &task, "--timeout", "60", "--save", &path_of(stored, name)])
    };
    let bytes_of = |file: &str| fs::read(stored.path().join(file)).unwrap();
    assert_eq!(wait("done").lines().filter(|line| *line == "result").count(), 20_000);
    assert_eq!(bytes_of("done/out.bin"), bytes_of("in.bin"));
    cluster.ok(&["agent", "start", "kept/stopped"]);
    // The open task counts the lines of the first result.
    assert_eq!(wait("open"), "20000\n");
    let task = cluster.ok(&["schedule", "run", "kept/yearly"]);
    assert_eq!(cluster.ok(&["task", "wait", task.trim(), "--timeout", "60"]).trim(), "by schedule");
    assert_eq!(shell(cluster, "kept/shell", "cat ran").out, "once\n", "a task has run again");
}

/// Lets the agent receive its webhooks, which the cluster has stored under two sealing keys.
fn assert_webhooks(cluster: &Cluster) {
    cluster.ok(&["agent", "start", "kept/hooks"]);
    assert_eq!(note(cluster, "kept/hooks"), "memory of hooks");
    let received = until(60, "three webhooks", || {
        let lines = shell(cluster, "kept/hooks", "touch open; cat got").out;
        (lines.lines().count() >= 3).then_some(lines)
    });
    assert_eq!(received, "/in?n=1 s1 order 1\n/in?n=2 s2 order 2\n/in?n=3 s3 order 3\n");
}

/// Calls both routes, whose keys the cluster stores encrypted.
fn assert_routes(cluster: &Cluster, stored: &TempDir) {
    let _provider = start_provider(cluster, stored);
    for path in ["main/chat/completions", "down/chat/completions"] {
        assert_answer(&call(cluster, "kept/shell", path, "x", false), 200, "hello from x");
    }
    let calls = text_of(stored, "calls");
    assert!(calls.contains("/v1/chat/completions?v=1 authorization: Bearer model-key"), "{calls}");
    assert!(calls.contains("/v1/chat/completions authorization: Bearer refused"), "{calls}");
}

/// Makes a certificate for n1, and returns the settings of a public listener with the HTTP API.
pub fn listener_settings(cluster: &Cluster) -> String {
    let made = rcgen::generate_simple_self_signed(["10.86.0.1".into()]).unwrap();
    let certificate = cluster.shared().join("certificate.pem");
    let key = cluster.shared().join("key.pem");
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let files = format!("certificate = {certificate:?}\nkey = {key:?}\n");
    format!("[webhooks]\naddress = \"0.0.0.0:8443\"\napi = true\n{files}")
}

/// Checks that the id of the stored response still leads to the session of that response.
fn assert_conversation_continues(cluster: &Cluster, stored: &TempDir) {
    let previous = json_of(stored, "response.json");
    let request = json!({
        "model": "kept/shell",
        "input": "echo $FLEET_SESSION",
        "previous_response_id": previous["id"],
    });
    let owner = json_of(stored, "owner.json");
    let certificate = cluster.shared().join("certificate.pem");
    let curl = ["curl", "-sS", "--noproxy", "*", "--cacert", certificate.to_str().unwrap()];
    let token = ["--oauth2-bearer", owner["token"].as_str().unwrap()];
    let post = ["--json", &request.to_string(), "https://10.86.0.1:8443/v1/responses"];
    let answer = at_switch(cluster, &[&curl[..], &token, &post].concat());
    let session = previous["output"][0]["content"][0]["text"].as_str().unwrap();
    assert!(answer.contains(session.trim()), "{answer}");
}

/// Checks that an agent has the HOME of `kept/follow`, with this text in the file `version`.
fn assert_home_of_follow(cluster: &Cluster, agent: &str, version: &str) {
    assert_eq!(note(cluster, agent), "memory of follow");
    let script = r#"test note -ef hard && test "$(readlink link)" = "$(printf 'odd\377')" &&
                    cat deep/*/*/*/*/*/*/end version"#;
    let said = shell(cluster, agent, script);
    assert_eq!(said.out, format!("bottom\n{version}\n"), "{said:?}");
}

fn assert_secret(cluster: &Cluster) {
    let said = shell(cluster, "kept/follow", "cat $FLEET_SECRETS");
    assert_eq!(said.out, r#"{"key":"second"}"#, "{said:?}");
}

#[test]
fn data_is_opened_whole() {
    let stored = unpacked(ARCHIVE);
    let mut cluster = hosts_with(&stored);
    cluster.configure(1, &listener_settings(&cluster));
    start_at_stored_time(&mut cluster, &stored, &[1, 2, 3]);
    cluster.wait_active(3);
    assert_migrated(&cluster, &stored, SETTINGS);
    assert_new_voter_agrees(&mut cluster, &stored);
    assert_eq!(note(&cluster, "kept/shell"), "memory of shell");
    assert_same_export(&cluster, &stored);
    assert_export_keeps_keys(&cluster, &stored, SETTINGS);
    assert_home_of_follow(&cluster, "kept/follow", "after the backups");
    assert_secret(&cluster);
    assert_records_and_grants(&cluster, &stored);
    assert_tasks(&cluster, &stored);
    assert_webhooks(&cluster);
    assert_routes(&cluster, &stored);
    assert_conversation_continues(&cluster, &stored);
    let target = cluster.cli(&["backup", "status"]);
    assert!(target.out.contains("/opt/fleet-cluster/backup-fc3ad30"), "{target:?}");

    cluster.ok(&["agent", "home", "import", "demo/a1", &path_of(&stored, "follow.tar")]);
    // An export stores each name of a file as a file of its own.
    cluster.wait_ready_anywhere("demo/a1", 60);
    shell(&cluster, "demo/a1", "cmp note hard && ln -f note hard");
    assert_home_of_follow(&cluster, "demo/a1", "after the backups");
}

#[test]
fn an_agent_continues_from_its_copy() {
    let stored = unpacked(ARCHIVE);
    let mut cluster = hosts_with(&stored);
    // The first host has the HOME, and never starts.
    start_at_stored_time(&mut cluster, &stored, &[2, 3]);
    cluster.point_at(&[2, 3]);
    assert_eq!(cluster.wait_ready("kept/follow", 3, 60), 3);
    assert_home_of_follow(&cluster, "kept/follow", "after the backups");
}

/// Restores the backup `backup-id.txt` of a repository, with the password in a file.
pub fn restore_from_repository(cluster: &mut Cluster, stored: &TempDir, folder: &str, file: &str) {
    let source =
        ["--from", &path_of(stored, folder), "--backup", &text_of(stored, "backup-id.txt")];
    restore_on_first_host(cluster, &source, &text_of(stored, file));
}

#[test]
fn backups_from_before_and_after_a_new_key_are_opened() {
    let stored = unpacked(ARCHIVE);
    let mut cluster = Cluster::hosts(1);
    let check = ["backup", "check", &path_of(&stored, "cluster.backup")];
    let checked = cluster.cli_with(&check, &text_of(&stored, "recovery-code.txt"));
    assert_eq!(checked.code, 0, "{checked:?}");
    assert!((checked.out + &checked.err).contains("6 agents, 2 fleets"));

    restore_from_repository(
        &mut cluster,
        &stored,
        "runtimes/backup-fc3ad30",
        "backup-password.txt",
    );
    // The operator stopped this agent between the backup and the export.
    cluster.ok(&["agent", "stop", "kept/hooks"]);
    assert_same_export(&cluster, &stored);
    assert_migrated(&cluster, &stored, SETTINGS);
    assert_home_of_follow(&cluster, "kept/follow", "in the backup");
    assert_secret(&cluster);
}
