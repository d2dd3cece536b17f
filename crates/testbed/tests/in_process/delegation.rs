//! Agents delegate through MCP at the listener of their node.

use fleet_proto::v1::{Fleet, task::State};
use fleet_testbed::{Message, Outcome, run, task_request};
use serde_json::json;

use crate::http_api::assert_has;

/// Asks another agent, and replies with the text of the tool.
async fn delegate(message: Message, to: String) -> Outcome {
    let params = json!({"name": "ask", "arguments": {"agent": to, "text": "do it"}});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    let answer = message.fleet.post("/mcp", &call).await.json(200);
    Outcome::Reply(answer["result"]["content"][0]["text"].as_str().unwrap().into())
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
