//! Data of release 0.6.0, the first release with saved plans, digests of HOMEs and knowledge.

use std::{fs, os::unix::fs::FileExt};

use cluster_tests::{Cluster, SHORT_TRIAL, until};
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
    note, path_of, restore_on_first_host, start_later_by, text_of,
};
use crate::{models::shell, overview::curl};

/// The nodes ran for eight minutes after `made-at.txt`, and their calendar must not go back.
const LATER_BY_S: i64 = 600;
/// The earlier state that n3 has of both agents of `kept-homes`.
const STATE: &str = "hourly-1798936903";
const SETTINGS: &[&str] = &["webhooks-pass-errors", "refusals-skip-fallbacks"];

fn assert_settings_and_problems(cluster: &Cluster) {
    assert_eq!(cluster.json(&["failover"])["retryParked"], true);
    let domain = json!({"domain": {"host": "bots.test:8443", "withoutManagement": true}});
    let differs = differences("", &domain, &cluster.json(&["domain", "get"]));
    assert!(differs.is_empty(), "{differs:#?}");

    let status = cluster.cli(&["status"]).out;
    for problem in ["demo/risky may have lost messages", "(n1), and then served on another node"] {
        assert!(status.contains(problem), "{problem} is not in {status}");
    }
}

/// Applies both plans, which the release has saved for the same manifest.
fn assert_plans(cluster: &Cluster, stored: &TempDir) {
    let manifest = path_of(stored, "next.yaml");
    let apply = |plan| cluster.cli(&["apply", &manifest, "--plan", &path_of(stored, plan)]);
    let outdated = apply("outdated.plan");
    assert!(outdated.err.contains("PLAN_OUTDATED"), "{outdated:?}");
    // Another cause would mean that the digest of the manifest has changed.
    assert!(outdated.err.contains("has got another manifest since"), "{outdated:?}");
    let applied = apply("next.plan");
    assert_eq!(applied.code, 0, "{applied:?}");
    assert_eq!(note(cluster, "kept-homes/added"), "earlier");
}

/// Changes a byte of a stored state as a bad disk would, which leaves the size and the time alone.
fn damage_state(cluster: &Cluster) {
    let state = cluster.folder(3, "fleets").join(".homes/kept-homes/rotten/points").join(STATE);
    let file = fs::File::options().write(true).open(state.join("long")).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"n", 200_000).unwrap();
    file.set_modified(modified).unwrap();
}

/// Checks that the stored digests accept sound states, and expose a changed byte.
fn assert_digests(cluster: &Cluster) {
    let restore =
        |agent: &str, state: &str| cluster.cli(&["agent", "home", "restore", agent, state]);
    let earlier = format!("n3/{STATE}");
    damage_state(cluster);
    let refused = restore("kept-homes/rotten", &earlier);
    assert!(refused.code != 0 && refused.err.contains("is damaged"), "{refused:?}");
    cluster.ok(&["agent", "start", "kept-homes/rotten"]);
    assert_eq!(note(cluster, "kept-homes/rotten"), "later");

    for (agent, state) in [
        ("kept-homes/sound", "n1/copy"),
        ("kept-homes/sound", earlier.as_str()),
        ("demo/risky", "n3/left-1798936952"),
    ] {
        let restored = restore(agent, state);
        assert_eq!(restored.code, 0, "{state}: {restored:?}");
    }
    cluster.ok(&["agent", "start", "kept-homes/sound"]);
    assert_eq!(note(cluster, "kept-homes/sound"), "earlier");
    assert_eq!(note(cluster, "demo/risky"), "only here");
}

