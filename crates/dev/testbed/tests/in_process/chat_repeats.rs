//! The request and the fleet decide about repeats, in the same way for each client.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use fleet_proto::{
    error::reason,
    v1::{
        ChatRepeats::{self, AfterLoss, Never, Unspecified},
        Fleet, GrantRole, MessageAttempt, Role, SendMessageRequest, SendMessageResponse,
        access_service_client::AccessServiceClient,
    },
};
use fleet_testbed::{Outcome, Testbed, agent_name, http::Client, run, task_request};
use futures::TryStreamExt;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::{
    delegation::tool,
    http_api::{assert_has, chat},
};

/// Creates a fleet that is named like its choice, and returns the name of its agent.
async fn create(bed: &Testbed, choice: ChatRepeats) -> String {
    let fleet = Fleet { chat_repeats: choice.into(), ..Fleet::default() };
    bed.create_fleet_with(choice.word(), fleet).await;
    let agent = format!("{}/a", choice.word());
    bed.create_agent(&agent).await;
    agent
}

async fn app(bed: &Testbed) -> Client {
    bed.node(1).public.with_bearer(&bed.grant("app", GrantRole::Caller, &[]).await)
}

fn message(agent: &str) -> SendMessageRequest {
    SendMessageRequest { name: agent_name(agent), text: "hi".into(), ..Default::default() }
}

async fn send(bed: &Testbed, message: SendMessageRequest) -> Result<SendMessageResponse, Status> {
    let answers = AccessServiceClient::new(bed.admin()).send_message(message).await?;
    Ok(answers.into_inner().try_collect::<Vec<_>>().await?.pop().unwrap())
}

/// Lets the first turn of a call crash. Returns the result and the number of turns.
async fn with_crash<T>(bed: &Testbed, agent: &str, call: impl Future<Output = T>) -> (T, usize) {
    let is_first = AtomicBool::new(true);
    bed.script(agent, move |_| {
        let crashes = is_first.swap(false, Ordering::Relaxed);
        async move { if crashes { Outcome::Crash } else { Outcome::Reply("sent".into()) } }
    });
    let before = bed.received(agent).len();
    let result = Box::pin(call).await;
    sleep(Duration::from_secs(6)).await;
    (result, bed.received(agent).len() - before)
}

#[test]
fn the_request_or_the_fleet_chooses_and_a_second_run_is_marked() {
    run(async |bed| {
        let app = app(bed).await;
        for (choice, turns) in [(Unspecified, 2), (Never, 1), (AfterLoss, 2)] {
            let agent = create(bed, choice).await;
            assert!(chat(&app, &agent, "hi", json!({})).await.json(200)["repeated"].is_null());
            let ask = tool(&app, "ask", json!({"agent": agent, "text": "hi"}));
            let (text, ran) = with_crash(bed, &agent, ask).await;
            assert_eq!((ran, text.contains("Earlier attempts")), (turns, turns == 2), "{text}");
        }
        for (fleet, request, over_http, over_grpc) in [
            (Unspecified, Unspecified, 2, 1),
            (Unspecified, Never, 1, 1),
            (Never, Unspecified, 1, 1),
            (AfterLoss, Never, 1, 1),
            (AfterLoss, Unspecified, 2, 2),
            (Never, AfterLoss, 2, 2),
        ] {
            let row = format!("{fleet:?} {request:?}");
            let agent = format!("{}/a", fleet.word());

            let app = app.with_header("fleet-repeats", request.word());
            let (answer, ran) = with_crash(bed, &agent, chat(&app, &agent, "hi", json!({}))).await;
            assert_eq!(ran, over_http, "{row}");
            match ran {
                1 => assert_eq!(answer.json(502)["error"]["code"], "REPLY_LOST"),
                _ => assert_eq!(answer.json(200)["repeated"], true),
            }

            let message = SendMessageRequest { repeats: request.into(), ..message(&agent) };
            let (answer, ran) = with_crash(bed, &agent, send(bed, message)).await;
            assert_eq!(ran, over_grpc, "{row}");
            match ran {
                1 => assert_eq!(reason(&answer.unwrap_err()).unwrap(), "REPLY_LOST"),
                _ => assert!(answer.unwrap().is_repeated),
            }
        }
    });
}

#[test]
fn forbidden_repeats_and_unknown_choices_reach_no_agent() {
    run(async |bed| {
        let agent = create(bed, Never).await;
        let attempt = Some(MessageAttempt { is_repeat: true, is_http: true });
        for (wrong, expected) in [
            (SendMessageRequest { attempt, ..message(&agent) }, "REPLY_LOST"),
            (SendMessageRequest { repeats: 9, ..message(&agent) }, "INVALID_ARGUMENTS"),
        ] {
            assert_eq!(reason(&send(bed, wrong).await.unwrap_err()).unwrap(), expected);
        }
        let app = app(bed).await;
        for header in ["fleet-repeats", "fleet-failure-status"] {
            let answer = chat(&app.with_header(header, "often"), &agent, "hi", json!({})).await;
            assert_has(&answer.json(400).to_string(), "often");
        }
        assert!(bed.received(&agent).is_empty());
    });
}

#[test]
fn without_repeats_only_an_undelivered_message_follows_its_agent_from_a_dead_node() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.join(Role::Worker).await;
        let agent = create(bed, Never).await;
        bed.bring(&agent, 2).await;
        assert!(bed.wait_ended(&bed.submit(task_request(&agent, "hi")).await).await.copied);
        let app = app(bed).await;
        let later = async {
            bed.wait_received(&agent, 2).await;
            sleep(Duration::from_secs(1)).await;
            bed.node(2).fall_silent();
            chat(&app, &agent, "hi", json!({})).await
        };
        let (before, after) =
            tokio::join!(Box::pin(chat(&app, &agent, "hang", json!({}))), Box::pin(later));
        assert_eq!(before.json(502)["error"]["code"], "REPLY_LOST");
        assert!(after.json(200)["repeated"].is_null());
        assert_eq!(bed.received(&agent).len(), 3);
    });
}

#[test]
fn the_repeat_of_an_unknown_client_runs_no_turn() {
    run(async |bed| {
        let agent = create(bed, Unspecified).await;
        let plain = app(bed).await;
        let counting = plain.with_header("x-stainless-retry-count", "0");
        let choosing = plain.with_header("fleet-failure-status", "400");
        for (app, pause_s, status, turns) in [
            (&plain, 0, 502, 1),
            (&plain, 0, 502, 2),
            (&plain, 2, 400, 2),
            (&plain, 1, 502, 3),
            (&counting, 1, 502, 4),
            (&plain, 5, 502, 5),
            (&choosing, 6, 400, 6),
            (&choosing, 1, 400, 7),
        ] {
            sleep(Duration::from_secs(pause_s)).await;
            let answer = chat(app, &agent, "fail", json!({})).await;
            assert_eq!(answer.json(status)["error"]["code"], "AGENT_REFUSED");
            assert_eq!(bed.received(&agent).len(), turns);
        }
        for _ in 0..3 {
            let hanging = chat(&plain, &agent, "hang", json!({}));
            timeout(Duration::from_secs(1), hanging).await.unwrap_err();
            sleep(Duration::from_secs(2)).await;
        }
        assert_eq!(bed.received(&agent).len(), 8);
    });
}
