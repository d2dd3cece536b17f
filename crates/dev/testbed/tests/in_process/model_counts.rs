//! Calls count with the provider's figures or a marked estimate, and open calls keep budgets.

use std::time::Duration;

use fleet_proto::v1::{
    Fleet, ListUsageRequest, ModelPrice, ModelRoute, Role, TokenCounts, model_route::Api,
    usage_service_client::UsageServiceClient,
};
use fleet_testbed::{
    Testbed,
    http::{Answer, Client, Server},
    run, within,
};
use futures::future::join_all;
use hyper::Response;
use serde_json::{Value, json};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Instant, sleep},
};

const PATH: &str = "/models/main/chat/completions";
/// An answer of 1,200 tokens.
const ANSWER: &str = r#"{"usage":{"prompt_tokens":200,"completion_tokens":1000}}"#;

/// Creates a fleet whose provider sends `answer` after `delay_ms`.
async fn create_fleet(bed: &Testbed, name: &str, fleet: Fleet, answer: &str, delay_ms: u64) {
    let answer = answer.to_owned();
    let format = if answer.starts_with("data:") { "text/event-stream" } else { "application/json" };
    let provider = Server::start(move |_| {
        let head = Response::builder().header("content-type", format).header("connection", "close");
        head.body(answer.clone()).unwrap()
    })
    .await;
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/v1", relay.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut caller, _)) = relay.accept().await {
            tokio::spawn(async move {
                sleep(Duration::from_millis(delay_ms)).await;
                let mut server = TcpStream::connect(provider.address).await.unwrap();
                let _ = copy_bidirectional(&mut caller, &mut server).await;
            });
        }
    });
    let route = ModelRoute { api: Api::Openai.into(), url, ..Default::default() };
    bed.create_fleet_with(name, Fleet { models: [("main".into(), route)].into(), ..fleet }).await;
}

async fn create_caller(bed: &Testbed, agent: &str, node: usize) -> Client {
    if bed.create_agent(agent).await != node {
        bed.bring(agent, node).await;
    }
    bed.node(node).for_agents().with_bearer(&bed.node(node).key_of(agent))
}

async fn first_usage(bed: &Testbed, fleet: &str) -> TokenCounts {
    within(10, "the usage at the leader", async || {
        let request = ListUsageRequest { parent: format!("fleets/{fleet}"), ..Default::default() };
        let usage = UsageServiceClient::new(bed.admin()).list_usage(request).await.unwrap();
        usage.get_ref().agents.first()?.total.filter(|it| it.calls > 0)
    })
    .await
}

/// Makes 100 calls at once, and returns the number of answered calls and the refusals.
async fn burst(callers: &[Client], question: &Value) -> (usize, Vec<Answer>) {
    let mut calls = JoinSet::new();
    for caller in callers.iter().cycle().take(100) {
        let (caller, question) = (caller.clone(), question.clone());
        calls.spawn(async move { caller.post(PATH, &question).await });
    }
    let mut answers = calls.join_all().await;
    answers.retain(|it| it.status != 200);
    (100 - answers.len(), answers)
}

fn stream(events: &[&Value]) -> String {
    events.iter().map(|it| format!("data: {it}\n\n")).collect()
}

