//! One condition says whether an agent serves, and the API, the status and groups agree on it.

use fleet_proto::{
    host::Observation,
    v1::{
        AgentCondition, ChannelDelivery, ChannelStatus, Fleet, ModelRoute, agent_condition::Reason,
        channel_delivery::Cause, channel_status::State, model_route::Api,
    },
};
use fleet_testbed::{Outcome, Testbed, http::Server, run, within};
use hyper::Response;
use serde_json::json;

use crate::{
    health::pass,
    http_api::{assert_has, chat, open_shop},
};

pub async fn wait_for(bed: &Testbed, agent: &str, reason: Reason) -> AgentCondition {
    within(5, reason.as_str_name(), async || {
        bed.get_agent(agent).await.condition.filter(|it| it.reason() == reason)
    })
    .await
}

#[test]
fn a_group_avoids_a_failing_member_until_it_has_recovered() {
    run(async |bed| {
        let app = open_shop(bed).await;
        bed.script("shop/web-2", |_| async { Outcome::Fail("a customer's secret".into()) });
        let ask_group = async |round: u32| {
            let mut failures = 0;
            for number in 0..40 {
                let answer =
                    chat(&app, "shop/web-*", &format!("{round} {number}"), json!({})).await;
                failures += u32::from(answer.status != 200);
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
            failures
        };
        assert_eq!(ask_group(1).await, 3);
        let failing = wait_for(bed, "shop/web-2", Reason::MessagesFailing).await;
        let problem = bed.problem("AGENT_MESSAGES_FAILING").await.unwrap();
        assert_eq!(problem.message, "agent shop/web-2: its last 3 messages have failed");
        assert!(!failing.serving);

        chat(&app, "shop/web-2", "by its name", json!({})).await.json(502);
        pass(1).await;
        assert_eq!(wait_for(bed, "shop/web-2", Reason::MessagesFailing).await.since, failing.since);

        bed.script("shop/web-2", |_| async { Outcome::Reply("mended".into()) });
        pass(60).await;
        assert_eq!(ask_group(2).await, 0);
        let mended = wait_for(bed, "shop/web-2", Reason::Serving).await;
        assert!(mended.since.unwrap().seconds >= failing.since.unwrap().seconds + 60);
        assert_eq!(bed.problem("AGENT_MESSAGES_FAILING").await, None);

        for number in 0..10 {
            chat(&app, "shop/web-1", &format!("{number} fail"), json!({})).await;
        }
        pass(1).await;
        assert!(wait_for(bed, "shop/web-1", Reason::Serving).await.serving, "only bad requests");
    });
}

fn service_is_away(report: &mut Observation) {
    let delivery = ChannelDelivery {
        unanswered: 2,
        overdue: true,
        cause: Cause::Send.into(),
        detail: "502".into(),
        ..Default::default()
    };
    report.channels = vec![ChannelStatus {
        name: "telegram".into(),
        state: State::Failing.into(),
        delivery: Some(delivery),
        ..Default::default()
    }];
}

#[test]
fn waiting_customers_are_named_and_an_outage_costs_no_chats() {
    run(async |bed| {
        bed.amend_reports("shop/web-1", service_is_away);
        bed.amend_reports("shop/web-2", |report| report.is_unresponsive = true);
        let app = open_shop(bed).await;
        wait_for(bed, "shop/web-1", Reason::ChannelFailing).await;
        wait_for(bed, "shop/web-2", Reason::Unresponsive).await;
        bed.problem("AGENT_CHANNEL_DOWN").await.unwrap();
        let problem = bed.problem("AGENT_MESSAGE_UNANSWERED").await.unwrap();
        assert_has(&problem.message, "has not accepted the answer (502); 2 unanswered");
        for number in 0..30 {
            chat(&app, "shop/web-*", &number.to_string(), json!({})).await.json(200);
        }
        assert!(!bed.received("shop/web-1").is_empty() && bed.received("shop/web-2").is_empty());

        bed.stop_agent("shop/web-1").await;
        wait_for(bed, "shop/web-1", Reason::Stopped).await;
        let problem = bed.problem("AGENT_MESSAGE_UNANSWERED").await.unwrap();
        assert_has(&problem.message, "shop/web-2: it no longer answers its node");
    });
}

#[test]
fn an_agent_does_not_serve_while_its_own_calls_to_a_model_fail() {
    run(async |bed| {
        let provider = Server::start(|request| {
            let status: u16 = if request.body().contains("bad") { 400 } else { 200 };
            let body = json!({"usage": {"prompt_tokens": 1, "completion_tokens": 1}}).to_string();
            Response::builder()
                .status(status)
                .header("content-type", "application/json")
                .body(body)
                .unwrap()
        })
        .await;
        let url = format!("http://{}/v1", provider.address);
        let route = ModelRoute { api: Api::Openai.into(), url, ..Default::default() };
        let models = [("main".into(), route)].into();
        bed.create_fleet_with("f", Fleet { models, ..Fleet::default() }).await;
        let node = bed.node(bed.create_agent("f/a").await);
        let agent = node.for_agents().with_bearer(&node.key_of("f/a"));
        for (text, reason) in [("bad", Reason::ModelFailing), ("good", Reason::Serving)] {
            let question = json!({"model": "m", "messages": [{"role": "user", "content": text}]});
            for _ in 0..5 {
                agent.post("/models/main/chat/completions", &question).await;
            }
            wait_for(bed, "f/a", reason).await;
        }
    });
}
