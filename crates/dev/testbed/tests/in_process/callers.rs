//! Callers get their answer as soon as the agent is back, however many wait.

use std::{cell::Cell, net::TcpListener, time::Duration};

use fleet_client::{Relay, Sender, connect_any_member};
use fleet_proto::v1::{
    GetCallerRequest, GrantRole, Member, Role, grant_service_client::GrantServiceClient,
};
use fleet_testbed::{
    Outcome,
    http::{Answer, Client},
    run, task_request,
};
use futures::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status};

use crate::http_api::assert_has;

async fn chat(app: &Client, text: &str, stream: bool) -> Answer {
    let messages = json!([{"role": "user", "content": text}]);
    let body = json!({"model": "f/a", "stream": stream, "messages": messages});
    app.post("/v1/chat/completions", &body).await
}

#[test]
fn all_calls_for_a_silent_node_share_one_attempt_to_connect() {
    run(async |bed| {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        silent.set_nonblocking(true).unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let client =
            GrantServiceClient::new(connect_any_member(&bed.node(1).identity, &address).unwrap());
        for _ in 0..2 {
            let call = async |_| client.clone().get_caller(GetCallerRequest {}).await.unwrap_err();
            for error in join_all((0..100).map(call)).await {
                assert_eq!(error.code(), Code::Unavailable);
                assert_eq!(fleet_client::cause(&error), "no answer");
            }
            assert_eq!(silent.incoming().map_while(Result::ok).count(), 1);
            sleep(Duration::from_secs(1)).await;
        }
    });
}

#[test]
fn a_refused_call_skips_a_silent_voter_until_a_probe_reaches_that_voter() {
    run(async |bed| {
        let api_address = bed.get_node(1).await.api_address;
        let voter = Member { node_id: bed.node(1).id.0, api_address, ..Member::default() };
        let relay = Relay::new(&bed.node(1).identity, &[voter.clone(), voter]).unwrap();
        let attempts = async || {
            let count = Cell::new(0);
            let refuse_then_hang = async |_| {
                if count.replace(count.get() + 1) > 0 {
                    std::future::pending::<()>().await;
                }
                Err::<Response<()>, _>(Status::unavailable("away"))
            };
            let client = relay.client(Sender::Agent(&"f/a".parse().unwrap()), Duration::ZERO);
            assert_eq!(client.call(&refuse_then_hang).await.unwrap_err().message(), "away");
            count.get()
        };
        assert_eq!([attempts().await, attempts().await], [2, 1]);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(attempts().await, 2);
    });
}

#[test]
fn chats_follow_their_agent_from_a_fenced_node() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        assert!(bed.wait_ended(&bed.submit(task_request("f/a", "hi")).await).await.copied);
        let app = bed.node(3).public.with_bearer(&bed.grant("app", GrantRole::Caller, &[]).await);
        let ten = || join_all((0..10).map(|number| chat(&app, "hang", number % 2 == 0)));
        let loss = async {
            bed.wait_received("f/a", 11).await;
            // The streams have got their status by then.
            sleep(Duration::from_secs(11)).await;
            bed.script("f/a", async |_| Outcome::Reply("finished".into()));
            bed.node(2).fall_silent();
            (Instant::now(), ten().await)
        };
        let both = timeout(Duration::from_secs(60), Box::pin(async { tokio::join!(ten(), loss) }));
        let (before, (lost_at, after)) = both.await.unwrap();
        assert!(lost_at.elapsed() < Duration::from_secs(9), "{:?}", lost_at.elapsed());
        for answer in before.iter().chain(&after) {
            assert_eq!(answer.body.matches("finished").count(), 1, "{answer:?}");
        }
    });
}

#[test]
fn a_chat_that_crashes_its_agent_is_repeated_only_once() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let app = bed.node(1).public.with_bearer(&bed.grant("app", GrantRole::Caller, &[]).await);
        let lost = chat(&app, "crash", true).await;
        assert!(lost.status == 502 && lost.headers["x-should-retry"] == "false", "{lost:?}");
        assert_has(&lost.body, "REPLY_LOST");
        assert_eq!(bed.received("f/a").len(), 2);
    });
}