#[test]
fn odd_answers_count_right() {
    run(async |bed| {
        let text = "word".repeat(50);
        let chunk = json!({"choices": [{"delta": {"content": text}}]});
        let error = json!({"error": {"message": "overloaded"}});
        let gemini = |usage| json!({"candidates": [{"text": text}], "usageMetadata": usage});
        let echo = json!({"type": "response.created", "response": {"instructions": text}});
        let delta = json!({"type": "response.output_text.delta", "delta": text});
        let done = json!({"type": "response.output_text.done", "text": text});
        let step = json!({"type": "compaction", "input_tokens": 900, "output_tokens": 90});
        let compacted = json!({"input_tokens": 9, "output_tokens": 9, "iterations": [step]});
        let timings = json!({"timings": {"prompt_n": 7, "predicted_n": 44}});
        let running = gemini(json!({"promptTokenCount": 7, "candidatesTokenCount": 44}));
        // Input, output, estimated tokens and failed calls. The prompt is estimated at 10 tokens.
        let rows = [
            (stream(&[&error]), [0, 0, 0, 1]),
            (error.to_string(), [0, 0, 0, 1]),
            (stream(&[&echo, &json!({"type": "error", "code": "server_error"})]), [0, 0, 0, 1]),
            (stream(&[&echo, &delta, &done]), [0, 0, 60, 0]),
            (stream(&[&gemini(json!({"promptTokenCount": 7}))]), [7, 0, 50, 0]),
            (stream(&[&running, &gemini(json!(null))]), [7, 44, 50, 0]),
            (stream(&[&chunk, &timings]), [7, 44, 0, 0]),
            (json!({"usage": compacted}).to_string(), [909, 99, 0, 0]),
            (json!({"error": null, "usage": {"total_tokens": 7}}).to_string(), [7, 0, 0, 0]),
        ];
        for (number, (answer, expected)) in rows.into_iter().enumerate() {
            let fleet = format!("f{number}");
            create_fleet(bed, &fleet, Fleet::default(), &answer, 0).await;
            let caller = create_caller(bed, &format!("{fleet}/a"), 1).await;
            caller.post(PATH, &json!({"model": "m", "prompt": "word".repeat(10)})).await;
            let it = first_usage(bed, &fleet).await;
            let counts = [it.input_tokens, it.output_tokens, it.estimated_tokens, it.failed_calls];
            assert_eq!(counts, expected, "{answer}");
            assert_eq!(it.calls_without_figures > 0, it.estimated_tokens > 0, "{answer}");
        }
    });
}

#[test]
fn parallel_calls_exceed_each_kind_of_budget_by_one_call() {
    run(async |bed| {
        let price =
            ModelPrice { input: "1000".into(), output: "1000".into(), ..Default::default() };
        let priced = Fleet { prices: [("main/m".into(), price)].into(), ..Fleet::default() };
        for (flag, max_tokens, fleet) in [
            ("tokens-per-day", None, Fleet { tokens_per_day: 5000, ..Fleet::default() }),
            ("tokens-per-month", Some(1000), Fleet { tokens_per_month: 5000, ..Fleet::default() }),
            ("cost-per-day", Some(1000), Fleet { cost_per_day: "5".into(), ..priced.clone() }),
            ("cost-per-month", None, Fleet { cost_per_month: "5".into(), ..priced.clone() }),
        ] {
            create_fleet(bed, flag, fleet, ANSWER, 1000).await;
            let caller = create_caller(bed, &format!("{flag}/a"), 1).await;
            if flag.starts_with("cost") {
                let unpriced = caller.post(PATH, &json!({"model": "other"})).await;
                assert_eq!(unpriced.json(503)["error"]["code"], "price_missing");
            }
            let question = json!({"model": "m", "max_tokens": max_tokens});
            let (answered, refusals) = burst(&[caller], &question).await;
            assert_eq!(answered, 5, "{flag}");
            for it in refusals {
                assert!(it.status == 402 && it.body.contains(&format!("--{flag}")), "{it:?}");
                // These words keep OpenClaw from locking its key.
                assert!(it.body.contains("usage limit") && it.body.contains("Try again"));
            }
        }
    });
}

#[test]
fn calls_that_fit_wait_for_each_other_only_near_the_end_of_a_budget() {
    run(async |bed| {
        for (name, tokens_per_day, seconds) in [("wide", 500_000, 0..4), ("tight", 120_000, 4..20)]
        {
            create_fleet(bed, name, Fleet { tokens_per_day, ..Fleet::default() }, ANSWER, 1000)
                .await;
            let caller = create_caller(bed, &format!("{name}/a"), 1).await;
            let began = Instant::now();
            assert_eq!(burst(&[caller], &json!({"model": "m", "max_tokens": 1000})).await.0, 100);
            assert!(seconds.contains(&began.elapsed().as_secs()), "{name}: {:?}", began.elapsed());
        }
    });
}

