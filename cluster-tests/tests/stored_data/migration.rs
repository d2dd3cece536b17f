//! The settings of compatibility that a release has stored become keys of fleets and routes.

use cluster_tests::{Cluster, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{path_of, text_of, yaml};
use crate::models::shell;

/// All names that the event can have. A cluster from 0.3.0 or earlier has all of them.
pub const ALL_SETTINGS: &[&str] = &[
    "chats-run-once",
    "results-as-text",
    "swap-beside-limit",
    "cautious-updates",
    "webhooks-pass-errors",
    "retries-run-again",
    "refusals-skip-fallbacks",
    "trials-ignore-chats",
    "separate-fleets",
];

/// Returns the messages of the events that tell of a migration.
pub fn migrations(cluster: &Cluster) -> Vec<String> {
    let listed: Value = cluster.json(&["events", "--limit", "1000"]);
    let events = listed["events"].as_array().unwrap().iter();
    let events = events.filter(|event| event["reason"] == "SETTINGS_MIGRATED");
    events.map(|event| event["message"].as_str().unwrap().to_owned()).collect()
}

/// Waits for the migration, and checks that its only event names exactly `settings`.
pub fn await_migration(cluster: &Cluster, settings: &[&str]) {
    let messages: Vec<String> =
        until(60, "the migration", || Some(migrations(cluster)).filter(|it| !it.is_empty()));
    let [message] = &messages[..] else { panic!("several migrations: {messages:?}") };
    for name in ALL_SETTINGS {
        assert_eq!(message.contains(name), settings.contains(name), "{name} in: {message}");
    }
}

/// Checks that the fleets of the manifest `before` now have the keys of `settings`, and no others.
pub fn assert_keys(cluster: &Cluster, before: &Value, settings: &[&str]) {
    let if_on = |setting: &str, value: Value| match settings.contains(&setting) {
        true => value,
        false => Value::Null,
    };
    let present: Value = cluster.json(&["export"]);
    for (name, fleet_before) in before["fleets"].as_object().unwrap() {
        let fleet: &Value = &present["fleets"][name];
        let repeats: Value = match &fleet_before["chat_repeats"] {
            Value::Null => if_on("chats-run-once", json!("never")),
            stated => stated.clone(),
        };
        assert_eq!(fleet["chat_repeats"], repeats, "chat_repeats of {name}");
        let ignores: Value = if_on("trials-ignore-chats", json!(true));
        assert_eq!(fleet["trials_ignore_chats"], ignores, "trials_ignore_chats of {name}");
        for (route, stated) in fleet_before["models"].as_object().into_iter().flatten() {
            // Only a route to a model has fallbacks.
            let skips: Value = match stated["api"].as_str().unwrap() {
                "http" | "tcp" => Value::Null,
                _ => if_on("refusals-skip-fallbacks", json!(true)),
            };
            let key: &Value = &fleet["models"][route]["refusals_skip_fallbacks"];
            assert_eq!(*key, skips, "refusals_skip_fallbacks of {name}/{route}");
        }
    }
}

/// Checks the event and the keys of a cluster that had `settings` on.
pub fn assert_migrated(cluster: &Cluster, stored: &TempDir, settings: &[&str]) {
    await_migration(cluster, settings);
    assert_keys(cluster, &yaml(&text_of(stored, "export.yaml")), settings);
}

/// Applies the release's own export, which knows none of the keys, as a pipeline would.
pub fn assert_export_keeps_keys(cluster: &Cluster, stored: &TempDir, settings: &[&str]) {
    cluster.ok(&["apply", &path_of(stored, "export.yaml"), "--no-wait"]);
    assert_migrated(cluster, stored, settings);
}

/// Waits until an agent may no longer bind a port that is not its own.
pub fn assert_separated(cluster: &Cluster, agent: &str) {
    let bind = "/usr/bin/python3 -Sc \"from socket import *; \
                socket(type=SOCK_DGRAM).bind(('', 7400))\"";
    until(30, "the separation of fleets", || {
        shell(cluster, agent, bind).err.contains("[Errno").then_some(())
    });
}
