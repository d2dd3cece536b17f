//! Requests fit a small context, and errors name their true cause.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_proto::v1::{
    self, access_service_client::AccessServiceClient, hosting_service_client::HostingServiceClient,
    manifest_service_client::ManifestServiceClient,
};
use fleet_testbed::{
    Outcome, Testbed,
    http::{Answer, Client, Server},
    run,
};
use serde_json::{Value, json};
use tokio::time::sleep;
use tonic::Status;

const BOT: &str = "fleets/f/agents/a";
const CONTEXT: usize = 2_048;

/// The sizes of the chats that a server has got, in tokens.
type Sizes = Arc<Mutex<Vec<usize>>>;

/// Starts llama.cpp, or an Ollama, which cuts a long request and refuses nothing.
async fn server(refuses: bool) -> (Server, Sizes) {
    let sizes: Sizes = Sizes::default();
    let noted: Sizes = sizes.clone();
    let server = Server::start(move |request| {
        let tokens: usize = request.body().len() / 3;
        let (status, body): (u16, Value) = match request.uri().path() {
            "/api/ps" if !refuses => {
                (200, json!({"models": [{"name": "m:latest", "context_length": CONTEXT}]}))
            }
            "/v1/models" if refuses => {
                (200, json!({"data": [{"id": "m", "meta": {"n_ctx": CONTEXT}}]}))
            }
            "/v1/chat/completions" if refuses && tokens > CONTEXT => {
                let kind: &str = "exceed_context_size_error";
                let error =
                    json!({"code": 400, "type": kind, "n_prompt_tokens": tokens, "n_ctx": CONTEXT});
                (400, json!({"error": error}))
            }
            "/v1/chat/completions" => {
                (200, json!({"usage": {"prompt_tokens": tokens, "completion_tokens": 1}}))
            }
            _ => (404, Value::Null),
        };
        noted.lock().unwrap().extend((tokens > 0).then_some(tokens));
        let head =
            hyper::Response::builder().status(status).header("content-type", "application/json");
        head.body(body.to_string()).unwrap()
    });
    (server.await, sizes)
}

async fn apply(bed: &Testbed, server: &Server, route: &str, agent: &str) -> Result<(), Status> {
    let route = format!("{{api: openai, {route} url: 'http://{}/v1'}}", server.address);
    let agent = format!("{{runtime: nanobot, model: main/m, {agent} bot: {{persona: Hi}}}}");
    let manifest = format!("fleets: {{f: {{models: {{main: {route}}}, agents: {{a: {agent}}}}}}}");
    let request = v1::ApplyManifestRequest { manifest, ..Default::default() };
    ManifestServiceClient::new(bed.admin()).apply_manifest(request).await.map(drop)
}

async fn turn(bot: &Client, texts: &[&str]) -> Answer {
    let roles = ["user", "assistant"].iter().cycle();
    let messages = roles.zip(texts).map(|(role, it)| json!({"role": role, "content": it}));
    let body = json!({"model": "m", "messages": Vec::from_iter(messages)});
    bot.post("/models/main/chat/completions", &body).await
}

/// Lets the bot pass each message to its model, and blame every error on a rate limit.
fn blame_a_rate_limit(bed: &Testbed, copies: usize) {
    bed.script("f/a", move |message| async move {
        match turn(&message.fleet, &[&message.text.repeat(copies)]).await.status {
            200 => Outcome::Reply("Hi".into()),
            _ => Outcome::Fail("rate limit reached".into()),
        }
    });
}

async fn why_unanswered(bed: &Testbed, text: String, no_commands: bool) -> String {
    let message =
        v1::SendMessageRequest { name: BOT.into(), text, no_commands, ..Default::default() };
    let sent = AccessServiceClient::new(bed.admin()).send_message(message).await;
    let mut parts = sent.unwrap().into_inner();
    loop {
        match parts.message().await {
            Ok(part) => assert!(part.is_some(), "the bot has answered"),
            Err(error) => return error.message().into(),
        }
    }
}

async fn condition(bed: &Testbed) -> v1::AgentCondition {
    let request = v1::GetAgentRequest { name: BOT.into() };
    bed.agents().get_agent(request).await.unwrap().into_inner().agent.unwrap().condition.unwrap()
}

#[test]
fn a_long_chat_fits_and_a_long_message_names_both_sizes() {
    // The route's provider, whether its server refuses, and the requests for the first long chat.
    for (provider, refuses, requests) in
        [("provider: llama.cpp,", true, 1), ("provider: ollama,", false, 1), ("", true, 2)]
    {
        run(async move |bed| {
            let (server, sizes) = server(refuses).await;
            apply(bed, &server, provider, "").await.unwrap();
            let node = bed.node(1);
            let bot: Client = node.for_agents().with_bearer(&node.key_of("f/a"));
            let sentence: String = "word ".repeat(40);
            for requests in [requests, 1] {
                sizes.lock().unwrap().clear();
                turn(&bot, &[sentence.as_str(); 601]).await.json(200);
                let sizes: Vec<usize> = sizes.lock().unwrap().clone();
                assert_eq!(sizes.len(), requests, "{provider} {sizes:?}");
                assert!((1_000..CONTEXT).contains(&sizes[requests - 1]), "{provider} {sizes:?}");
            }
            blame_a_rate_limit(bed, 1);
            let why: String = why_unanswered(bed, sentence.repeat(50), false).await;
            assert!(why.contains("it has 2048 tokens, and the request needs about "), "{why}");
        });
    }
}

