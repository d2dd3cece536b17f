//! Only a caller who asks gets the events of a turn, and only as much as the role allows.

use fleet_proto::v1::{
    GrantRole, SendMessageRequest, access_service_client::AccessServiceClient,
    send_message_response::Part,
};
use fleet_testbed::{agent_name, http::Client, run};
use serde_json::{Value, json};

use crate::http_api::{assert_has, chat, open_shop, program};

const AGENT: &str = "shop/web-1";
const NAMES: &str = "[tool 1: read began]\n[tool 1: read failed]\n";
const ALL: &str =
    "Let me look.\n[tool 1: read began] menu.md\n[tool 1: read failed] no such file\n";

fn chunks(body: &str) -> impl Iterator<Item = Value> {
    body.lines().filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok())
}

/// Returns the reasoning of a streamed chat, after a check that all other forms have the same.
async fn reasoning(app: &Client) -> String {
    let streamed: String = chat(app, AGENT, "a b", json!({"stream": true})).await.body;
    let field = |name: &str| -> String {
        let text = |it: Value| it["choices"][0]["delta"][name].as_str().map(String::from);
        chunks(&streamed).filter_map(text).collect()
    };
    let told: String = field("reasoning_content");
    assert_eq!(field("content"), "A B");
    let whole: String = chat(app, AGENT, "a b", json!({})).await.body;
    let request: Value = json!({"model": AGENT, "input": "a b", "stream": true});
    let response: String = app.post("/v1/responses", &request).await.body;
    for body in [&streamed, &whole, &response] {
        assert!(!body.contains("\"tool_calls\"") && !body.contains("function_call"), "{body}");
        assert_eq!(body.replace("reasoning_tokens", "").contains("reasoning"), !told.is_empty());
    }
    if !told.is_empty() {
        assert_has(&whole, &json!(told).to_string());
        let last: Value = chunks(&response).last().unwrap();
        assert_eq!(last["response"]["output"][0]["summary"][0]["text"], told);
    }
    assert!(chunks(&response).zip(0..).all(|(it, number)| it["sequence_number"] == number));
    told
}

#[test]
fn http_has_events_as_reasoning_and_only_with_the_header() {
    run(async |bed| {
        let app: Client = open_shop(bed).await;
        let deployer: Client = program(bed, "dev", GrantRole::Deployer, "shop").await;
        assert_eq!(reasoning(&app.with_header("fleet-events", "true")).await, NAMES);
        assert_eq!(reasoning(&deployer.with_header("fleet-events", "True")).await, ALL);
        assert_eq!(reasoning(&deployer.with_header("fleet-events", "false")).await, "");
        assert_eq!(reasoning(&deployer).await, "");
        let refused = chat(&app.with_header("fleet-events", "all"), AGENT, "a", json!({})).await;
        assert_eq!(refused.json(400)["error"]["param"], "Fleet-Events");

        let keyed: Client = deployer.with_header("idempotency-key", "k");
        let first = chat(&keyed.with_header("fleet-events", "true"), AGENT, "a", json!({})).await;
        assert_has(&first.body, "menu.md");
        let repeat: Value = chat(&keyed, AGENT, "a", json!({})).await.json(200);
        assert_eq!(repeat["choices"][0]["message"], json!({"role": "assistant", "content": "A"}));
    });
}

#[test]
fn the_role_caller_gets_no_texts_and_events_do_not_wait_for_the_reply() {
    run(async |bed| {
        open_shop(bed).await;
        let names: &[&str] = &["ToolBegan read ", "ToolFailed read "];
        let all: &[&str] =
            &["Thinking  Let me look.", "ToolBegan read menu.md", "ToolFailed read no such\nfile"];
        for (name, role, expected) in
            [("bob", GrantRole::Caller, names), ("maria", GrantRole::Owner, all)]
        {
            let token: String = bed.grant(name, role, &["shop"]).await;
            // These turns never end.
            for agent in ["shop/web-2", "shop/web-3"] {
                let mut access = AccessServiceClient::new(bed.node(1).with_token(&token));
                let message = SendMessageRequest {
                    name: agent_name(agent),
                    text: "hang".into(),
                    accepts_events: true,
                    ..Default::default()
                };
                let mut parts = access.send_message(message).await.unwrap().into_inner();
                for line in expected {
                    let part: Option<Part> = parts.message().await.unwrap().unwrap().part;
                    let Some(Part::Event(it)) = part else { panic!("{part:?} is no event") };
                    assert_eq!(format!("{:?} {} {}", it.kind(), it.tool, it.text), *line);
                }
            }
        }
    });
}