/// Waits until a visitor's web chat has a text, and returns the chat.
pub fn await_in_chat(cluster: &Cluster, bot: &str, visitor: u32, text: &str) -> String {
    let certificate = cluster.shared().join("certificate.pem");
    let secret = format!("{visitor:032}");
    let access = ["--cacert", certificate.to_str().unwrap(), "--oauth2-bearer", &secret];
    let url = format!("https://10.86.0.1:8443/chat/{bot}");
    let read = ["--json", r#"{"version":"","wait_s":0}"#, &url];
    until(120, &format!("{text} in the chat of visitor {visitor}"), || {
        Some(curl(cluster, &[&access[..], &read].concat())).filter(|it| it.contains(text))
    })
}

/// Awaits the answers that waited for Meta, and the answer of the open turn.
fn assert_waiting_guests_are_answered(cluster: &Cluster) {
    await_text(cluster, "21: table_free");
    await_text(cluster, "22: Grüß Gott, NOTICE1.");
    await_text(cluster, "22: old persona1 tea22");
    await_in_chat(cluster, BOT, 51, "old persona1 tea51");
    let chat = await_in_chat(cluster, BOT, 52, "new persona1 tea52");
    assert_eq!(chat.matches("NOTICE1").count(), 1, "{chat}");
}

/// Checks that the bot still knows that its signing secret has matched a signature. Without that
/// mark, the first wrong signature would make the channel fail.
fn assert_mark_of_slack(cluster: &Cluster) {
    // The request skips the node, whose 404 would not show that the bot has seen the signature.
    let post = "curl -sS --noproxy '*' -w '%{http_code}' -H 'x-slack-signature: v0=0' -d {} \
                127.0.0.1:$((PORT_BASE + 3))/slack";
    assert_eq!(shell(cluster, BOT, post).out, "401");
    // The bot itself knows at once, and the cluster only after its next look.
    let said = shell(cluster, BOT, "curl -sS --noproxy '*' 127.0.0.1:$((PORT_BASE + 1))/health");
    let health: Value = serde_json::from_str(&said.out).unwrap_or_else(|_| panic!("{said:?}"));
    assert_eq!(health["channels"]["slack"]["connected"], true, "{health}");
}

fn assert_guests_keep_their_state(cluster: &Cluster, stored: &TempDir) {
    assert_same_conversations(cluster, stored);
    // The list begins with the guest who waits for a person.
    let waiting = &json_of(stored, "conversations.json")["conversations"][0];
    let present = &cluster.json(&["conversation", "list", BOT])["conversations"][0];
    let differs = differences("conversation", waiting, present);
    assert!(differs.is_empty(), "{differs:#?}");

    assert!(services(cluster, "slack?from=41&text=TEA9").starts_with("20"));
    await_text(cluster, "D41: new persona1 tea41 tea9");
    services(cluster, "write?from=11&text=BOOK1");
    await_text(cluster, "11: new persona1 tea11 booked1");
}

fn assert_knowledge(cluster: &Cluster, stored: &TempDir) {
    let files = cluster.json(&["knowledge", "list", BOT]);
    let differs = differences("knowledge", &json_of(stored, "knowledge.json"), &files);
    assert!(differs.is_empty(), "{differs:#?}");
    // That release may have misread its files.
    let found: String = cluster.ok(&["knowledge", "search", BOT, "vert"]);
    assert!(!found.contains("PRICE350"), "{found}");
    let has_problem = || cluster.cli(&["status", "-o", "json"]).out.contains("KNOWLEDGE_OUTDATED");
    until(30, "the problem", || has_problem().then_some(()));
    let path = cluster.shared().join("prices.csv");
    fs::write(&path, "Product;Price\nThé vert;PRICE350\n").unwrap();
    cluster.ok(&["knowledge", "add", BOT, path.to_str().unwrap()]);
    cluster.ok(&["knowledge", "remove", BOT, "hours.md"]);
    assert!(cluster.ok(&["knowledge", "search", BOT, "vert"]).contains("PRICE350"));
    until(30, "the end of the problem", || (!has_problem()).then_some(()));
    // The stored test demands a search.
    cluster.ok(&["agent", "test", BOT]);
}

/// Reads the finished task, lets the open task finish, and runs both schedules.
fn assert_tasks(cluster: &Cluster, stored: &TempDir) {
    let result = |file| cluster.ok(&["task", "wait", &text_of(stored, file), "--timeout", "60"]);
    assert_eq!(result("task-told.txt").trim(), "TOLD1");
    cluster.ok(&["agent", "start", "kept/tool"]);
    assert_eq!(result("task-open.txt").trim(), "TOLD2");
    cluster.ok(&["schedule", "run", "kept/lunch"]);
    cluster.ok(&["schedule", "run", "kept/report"]);
    await_text(cluster, "11: LUNCH1");
    // The open task and the second schedule tell the notifier.
    await_text(cluster, "kept/tool: TOLD2");
    await_text(cluster, "kept/tool: REPORT1");
}

/// Checks that no guest has got the notice, an answer or a result again.
fn assert_nothing_is_repeated(cluster: &Cluster) {
    let texts = services(cluster, "texts");
    for (text, count) in [("NOTICE1", 1), ("old persona1", 1), ("table_free", 1), ("TOLD1", 0)] {
        assert_eq!(texts.matches(text).count(), count, "{text} in {texts}");
    }
}

/// Rehearses a restore from the file and from the repository, which needs no second cluster.
fn assert_backups(cluster: &Cluster, stored: &TempDir) {
    let check = |source: &[&str]| {
        let code = text_of(stored, "recovery-code.txt");
        let checked = cluster.cli_with(&[&["backup", "check"][..], source].concat(), &code);
        assert_eq!(checked.code, 0, "{checked:?}");
        let said = checked.out + &checked.err;
        assert!(said.contains("6 agents, 3 fleets, 8 secrets"), "{said}");
        said
    };
    check(&[&path_of(stored, "cluster.backup")]);
    let said = check(&["--from", &path_of(stored, "runtimes/backup-ee016ab")]);
    assert!(said.contains("restores the state and 6 HOMEs"), "{said}");
    let target = cluster.cli(&["backup", "status"]);
    assert!(target.out.contains("/opt/fleet-cluster/backup-ee016ab"), "{target:?}");
}

#[test]
fn data_is_opened_whole() {
    let stored = stored_by("ee016ab");
    let mut cluster = hosts_with(&stored).timers(SHORT_TRIAL);
    let _services = prepare_with(&cluster, &listener_settings(&cluster));
    start_later_by(LATER_BY_S, &mut cluster, &stored, &[1, 2, 3]);
    cluster.wait_active(3);
    assert_same_export(&cluster, &stored);
    assert_audit_and_events(&cluster, &stored);
    assert_settings_and_problems(&cluster);
    assert_migrated(&cluster, &stored, SETTINGS);
    assert_new_voter_agrees(&mut cluster, &stored);
    assert_backups(&cluster, &stored);
    assert_waiting_guests_are_answered(&cluster);
    cluster.wait_ready_anywhere(BOT, 60);
    // The plan needs unchanged agents, and the mark must be tried before a sound webhook renews it.
    assert_plans(&cluster, &stored);
    assert_mark_of_slack(&cluster);
    assert_guests_keep_their_state(&cluster, &stored);
    assert_knowledge(&cluster, &stored);
    assert_tasks(&cluster, &stored);
    assert_digests(&cluster);
    assert_nothing_is_repeated(&cluster);
    // This comes last, because another manifest would outdate the saved plan.
    assert_export_keeps_keys(&cluster, &stored, SETTINGS);
}

/// The file has no HOMEs, so that no agent starts.
#[test]
fn a_restore_migrates_the_settings() {
    let stored = stored_by("ee016ab");
    let mut cluster = Cluster::hosts(1);
    let code = text_of(&stored, "recovery-code.txt");
    restore_on_first_host(&mut cluster, &[&path_of(&stored, "cluster.backup")], &code);
    assert_migrated(&cluster, &stored, SETTINGS);
}
