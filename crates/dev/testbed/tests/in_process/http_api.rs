//! Programs chat and submit tasks at the public listener, as far as their grants allow.

use std::collections::BTreeSet;

use fleet_proto::v1::{GrantRole, Role};
use fleet_testbed::{
    Testbed,
    http::{Answer, Client},
    run, within,
};
use serde_json::{Value, json};

#[track_caller]
pub fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}

/// Adds a worker and the agents. Returns a program that may call the fleet `shop`.
pub async fn open_shop(bed: &mut Testbed) -> Client {
    bed.join(Role::Worker).await;
    bed.create_fleet("shop").await;
    bed.create_fleet("bank").await;
    for agent in ["shop/web-1", "shop/web-2", "shop/web-3", "bank/clerk"] {
        bed.create_agent(agent).await;
    }
    program(bed, "app", GrantRole::Caller, "shop").await
}

/// Returns a program with a new grant, which calls the worker.
pub async fn program(bed: &Testbed, name: &str, role: GrantRole, fleet: &str) -> Client {
    bed.node(2).public.with_bearer(&bed.grant(name, role, &[fleet]).await)
}

pub async fn chat(program: &Client, model: &str, text: &str, mut rest: Value) -> Answer {
    rest["model"] = json!(model);
    rest["messages"] = json!([{"role": "user", "content": text}]);
    program.post("/v1/chat/completions", &rest).await
}

#[test]
fn chats_stay_with_their_agents() {
    run(async |bed| {
        let app = open_shop(bed).await;
        let models = app.get("/v1/models").await.json(200);
        let names: Vec<&Value> =
            models["data"].as_array().unwrap().iter().map(|it| &it["id"]).collect();
        assert_eq!(names, ["shop/web-1", "shop/web-2", "shop/web-3", "shop/web-*"]);
        let mut used = BTreeSet::new();
        for user in ["ann", "Bob@example.com", "cy", "dee", "ed"] {
            let whole = chat(&app, "shop/web-*", "hello", json!({"user": user})).await.json(200);
            assert_has(whole["choices"][0]["message"]["content"].as_str().unwrap(), "HELLO");
            let streamed =
                chat(&app, "shop/web-*", "again", json!({"user": user, "stream": true})).await;
            assert!(streamed.body.ends_with("data: [DONE]\n\n"), "{streamed:?}");
            let events = streamed.body.lines().filter_map(|line| line.strip_prefix("data: "));
            let mut text = String::new();
            for event in events.filter_map(|it| serde_json::from_str::<Value>(it).ok()) {
                assert_eq!(event["model"], whole["model"]);
                text += event["choices"][0]["delta"]["content"].as_str().unwrap_or_default();
            }
            assert_eq!(text.trim(), "AGAIN");
            used.insert(whole["model"].to_string());
        }
        assert!(used.len() > 1, "{used:?}");

        let failed = chat(&app, "shop/web-1", "fail", json!({})).await;
        assert!(failed.status == 502 && failed.headers["x-should-retry"] == "false", "{failed:?}");
        chat(&app, "shop/nobody", "hello", json!({})).await.json(404);
        chat(&app, "shop/nobody-*", "hello", json!({})).await.json(404);
        assert_eq!(
            chat(&app, "gpt-4", "hello", json!({})).await.json(400)["error"]["param"],
            "model"
        );
        chat(&app, "shop/web-1", &"x".repeat(2 << 20), json!({})).await.json(413);

        // No other member answers for an agent that is stopped or that starts.
        let ann = async || chat(&app, "shop/web-*", "hello", json!({"user": "ann"})).await;
        let own = ann().await.json(200)["model"].as_str().unwrap().to_owned();
        bed.stop_agent(&own).await;
        assert_eq!(ann().await.json(409)["error"]["code"], "AGENT_STOPPED");
        bed.start_agent(&own).await;
        assert_eq!(ann().await.json(200)["model"], own);
    });
}

#[test]
fn grants_limit_all_routes() {
    run(async |bed| {
        let app = open_shop(bed).await;
        let job = json!({"agent": "shop/web-1", "text": "sort this"});
        let keyed = app.with_header("idempotency-key", "mail-1");
        let done = keyed.post("/v1/tasks?wait=20", &job).await.json(201);
        assert_has(done["result"].as_str().unwrap(), "SORT THIS");
        assert_eq!(keyed.post("/v1/tasks?wait=20", &job).await.json(200)["id"], done["id"]);
        let path = format!("/v1/tasks/{}", done["id"].as_str().unwrap());
        assert_eq!(app.get(&path).await.json(200)["state"], "succeeded");
        let open =
            app.post("/v1/tasks", &json!({"agent": "shop/web-2", "text": "hang"})).await.json(201);
        let open = format!("/v1/tasks/{}", open["id"].as_str().unwrap());
        assert_eq!(app.get(&format!("{open}?wait=1")).await.json(200)["end_time"], Value::Null);
        app.post(&format!("{open}/cancel"), &json!({})).await.json(200);
        assert_eq!(app.get(&format!("{open}?wait=20")).await.json(200)["state"], "cancelled");
        let list = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/list"});
        let tools = app.post("/mcp", &list).await.json(200);
        assert_eq!(tools["result"]["tools"].as_array().unwrap().len(), 4);

        let other = bed.grant("other", GrantRole::Caller, &["shop"]).await;
        let public = &bed.node(2).public;
        public.with_bearer(&other).get(&path).await.json(404);
        for (name, role, fleet) in
            [("teller", GrantRole::Caller, "bank"), ("guest", GrantRole::Viewer, "shop")]
        {
            let program = program(bed, name, role, fleet).await;
            program.post("/v1/tasks", &job).await.json(403);
            chat(&program, "shop/web-1", "hello", json!({})).await.json(403);
        }
        assert_eq!(app.get("/a/shop/web-1/x").await.body, "not found\n");
        let wrong = format!("{}{}", &other[..other.len() - 64], "0".repeat(64));
        for stranger in [public.clone(), public.with_bearer("sk-1"), public.with_bearer(&wrong)] {
            for route in ["/v1/tasks", "/v1/chat/completions", "/mcp"] {
                stranger.post(route, &job).await.json(401);
            }
        }
        assert_eq!(bed.received("shop/web-1").len(), 1);

        app.get(&path).await.json(200);
        bed.revoke("app").await;
        within(2, "the refusal", async || (app.get(&path).await.status == 401).then_some(())).await;
    });
}

#[test]
fn a_listener_without_the_setting_serves_no_api() {
    run(async |bed| {
        bed.join_with(Role::Worker, |config| {
            let listener = config.webhooks.as_mut().unwrap();
            listener.api = false;
            listener.management = false;
        })
        .await;
        let token = bed.grant("app", GrantRole::Caller, &[]).await;
        assert_eq!(bed.node(1).public.with_bearer(&token).get("/v1/models").await.status, 200);
        assert_eq!(bed.node(2).public.with_bearer(&token).get("/v1/models").await.status, 404);
    });
}
