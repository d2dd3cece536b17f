//! Clients of OpenAI work with their defaults, and their repeats run no second turn.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use fleet_proto::v1::GrantRole;
use fleet_testbed::{
    Outcome, Testbed,
    http::{Answer, Client},
    run,
};
use serde_json::{Value, json};
use tokio::{
    sync::Notify,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::http_api::{assert_has, chat, open_shop, program};
use crate::lives::session_of;

const AGENT: &str = "shop/web-1";
const CHAT: &str = "/v1/chat/completions";

fn text(answer: &Answer) -> String {
    answer.json(200)["choices"][0]["message"]["content"].as_str().unwrap().into()
}

/// Lets the agent reply with the number of its turn, after 4 s.
fn count_turns(bed: &Testbed) {
    let turns = AtomicU32::new(1);
    bed.script(AGENT, move |_| {
        let number = turns.fetch_add(1, Ordering::Relaxed);
        async move {
            sleep(Duration::from_secs(4)).await;
            Outcome::Reply(number.to_string())
        }
    });
}

async fn yes(app: &Client, user: &str) -> String {
    text(&chat(app, AGENT, "yes", json!({"user": user})).await)
}

async fn hang_up(app: &Client, user: &str) {
    timeout(Duration::from_secs(1), yes(app, user)).await.unwrap_err();
    sleep(Duration::from_millis(500)).await;
}

#[test]
fn only_a_repeat_takes_over_an_abandoned_turn() {
    run(async |bed| {
        let app = open_shop(bed).await;
        let other = program(bed, "other", GrantRole::Caller, "shop").await;
        count_turns(bed);
        let [first, second, third] =
            ["0", "1", "2"].map(|it| app.with_header("x-stainless-retry-count", it));
        hang_up(&first, "ann").await;
        hang_up(&second, "ann").await;
        assert_eq!(yes(&third, "bob").await, "2", "another customer");
        assert_eq!(yes(&third.with_header("fleet-session", "cy"), "ann").await, "3");
        assert_eq!(yes(&other.with_header("x-stainless-retry-count", "2"), "ann").await, "4");
        assert_eq!(yes(&first, "ann").await, "5", "a second yes");
        assert_eq!(yes(&third, "ann").await, "1");
        assert_eq!(yes(&third, "ann").await, "6", "its earlier attempts never arrived");

        let later = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            yes(&second, "").await
        };
        let nameless = tokio::join!(Box::pin(yes(&first, "")), Box::pin(later(1)));
        assert_eq!(nameless, ("7".into(), "8".into()), "two customers without names");
        // A proxy keeps the connection of the first attempt open.
        let hasty = first.with_header("x-stainless-read-timeout", "2.0");
        assert_eq!(tokio::join!(Box::pin(yes(&hasty, "")), Box::pin(later(3))).1, "9");
        hang_up(&first, "").await;
        assert_eq!(later(61).await, "11");

        let n8n = first.with_header("user-agent", "langchainjs-openai/1.0.0");
        hang_up(&n8n, "").await;
        assert_eq!([yes(&n8n, "").await, yes(&n8n, "").await], ["12", "13"]);
        hang_up(&n8n, "").await;
        sleep(Duration::from_secs(6)).await;
        assert_eq!(yes(&n8n, "").await, "15");
        chat(&n8n, "shop/web-2", "fail", json!({})).await.json(409);

        let keyed = app.with_header("idempotency-key", "k");
        bed.stop_agent(AGENT).await;
        chat(&keyed, AGENT, "yes", json!({"user": ""})).await.json(409);
        bed.start_agent(AGENT).await;
        hang_up(&keyed, "").await;
        assert_eq!([yes(&keyed, "").await, yes(&keyed, "").await], ["16", "16"]);
        assert_has(&chat(&keyed, AGENT, "no", json!({})).await.body, "REQUEST_ID_REUSED");
        assert_eq!(yes(&other.with_header("idempotency-key", "k"), "").await, "17");
    });
}

