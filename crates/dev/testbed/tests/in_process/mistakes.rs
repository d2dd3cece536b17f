//! A wrong key, model, token or budget is named before a guest finds it.

use std::sync::{
    Arc,
    atomic::{AtomicU16, Ordering::Relaxed},
};

use fleet_proto::{
    error::reason,
    host::Observation,
    v1::{
        self, ApplyManifestRequest, ChannelStatus, PlanManifestRequest, PlanManifestResponse, Role,
        SetSecretRequest, SetSecretResponse, agent_condition::Reason, channel_status::State,
        manifest_service_client::ManifestServiceClient, model_trial::State as Trial,
        secret_service_client::SecretServiceClient, usage_service_client::UsageServiceClient,
    },
};
use fleet_testbed::{Testbed, http::Server, run};
use hyper::{Request, Response};
use serde_json::{Value, json};
use tonic::Status;

use crate::{condition::wait_for, health::pass, http_api::assert_has};

const BOT: &str = ", bot: {persona: Be kind.}";

/// Answers like OpenAI. The name of a model says which requests it takes.
fn answer(request: &Request<String>) -> Response<String> {
    let question: Value = serde_json::from_str(request.body()).unwrap_or_default();
    let error = |code: &str| json!({"error": {"code": code}});
    let (status, body) = match question["model"].as_str() {
        _ if request.headers()["authorization"] != "Bearer right" => {
            (401, error("invalid_api_key"))
        }
        None => (200, json!({"data": []})),
        Some("unknown") => (404, error("model_not_found")),
        Some("overloaded") => (503, error("overloaded")),
        Some("mute") => (200, json!({})),
        Some("new") if question.get("max_tokens").is_some() => (400, error("unsupported")),
        Some("plain") if question.get("tools").is_some() => (400, error("no_tools")),
        Some("newest") if request.uri() != "/v1/responses" => (404, error("no_chat_model")),
        Some(_) => (200, json!({"usage": {"prompt_tokens": 4, "completion_tokens": 2}})),
    };
    Response::builder().status(status).body(body.to_string()).unwrap()
}

fn manifest(provider: &Server, model: &str, bot: &str) -> String {
    format!(
        "fleets:
  f:
    models: {{main: {{api: openai, url: 'http://{}/v1', secret: key}}}}
    agents:
      a: {{runtime: nanobot, model: main/{model}{bot}}}
",
        provider.address
    )
}

async fn offer_key(
    bed: &Testbed,
    value: &str,
    allow_refused_key: bool,
) -> Result<SetSecretResponse, Status> {
    let (name, value) = ("fleets/f/secrets/key".into(), value.into());
    let request = SetSecretRequest { name, value, allow_refused_key, ..Default::default() };
    Ok(SecretServiceClient::new(bed.admin()).set_secret(request).await?.into_inner())
}

async fn set_key(bed: &Testbed, value: &str) -> SetSecretResponse {
    offer_key(bed, value, false).await.unwrap()
}

async fn assert_key_is_refused(bed: &Testbed, value: &str) {
    let refusal: Status = offer_key(bed, value, false).await.unwrap_err();
    assert_eq!(reason(&refusal).unwrap(), "KEY_REFUSED");
    assert_has(refusal.message(), "route main fails with the new one");
    assert!(!refusal.message().contains(value), "{refusal:?}");
}

async fn apply(bed: &Testbed, manifest: &str) -> Result<(), Status> {
    let request = ApplyManifestRequest { manifest: manifest.into(), ..Default::default() };
    ManifestServiceClient::new(bed.admin()).apply_manifest(request).await.map(drop)
}

async fn plan(bed: &Testbed, manifest: &str) -> Result<PlanManifestResponse, Status> {
    let request = PlanManifestRequest { manifest: manifest.into(), ..Default::default() };
    Ok(ManifestServiceClient::new(bed.admin()).plan_manifest(request).await?.into_inner())
}

/// Asserts that the first and a repeated `apply` fail with these words.
async fn assert_never_done(bed: &Testbed, manifest: &str, words: &str) {
    for _ in 0..2 {
        let failure = apply(bed, manifest).await.unwrap_err();
        assert_has(failure.message(), words);
        assert_eq!(reason(&failure).unwrap(), "AGENT_FAILED");
    }
}

