//! Each conversation of a bot has its own session with a server of tools, which is an agent here.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_proto::v1::{self, Role, manifest_service_client::ManifestServiceClient};
use fleet_testbed::{
    Testbed,
    http::{Answer, Client, Server},
    run, within,
};
use hyper::{Request, Response};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

const BOT: &str = "f/a";
const LOSS: &str = "The earlier session with this server has ended";
const MANIFEST: &str = r#"
fleets:
  f:
    models:
      main: {api: openai, url: "http://SHOP/v1"}
      shop: {api: http, agent: f/shop, allow: [POST /mcp, GET /old]}
    agents:
      shop: {runtime: exec, command: [serve]}
      a:
        runtime: nanobot
        model: main/m
        bot:
          audience: everyone
          channels: {web: {}}
          tools: {shop: {route: shop, use: [add]}}
"#;

/// An MCP server whose tool counts the calls of each session.
#[derive(Default)]
struct Shop {
    /// The only `Host` that the server accepts, as Playwright's does.
    host: String,
    opened: usize,
    counts: BTreeMap<String, usize>,
    /// The result of a stream that was closed early, and the time of that.
    withheld: Option<(Value, Instant)>,
}

fn response(status: u16, header: (&str, &str), body: String) -> Response<String> {
    Response::builder().status(status).header(header.0, header.1).body(body).unwrap()
}

fn plain(status: u16, text: &str) -> Response<String> {
    response(status, ("content-type", "text/plain"), text.into())
}

fn events(text: String) -> Response<String> {
    response(200, ("content-type", "text/event-stream"), text)
}

impl Shop {
    /// Gives the result only to the second request, and only after the stated pause.
    fn resume(&mut self, last_id: &str) -> Response<String> {
        match self.withheld.as_ref().filter(|it| it.1.elapsed() >= Duration::from_secs(3)) {
            Some(_) if last_id == "1" => events("id: 2\ndata: \n\n".into()),
            Some((reply, _)) if last_id == "2" => events(format!("id: 3\ndata: {reply}\n\n")),
            _ => plain(404, "no such event"),
        }
    }

    fn serve(&mut self, request: &Request<String>) -> Response<String> {
        let header = |name: &str| request.headers().get(name).map_or("", |it| it.to_str().unwrap());
        let asked: Value = serde_json::from_str(request.body()).unwrap_or_default();
        let reply = |result: Value| json!({"jsonrpc": "2.0", "id": asked["id"], "result": result});
        let mut id: String = header("mcp-session-id").into();
        let result: Value = match asked["method"].as_str().unwrap_or(request.method().as_str()) {
            _ if header("host") != self.host => return plain(403, "Access is only\nallowed here"),
            "GET" if request.uri() == "/old" => {
                let place: String = format!("http://{}/new?a=1", self.host);
                return response(307, ("location", &place), String::new());
            }
            "initialize" => {
                self.opened += 1;
                id = self.opened.to_string();
                self.counts.insert(id.clone(), 0);
                json!({
                    "protocolVersion": asked["params"]["protocolVersion"],
                    "capabilities": {"tools": {}},
                    "serverInfo": {"name": "shop", "version": "1"},
                })
            }
            // These words of the official library for JavaScript do not name the session.
            _ if !self.counts.contains_key(&id) => return plain(400, "Server not initialized"),
            "DELETE" => {
                self.counts.remove(&id);
                return plain(200, "");
            }
            "GET" => return self.resume(header("last-event-id")),
            "ping" => json!({}),
            "tools/list" => json!({"tools": [{"name": "add", "inputSchema": {"type": "object"}}]}),
            "tools/call" => {
                let count: &mut usize = self.counts.get_mut(&id).unwrap();
                *count += 1;
                json!({"content": [{"type": "text", "text": count.to_string()}]})
            }
            _ => return plain(202, ""),
        };
        if let Some(first_id) = asked["params"]["arguments"]["close_after"].as_str() {
            self.withheld = Some((reply(result), Instant::now()));
            return events(format!("id: {first_id}\nretry: 3000\ndata: \n\n"));
        }
        response(200, ("mcp-session-id", &id), reply(result).to_string())
    }
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Shop>>);

impl Shared {
    fn get(&self) -> MutexGuard<'_, Shop> {
        self.0.lock().unwrap()
    }

    async fn await_sessions(&self, count: usize) {
        within(10, "the sessions", async || (self.get().counts.len() == count).then_some(())).await;
    }
}

fn client_on(bed: &Testbed, node: usize) -> Client {
    bed.node(node).for_agents().with_bearer(&bed.node(node).key_of(BOT))
}

