//! The rules with which a node protects the guests of every gateway.

use std::time::Duration;

use fleet_proto::v1::{
    self, hosting_service_client::HostingServiceClient,
    manifest_service_client::ManifestServiceClient,
};
use fleet_testbed::{Outcome, Testbed, http::Server, run};
use serde_json::json;
use tokio::time::sleep;
use tonic::Status;

/// Starts a provider that refuses one word, and answers with the size of each other request.
async fn provider() -> Server {
    Server::start(|request| {
        let status: u16 = if request.body().contains("rude") { 400 } else { 200 };
        let usage = json!({"prompt_tokens": request.body().len() / 4, "completion_tokens": 1});
        let body = json!({"usage": usage, "data": [{"id": "old", "shutdown_date": "2099-01-14"}]});
        let head =
            hyper::Response::builder().status(status).header("content-type", "application/json");
        head.body(body.to_string()).unwrap()
    })
    .await
}

async fn apply(bed: &Testbed, provider: &Server, keys: &str) -> Result<(), Status> {
    let route = format!("{{api: openai, provider: openai, url: 'http://{}'}}", provider.address);
    let agent = format!("{{runtime: nanobot, {keys}, bot: {{history_tokens: 1000}}}}");
    let manifest = format!("fleets: {{f: {{models: {{main: {route}}}, agents: {{a: {agent}}}}}}}");
    let request = v1::ApplyManifestRequest { manifest, ..Default::default() };
    ManifestServiceClient::new(bed.admin()).apply_manifest(request).await.map(drop)
}

#[test]
fn an_apply_needs_two_turns_of_the_gateway_and_pays_for_them_once() {
    run(async |bed| {
        let provider = provider().await;
        bed.script("f/a", |message| async move {
            let apology = v1::Bot::default().apology_in_force().into();
            Outcome::Reply(if message.text.contains("goodbye") { apology } else { "Hi".into() })
        });
        let refusal = apply(bed, &provider, "model: main/new").await.unwrap_err();
        assert!(refusal.message().contains("apology in turn 2"), "{refusal:?}");
        bed.script("f/a", |_| async { Outcome::Reply("Hi".into()) });
        for _ in 0..2 {
            apply(bed, &provider, "model: main/new").await.unwrap();
            assert_eq!(bed.received("f/a").len(), 4);
            sleep(Duration::from_secs(70)).await;
        }
    });
}

#[test]
fn no_earlier_turn_ends_a_chat_or_makes_it_dear() {
    run(async |bed| {
        let provider = provider().await;
        apply(bed, &provider, "model: main/new").await.unwrap();
        let node = bed.node(1);
        let bot = node.for_agents().with_bearer(&node.key_of("f/a"));
        let turn = async |texts: &[&str]| {
            let roles = ["user", "assistant"].iter().cycle();
            let messages = roles.zip(texts).map(|(role, it)| json!({"role": role, "content": it}));
            let body = json!({"model": "new", "messages": Vec::from_iter(messages)});
            bot.post("/models/main/chat/completions", &body).await
        };
        let trial = bed.received("f/a");
        turn(&[&trial[0].text, "rude", &trial[1].text]).await.json(400);
        turn(&["rude", "Sorry", "hi"]).await.json(200);
        let sentence = "word ".repeat(40);
        let mut long = vec![sentence.as_str(); 601];
        let tokens = turn(&long).await.json(200)["usage"]["prompt_tokens"].as_u64().unwrap();
        assert!((750..1_300).contains(&tokens), "{tokens}");
        let stored = json!({"model": "new", "input": [], "previous_response_id": "resp_1"});
        let refusal = bot.post("/models/main/responses", &stored).await.json(400);
        assert_eq!(refusal["error"]["code"], "previous_response_not_found");
        long[600] = "rude";
        turn(&long).await.json(400);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(bed.problem("MODEL_CALLS_FAILING").await, None);
    });
}

#[test]
fn the_status_names_an_ending_model_and_a_chat_of_apologies() {
    run(async |bed| {
        bed.amend_reports("f/a", |report| {
            let counts =
                v1::MessageCounts { apology_chats: 1, refused_chats: 2, ..Default::default() };
            report.channels = vec![v1::ChannelStatus {
                name: "telegram".into(),
                state: v1::channel_status::State::Connected.into(),
                delivery: Some(v1::ChannelDelivery {
                    counts: Some(counts),
                    damaged_file: "inbox/1.damaged".into(),
                    account_fault: "nobody pays".into(),
                    ..Default::default()
                }),
                ..Default::default()
            }];
        });
        let provider = provider().await;
        apply(bed, &provider, "model: main/old").await.unwrap();
        sleep(Duration::from_secs(3)).await;
        assert!(bed.problem("MODEL_ENDS").await.unwrap().message.contains("2099-01-14"));
        assert!(bed.problem("GUESTS_UNANSWERED").await.unwrap().message.contains("apologies"));
        assert!(bed.problem("INBOX_DAMAGED").await.unwrap().message.contains("~/inbox/1.damaged"));
        let fault = bed.problem("CHANNEL_ACCOUNT_FAULT").await.unwrap();
        assert!(fault.message.ends_with("on telegram, nobody pays"), "{fault:?}");
        apply(bed, &provider, "model: main/new").await.unwrap();
        assert_eq!(bed.problem("MODEL_ENDS").await, None);
    });
}