#[test]
fn a_mistyped_key_is_named_at_once() {
    run(async |bed| {
        let provider = Server::start(answer).await;
        assert!(set_key(bed, "right").await.route_trials.is_empty());
        for bot in ["", BOT] {
            apply(bed, &manifest(&provider, "m", bot)).await.unwrap();
            assert_key_is_refused(bed, "rihgt").await;
            pass(3).await;
            assert!(bed.problem("ROUTE_BROKEN").await.is_none());
            assert!(set_key(bed, "right").await.unchanged);

            let stored = offer_key(bed, "rihgt", true).await.unwrap();
            assert_eq!(stored.route_trials["main"].state(), Trial::KeyRefused);
            assert_eq!(stored.breaks_bots, bot == BOT);
            wait_for(bed, "f/a", Reason::ModelFailing).await;
            assert_has(&bed.problem("ROUTE_BROKEN").await.unwrap().message, "refuses the key");
            apply(bed, &manifest(&provider, "m", bot)).await.unwrap_err();

            assert_eq!(set_key(bed, "right").await.route_trials["main"].state(), Trial::Answered);
            wait_for(bed, "f/a", Reason::Serving).await;
        }
        bed.stop_agent("f/a").await;
        assert_key_is_refused(bed, "wrong").await;
        assert_eq!(provider.requests().last().unwrap().uri(), "/v1/models");
    });
}

#[test]
fn a_new_key_stays_out_until_its_provider_has_accepted_it() {
    run(async |bed| {
        let status: Arc<AtomicU16> = Arc::new(AtomicU16::new(200));
        let of_provider: Arc<AtomicU16> = status.clone();
        let provider = Server::start(move |_| {
            let body = json!({"usage": {"prompt_tokens": 4, "completion_tokens": 2}}).to_string();
            Response::builder().status(of_provider.load(Relaxed)).body(body).unwrap()
        });
        let provider: Server = provider.await;
        set_key(bed, "first").await;
        apply(bed, &manifest(&provider, "m", BOT)).await.unwrap();
        for outage in [429, 500, 503] {
            status.store(outage, Relaxed);
            let key: String = format!("key-{outage}");
            let refusal: Status = offer_key(bed, &key, false).await.unwrap_err();
            assert_eq!(reason(&refusal).unwrap(), "KEY_UNTRIED");
            let stored = offer_key(bed, &key, true).await.unwrap();
            assert_eq!(stored.route_trials["main"].state(), Trial::Unavailable);
        }

        // The refusals of a key do not count once its account is paid.
        status.store(402, Relaxed);
        for _ in 0..8 {
            assert_key_is_refused(bed, "unpaid").await;
        }
        status.store(200, Relaxed);
        let calls: usize = provider.requests().len();
        assert_eq!(set_key(bed, "unpaid").await.secret.unwrap().version, 5);
        pass(5).await;
        assert_eq!(provider.requests().len(), calls + 1);
        assert!(bed.problem("ROUTE_BROKEN").await.is_none());
    });
}

#[test]
fn the_first_call_after_a_new_key_or_route_uses_it() {
    run(async |bed| {
        let accept = |_: &Request<String>| {
            Response::new(
                json!({"usage": {"prompt_tokens": 4, "completion_tokens": 2}}).to_string(),
            )
        };
        let providers: [Server; 2] = [Server::start(accept).await, Server::start(accept).await];
        set_key(bed, "first").await;
        for (round, provider) in providers.iter().enumerate() {
            apply(bed, &manifest(provider, "m", "")).await.unwrap();
            let node = bed.node(1);
            let agent = node.for_agents().with_bearer(&node.key_of("f/a"));
            let key_of_next_call = async || {
                let question = json!({"model": "own", "messages": []});
                agent.post("/models/main/chat/completions", &question).await.json(200);
                let seen = provider.requests().pop().expect("a call to the present address");
                assert_has(seen.body(), "own");
                seen.headers()["authorization"].clone()
            };
            key_of_next_call().await;
            for number in 0..3 {
                let key: String = format!("key-{round}-{number}");
                set_key(bed, &key).await;
                assert_eq!(key_of_next_call().await, format!("Bearer {key}"));
            }
        }
    });
}

#[test]
fn a_bot_is_done_only_after_its_model_has_answered() {
    run(async |bed| {
        let provider = Server::start(answer).await;
        let with = |model| manifest(&provider, model, BOT);
        assert_never_done(bed, &with("unknown"), "`fleet-cluster secret set f/key`").await;
        set_key(bed, "right").await;
        assert_never_done(bed, &with("unknown"), "refuses a chat with unknown (status 404").await;
        wait_for(bed, "f/a", Reason::ModelFailing).await;
        apply(bed, &with("new")).await.unwrap();
        assert!(bed.get_agent("f/a").await.condition.unwrap().serving);
        assert_never_done(bed, &with("overloaded"), "status 503").await;
        assert_never_done(bed, &with("mute"), "no output of a model").await;
        apply(bed, &with("newest")).await.unwrap();

        let other = Server::start(|_| Response::builder().status(401).body(String::new()).unwrap());
        let manifest = manifest(&other.await, "newest", BOT);
        let request = ApplyManifestRequest { manifest, no_wait: true, ..Default::default() };
        ManifestServiceClient::new(bed.admin()).apply_manifest(request).await.unwrap();
        wait_for(bed, "f/a", Reason::ModelFailing).await;
    });
}