#[test]
fn ollama_gets_no_table_of_numbers_that_it_would_cut() {
    run(async |bed| {
        let (server, sizes) = server(false).await;
        apply(bed, &server, "provider: ollama,", "").await.unwrap();
        let node = bed.node(1);
        let bot: Client = node.for_agents().with_bearer(&node.key_of("f/a"));
        // Both texts have 4,000 bytes, but each sign of the table is a token.
        let (words, table): (String, String) = ("word ".repeat(800), "47,1.50;".repeat(500));
        turn(&bot, &[words.as_str()]).await.json(200);
        sizes.lock().unwrap().clear();
        let refusal: Answer = turn(&bot, &[table.as_str()]).await;
        assert_eq!(refusal.status, 400, "{refusal:?}");
        assert!(sizes.lock().unwrap().is_empty());
    });
}

#[test]
fn ollama_gets_no_text_in_a_rare_script_that_it_would_cut() {
    run(async |bed| {
        let (server, sizes) = server(false).await;
        apply(bed, &server, "provider: ollama,", "").await.unwrap();
        let node = bed.node(1);
        let bot: Client = node.for_agents().with_bearer(&node.key_of("f/a"));
        // Each text has some 4,000 bytes. Tokenizers know Russian words, but spell the others out.
        turn(&bot, &["слово ".repeat(360).as_str()]).await.json(200);
        sizes.lock().unwrap().clear();
        for text in ["ሰላም ".repeat(400), "Բարև ".repeat(440), "🦄".repeat(1_000)] {
            let refusal: Answer = turn(&bot, &[text.as_str()]).await;
            assert_eq!(refusal.status, 400, "{refusal:?}");
        }
        assert!(sizes.lock().unwrap().is_empty());
    });
}

#[test]
fn ollama_gets_no_random_letters_that_it_would_cut() {
    run(async |bed| {
        let (server, sizes) = server(false).await;
        apply(bed, &server, "provider: ollama,", "").await.unwrap();
        let node = bed.node(1);
        let bot: Client = node.for_agents().with_bearer(&node.key_of("f/a"));
        // Each text has 4,000 bytes. Tokenizers make a token of at most two random letters.
        turn(&bot, &["The three girls ate lunch at the church.".repeat(100).as_str()])
            .await
            .json(200);
        sizes.lock().unwrap().clear();
        for text in ["qzkvtewhxbrjmaplfdgs".repeat(200), "aKoPeXuBiR".repeat(400)] {
            let refusal: Answer = turn(&bot, &[text.as_str()]).await;
            assert_eq!(refusal.status, 400, "{refusal:?}");
        }
        assert!(sizes.lock().unwrap().is_empty());
    });
}

#[test]
fn an_apply_names_a_small_context_and_the_step_for_which_it_waits() {
    run(async |bed| {
        let (server, _) = server(true).await;
        blame_a_rate_limit(bed, 100);
        let refusal: Status = apply(bed, &server, "", "").await.unwrap_err();
        assert!(refusal.message().contains("too small: it has 2048 tokens"), "{refusal:?}");

        bed.script("f/a", |_| async {
            sleep(Duration::from_secs(20)).await;
            Outcome::Reply("Hi".into())
        });
        let watch = async {
            for step in ["trial message 1 of 2", "trial message 2 of 2"] {
                sleep(Duration::from_secs(15)).await;
                let trial = condition(bed).await.model_trial.unwrap();
                assert_eq!(trial.message, format!("the bot is answering {step}"));
            }
        };
        tokio::join!(apply(bed, &server, "", ""), watch).0.unwrap();
    });
}

#[test]
fn a_spent_budget_and_a_suspension_have_their_own_words() {
    run(async |bed| {
        let (server, _) = server(true).await;
        apply(bed, &server, "", "tokens_per_day: 1000,").await.unwrap();
        let node = bed.node(1);
        let bot: Client = node.for_agents().with_bearer(&node.key_of("f/a"));
        turn(&bot, &[&"word ".repeat(800)]).await.json(200);
        blame_a_rate_limit(bed, 1);
        let why: String = why_unanswered(bed, "hi".into(), false).await;
        assert!(why.contains("the budget of agent f/a is spent: "), "{why}");
        let why: String = why_unanswered(bed, "hi".into(), true).await;
        assert!(why.ends_with("is spent"), "a customer reads amounts: {why}");

        let request = v1::SuspendFleetRequest { name: "fleets/f".into(), ..Default::default() };
        HostingServiceClient::new(bed.admin()).suspend_fleet(request).await.unwrap();
        assert_eq!(condition(bed).await.message, "its fleet is suspended");
    });
}
