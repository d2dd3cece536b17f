//! On the page, an admin takes the first owner on, bills her, maintains a node and follows a loss.

use std::fs;

use cluster_tests::{Cluster, SHORT_TRIAL, until};
use serde_json::{Value, json};

use super::{Story, tell, with_nanobot};
use crate::models;

const PROVIDER: &str = "http://10.87.0.254:8086/v1";
const SLEEPERS: &str = r#"
fleets:
  cedar:
    models: {main: {api: openai, url: "http://10.87.0.254:8086/v1"}}
    prices: {main/*: {call: 0.123456789}}
    currency: EUR
    agents: {a: {runtime: exec, command: [/bin/sleep, infinity], count: 6}}
"#;

/// Waits for a text, and inspects the screen at a desktop's size and at a phone's.
fn see(story: &mut Story, text: &str, picture: &str) {
    story.phone.wait_for(text);
    for (width, height) in [(1_280, 900), (390, 1_500)] {
        story.phone.look(width, height, "light");
        story.phone.inspect(&format!("{picture}-{width}"));
    }
}

fn fill(story: &mut Story, fields: &[(&str, &str)]) {
    fields.iter().for_each(|(label, value)| story.phone.fill(label, value));
}

fn go(story: &mut Story, place: &str) {
    story.phone.value(&format!("location.hash = {place:?}"));
}

fn await_end(story: &mut Story, text: &str) {
    until(60, &format!("the end of {text:?}"), || (!story.phone.shows(text)).then_some(()));
}

fn insist_on_a_refused_key(story: &mut Story) {
    story.phone.fill("provider", "mistyped");
    story.tap(&["Store provider"]);
    story.phone.wait_for("Replace the key");
    story.tap(&["Replace the key"]);
    story.phone.wait_for("Stored.");
}

fn create_the_first_fleet(story: &mut Story) {
    story.tap(&["Fleets"]);
    see(story, "0 fleets", "no-fleets");
    story.tap(&["Create a fleet"]);
    fill(
        story,
        &[
            ("New fleet", "birch"),
            ("Runtime", "nanobot"),
            ("Persona", "The café opens at nine."),
            ("Provider's address", PROVIDER),
            ("Model", "small"),
            ("Price of input", "4"),
            ("Price of output", "20"),
            ("Budget for a month", "50"),
            ("Currency", "EUR"),
        ],
    );
    see(story, "The fleet gets one bot", "first-fleet");
    story.tap(&["Create the fleet"]);
    story.phone.fill("provider", "first-key-of-the-test");
    story.tap(&["Store provider"]);
    story.phone.wait_for("Stored.");
    story.phone.reload();
    story.phone.wait_for("A new value replaces it");
    insist_on_a_refused_key(story);
    story.phone.fill("provider", "second-key-of-the-test");
    story.tap(&["Store provider"]);
    story.phone.wait_for("Stored.");
    let secrets: Value = story.world.cluster.json(&["secret", "list", "birch"]);
    assert_eq!(secrets["secrets"][0]["version"], "3", "{secrets}");
    story.world.cluster.ok(&["agent", "stop", "birch/bot", "--no-wait"]);
}

fn change_the_bounds(story: &mut Story) {
    story.phone.wait_for("2 of 4");
    story.tap(&["Change the bounds"]);
    story.phone.fill("Memory in GiB", "1");
    story.tap(&["Save the bounds"]);
    story.phone.wait_for("its agents could use");
    // The form must keep a bound that somebody else has changed meanwhile.
    story.world.cluster.ok(&["fleet", "update", "birch", "--max-agents=5", "--no-wait"]);
    fill(story, &[("Memory in GiB", "2.5"), ("Budget for a month", "60")]);
    story.tap(&["Save the bounds"]);
    see(story, "60.00 EUR a month", "manage");
    let fleet: Value = story.world.cluster.json(&["fleet", "get", "birch"])["fleet"].take();
    let bounds: &Value = &fleet["bounds"];
    assert_eq!([&bounds["agents"], &bounds["memoryBytes"]], [&json!(5), &json!("2684354560")]);
}

fn invite(story: &mut Story, name: &str, email: &str) {
    story.phone.fill("Owner's name", name);
    story.phone.fill("Logs in with", if email.is_empty() { "link" } else { "email" });
    if !email.is_empty() {
        story.phone.fill("Address or group", email);
    }
    story.tap(&["Invite for a year"]);
}

fn give_one_person_two_fleets(story: &mut Story) {
    invite(story, "ben", "");
    story.phone.wait_for("/#grant/");
    invite(story, "boss", "");
    story.phone.wait_for("choose another name");
    assert!(story.phone.shows("/#grant/") && !story.phone.shows("access revoke"));
    story.tap(&["Revoke", "Revoke now"]);
    await_end(story, "/#grant/");

    invite(story, "maria", "maria@cedar.test");
    story.phone.wait_for("can now log in");
    go(story, "fleets/cedar/manage");
    story.phone.wait_for("Manage cedar");
    story.phone.value(
        "[...document.querySelectorAll('label.check')]\
         .find((it) => it.textContent === 'May edit the bot').querySelector('input').checked = false",
    );
    invite(story, "maria-again", "Maria@cedar.test");
    see(story, "Is this the same person?", "same-person");
    assert!(story.phone.shows(r#"takes the right "May edit the bot" away"#));
    story.tap(&["Yes, invite"]);
    see(story, "owner of birch, cedar", "two-fleets");
    assert_eq!(story.world.log_in("maria", 1, ""), "303");
    story.world.await_text("maria", 1, "/data/visitor/", r#""fleets":["birch","cedar"]"#);
}

/// Returns the lines of the bill in the command line, once the bill has a model.
fn await_bill(cluster: &Cluster, month: &str, model: &str) -> String {
    until(60, "the usage", || {
        Some(cluster.ok(&["usage", "--month", month, "-o", "csv"])).filter(|it| it.contains(model))
    })
}

fn save_the_bill(story: &mut Story) {
    let cluster: &Cluster = &story.world.cluster;
    let month: String = cluster.json(&["usage"])["lastDay"].as_str().unwrap()[..7].to_owned();
    let said = models::call(cluster, "cedar/a-1", "main/chat/completions", "=1+1", false);
    models::assert_answer(&said, 200, "");
    await_bill(cluster, &month, "\"'=1+1\"");
    cluster.ok(&["fleet", "delete", "cedar", "--with-agents=6", "--purge"]);
    let expected: String = await_bill(cluster, &month, "cedar-purged-");
    let folder = cluster.shared();
    story
        .phone
        .call("Browser.setDownloadBehavior", &json!({"behavior": "allow", "downloadPath": folder}));
    story.tap(&["Fleets", "Bill"]);
    story.phone.wait_for("cedar-purged-");
    see(story, "0.123456789", "bill");
    story.tap(&["Save all as CSV"]);
    let file = folder.join(format!("all-fleets-{month}.csv"));
    let saved =
        until(60, "the file", || fs::read_to_string(&file).ok().filter(|it| !it.is_empty()));
    assert_eq!(saved, format!("\u{feff}{expected}"));
}

fn maintain_a_node(story: &mut Story) {
    go(story, "");
    story.tap(&["n3", "Drain", "Drain now"]);
    see(story, "n3 is drained, and its machine may stop", "drained");
    let cluster: &mut Cluster = &mut story.world.cluster;
    cluster.ok(&["node", "may-stop", "n3", "--wait=30s"]);
    cluster.point_at(&[1, 2]);
    cluster.power_off(3);
    see(story, "n3 is down, and still drained", "down");
    let cluster: &mut Cluster = &mut story.world.cluster;
    let boot_id: Vec<u8> = fs::read("/proc/sys/kernel/random/uuid").unwrap();
    fs::write(cluster.folder(3, "boot_id"), boot_id).unwrap();
    cluster.power_on(3);
    go(story, "");
    see(story, "n3 has booted again, and is still drained", "booted");
    assert!(!story.phone.shows("All is well") && story.phone.shows("end the maintenance with"));
    story.tap(&["n3", "Take it back"]);
    await_end(story, "is still drained");
}

fn lose_the_node_of_the_page(story: &mut Story) {
    let cluster: &Cluster = &story.world.cluster;
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    ["cedar/a-1", "cedar/a-2"].into_iter().for_each(|agent| models::bring(cluster, agent, 1));
    cluster.ok(&["agent", "stop", "cedar/a-2"]);
    until(90, "copies", || (cluster.cli(&["node", "may-stop", "n1"]).code == 0).then_some(()));
    go(story, "agents/cedar/a-2");
    story.phone.wait_for("was told to stop");
    go(story, "");
    story.world.cluster.point_at(&[2, 3]);
    story.world.cluster.power_off(1);
    story.phone.wait_for("no news for");
    see(story, "bots.test has not answered since", "page-away");
    assert!(!story.phone.shows("No leader") && !story.phone.shows("fleet-cluster web"));
    tell(&story.world.cluster, "point", "host=2");

    let loss: Value = until(120, "the end of the takeover", || {
        let said = story.world.cluster.cli(&["node", "last-loss", "n1", "-o", "json"]);
        let loss: Value = serde_json::from_str::<Value>(&said.out).ok()?["loss"].take();
        let is_over = |it: &Value| it["serveTime"].is_string() || it["state"] == "STATE_STOPPED";
        loss["agents"].as_array()?.iter().all(is_over).then_some(loss)
    });
    let summary: &str = loss["summary"].as_str().unwrap();
    assert!(summary.contains(" again, ") && summary.ends_with(" stopped."), "{summary}");
    see(story, &format!("n1 is lost. {summary}"), "lost");
    story.tap(&["See what moved"]);
    see(story, "Served again", "moved");
    assert_eq!(
        story.phone.value("document.querySelectorAll('tbody tr').length"),
        loss["agentCount"]
    );
    let first: &Value = &loss["agents"][0];
    assert!(first["serveTime"].as_str() > first["placeTime"].as_str(), "{first}");
    let table: String = story.world.cluster.ok(&["node", "last-loss", "n1"]);
    assert!(table.contains("cedar/a-1") && table.trim_end().ends_with(summary), "{table}");
    story.tap(&["n1"]);
    see(story, "Its last loss", "lost-node");
}

#[test]
fn an_admin_finishes_on_the_page() {
    let timers: String = format!("{SHORT_TRIAL}, usage_pause_ms = 1000");
    let mut story = Story::begin(with_nanobot(Cluster::hosts(3).timers(&timers), 3), "nanobot");
    story.phone.patience = 90;
    story.world.cluster.ok(&["fleet", "delete", "template", "--with-agents=1", "--purge"]);
    story.open_link(&story.operators_link.clone());
    create_the_first_fleet(&mut story);
    change_the_bounds(&mut story);
    let said = story.world.cluster.cli_with(&["apply", "-"], SLEEPERS);
    assert_eq!(said.code, 0, "{said:?}");
    give_one_person_two_fleets(&mut story);
    maintain_a_node(&mut story);
    lose_the_node_of_the_page(&mut story);
    story.world.cluster.power_on(1);
    await_end(&mut story, "It is lost");
    save_the_bill(&mut story);
}
