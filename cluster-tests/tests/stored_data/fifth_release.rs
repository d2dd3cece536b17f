//! Data of release 0.5.0, the first release with bots, domains and outboxes.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, checkout, nanobots, until};
use tempfile::TempDir;

use super::{
    assert_same_export, differences,
    fourth_release::{assert_audit_and_events, json_of, restore_from_repository},
    hosts_with,
    migration::{assert_export_keeps_keys, assert_migrated},
    new_voter::assert_new_voter_agrees,
    note, path_of, start_at_stored_time, text_of, unpacked,
};
use crate::{
    models::shell,
    overview::{Running, at_switch},
};

pub const BOT: &str = "kept/host";
const SETTINGS: &[&str] = &["chats-run-once", "results-as-text"];

/// Unpacks the archive of a commit, and puts its loose files where the earlier archives have them.
pub fn stored_by(commit: &str) -> TempDir {
    let stored = unpacked(&format!("data-{commit}.tar.xz"));
    for file in fs::read_dir(stored.path().join(format!("kept-{commit}"))).unwrap().flatten() {
        fs::rename(file.path(), stored.path().join(file.file_name())).unwrap();
    }
    stored
}

fn stored() -> TempDir {
    stored_by("2667f8a")
}

pub fn services(cluster: &Cluster, path: &str) -> String {
    at_switch(cluster, &["curl", "-s", "--noproxy", "*", &format!("10.86.0.254:8098/{path}")])
}

/// Gives all hosts nanobot, and starts the services that the stored agents call.
fn prepare(cluster: &Cluster) -> Running {
    prepare_with(cluster, "")
}

/// As [`prepare`], with further tables in the settings of each host.
pub fn prepare_with(cluster: &Cluster, tables: &str) -> Running {
    let settings = nanobots::install(cluster).unwrap() + tables;
    cluster.hosts.iter().for_each(|host| cluster.configure(host.number, &settings));
    let script = checkout("cluster-tests/agents/kept-services.mjs");
    let running = Running(cluster.spawn_at_switch("node", &[script.to_str().unwrap()]));
    until(30, "the services", || (services(cluster, "texts") == "[]").then_some(()));
    running
}

pub fn await_text(cluster: &Cluster, text: &str) {
    let end = Instant::now() + Duration::from_secs(180);
    while !services(cluster, "texts").contains(text) {
        assert!(
            Instant::now() < end,
            "{text} is not in {}\n{}{}",
            services(cluster, "texts"),
            cluster.cli(&["status"]).out,
            cluster.cli(&["agent", "logs", BOT]).out
        );
        // Each look starts a program, which takes processor time from the bot.
        thread::sleep(Duration::from_millis(300));
    }
}

/// Awaits the two answers that waited for Telegram, and the answer of the open turn.
fn assert_waiting_guests_are_answered(cluster: &Cluster) {
    await_text(cluster, "13: OWNER2");
    await_text(cluster, "14: old persona2 skill1 tea14");
    await_text(cluster, "15: new persona2 skill1 tea15");
}

pub fn assert_same_conversations(cluster: &Cluster, stored: &TempDir) {
    let export = cluster.ok(&["conversation", "export", BOT, "-o", "csv"]);
    for line in text_of(stored, "conversations.csv").lines() {
        assert!(export.contains(line), "{line} is not in {export}");
    }
}

fn assert_guests_keep_their_state(cluster: &Cluster, stored: &TempDir) {
    assert_same_conversations(cluster, stored);
    // The first three guests are blocked, taken over and not admitted.
    for guest in [12, 13, 22, 11, 16, 17, 21] {
        services(cluster, &format!("write?from={guest}&text=TEA9"));
    }
    await_text(cluster, "11: new persona2 skill1 tea11 tea9");
    await_text(cluster, "16: new persona2 skill1 tea9");
    await_text(cluster, "17: new");
    await_text(cluster, "21: new");
    let texts = services(cluster, "texts");
    assert!(["12: ", "13: new", "22: "].iter().all(|it| !texts.contains(it)), "{texts}");
}

