//! Agents delegate through MCP at the listener of their node.

use std::sync::atomic::{AtomicU32, Ordering};

use fleet_proto::v1::{Fleet, GrantRole, task::State};
use fleet_testbed::{Message, Outcome, http::Client, run, task_request};
use serde_json::{Value, json};

use crate::http_api::assert_has;

/// Calls a tool, and returns its text.
pub async fn tool(http: &Client, name: &str, arguments: Value) -> String {
    let params = json!({"name": name, "arguments": arguments});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    http.post("/mcp", &call).await.json(200)["result"]["content"][0]["text"]
        .as_str()
        .unwrap()
        .into()
}

/// Asks another agent, and replies with the text of the tool.
async fn delegate(message: Message, to: String) -> Outcome {
    Outcome::Reply(tool(&message.fleet, "ask", json!({"agent": to, "text": "do it"})).await)
}

#[test]
fn agents_that_always_delegate_end_at_the_limits() {
    run(async |bed| {
        bed.create_fleet_with("f", Fleet { callers: vec!["f".into()], ..Fleet::default() }).await;
        let links = (1..=6).map(|number| (format!("f/a{number}"), format!("f/a{}", number + 1)));
        let circle = [("f/ping".into(), "f/pong".into()), ("f/pong".into(), "f/ping".into())];
        for (agent, to) in links.chain(circle) {
            bed.script(&agent, move |message| delegate(message, to.clone()));
            bed.create_agent(&agent).await;
        }
        let reply = async |agent| {
            let task = bed.wait_ended(&bed.submit(task_request(agent, "go")).await).await;
            assert_eq!(task.state(), State::Succeeded);
            task.result
        };
        let chain = reply("f/a1").await;
        assert_has(&chain, "[DELEGATION_LIMIT]");
        assert_eq!(chain.matches("has succeeded").count(), 4, "{chain}");
        assert_has(&reply("f/ping").await, "[DELEGATION_CYCLE]");
    });
}

#[test]
fn a_question_runs_again_within_an_attempt_and_a_later_attempt_replays() {
    static RUNS: AtomicU32 = AtomicU32::new(1);
    run(async |bed| {
        bed.create_fleet_with("f", Fleet { callers: vec!["f".into()], ..Fleet::default() }).await;
        bed.script("f/tester", async |_| {
            Outcome::Reply(format!("run {}", RUNS.fetch_add(1, Ordering::Relaxed)))
        });
        bed.script("f/lead", |message| async move {
            let is_first = RUNS.load(Ordering::Relaxed) == 1;
            let ask = || tool(&message.fleet, "ask", json!({"agent": "f/tester", "text": "test"}));
            let (one, two) = (ask().await, ask().await);
            if is_first {
                assert!(one.ends_with("run 1") && two.ends_with("run 2"), "{one} {two}");
                return Outcome::Fail("tired".into());
            }
            let (three, four) = tokio::join!(ask(), ask());
            Outcome::Reply([one, two, three, four].join("|"))
        });
        bed.create_agent("f/tester").await;
        bed.create_agent("f/lead").await;
        let result = bed.wait_ended(&bed.submit(task_request("f/lead", "go")).await).await.result;
        let read = |it: &str| (it.chars().last().unwrap(), it.contains("earlier attempt"));
        let mut answers: Vec<_> = result.split('|').map(read).collect();
        answers[2..].sort_unstable();
        assert_eq!(answers, [('1', true), ('2', true), ('3', false), ('4', false)], "{result}");
    });
}

#[test]
fn a_model_reads_a_slow_and_long_reply_in_parts() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.script("f/a", async |_| {
            tokio::time::sleep(std::time::Duration::from_secs(46)).await;
            Outcome::Reply("€".repeat(50_000))
        });
        bed.create_agent("f/a").await;
        let http = bed.node(1).public.with_bearer(&bed.grant("app", GrantRole::Caller, &[]).await);
        assert_has(&tool(&http, "list_agents", json!({"group": "f"})).await, "f/a");
        let mut said = tool(&http, "ask", json!({"agent": "f/a", "text": "go"})).await;
        assert_has(&said, "is still running");
        let mut whole = String::new();
        while let Some((_, rest)) = said.split_once("Call get_task with ") {
            let arguments = serde_json::from_str(rest.split_once(' ').unwrap().0).unwrap();
            said = tool(&http, "get_task", arguments).await;
            whole += said.split_once("\n\n").expect(&said).1;
        }
        assert!(whole == "€".repeat(50_000), "{} bytes", whole.len());

        let list = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/list"}).to_string();
        for (accept, status) in [("*/*", 200), ("application/json", 200), ("text/html", 406)] {
            let head = hyper::Request::post("/mcp").header("content-type", "application/json");
            assert_eq!(http.send(head.header("accept", accept), list.clone()).await.status, status);
        }
    });
}
