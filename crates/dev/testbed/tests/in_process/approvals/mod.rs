//! A held task, and a bot's call of a tool in `confirm`, go on only after a person's word.

mod cuts;
mod outcomes;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fleet_proto::v1::{
    self, GrantRole, Role, SubmitTaskRequest, Task,
    audit_service_client::AuditServiceClient,
    conversation_service_client::ConversationServiceClient,
    manifest_service_client::ManifestServiceClient,
    secret_service_client::SecretServiceClient,
    task::{Reason, State, Told},
    task_service_client::TaskServiceClient,
};
use fleet_testbed::{
    Testbed, agent_name,
    http::{Client, Server},
    run, skip_calendar, task_request, within,
};
use hyper::{Request, Response};
use serde_json::{Value, json};
use tokio::time::sleep;
use tonic::{Code, transport::Channel};

use crate::{api::assert_refused, health::add_notifier, tasks::assert_end};

const BOT: &str = "f/a";
const GUEST: &str = "telegram:1";
/// The server of `refund` honours `Idempotency-Key`, and that of `pay` does not.
const MANIFEST: &str = r#"
fleets:
  f:
    callers: [f]
    models:
      main: {api: openai, url: "http://SHOP/v1"}
      shop: {api: http, url: "http://SHOP/mcp", allow: [POST /], idempotent: true}
      bank: {api: http, url: "http://SHOP/mcp", allow: [POST /]}
      side: {api: http, url: "http://SHOP", allow: [POST /*]}
      other: {api: http, url: "http://other.invalid", allow: [GET /]}
    agents:
      a:
        runtime: nanobot
        model: main/m
        bot:
          audience: everyone
          channels: {telegram: {token: chat, me: 4711}}
          tools:
            shop: {route: shop, use: [refund], confirm: [refund]}
            bank: {route: bank, use: [pay], confirm: [pay]}
"#;

/// An MCP server. The argument `end` lets a call fail, or lose its answer. With `twice`, the first
/// call loses its answer, and each repeat is an error.
fn serve(request: &Request<String>, has_refunded: &AtomicBool) -> Response<String> {
    let asked: Value = serde_json::from_str(request.body()).unwrap_or_default();
    let status = |code: u16| Response::builder().status(code).body(String::new()).unwrap();
    let tool = |name: &str| json!({"name": name, "inputSchema": {"type": "object"}});
    let end: &Value = &asked["params"]["arguments"]["end"];
    let result: Value = match asked["method"].as_str().unwrap_or_default() {
        "" => return status(405),
        "initialize" => json!({
            "protocolVersion": asked["params"]["protocolVersion"],
            "capabilities": {"tools": {}},
            "serverInfo": {"name": "shop", "version": "1"},
        }),
        "tools/list" => json!({"tools": [tool("refund"), tool("pay")]}),
        "tools/call" if end == "cut" => return status(Server::HANG_UP),
        "tools/call" if end == "twice" && !has_refunded.swap(true, Ordering::Relaxed) => {
            return status(Server::HANG_UP);
        }
        "tools/call" if end == "twice" => {
            json!({"content": [{"type": "text", "text": "Refunded already"}], "isError": true})
        }
        "tools/call" if end == "internal" => {
            let error: Value = json!({"code": -32603, "message": "Database gone"});
            return answer(&json!({"jsonrpc": "2.0", "id": asked["id"], "error": error}));
        }
        "tools/call" => {
            json!({"content": [{"type": "text", "text": "Receipt 17"}], "isError": end == "error"})
        }
        _ => return status(202),
    };
    answer(&json!({"jsonrpc": "2.0", "id": asked["id"], "result": result}))
}

fn answer(reply: &Value) -> Response<String> {
    Response::builder().header("content-type", "application/json").body(reply.to_string()).unwrap()
}

/// Returns the arguments and the idempotency key of each call that the server has got.
fn calls(shop: &Server) -> Vec<(Value, String)> {
    let call = |request: Request<String>| {
        let asked: Value = serde_json::from_str(request.body()).ok()?;
        let key: String = request.headers().get("idempotency-key")?.to_str().unwrap().into();
        Some((asked["params"]["arguments"].clone(), key))
    };
    shop.requests().into_iter().filter_map(call).collect()
}

/// Creates the bot, and returns the server of its tools.
async fn open_shop(admin: Channel) -> Server {
    let has_refunded: Arc<AtomicBool> = Arc::default();
    let shop: Server = Server::start(move |request| serve(request, &has_refunded)).await;
    let name: String = "fleets/f/secrets/chat".into();
    let token = v1::SetSecretRequest { name, value: "1:token".into(), ..Default::default() };
    SecretServiceClient::new(admin.clone()).set_secret(token).await.unwrap();
    let manifest: String = MANIFEST.replace("SHOP", &shop.address.to_string());
    let apply = v1::ApplyManifestRequest { manifest, no_wait: true, ..Default::default() };
    ManifestServiceClient::new(admin).apply_manifest(apply).await.unwrap();
    shop
}

/// Calls a tool as a gateway does, and returns what the model reads.
async fn ask(bot: &Client, guest: &str, tool: &str, arguments: Value) -> String {
    ask_in(bot, [guest, "m"], tool, arguments).await
}

/// Like [`ask`], in the turn for one message of a guest.
async fn ask_in(
    bot: &Client,
    [guest, message]: [&str; 2],
    tool: &str,
    mut arguments: Value,
) -> String {
    arguments["_fleet"] = json!({"conversation": guest, "guest": guest, "message": message});
    let params: Value = json!({"name": tool, "arguments": arguments});
    let request: Value =
        json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    let reply: Value = bot.post("/bot/mcp", &request).await.json(200);
    reply["result"]["content"][0]["text"].as_str().expect("a result").into()
}

fn held_request() -> v1::ListTasksRequest {
    v1::ListTasksRequest { needs_approval: true, ..Default::default() }
}

fn approval(name: &str) -> v1::ApproveTaskRequest {
    v1::ApproveTaskRequest { name: name.into(), ..Default::default() }
}

fn refusal(name: &str) -> v1::DeclineTaskRequest {
    v1::DeclineTaskRequest { name: name.into(), ..Default::default() }
}

async fn held(bed: &Testbed) -> Vec<Task> {
    bed.tasks().list_tasks(held_request()).await.unwrap().into_inner().tasks
}

/// Runs a test with the bot on a worker, and gives it the bot's client and the server.
fn with_bot(test: impl AsyncFnOnce(&Testbed, &Client, &Server)) {
    run(async |bed| {
        bed.join(Role::Worker).await;
        let shop: Server = open_shop(bed.admin()).await;
        bed.bring(BOT, 2).await;
        let bot: Client = bed.node(2).for_agents().with_bearer(&bed.node(2).key_of(BOT));
        Box::pin(test(bed, &bot, &shop)).await;
    });
}

/// Makes a request, and returns its task.
async fn request(bed: &Testbed, bot: &Client, guest: &str, tool: &str, arguments: Value) -> String {
    let read: String = ask(bot, guest, tool, arguments).await;
    assert!(read.contains("needs the owner's approval"), "{read}");
    held(bed).await.remove(0).name
}

/// Waits until the bot has the outcome of a call, and returns the task and the note.
async fn outcome(bed: &Testbed, name: &str) -> (Task, String) {
    let is_told = async || Some(bed.get_task(name).await).filter(|it| it.told() == Told::Sent);
    let task: Task = within(120, "the outcome", is_told).await;
    (task, bed.notes(BOT).join("\n"))
}

#[test]
fn a_call_leaves_once_after_the_word_of_an_owner_who_may_approve() {
    with_bot(async |bed, bot, shop| {
        let notifier: Server = add_notifier(bed).await;
        let arguments: Value = json!({"euros": 12.5, "note": "<b>\u{202e}"});
        let name: String = request(bed, bot, GUEST, "refund", arguments.clone()).await;
        assert_eq!(request(bed, bot, GUEST, "refund", arguments.clone()).await, name);
        let count_notes =
            || notifier.requests().iter().filter(|it| it.body().contains(&name)).count();
        within(30, "the notification", async || (count_notes() > 0).then_some(())).await;

        let owner = async |grant: &str, may: &[&str]| {
            let token: String = bed.grant_with(grant, GrantRole::Owner, &["f"], may).await;
            TaskServiceClient::new(bed.node(2).with_token(&token))
        };
        let mut plain = owner("plain", &["edit"]).await;
        let mut maria = owner("maria", &["approve"]).await;
        let refused = plain.approve_task(approval(&name)).await.unwrap_err();
        assert_refused(&refused, Code::PermissionDenied, "NOT_ALLOWED");
        let hidden = plain.list_tasks(held_request()).await.unwrap().into_inner().tasks;
        assert_eq!((hidden.len(), &hidden[0].tool_call), (1, &None));
        let shown: Task =
            maria.list_tasks(held_request()).await.unwrap().into_inner().tasks.remove(0);
        assert_end(&shown, State::Waiting, Reason::NeedsApproval, 0);
        let call: v1::ToolCall = shown.tool_call.unwrap();
        assert_eq!((call.arguments, call.guest), (arguments.to_string(), GUEST.into()));

        // The bot's own key neither decides nor reaches the server.
        // `other` has another server, so only its own rule refuses the request.
        for (path, why) in [("shop/", "approval"), ("side/mcp", "approval"), ("other/", "POST")] {
            let direct =
                bot.post(&format!("/routes/{path}"), &json!({"method": "tools/call"})).await;
            assert!(direct.status == 403 && direct.body.contains(why), "{direct:?}");
        }
        let mut as_bot = tonic::Request::new(approval(&name));
        as_bot.metadata_mut().insert("fleet-agent", BOT.parse().unwrap());
        as_bot.metadata_mut().insert("fleet-passed-on", "1".parse().unwrap());
        let voter: String = bed.node(1).data.load().unwrap().address.api;
        let link = fleet_client::connect_node(&bed.node(2).identity, bed.node(1).id, &voter);
        let mut node = TaskServiceClient::new(link.unwrap());
        let refused = node.approve_task(as_bot).await.unwrap_err();
        assert!(refused.message().contains("agents may not"), "{refused:?}");
        sleep(Duration::from_secs(10)).await;
        assert_eq!((calls(shop).len(), count_notes()), (0, 1));

        for _ in 0..2 {
            maria.approve_task(approval(&name)).await.unwrap();
        }
        let late = maria.decline_task(refusal(&name)).await.unwrap_err();
        assert_refused(&late, Code::FailedPrecondition, "TASK_NOT_HELD");
        let (task, note) = outcome(bed, &name).await;
        assert_end(&task, State::Succeeded, Reason::Unspecified, 1);
        assert_eq!((&*task.approver, &*task.result), ("maria", "Receipt 17"));
        let rules: Value =
            serde_json::from_str(include_str!("../../../../../../gateways/rules.json")).unwrap();
        assert!(note.starts_with(rules["desk"]["note"].as_str().unwrap()), "{note}");
        assert!(note.contains(") was approved, and is done. The result: Receipt 17"), "{note}");
        assert!(ask(bot, GUEST, "refund", arguments.clone()).await.contains("Receipt 17"));
        assert_eq!(Vec::from_iter(calls(shop).into_iter().map(|it| it.0)), [arguments]);
        assert!(bed.received(BOT).iter().all(|it| !it.text.contains("euros")));

        let result = v1::GetTaskResultRequest { name, ..Default::default() };
        let refused = plain.get_task_result(result).await.unwrap_err();
        assert_refused(&refused, Code::PermissionDenied, "NOT_ALLOWED");
        let mut audit = AuditServiceClient::new(bed.admin());
        let all = audit.list_audit_entries(v1::ListAuditEntriesRequest::default()).await.unwrap();
        let entries = all.into_inner().entries;
        assert!(entries.iter().any(|it| it.action == "ApproveTask" && it.caller == "maria"));
    });
}

#[test]
fn a_guest_hears_of_a_decline_an_error_a_doubt_and_an_expiry() {
    with_bot(async |bed, bot, shop| {
        let declined: String = request(bed, bot, GUEST, "refund", json!({})).await;
        bed.tasks().decline_task(refusal(&declined)).await.unwrap();
        let (task, note) = outcome(bed, &declined).await;
        assert_end(&task, State::Cancelled, Reason::Declined, 0);
        assert!(note.contains("with {}) was declined. Nothing was done."), "{note}");
        let late = bed.tasks().approve_task(approval(&declined)).await.unwrap_err();
        assert_refused(&late, Code::FailedPrecondition, "TASK_NOT_HELD");
        let retry = v1::RetryTaskRequest { name: declined, ..Default::default() };
        let refused = bed.tasks().retry_task(retry).await.unwrap_err();
        assert_refused(&refused, Code::FailedPrecondition, "TASK_NOT_HELD");

        for (end, reason, words) in [
            ("error", Reason::ToolFailed, "has failed. The error: Receipt 17"),
            ("cut", Reason::OutcomeUnknown, "nobody knows whether it was done"),
        ] {
            let name: String = request(bed, bot, GUEST, "pay", json!({"end": end})).await;
            bed.tasks().approve_task(approval(&name)).await.unwrap();
            let (task, note) = outcome(bed, &name).await;
            assert_end(&task, State::Failed, reason, 1);
            assert!(note.contains(words), "{note}");
        }

        let filter = Some(v1::TaskFilter { parent: "fleets/f".into(), ..Default::default() });
        let all = v1::RetryTasksRequest { filter, ..Default::default() };
        let report = bed.tasks().retry_tasks(all).await.unwrap().into_inner().report.unwrap();
        assert_eq!((report.task_count, report.refused_count), (0, 0));

        let forgotten: String = request(bed, bot, GUEST, "pay", json!({})).await;
        skip_calendar(Duration::from_secs(24 * 3_600));
        let (task, note) = outcome(bed, &forgotten).await;
        assert_end(&task, State::Failed, Reason::DeadlinePassed, 0);
        assert!(note.contains("with {}) has expired"), "{note}");
        assert_eq!(calls(shop).len(), 2);
    });
}

#[test]
fn requests_have_limits_and_end_with_a_block_or_an_erasure() {
    with_bot(async |bed, bot, shop| {
        let large: String = ask(bot, GUEST, "pay", json!({"a": "x".repeat(16 << 10)})).await;
        assert!(large.contains("at most 16384 bytes"), "{large}");
        let mut names: Vec<String> = Vec::new();
        for number in 0..3 {
            names.push(request(bed, bot, GUEST, "pay", json!({"number": number})).await);
        }
        assert!(ask(bot, GUEST, "pay", json!({})).await.contains("too many requests"));
        let other: String = request(bed, bot, "telegram:2", "pay", json!({})).await;

        let mut chats = ConversationServiceClient::new(bed.admin());
        let block = v1::BlockGuestRequest { name: agent_name(BOT), guest: GUEST.into() };
        chats.block_guest(block).await.unwrap();
        assert_eq!(Vec::from_iter(held(bed).await.into_iter().map(|it| it.name)), [&*other]);
        assert!(bed.get_task(&names[0]).await.tool_call.is_some());
        let erase = v1::EraseGuestRequest { name: agent_name(BOT), guest: "telegram:2".into() };
        chats.erase_guest(erase).await.unwrap();
        assert_eq!(bed.get_task(&other).await.tool_call, None);
        for name in names.iter().chain([&other]) {
            assert_end(&bed.get_task(name).await, State::Cancelled, Reason::GuestGone, 0);
            bed.tasks().approve_task(approval(name)).await.unwrap_err();
        }
        sleep(Duration::from_secs(5)).await;
        assert!(calls(shop).is_empty() && bed.notes(BOT).is_empty());
    });
}

#[test]
fn a_held_task_lets_others_pass_and_needs_an_approval_for_each_run() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent(BOT).await;
        let submit =
            SubmitTaskRequest { confirm: true, attempts_max: 1, ..task_request(BOT, "fail") };
        let name: String = bed.submit(submit).await;
        let plain: String = bed.submit(task_request(BOT, "plain")).await;
        bed.wait_ended(&plain).await;
        let refused = bed.tasks().approve_task(approval(&plain)).await.unwrap_err();
        assert!(refused.message().contains("needs no approval"), "{refused:?}");
        assert_end(&bed.get_task(&name).await, State::Waiting, Reason::NeedsApproval, 0);

        bed.tasks().approve_task(approval(&name)).await.unwrap();
        assert_end(&bed.wait_ended(&name).await, State::Failed, Reason::AgentFailed, 1);
        let retry = v1::RetryTaskRequest { name: name.clone(), ..Default::default() };
        bed.tasks().retry_task(retry).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        assert_end(&bed.get_task(&name).await, State::Waiting, Reason::NeedsApproval, 1);
        bed.tasks().decline_task(refusal(&name)).await.unwrap();
        assert_end(&bed.get_task(&name).await, State::Cancelled, Reason::Declined, 1);
        assert_eq!(bed.received(BOT).len(), 2);
    });
}
