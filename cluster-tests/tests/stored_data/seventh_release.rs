//! Data of release 0.7.0, the first release with TCP routes, approvals and linked guests.

use std::{fs, process::Command};

use cluster_tests::{Cluster, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    assert_same_export, differences,
    fifth_release::{
        BOT, assert_same_conversations, await_text, prepare_with, services, stored_by,
    },
    fourth_release::{assert_audit_and_events, json_of, listener_settings},
    hosts_with,
    migration::{assert_export_keeps_keys, assert_migrated},
    new_voter::assert_new_voter_agrees,
    path_of, restore_on_first_host,
    sixth_release::await_in_chat,
    start_at_stored_time, text_of,
};
use crate::{
    models::{assert_answer, call, shell},
    overview::curl,
};

const COMMIT: &str = "2d8ede4";
const SETTINGS: &[&str] = &["chats-run-once", "refusals-skip-fallbacks"];

/// Gives n3 the HOME of `kept/server` from before its last write, as an old image of a disk would.
fn put_older_disk_in_place(stored: &TempDir) {
    for folder in ["kept/server", ".homes/kept/server"] {
        fs::remove_dir_all(stored.path().join("nodes/3/fleets").join(folder)).unwrap();
    }
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--numeric-owner", "--file", "older-disk.tar"]);
    assert!(tar.current_dir(stored.path()).status().unwrap().success(), "{tar:?}");
}

/// Sends a word through the TCP route, and returns all words that the server has stored.
fn words_of_server(cluster: &Cluster) -> String {
    cluster.wait_ready_anywhere("kept/server", 60);
    cluster.wait_ready_anywhere("kept/tool", 60);
    let client = "python3 -Sc \"import socket; \
                  line = socket.create_connection(('127.0.0.1', 7410)).makefile('rw'); \
                  print('sunday', file=line, flush=True); print(line.readline(), end='')\"";
    let said = shell(cluster, "kept/tool", client);
    said.out + &said.err
}

/// Checks that the stored numbers expose the older disk, so that the server continues with its copy.
fn assert_no_write_is_lost(cluster: &Cluster) {
    assert_eq!(words_of_server(cluster), "monday friday sunday\n");
    let status = cluster.cli(&["status"]).out;
    assert!(!status.contains("may have lost"), "{status}");
}

fn assert_actions(cluster: &Cluster, stored: &TempDir) {
    let actions: Value = cluster.json(&["agent", "actions", BOT]);
    let differs = differences("actions", &json_of(stored, "actions.json"), &actions);
    assert!(differs.is_empty(), "{differs:#?}");
}

/// Reads the file that the cluster stores compressed, and calls the route that has the new key.
fn assert_file_and_route(cluster: &Cluster, stored: &TempDir) {
    let big: String = fs::read_to_string(stored.path().join("big")).unwrap();
    assert!(shell(cluster, "kept/tool", "cat big").out == big, "the file has changed");
    // The fallback of this route would answer.
    let answer = call(cluster, "kept/tool", "picky/chat/completions", "x", false);
    assert_answer(&answer, 400, "PICKY1");
}

fn assert_knowledge(cluster: &Cluster, stored: &TempDir) {
    let files: Value = cluster.json(&["knowledge", "list", BOT]);
    let mut expected: Value = json_of(stored, "knowledge.json");
    // The release may have misread the file, although it gave no warning.
    expected["files"][0]["outdated"] = true.into();
    let differs = differences("knowledge", &expected, &files);
    assert!(differs.is_empty(), "{differs:#?}");
    let path = cluster.shared().join("prices.csv");
    let rows: &str = "Article;Price;Cost\nThé vert, a tea;PRICE350;1\nCoffee;PRICE420;2\n\
                      Umbrella;PRICE900;3\nRoggenbrot;PRICE280;4\n";
    fs::write(&path, rows).unwrap();
    cluster.ok(&["knowledge", "add", BOT, path.to_str().unwrap()]);
    // The file lacks this word, so only the stored vectors can find the umbrella.
    let found: String = cluster.ok(&["knowledge", "search", BOT, "regenschirm"]);
    let first_price: Option<&str> = found.split("PRICE").nth(1);
    assert!(first_price.is_some_and(|it| it.starts_with("900")), "{found}");
    let texts: String = services(cluster, "texts");
    assert!(!texts.contains("PRICE900"), "the file was embedded again: {texts}");
}

/// Returns the path of a context with the token of the owner.
fn context_of_owner(stored: &TempDir) -> String {
    let operator: Value = json_of(stored, "context.json");
    let owner: Value = json!({
        "cluster": operator["cluster"],
        "endpoints": operator["endpoints"],
        "ca_pem": operator["ca_pem"],
        "token": text_of(stored, "owner.token"),
    });
    let path: String = path_of(stored, "owner.json");
    fs::write(&path, owner.to_string()).unwrap();
    fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    path
}