/// Puts the server on the voter, and the bot on a worker.
async fn open_shop(bed: &mut Testbed) -> (Client, Shared) {
    bed.join(Role::Worker).await;
    let shop: Shared = Shared::default();
    let served: Shared = shop.clone();
    let server: Server = Server::start(move |request| served.get().serve(request)).await;
    shop.get().host = format!("localhost:{}", server.address.port());
    bed.serve_port("f/shop", 0, &server);
    let model: Server = Server::start(|_| plain(404, "")).await;
    let manifest: String = MANIFEST.replace("SHOP", &model.address.to_string());
    let apply = v1::ApplyManifestRequest { manifest, no_wait: true, ..Default::default() };
    ManifestServiceClient::new(bed.admin()).apply_manifest(apply).await.unwrap();
    bed.bring("f/shop", 1).await;
    bed.bring(BOT, 2).await;
    (client_on(bed, 2), shop)
}

async fn ask_node(bot: &Client, method: &str, params: Value) -> Value {
    let request: Value = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
    bot.post("/bot/mcp", &request).await.json(200)
}

/// Calls the tool as a gateway does, and returns what the model reads.
async fn add_with(bot: &Client, conversation: &str, guest: &str, mut arguments: Value) -> String {
    arguments["_fleet"] = json!({"conversation": conversation, "guest": guest, "message": "m"});
    let params: Value = json!({"name": "add", "arguments": arguments});
    let reply: Value = ask_node(bot, "tools/call", params).await;
    reply["result"]["content"][0]["text"].as_str().expect("a result").into()
}

async fn add(bot: &Client, guest: &str) -> String {
    add_with(bot, guest, guest, json!({})).await
}

fn assert_told(read: &str) {
    assert!(read.contains(LOSS) && read.ends_with("\n1"), "{read}");
}

#[test]
fn a_conversation_keeps_its_state_and_the_model_hears_of_each_loss() {
    run(async |bed| {
        let (bot, shop) = open_shop(bed).await;
        for (conversation, guest, count) in [
            ("ann", "ann", "1"),
            ("ann", "ann", "2"),
            ("group", "ann", "1"),
            ("group", "ben", "1"),
            ("", "", "1"),
            ("", "", "1"),
            ("group", "ann", "2"),
        ] {
            assert_eq!(add_with(&bot, conversation, guest, json!({})).await, count, "{guest}");
        }
        let (one, other) = tokio::join!(add(&bot, "cid"), add(&bot, "cid"));
        assert!(matches!((&*one, &*other), ("1", "2") | ("2", "1")), "{one} {other}");
        shop.await_sessions(4).await;

        // The server restarts.
        shop.get().counts.clear();
        assert_told(&add(&bot, "ann").await);
        assert_eq!(add(&bot, "ann").await, "2");

        for number in 0..32 {
            sleep(Duration::from_millis(10)).await;
            assert_eq!(add(&bot, &format!("web:{number}")).await, "1");
        }
        shop.await_sessions(32).await;
        assert_eq!(add(&bot, "web:0").await, "2");
        assert_told(&add(&bot, "ann").await);

        bed.bring(BOT, 1).await;
        assert_told(&add(&client_on(bed, 1), "ann").await);
    });
}

#[test]
fn slow_a_session_ends_a_quarter_of_an_hour_after_its_last_call() {
    run(async |bed| {
        let (bot, shop) = open_shop(bed).await;
        assert_eq!(add(&bot, "ann").await, "1");
        // Each call begins the 15 minutes anew.
        for count in ["2", "3"] {
            sleep(Duration::from_secs(8 * 60)).await;
            assert_eq!(add(&bot, "ann").await, count);
        }
        sleep(Duration::from_secs(15 * 60)).await;
        shop.await_sessions(0).await;
        assert_told(&add(&bot, "ann").await);
    });
}

#[test]
fn a_stream_that_ends_before_its_result_is_resumed_and_the_call_is_not_repeated() {
    run(async |bed| {
        let (bot, _) = open_shop(bed).await;
        assert_eq!(add_with(&bot, "ann", "ann", json!({"close_after": "1"})).await, "1");
        // The server has forgotten the first event, and gives the second one no id.
        for id in ["9", ""] {
            let read: String = add_with(&bot, "ann", "ann", json!({"close_after": id})).await;
            assert!(read.contains("the outcome is unknown"), "{read}");
        }
        assert_eq!(add(&bot, "ann").await, "4");
    });
}

#[test]
fn an_agent_gets_its_own_port_as_host_and_its_refusal_reaches_the_operator() {
    run(async |bed| {
        let (bot, shop) = open_shop(bed).await;
        assert_eq!(ask_node(&bot, "fleet/check", json!({})).await["result"], json!({}));
        let moved: Answer = bot.get("/routes/shop/old").await;
        let place: &str = moved.headers["location"].to_str().unwrap();
        assert!(moved.status == 307 && place.ends_with("/routes/shop/new?a=1"), "{moved:?}");

        shop.get().host = "shop.example.com".into();
        let reply: Value = ask_node(&bot, "fleet/check", json!({})).await;
        let why: &str = reply["error"]["message"].as_str().unwrap();
        assert!(why.contains("403 Forbidden (\"Access is only allowed here\")"), "{why}");
    });
}
