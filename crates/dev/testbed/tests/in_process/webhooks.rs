//! Requests from outside reach only the public paths of an agent, through any node.

use std::{
    sync::atomic::{AtomicU16, Ordering},
    time::Duration,
};

use fleet_proto::v1::{
    self, Role, change_service_client::ChangeServiceClient,
    manifest_service_client::ManifestServiceClient, secret_service_client::SecretServiceClient,
};
use fleet_testbed::{agent_request, http::Server, run, within};
use hyper::Response;
use serde_json::json;

#[test]
fn a_webhook_reaches_only_public_paths_and_waits_for_a_start() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        let port = Server::start(|request| Response::new(request.body().clone())).await;
        bed.serve_port("f/a", 0, &port);
        let request = agent_request("f/a", |it| it.public_paths = [("/hooks/*".into(), 0)].into());
        bed.agents().create_agent(request).await.unwrap();
        bed.wait_ready("f/a").await;
        let update = json!({"text": "hello"});
        for number in [1, 2] {
            let sender = &bed.node(number).public;
            assert_eq!(sender.post("/a/f/a/hooks/in?x=1", &update).await.json(200), update);
            for path in ["/a/f/a/tools", "/a/f/a/hooks/../tools", "/a/f/b/hooks/in", "/"] {
                let answer = sender.post(path, &update).await;
                assert_eq!((answer.status, &*answer.body), (404, "not found\n"), "{path}");
            }
        }
        let paths: Vec<_> = port.requests().iter().map(|it| it.uri().to_string()).collect();
        assert_eq!(paths, ["/hooks/in?x=1"; 2]);

        bed.stop_agent("f/a").await;
        bed.start_agent("f/a").await;
        assert_eq!(bed.node(2).public.post("/a/f/a/hooks/in", &update).await.json(200), update);
        assert_eq!(port.requests().len(), 3);
    });
}

#[test]
fn an_agent_that_never_answers_holds_only_its_share_of_the_listener() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let silence = || Response::builder().status(Server::SILENCE).body(String::new()).unwrap();
        let port = Server::start(move |_| silence()).await;
        bed.serve_port("f/a", 0, &port);
        let request = agent_request("f/a", |it| it.public_paths = [("/in".into(), 0)].into());
        bed.agents().create_agent(request).await.unwrap();
        bed.wait_ready("f/a").await;
        // Such a request takes 8 of the agent's 512 places.
        let large = json!("x".repeat(250 << 10));
        let node = bed.node(1);
        let posts = (0..70).map(|_| Box::pin(node.public.post("/a/f/a/in", &large)));
        let answers = futures::future::join_all(posts).await;
        let count = |status: u16| answers.iter().filter(|it| it.status == status).count();
        assert_eq!((count(504), count(503), port.requests().len()), (64, 6, 64));
    });
}

/// The scripted host knows only the stated public paths.
const CALLED_BOT: &str = r#"
fleets:
  f:
    models: {main: {api: openai, url: "https://models.invalid/v1"}}
    agents:
      a:
        runtime: nanobot
        model: main/m
        public_paths: {/telegram: 0}
        bot: {audience: everyone, channels: {telegram: {token: chat, webhook: "https://a.test"}}}
"#;

#[test]
fn a_return_to_polling_waits_for_the_stored_updates() {
    static STATUS: AtomicU16 = AtomicU16::new(503);
    run(async |bed| {
        let name: String = "fleets/f/secrets/chat".into();
        let value = "1000:made-up".into();
        let token = v1::SetSecretRequest { name, value, ..Default::default() };
        SecretServiceClient::new(bed.admin()).set_secret(token).await.unwrap();
        let apply = async |manifest: String| {
            let apply = v1::ApplyManifestRequest { manifest, no_wait: true, ..Default::default() };
            ManifestServiceClient::new(bed.admin()).apply_manifest(apply).await.unwrap();
        };
        let port = Server::start(|_| {
            Response::builder().status(STATUS.load(Ordering::Relaxed)).body(String::new()).unwrap()
        })
        .await;
        bed.serve_port("f/a", 0, &port);
        apply(CALLED_BOT.into()).await;
        bed.wait_ready("f/a").await;
        let secret: &str = "a13a46d1d997e5c3099209df8894876c";
        let telegram = bed.node(1).public.with_header("x-telegram-bot-api-secret-token", secret);
        assert_eq!(telegram.post("/a/f/a/telegram", &json!({"update_id": 1})).await.status, 200);

        bed.stop_agent("f/a").await;
        apply(CALLED_BOT.replace(r#", webhook: "https://a.test""#, "")).await;
        let change = async || {
            let latest = v1::GetChangeRequest { fleet: "fleets/f".into(), number: 0 };
            let found = ChangeServiceClient::new(bed.admin()).get_change(latest).await;
            found.unwrap().into_inner().change.unwrap()
        };
        tokio::time::sleep(Duration::from_secs(180)).await;
        let held: v1::Change = change().await;
        assert!(held.waits_for.contains("its stored messages (1)"), "{held:?}");

        STATUS.store(200, Ordering::Relaxed);
        bed.start_agent("f/a").await;
        within(120, "the change", async || (change().await.waiting == 0).then_some(())).await;
        let counts: v1::WebhookStatus = bed.get_agent("f/a").await.webhooks.unwrap();
        assert_eq!((counts.delivered, counts.dropped), (1, 0));
    });
}