/// Approves the call of a tool and the task that have waited since the release.
fn assert_approvals(cluster: &Cluster, stored: &TempDir) {
    let owner: String = context_of_owner(stored);
    let approve = |file: &str| {
        let task: String = text_of(stored, file);
        cluster.cli(&["task", "approve", &task, "--wait", "--timeout", "60", "--context", &owner])
    };
    let declined = approve("task-declined.txt");
    assert!(declined.err.contains("TASK_NOT_HELD"), "{declined:?}");
    let booked = approve("task-call.txt");
    assert!(booked.code == 0 && booked.out.contains("BOOKED1"), "{booked:?}");
    await_text(cluster, "booked1");
    let texts: String = services(cluster, "texts");
    assert!(texts.matches("shop: ").count() == 1 && texts.contains("seats"), "{texts}");
    let held = approve("task-held.txt");
    assert_eq!(held.code, 0, "{held:?}");
}

fn assert_guests_keep_their_state(cluster: &Cluster, stored: &TempDir) {
    assert_same_conversations(cluster, stored);
    // Only the link brings the word of the other chat into this prompt.
    services(cluster, "write?from=11&text=TEA9");
    await_text(cluster, "11: new persona1 tea21 tea11 tea9");

    await_in_chat(cluster, "kept/night", 51, "old persona2 tea51");
    let certificate: String = cluster.shared().join("certificate.pem").display().to_string();
    let page = curl(cluster, &["--cacert", &certificate, "https://10.86.0.1:8443/chat/kept/night"]);
    assert!(page.contains("TITLE1"), "{page}");
}

/// Imports a HOME that still has the erased guest, whom the cluster must erase again.
fn assert_erasure_lasts(cluster: &Cluster, stored: &TempDir) {
    cluster.ok(&["agent", "home", "import", BOT, &path_of(stored, "before-erasure.tar")]);
    let export: String = until(60, "the conversations of the imported HOME", || {
        let said = cluster.cli(&["conversation", "export", BOT, "-o", "csv"]);
        (said.code == 0).then_some(said.out)
    });
    assert!(export.contains("TEA11") && !export.contains("TEA16"), "{export}");
}

#[test]
fn data_is_opened_whole() {
    let stored = stored_by(COMMIT);
    put_older_disk_in_place(&stored);
    let mut cluster = hosts_with(&stored);
    let _services = prepare_with(&cluster, &listener_settings(&cluster));
    start_at_stored_time(&mut cluster, &stored, &[1, 2, 3]);
    cluster.wait_active(3);
    assert_same_export(&cluster, &stored);
    assert_audit_and_events(&cluster, &stored);
    assert_migrated(&cluster, &stored, SETTINGS);
    assert_new_voter_agrees(&mut cluster, &stored);
    assert_actions(&cluster, &stored);
    assert_no_write_is_lost(&cluster);
    assert_export_keeps_keys(&cluster, &stored, SETTINGS);
    assert_file_and_route(&cluster, &stored);
    cluster.wait_ready_anywhere(BOT, 60);
    assert_knowledge(&cluster, &stored);
    assert_guests_keep_their_state(&cluster, &stored);
    assert_approvals(&cluster, &stored);
    assert_erasure_lasts(&cluster, &stored);
}

/// The host lacks nanobot, because the test above has started both bots.
#[test]
fn the_backup_is_restored() {
    let stored = stored_by(COMMIT);
    let mut cluster = Cluster::hosts(1);
    let code: String = text_of(&stored, "recovery-code.txt");
    let checked =
        cluster.cli_with(&["backup", "check", &path_of(&stored, "cluster.backup")], &code);
    assert_eq!(checked.code, 0, "{checked:?}");
    let repository: String = path_of(&stored, "runtimes/backup-2d8ede4");
    restore_on_first_host(&mut cluster, &["--from", &repository], &code);
    let status = cluster.json(&["backup", "status"]);
    let target = status["status"]["target"]["location"].as_str().unwrap();
    assert_ne!(target, repository, "new backups go to a copy on the node's own disk");
    assert_same_export(&cluster, &stored);
    assert_migrated(&cluster, &stored, SETTINGS);
    assert_eq!(words_of_server(&cluster), "monday friday sunday\n");
    for file in ["task-call.txt", "task-held.txt"] {
        let task = cluster.cli(&["task", "wait", &text_of(&stored, file), "--timeout", "60"]);
        assert!(task.err.contains("RECOVERED"), "{task:?}");
    }
}
