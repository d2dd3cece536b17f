//! The trial of a change compares the chats before and after it.

use std::time::Duration;

use fleet_proto::{
    error::reason,
    v1::{self, GrantRole, agent_condition::Reason},
};
use fleet_testbed::{Outcome, Testbed, http::Client, run, skip_calendar};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    condition::wait_for,
    http_api::{chat, program},
    pipelines::{apply, file, refusal},
};

/// Creates an agent whose even versions fail every chat.
async fn create(bed: &mut Testbed, version: u32) -> Client {
    bed.join(v1::Role::Worker).await;
    bed.script("f/a", |message| async move {
        match message.environment["V"].parse::<u32>().unwrap() % 2 {
            0 => Outcome::Fail("broken".into()),
            _ => Outcome::Reply("well".into()),
        }
    });
    apply(bed, file("a", version)).await.unwrap();
    program(bed, "app", GrantRole::Caller, "f").await
}

/// Returns the reason why an apply fails while a guest writes every `pause_s` seconds; empty if
/// the apply succeeds.
async fn refusal_under_chats(bed: &Testbed, app: &Client, version: u32, pause_s: u64) -> String {
    let chats = async {
        for number in 0..100 {
            chat(app, "f/a", &format!("{version} {number}"), json!({})).await;
            sleep(Duration::from_secs(pause_s)).await;
        }
    };
    let later = async {
        sleep(Duration::from_secs(1)).await;
        apply(bed, file("a", version)).await.err().as_ref().and_then(reason).unwrap_or_default()
    };
    tokio::select! {
        reason = later => reason,
        () = chats => "no verdict".into(),
    }
}

#[test]
fn new_failures_put_a_change_back_soon() {
    run(async |bed| {
        let app = create(bed, 1).await;
        for (version, pause_s) in [(2, 6), (4, 2)] {
            let began = Instant::now();
            assert_eq!(refusal_under_chats(bed, &app, version, pause_s).await, "CHANGE_FAILED");
            assert!(began.elapsed() < Duration::from_secs(35));
            wait_for(bed, "f/a", Reason::Serving).await;
            chat(&app, "f/a", "again", json!({})).await.json(200);
        }
        // The later applies lack the key, which keeps its value.
        let manifest: String = "fleets: {f: {trials_ignore_chats: true}}".into();
        apply(bed, v1::ApplyManifestRequest { manifest, ..Default::default() }).await.unwrap();
        assert_eq!(refusal_under_chats(bed, &app, 6, 2).await, "");
        // The failed chats fail no later apply either.
        wait_for(bed, "f/a", Reason::MessagesFailing).await;
        apply(bed, file("a", 6)).await.unwrap();
    });
}

#[test]
fn old_failures_stop_no_change_and_end_only_by_a_success() {
    run(async |bed| {
        let app = create(bed, 2).await;
        for text in ["a", "b", "c"] {
            chat(&app, "f/a", text, json!({})).await.json(502);
        }
        assert_eq!(refusal_under_chats(bed, &app, 4, 8).await, "AGENT_FAILED");
        skip_calendar(Duration::from_secs(3_600));
        let mut labelled = file("a", 4);
        labelled.manifest = labelled.manifest.replace("env:", "labels: {a: b}, env:");
        assert_eq!(refusal(bed, labelled).await, "AGENT_FAILED");
        bed.script("f/a", |_| async { Outcome::Reply("mended".into()) });
        chat(&app, "f/a", "again", json!({})).await.json(200);
        apply(bed, file("a", 4)).await.unwrap();
    });
}

#[test]
fn one_bad_chat_stops_no_change_of_an_agent_without_earlier_chats() {
    run(async |bed| {
        let app = create(bed, 1).await;
        let bad_chat = async {
            sleep(Duration::from_secs(5)).await;
            chat(&app, "f/a", "bad", json!({})).await.json(502);
        };
        tokio::join!(apply(bed, file("a", 2)), bad_chat).0.unwrap();
    });
}