fn assert_domain_and_logins(cluster: &Cluster, stored: &TempDir) {
    for (file, command) in [("domain.json", ["domain", "get"]), ("grants.json", ["access", "list"])]
    {
        let differs = differences(file, &json_of(stored, file), &cluster.json(&command));
        assert!(differs.is_empty(), "{differs:#?}");
    }
    let cookies = text_of(stored, "session.cookies");
    let login = cookies.split_whitespace().last().unwrap();
    for token in [login, &text_of(stored, "accepted.token"), &text_of(stored, "plain.token")] {
        let curl = ["curl", "-s", "--noproxy", "*", "--resolve", "bots.test:443:10.86.0.2"];
        let roots = ["--cacert", &path_of(stored, "roots.pem")];
        let cookie = format!("__Host-fleet={token}");
        let page = ["--cookie", &cookie, "https://bots.test/data/fleet/fleets/kept"];
        until(30, "the owner's fleet on the page", || {
            let shown = at_switch(cluster, &[&curl[..], &roots, &page].concat());
            shown.contains("fleets/kept/agents/host").then_some(())
        });
    }
}

#[test]
fn data_is_opened_whole() {
    let stored = stored();
    let mut cluster = hosts_with(&stored);
    let _services = prepare(&cluster);
    start_at_stored_time(&mut cluster, &stored, &[1, 2, 3]);
    cluster.wait_active(3);
    assert_same_export(&cluster, &stored);
    assert_audit_and_events(&cluster, &stored);
    assert_migrated(&cluster, &stored, SETTINGS);
    assert_new_voter_agrees(&mut cluster, &stored);
    assert_domain_and_logins(&cluster, &stored);
    assert_export_keeps_keys(&cluster, &stored, SETTINGS);
    assert_waiting_guests_are_answered(&cluster);
    assert_guests_keep_their_state(&cluster, &stored);

    assert_eq!(note(&cluster, "kept/server"), "imported");
    assert_eq!(
        cluster.ok(&["schedule", "run", "kept/stated", "--wait"]).trim(),
        "old installation"
    );
    let call = "curl -sS --oauth2-bearer $FLEET_KEY $FLEET_URL/routes/orders/open/1";
    let said = shell(&cluster, "kept/tool", call);
    assert!(said.out.starts_with("shop:"), "{said:?}");

    assert!(cluster.cli(&["agent", "start", "unpaid/ran"]).err.contains("suspended"));
    cluster.ok(&["fleet", "resume", "unpaid"]);
    cluster.wait_ready_anywhere("unpaid/ran", 60);
    assert_eq!(cluster.agent("unpaid/rested")["state"], "STATE_STOPPED");
}

#[test]
fn the_bot_answers_from_its_copy() {
    let stored = stored();
    let mut cluster = hosts_with(&stored);
    let _services = prepare(&cluster);
    // The first host has the HOME, and never starts.
    start_at_stored_time(&mut cluster, &stored, &[2, 3]);
    assert_waiting_guests_are_answered(&cluster);
}

#[test]
fn the_backup_is_restored() {
    let stored = stored();
    let mut cluster = Cluster::hosts(1);
    cluster.add_network("10.86.0");
    let _services = prepare(&cluster);
    let check = ["backup", "check", &path_of(&stored, "cluster.backup")];
    let checked = cluster.cli_with(&check, &text_of(&stored, "recovery-code.txt"));
    assert_eq!(checked.code, 0, "{checked:?}");
    restore_from_repository(&mut cluster, &stored, "runtimes/backup-2667f8a", "recovery-code.txt");
    assert_migrated(&cluster, &stored, SETTINGS);
    assert_eq!(note(&cluster, "kept/server"), "imported");
    services(&cluster, "write?from=11&text=TEA9");
    await_text(&cluster, "skill1 tea11 tea9");
}