/// Starts a provider with the lists of Anthropic, Mistral and OpenAI, which has shut `gone` down.
async fn provider_with_ends() -> Server {
    Server::start(|request| {
        let is_whole = request.uri().query() == Some("limit=1000")
            && request.headers().contains_key("anthropic-version");
        let list = match request.uri().path() {
            "/anthropic/v1/models" if is_whole => {
                json!([{"id": "claude-20251101", "retires_at": "2099-01-22T00:00:00Z"}])
            }
            "/mistral/models" => json!([{"id": "voxtral", "deprecation": "2099-04-30T12:00:00Z"}]),
            _ => json!([{"id": "gpt-transcribe", "shutdown_date": "2099-02-26"}]),
        };
        let usage = json!({"input_tokens": 1, "output_tokens": 1});
        let (status, body) = match request.body() {
            it if it.contains("gone") => (404, json!({"error": {"code": "model_not_found"}})),
            it if it.contains("noise") => (400, json!({"error": {"code": "invalid_value"}})),
            _ => (200, json!({"usage": usage, "data": list})),
        };
        let head =
            hyper::Response::builder().status(status).header("content-type", "application/json");
        head.body(body.to_string()).unwrap()
    })
    .await
}

/// Applies a bot in a fleet whose routes have the names of their providers.
async fn apply_at(bed: &Testbed, provider: &Server, model: &str, transcription: &str) {
    let route = |name: &str, api: &str| json!({"api": api, "provider": name, "url": format!("http://{}/{name}", provider.address)});
    let models = json!({
        "anthropic": route("anthropic", "anthropic"),
        "mistral": route("mistral", "openai"),
        "openai": route("openai", "openai"),
    });
    let agent =
        json!({"runtime": "nanobot", "model": model, "bot": {"transcription": transcription}});
    let manifest = json!({"fleets": {"f": {"models": models, "agents": {"a": agent}}}}).to_string();
    let request = v1::ApplyManifestRequest { manifest, ..Default::default() };
    ManifestServiceClient::new(bed.admin()).apply_manifest(request).await.unwrap();
    sleep(Duration::from_secs(3)).await;
}

#[test]
fn the_status_names_the_ends_at_each_provider_also_before_a_voice_note() {
    run(async |bed| {
        let provider = provider_with_ends().await;
        for (model, transcription, path, expected) in [
            (
                "anthropic/claude",
                "",
                "v1/messages",
                "2099-01-22, the provider shuts down anthropic/",
            ),
            ("anthropic/new", "mistral/voxtral", "v1/messages", "2099-04-30, the provider shuts"),
            ("openai/new", "", "chat/completions", "openai/gpt-transcribe, which transcribes"),
            ("openai/new", "openai/lasting", "chat/completions", ""),
        ] {
            apply_at(bed, &provider, model, transcription).await;
            let node = bed.node(1);
            let bot = node.for_agents().with_bearer(&node.key_of("f/a"));
            let (route, name) = model.split_once('/').unwrap();
            let turn = json!({"model": name, "messages": [{"role": "user", "content": "hi"}]});
            bot.post(&format!("/models/{route}/{path}"), &turn).await.json(200);
            sleep(Duration::from_secs(3)).await;
            let message = bed.problem("MODEL_ENDS").await.unwrap_or_default().message;
            assert!(message.contains(expected), "{model} {transcription}: {message}");
            assert_eq!(message.is_empty(), expected.is_empty(), "{message}");
        }
    });
}

#[test]
fn failed_transcriptions_count_although_other_calls_work() {
    run(async |bed| {
        let provider = provider_with_ends().await;
        apply_at(bed, &provider, "openai/new", "openai/gone").await;
        let node = bed.node(1);
        let bot = node.for_agents().with_bearer(&node.key_of("f/a"));
        let problem = async || bed.problem("MODEL_CALLS_FAILING").await.unwrap_or_default().message;
        let transcribe = async |model: &str, status: u16| {
            let head = hyper::Request::post("/models/openai/audio/transcriptions")
                .header("content-type", "multipart/form-data; boundary=b");
            let part = "Content-Disposition: form-data; name=\"model\"";
            bot.send(head, format!("--b\r\n{part}\r\n\r\n{model}\r\n--b--\r\n")).await.json(status);
            let other = json!({"model": "vectors", "input": "hi"});
            bot.post("/models/openai/embeddings", &other).await.json(200);
            sleep(Duration::from_secs(3)).await;
            problem().await
        };
        let message = transcribe("gone", 404).await;
        assert!(message.contains("refuses its model for voice notes"), "{message}");
        apply_at(bed, &provider, "openai/new", "openai/lasting").await;
        assert_eq!(problem().await, "");
        for _ in 0..2 {
            assert_eq!(transcribe("noise", 400).await, "");
        }
        let message = transcribe("noise", 400).await;
        assert!(message.contains("3 calls for voice notes failed"), "{message}");
        assert_eq!(transcribe("lasting", 200).await, "");
    });
}

#[test]
fn an_edit_opens_a_bot_to_everyone_only_within_a_budget() {
    run(async |bed| {
        let provider = provider().await;
        let mut edit =
            v1::EditBotRequest { name: "fleets/f/agents/a".into(), ..Default::default() };
        edit.set_audience(v1::bot::Audience::Everyone);
        let mut hosting = HostingServiceClient::new(bed.admin());
        apply(bed, &provider, "model: main/new").await.unwrap();
        assert!(hosting.edit_bot(edit.clone()).await.unwrap_err().message().contains("budget"));
        apply(bed, &provider, "model: main/new, tokens_per_day: 1M").await.unwrap();
        hosting.edit_bot(edit).await.unwrap();
    });
}