#[test]
fn three_nodes_exceed_a_budget_by_one_call_each() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.join(Role::Worker).await;
        for (name, tokens_per_day, delay_ms) in
            [("a", 5000, 0), ("b", 50_000, 0), ("c", 30_000, 5000)]
        {
            let fleet = Fleet { tokens_per_day, ..Fleet::default() };
            create_fleet(bed, name, fleet, ANSWER, delay_ms).await;
            let mut callers = Vec::new();
            for node in 1..=3 {
                callers.push(create_caller(bed, &format!("{name}/a{node}"), node).await);
            }
            sleep(Duration::from_secs(2)).await;
            let (answered, refusals) =
                burst(&callers, &json!({"model": "m", "max_tokens": 1000})).await;
            let used = answered as u64 * 1200;
            println!("{used} tokens of {tokens_per_day}");
            assert!((tokens_per_day..=tokens_per_day + 3600).contains(&used), "{name}: {used}");
            assert!(refusals.iter().all(|it| it.status == 402), "{refusals:?}");
        }
    });
}

#[test]
fn an_agent_that_leaves_frees_its_reservation() {
    run(async |bed| {
        create_fleet(bed, "f", Fleet { tokens_per_day: 5000, ..Fleet::default() }, ANSWER, 20_000)
            .await;
        let caller = create_caller(bed, "f/a", 1).await;
        let question = json!({"model": "m", "stream": true, "prompt": "hello"});
        let ask = |seconds| {
            tokio::time::timeout(Duration::from_secs(seconds), caller.post(PATH, &question))
        };
        ask(5).await.unwrap_err();
        let usage = first_usage(bed, "f").await;
        assert_eq!((usage.failed_calls, usage.estimated_tokens), (1, 0));
        ask(21).await.unwrap().json(200);
    });
}

#[test]
fn calls_a_minute_are_limited_until_the_stated_time() {
    run(async |bed| {
        create_fleet(bed, "f", Fleet { calls_per_minute: 7, ..Fleet::default() }, ANSWER, 0).await;
        let callers = [create_caller(bed, "f/a", 1).await];
        let question = json!({"model": "m"});
        assert_eq!(burst(&callers, &question).await.0, 7);
        sleep(Duration::from_secs(45)).await;
        let refusal = callers[0].post(PATH, &question).await;
        assert_eq!(refusal.json(429)["error"]["code"], "too_many_calls");
        assert_eq!(refusal.headers["retry-after"], "15");
        sleep(Duration::from_secs(15)).await;
        callers[0].post(PATH, &question).await.json(200);
    });
}

#[test]
fn calls_without_a_limit_reserve_by_the_recent_answers_of_their_agent() {
    run(async |bed| {
        let question = json!({"model": "m"});
        let ten = async |caller: &Client| {
            let began = Instant::now();
            let answers = join_all((0..10).map(|_| caller.post(PATH, &question))).await;
            (answers.iter().filter(|it| it.status == 200).count(), began.elapsed().as_secs())
        };
        let modest = Fleet { tokens_per_day: 100_000, ..Fleet::default() };
        create_fleet(bed, "short", modest.clone(), ANSWER, 2000).await;
        create_fleet(bed, "long", modest, &ANSWER.replace("1000", "30000"), 2000).await;
        let short = create_caller(bed, "short/a", 1).await;
        let long = create_caller(bed, "long/a", 1).await;
        // The first call of each agent runs alone.
        assert_eq!(ten(&short).await, (10, 4));
        assert_eq!(ten(&short).await, (10, 2));
        assert_eq!(ten(&long).await, (4, 8));
    });
}

#[test]
fn only_a_budget_refuses_a_background_response() {
    run(async |bed| {
        let queued = r#"{"id":"r","status":"queued","error":null,"output":[],"usage":null}"#;
        let question = json!({"model": "m", "background": true, "max_output_tokens": 700});
        for (name, tokens_per_day, status) in [("free", 0, 200), ("limited", 5000, 400)] {
            create_fleet(bed, name, Fleet { tokens_per_day, ..Fleet::default() }, queued, 0).await;
            let caller = create_caller(bed, &format!("{name}/a"), 1).await;
            caller.post("/models/main/responses", &question).await.json(status);
        }
        assert_eq!(first_usage(bed, "free").await.estimated_tokens, 700);
    });
}