#[test]
fn any_node_continues_a_response_in_its_own_session() {
    run(async |bed| {
        open_shop(bed).await;
        let token = bed.grant("two", GrantRole::Caller, &[]).await;
        let [here, there] = [1, 2].map(|node| bed.node(node).public.with_bearer(&token));
        let respond = async |app: &Client, mut body: Value| {
            body["model"] = json!("shop/web-*");
            body.as_object_mut().unwrap().entry("input").or_insert(json!("hi"));
            app.post("/v1/responses", &body).await
        };
        let after = |response: &Value| json!({"previous_response_id": response["id"]});
        let last = |it: &Value| bed.received(it["model"].as_str().unwrap()).pop().unwrap().session;
        let first = respond(&here, json!({})).await.json(200);
        let session = last(&first);
        respond(&there, json!({"previous_response_id": first["id"], "input": "fail"}))
            .await
            .json(502);
        let second = respond(&there, after(&first)).await.json(200);
        assert_eq!((&second["model"], &last(&second)), (&first["model"], &session));
        assert_has(&respond(&there, after(&first)).await.body, "RESPONSE_CONTINUED");
        assert_ne!(last(&respond(&here, json!({})).await.json(200)), session);

        // Clients keep ids over upgrades.
        let chain = "ab".repeat(16);
        let kept = json!({"id": format!("resp_1{chain}0bc001f3d4c0000000000000")});
        let old = respond(&here, after(&kept)).await.json(200);
        assert_eq!(
            (&old["model"], last(&old)),
            (&json!(AGENT), session_of(bed, "two", &format!("responses-{chain}")))
        );

        let ann = respond(&here, json!({"user": "ann"})).await.json(200);
        for (user, status) in [("ann", 200), ("bob", 404), ("", 404)] {
            respond(&here, json!({"user": user, "previous_response_id": ann["id"]}))
                .await
                .json(status);
        }
        let unstored = respond(&here, json!({"store": false})).await.json(200);
        assert!(last(&unstored).ends_with(".once"));
        for gone in [unstored, json!({"id": "resp_ä"})] {
            respond(&here, after(&gone)).await.json(404);
        }
        let keyed = async |app: &Client| {
            respond(&app.with_header("idempotency-key", "k"), json!({})).await.json(200)["id"]
                .take()
        };
        assert_eq!(keyed(&here).await, keyed(&there).await, "the same member and request id");
    });
}

#[test]
fn two_customers_never_share_a_conversation() {
    run(async |bed| {
        let app = open_shop(bed).await;
        let respond = async |app: &Client, mut body: Value| {
            (body["model"], body["input"]) = (json!(AGENT), json!("hi"));
            app.post("/v1/responses", &body).await
        };
        let mut sessions = Vec::new();
        for (user, id) in [("17", ""), ("", "17"), ("ann", "17"), ("bob", "17"), ("bob", "17")] {
            respond(&app, json!({"user": user, "conversation": id})).await.json(200);
            sessions.push(bed.received(AGENT).pop().unwrap().session);
        }
        sessions.dedup();
        assert_eq!(sessions.len(), 4, "{sessions:?}");

        // The first attempt hangs up only after its repeat has arrived.
        let next = json!({"previous_response_id": respond(&app, json!({})).await.json(200)["id"]});
        count_turns(bed);
        let keyed = app.with_header("idempotency-key", "k");
        let first = timeout(Duration::from_secs(2), respond(&keyed, next.clone()));
        let repeat = async {
            sleep(Duration::from_secs(1)).await;
            respond(&keyed, next.clone()).await.json(200)
        };
        assert!(tokio::join!(Box::pin(first), Box::pin(repeat)).0.is_err());
        assert_has(&respond(&app, next).await.body, "RESPONSE_CONTINUED");
    });
}

#[test]
fn histories_tools_and_files_of_common_clients_arrive() {
    run(async |bed| {
        let app = open_shop(bed).await;
        let send = async |path: &str, mut body: Value| {
            body["model"] = json!(AGENT);
            let answer = app.post(path, &body).await;
            assert_eq!(answer.status, 200, "{answer:?}");
            bed.received(AGENT).pop().unwrap()
        };
        let user = |content: Value| json!({"role": "user", "content": content});
        let image = |url: &str| json!({"type": "image_url", "image_url": {"url": url}});
        let png = image("data:image/png;base64,AAAA");
        let call = json!({"type": "function", "function": {"name": "time", "arguments": "{}"}});
        let history = json!({"user": "main", "stream": true, "tools": [call], "messages": [
            {"role": "system", "content": "be brief"},
            user(json!([png])),
            {"role": "assistant", "content": null, "tool_calls": [call]},
            {"role": "tool", "content": "noon"},
            user(json!("/clear")),
        ]});
        let last = send(CHAT, history.clone()).await;
        assert_eq!(
            (&*last.text, &*last.session),
            ("Message:\n/clear", &*session_of(bed, "app", "chat.main"))
        );
        let whole = send("/v1/ignore-user/chat/completions", history).await;
        assert!(whole.session.ends_with(".once"));
        assert_has(&whole.text, "[system]\nbe brief\n\n[user]\n[attached: image.png]\n\n");
        assert_has(&whole.text, "[called time with {}]\n\n[tool]\nnoon\n\n[user]\n/clear");
        for role in ["system", "assistant"] {
            let messages =
                json!([user(json!("x".repeat(300_000))), {"role": role, "content": "go"}]);
            assert!(send(CHAT, json!({"messages": messages})).await.text.len() > 300_000);
        }
        let data = "A".repeat(2_000_000);
        let file = json!({"type": "input_file", "filename": "../a b.pdf", "file_data": data});
        let items = json!({"instructions": "be brief", "tools": [{"type": "web_search"}], "input": [
            user(json!(vec![&png; 16])),
            {"type": "reasoning", "summary": []},
            {"type": "function_call", "name": "time", "arguments": "{}"},
            {"type": "function_call_output", "output": "noon"},
            {"type": "message", "role": "assistant",
             "content": [{"type": "output_text", "text": "so"}]},
            user(json!([file])),
        ]});
        let got = send("/v1/responses", items).await.text;
        for part in ["[system]\nbe brief", "[tool]\nnoon", "is left out", "a_b.pdf: 1500000 bytes"]
        {
            assert_has(&got, part);
        }

        let turns = bed.received(AGENT).len();
        let own_url = format!("https://{}/a.png", app.address());
        for (content, mut body, status, word) in [
            (json!([image(&own_url)]), json!({}), 400, "fetches no URL"),
            (json!([image("data:image/png;base64,?")]), json!({}), 400, "Base64"),
            (json!([{"type": "input_audio"}]), json!({}), 400, "input_audio"),
            (json!(vec![&png; 17]), json!({}), 413, "16 files"),
            (json!(null), json!({}), 400, "empty"),
            (json!("hi"), json!({"tool_choice": "required"}), 400, "tool_choice: "),
            (json!("hi"), json!({"tool_choice": call}), 400, "tool_choice: "),
            (json!("hi"), json!({"n": 2}), 400, "n: "),
        ] {
            (body["model"], body["messages"]) = (json!(AGENT), json!([user(content)]));
            assert_has(&app.post(CHAT, &body).await.json(status).to_string(), word);
        }
        assert_eq!(bed.received(AGENT).len(), turns);
        let no_json =
            chat(&app, AGENT, "hi", json!({"response_format": {"type": "json_object"}})).await;
        assert_eq!(no_json.json(502)["error"]["code"], "REPLY_NOT_JSON");
    });
}