#[test]
fn a_model_without_tools_suits_only_a_bot_without_tools() {
    run(async |bed| {
        let provider = Server::start(answer).await;
        set_key(bed, "right").await;
        apply(bed, &manifest(&provider, "plain", ", bot: {audience: everyone}")).await.unwrap();
        let allowing = |ability| format!(", bot: {{audience: everyone, allow: [{ability}]}}");
        for bot in [&allowing("web"), &allowing("memory"), BOT] {
            assert_never_done(bed, &manifest(&provider, "plain", bot), "must take tools").await;
        }
    });
}

#[test]
fn a_bot_pays_for_one_trial_and_none_at_a_restart_or_a_failover() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        let provider = Server::start(answer).await;
        set_key(bed, "right").await;
        let manifest = manifest(&provider, "m", BOT);
        let request = ApplyManifestRequest {
            manifest: manifest.clone(),
            no_wait: true,
            ..Default::default()
        };
        ManifestServiceClient::new(bed.admin()).apply_manifest(request).await.unwrap();
        pass(5).await;
        assert_eq!(provider.requests().len(), 1, "a trial needs no wait");
        apply(bed, &manifest).await.unwrap();

        pass(61).await;
        bed.stop_agent("f/a").await;
        bed.start_agent("f/a").await;
        bed.bring("f/a", 2).await;
        pass(15).await;
        bed.node(2).fall_silent();
        pass(60).await;
        assert_eq!(bed.wait_ready("f/a").await, 1);
        let spent = manifest + "    tokens_per_day: 6\n";
        assert_never_done(bed, &spent, "budget for models is spent").await;
        assert_eq!(provider.requests().len(), 1);
        let request = v1::ListUsageRequest { parent: "fleets/f".into(), ..Default::default() };
        let usage = UsageServiceClient::new(bed.admin()).list_usage(request).await.unwrap();
        assert_eq!(usage.get_ref().agents[0].tokens_today, 6);
    });
}

fn report_channel(report: &mut Observation, name: &str, state: State) {
    let channel = ChannelStatus { name: name.into(), state: state.into(), ..Default::default() };
    report.channels = vec![channel];
}

#[test]
fn a_bot_is_done_only_with_connected_channels() {
    run(async |bed| {
        let provider = Server::start(answer).await;
        set_key(bed, "right").await;
        bed.amend_reports("f/a", |it| report_channel(it, "telegram", State::Failing));
        let plain = manifest(&provider, "m", "");
        apply(bed, &plain).await.unwrap_err();
        let notes = plan(bed, &plain).await.unwrap().notes.concat();
        assert_has(&notes, "f/a does not serve now: channel telegram is failing");
        assert!(provider.requests().is_empty());

        let bot = manifest(&provider, "m", BOT);
        assert_never_done(bed, &bot, "channel telegram is failing").await;
        bed.amend_reports("f/a", |it| report_channel(it, "whatsapp", State::NotLinked));
        let bot = bot.replace("kind", "brief");
        assert_never_done(bed, &bot, "`fleet-cluster agent login f/a whatsapp`").await;
        bed.amend_reports("f/a", |it| report_channel(it, "whatsapp", State::Connected));
        apply(bed, &bot.replace("brief", "calm")).await.unwrap();
    });
}

#[test]
fn a_failing_channel_blames_a_network_that_reaches_no_service() {
    run(async |bed| {
        let provider = Server::start(answer).await;
        set_key(bed, "right").await;
        bed.amend_reports("f/a", |it| report_channel(it, "telegram", State::Failing));
        apply(bed, &manifest(&provider, "m", ", network: local")).await.unwrap_err();
        assert_has(&bed.problem("AGENT_CHANNEL_DOWN").await.unwrap().action, "network `local`");
    });
}

#[test]
fn a_plan_shows_budgets_and_bounds_and_names_their_gaps() {
    run(async |bed| {
        let provider = Server::start(answer).await;
        let terms = "    bounds: {agents: 2}
    prices: {main/*: {input: 4, output: 20}}";
        let unlimited = manifest(&provider, "m", ", tokens_per_day: 7") + terms;
        let planned = plan(bed, &unlimited).await.unwrap();
        assert_has(&planned.steps[0].detail, "no budget");
        let empty = unlimited + "\n    cost_per_month:";
        let refusal = plan(bed, &empty).await.unwrap_err();
        assert_has(refusal.message(), "line 8: cost_per_month is empty");
        let planned = plan(bed, &(empty.clone() + " 50")).await.unwrap();
        assert_has(&planned.notes.concat(), "list the models in `allowed_models`");

        let mended = empty.replace("secret: key", "allowed_models: [m]") + " 50";
        let planned = plan(bed, &mended).await.unwrap();
        let shown =
            "budget 50.00 in money a month; prices main/* (4.00 in, 20.00 out); bounds: agents 2";
        assert_has(&planned.steps[0].detail, shown);
        assert_has(&planned.steps[1].detail, "budget 7 tokens a day");
        assert!(!planned.notes.concat().contains("warning"), "{planned:?}");
    });
}
