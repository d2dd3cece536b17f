//! The web chat between a browser and a bot, and the call for a person.

use fleet_proto::{
    convert::api::timestamp,
    v1::{self, manifest_service_client::ManifestServiceClient},
};
use fleet_testbed::{Testbed, agent_request, http::Server, run, within};
use fleet_types::Timestamp;
use hyper::Response;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::health::add_notifier;

const CHAT: &str = "/chat/f/a";
const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// The scripted host knows only the stated public paths.
const MANIFEST: &str = r#"
fleets:
  f:
    models: {main: {api: openai, url: "https://models.invalid/v1"}}
    agents:
      a:
        runtime: nanobot
        model: main/m
        public_paths: {/chat: 0}
        bot: {audience: everyone, channels: {web: {}}}
"#;

async fn start_bot(bed: &Testbed) {
    let manifest = MANIFEST.into();
    let request = v1::ApplyManifestRequest { manifest, no_wait: true, ..Default::default() };
    ManifestServiceClient::new(bed.admin()).apply_manifest(request).await.unwrap();
    bed.wait_ready("f/a").await;
}

#[test]
fn an_agent_without_the_channel_gets_no_request_of_a_visitor() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let request = agent_request("f/a", |it| it.public_paths = [("/*".into(), 0)].into());
        bed.agents().create_agent(request).await.unwrap();
        bed.wait_ready("f/a").await;
        let port = Server::start(|_| Response::new("no JSON".to_owned())).await;
        bed.serve_port("f/a", 0, &port);
        assert_eq!(bed.node(1).public.get(CHAT).await.status, 404);
        assert_eq!(port.requests().len(), 0);
        assert_eq!(bed.node(1).public.get("/a/f/a/chat").await.status, 200);
    });
}

#[test]
fn a_look_stays_data_and_an_address_has_limits() {
    run(async |bed| {
        start_bot(bed).await;
        let port = Server::start(|request| {
            let reply = json!({"look": {"title": "</script><b>"}, "is_stored": true});
            let is_read = request.body().contains(r#""read""#);
            Response::new(if is_read { "no JSON".into() } else { reply.to_string() })
        })
        .await;
        bed.serve_port("f/a", 0, &port);
        let visitor = bed.node(1).public.with_bearer(SECRET);
        let page = visitor.get(CHAT).await.body;
        assert!(page.contains(r#"{"title":"\u003c/script>\u003cb>"}"#), "{page}");
        for (name, address, status) in [
            ("", " ada@example.com ", 200),
            ("Ada", "   a ", 400),
            ("A\nda", "ada@example.com", 400),
            (&"a".repeat(65), "ada@example.com", 400),
            ("Ada", &"a".repeat(201), 400),
        ] {
            let answer = visitor.post(CHAT, &json!({"name": name, "address": address})).await;
            assert_eq!(answer.status, status, "{name} {address}");
        }
        assert!(port.requests()[1].body().contains(r#""address":"ada@example.com""#));
        assert_eq!(visitor.post(CHAT, &json!({"version": "", "wait_s": 0})).await.status, 503);
        assert_eq!(port.requests().len(), 3, "the node repeats no request that has an answer");

        let renderer = visitor.get("/chat/markdown.js").await;
        let known =
            visitor.with_header("if-none-match", renderer.headers["etag"].to_str().unwrap());
        assert_eq!(known.get("/chat/markdown.js").await.status, 304);
        assert_eq!(known.get("/chat/widget.js").await.status, 200);
        for path in ["/chat/server.js", "/chat/visitor.html"] {
            assert_eq!(visitor.get(path).await.status, 404, "{path}");
        }
    });
}

#[test]
fn a_visitor_learns_at_once_of_an_absent_bot_and_of_a_block() {
    run(async |bed| {
        start_bot(bed).await;
        let visitor = bed.node(1).public.with_bearer(SECRET);
        let began: Instant = Instant::now();
        let page = visitor.get(CHAT).await;
        assert!(began.elapsed().as_secs() <= 3, "{:?}", began.elapsed());
        assert!(page.status != 200 && page.body.contains(r#"id="look">null<"#), "{page:?}");
        let policy: &str = page.headers["content-security-policy"].to_str().unwrap();
        assert!(policy.trim_end().ends_with("frame-ancestors 'self'"), "{policy}");
        let framed = visitor.with_header("sec-fetch-dest", "iframe").get(CHAT).await;
        assert!(framed.status != 200 && !framed.body.contains("<script"), "{framed:?}");

        let port = Server::start(|request| {
            let is_final: bool = request.body().contains("rude");
            Response::new(json!({"is_stored": false, "is_final": is_final}).to_string())
        })
        .await;
        bed.serve_port("f/a", 0, &port);
        for (text, status) in [("rude", 403), ("late", 429)] {
            let answer = visitor.post(CHAT, &json!({"id": SECRET, "text": text})).await;
            assert_eq!(answer.status, status, "{text}");
        }
    });
}

#[test]
fn the_status_names_visitors_who_are_turned_away() {
    run(async |bed| {
        bed.amend_reports("f/a", |report| {
            let counts = Some(v1::MessageCounts { turned_away_chats: 2, ..Default::default() });
            let delivery = Some(v1::ChannelDelivery { counts, ..Default::default() });
            report.channels =
                vec![v1::ChannelStatus { name: "web".into(), delivery, ..Default::default() }];
        });
        start_bot(bed).await;
        let found =
            within(30, "the problem", async || bed.problem("GUESTS_UNANSWERED").await).await;
        assert!(found.message.contains("2 chats on web, the bot has turned"), "{found:?}");
    });
}

#[test]
fn a_notifier_hears_the_name_of_a_waiting_guest() {
    run(async |bed| {
        bed.amend_reports("f/a", |report| {
            let wait_time = Some(timestamp(Timestamp(1_000)));
            let delivery =
                v1::ChannelDelivery { waiting_guests: 2, wait_time, ..Default::default() };
            let delivery = Some(delivery);
            report.channels =
                vec![v1::ChannelStatus { name: "web".into(), delivery, ..Default::default() }];
        });
        start_bot(bed).await;
        // The bot has no `call_person`, so these guests wait in a takeover.
        for reason in ["GUESTS_WAITING", "OWNER_UNREACHABLE"] {
            within(30, reason, async || bed.problem(reason).await).await;
        }
        let target = add_notifier(bed).await;
        let text = within(60, "a note", async || {
            target.requests().iter().find_map(|it| {
                let body: Value = serde_json::from_str(it.body()).unwrap();
                body["notes"][0]["text"].as_str().map(str::to_owned)
            })
        })
        .await;
        assert!(
            text.starts_with("2 guests wait for a person at f/a, most recently A.\n"),
            "{text}"
        );
    });
}