fn in_checkout(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

/// Installs libraries, and returns their folder.
fn install(tool: &str) -> PathBuf {
    let installer = in_checkout("cluster-tests/tools/install-model-tool");
    let installed = Command::new(installer).arg(tool).output().unwrap();
    assert!(installed.status.success(), "{installed:?}");
    str::from_utf8(&installed.stdout).unwrap().trim().into()
}

/// Runs a program that calls the second node.
async fn run_client(bed: &Testbed, program: &mut Command) {
    let mut client = program
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("OPENAI_BASE_URL", format!("https://{}/v1", bed.node(2).public.address()))
        .env("OPENAI_API_KEY", bed.grant("library", GrantRole::Caller, &[]).await)
        .env("SSL_CERT_FILE", &bed.node(2).public_certificate)
        .env("NODE_EXTRA_CA_CERTS", &bed.node(2).public_certificate)
        .spawn()
        .unwrap();
    // The paused clock would race ahead of another process. At half the real speed, the node still
    // sees the pauses between repeats.
    while client.try_wait().unwrap().is_none() {
        spawn_blocking(|| std::thread::sleep(Duration::from_millis(20))).await.unwrap();
        sleep(Duration::from_millis(10)).await;
    }
    assert!(client.wait().unwrap().success());
}

#[test]
#[ignore = "needs root"]
fn the_ai_sdk_holds_a_conversation_and_runs_a_failed_turn_once() {
    let folder = install("ai-sdk");
    run(async |bed| {
        open_shop(bed).await;
        let script = in_checkout("crates/dev/testbed/tests/chat_clients.mjs");
        run_client(bed, Command::new("node").arg(script).arg(&folder)).await;
        assert_eq!(bed.received("bank/clerk").len(), 6, "one turn for each failing call");
        let all = [1, 2, 3].into_iter().flat_map(|it| bed.received(&format!("shop/web-{it}")));
        let talk: Vec<_> = all.filter(|it| it.text.contains("talk")).collect();
        assert!(talk.len() == 3 && talk.iter().all(|it| it.session == talk[0].session), "{talk:?}");
        assert_eq!(talk[1].text, "talk two");
        assert_has(&talk[2].text, "be brief\n\n[user]\ntalk three");
    });
}

#[test]
#[ignore = "needs root"]
fn the_real_libraries_work_with_their_defaults() {
    let folder = install("libraries");
    run(async |bed| {
        open_shop(bed).await;
        bed.script("shop/web-2", async |_| {
            Outcome::Reply("Here:\n```json\n{\"n\": 7}\n```".into())
        });
        let gate = Arc::new(Notify::new());
        bed.script("bank/clerk", move |message| {
            let gate = gate.clone();
            async move {
                if message.text == "go" {
                    gate.notify_one()
                } else {
                    gate.notified().await
                }
                Outcome::Reply("sent".into())
            }
        });
        let script = in_checkout("crates/dev/testbed/tests/chat_clients.py");
        run_client(bed, Command::new(folder.join("bin/python")).arg(script)).await;
        assert_eq!(bed.received("bank/clerk").iter().filter(|it| it.text == "mail").count(), 1);
    });
}
