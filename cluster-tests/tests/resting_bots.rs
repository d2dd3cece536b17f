//! A real nanobot with `idle: stop`, whose guests write on Telegram and in the web chat.

use std::{fs, time::Instant};

use cluster_tests::{
    nanobots::{Nanobots, agent},
    until,
};
use serde_json::{Value, json};

use crate::overview::curl;

const IDLE_AFTER_S: u32 = 2;

/// Sends a request of the web chat, as a browser does.
fn chat(bots: &Nanobots, wish: &Value) -> Value {
    let secret: String = format!("authorization: Bearer {}", "a".repeat(32));
    let url: String = format!("https://10.87.0.2:8443/chat/{}", agent(0));
    let request = ["-kw", "", "--header", &secret, "--data", &wish.to_string(), &url];
    let reply: String = curl(&bots.cluster, &request);
    serde_json::from_str(&reply).unwrap_or_else(|_| panic!("{wish}: {reply}"))
}

fn runs(bots: &Nanobots) -> bool {
    (1..=3).any(|node| bots.cluster.populated(node))
}

#[test]
fn a_bot_rests_answers_by_webhook_and_polls_again() {
    let mut bots: Nanobots = Nanobots::with_webhooks(None).unwrap();
    bots.send(0).unwrap();
    bots.apply(1, |_, spec| Nanobots::let_rest(spec, IDLE_AFTER_S)).unwrap();
    bots.await_answers().unwrap();
    bots.await_rest().unwrap();

    let url: String = format!("https://10.87.0.2:8443/a/{}/telegram", agent(0));
    let listed: Value = bots.cluster.json(&["conversation", "list", &agent(0)]);
    let id: &str = listed["conversations"][0]["id"].as_str().unwrap();
    assert!(bots.cluster.ok(&["conversation", "read", &agent(0), id]).contains("A0"));
    assert!(!runs(&bots), "reading has started the bot");

    bots.ask(&[0]).unwrap();
    let forged = ["--insecure", "--json", "{}", &url];
    let said: String = curl(&bots.cluster, &forged);
    assert!(said.ends_with("403") || said.ends_with("404"), "{said}");
    bots.await_rest().unwrap();

    // The cluster stores this update, because the bot takes longer than a second to start.
    bots.send(0).unwrap();
    bots.await_report(|it| it["kind"] == "acknowledged" && it["number"] == 2).unwrap();
    bots.apply(1, |_, spec| spec["idle"] = json!("stop")).unwrap();
    bots.await_answers().unwrap();
    bots.ask(&[0]).unwrap();
    let shown: String = bots.cluster.ok(&["agent", "get", &agent(0)]);
    assert!(shown.contains("telegram polls"), "{shown}");
}

#[test]
fn slow_the_webhook_of_a_resting_bot_leaves_a_lost_voter() {
    let mut bots: Nanobots = Nanobots::with_webhooks(None).unwrap();
    let names: String = (1..=3).map(|node| format!("10.87.0.{node} bots.example.com\n")).collect();
    let roots = bots.cluster.shared().join("entry.pem");
    for node in 1..=3 {
        fs::write(bots.cluster.folder(node, "hosts"), &names).unwrap();
        bots.cluster.end(node, "KILL");
        bots.cluster.start_with(node, |daemon| {
            daemon.env("SSL_CERT_FILE", &roots);
        });
    }
    bots.cluster.wait_active(3);
    bots.order(&json!({"resolved": "10.87.0.3"})).unwrap();
    bots.on_first_node(|it| it.apply(1, |_, spec| Nanobots::let_rest(spec, IDLE_AFTER_S))).unwrap();
    bots.await_rest().unwrap();

    let began: Instant = Instant::now();
    bots.kill(3);
    let (at, moved) = bots.await_report(|it| it["kind"] == "setWebhook").unwrap();
    assert!(moved["address"] == "10.87.0.1" || moved["address"] == "10.87.0.2", "{moved}");
    assert!((at - began).as_secs() < 60 && !bots.cluster.populated(1), "{:?}", at - began);
    // The bot takes an update only at its path, and with its secret.
    bots.ask(&[0]).unwrap();
}

#[test]
fn slow_a_quiet_web_chat_lets_its_bot_rest_and_an_owner_starts_it() {
    let mut bots: Nanobots = Nanobots::with_webhooks(None).unwrap();
    bots.apply(1, |_, spec| {
        Nanobots::let_rest(spec, IDLE_AFTER_S);
        spec["bot"]["channels"] = json!({"web": {}});
    })
    .unwrap();
    bots.await_rest().unwrap();
    assert_eq!(chat(&bots, &json!({"version": "a", "wait_s": 1, "is_empty": true})), json!({}));
    assert!(!runs(&bots), "an empty chat has started the bot");

    chat(&bots, &json!({"id": "b".repeat(32), "text": "Q1 C1"}));
    let mut wish: Value = json!({"version": "", "wait_s": 2});
    let mut read = |bots: &Nanobots| {
        let reply: Value = chat(bots, &wish);
        wish["unchanged_at"] = reply["unchanged_at"].clone();
        if reply["version"].is_string() {
            wish["version"] = reply["version"].clone();
        }
        reply.to_string()
    };
    until(60, "the answer", || read(&bots).contains("A1").then_some(()));
    until(60, "a rest beside the open chat", || {
        read(&bots);
        (!runs(&bots)).then_some(())
    });
    for _ in 0..2 {
        assert!(read(&bots).contains("unchanged_at") && !runs(&bots));
    }

    let listed: Value = bots.cluster.json(&["conversation", "list", &agent(0)]);
    let guest: &str = listed["conversations"][0]["guest"].as_str().unwrap();
    let id: &str = listed["conversations"][0]["id"].as_str().unwrap();
    bots.cluster.ok(&["conversation", "say", &agent(0), id, "Marta here"]);
    until(60, "the owner's words", || read(&bots).contains("Marta here").then_some(()));
    bots.await_rest().unwrap();
    bots.cluster.ok(&["conversation", "erase", &agent(0), guest, "--yes"]);
    assert!(!bots.cluster.ok(&["conversation", "list", &agent(0)]).contains(guest));
}
