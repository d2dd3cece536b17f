//! Agents delegate through MCP, and programs reach agents through the public entry.

use std::{collections::BTreeSet, fs, io::Write, process::Stdio};

use cluster_tests::{Cluster, until};
use serde_json::{Value, json};

use crate::{
    grants::grant,
    models::{bring, shell, voter_and_worker},
};

/// Agent that calls one tool of MCP for each message, and replies with the tool's text. The message
/// is `TOOL JSON`. With an argument, the agent asks the agent of that name instead.
const DELEGATING: &str = r#"
import json, os, sys, urllib.request
text = sys.stdin.read()
if sys.argv[1:]: text = 'ask ' + json.dumps({'agent': sys.argv[1], 'text': 'do it'})
tool, arguments = text.strip().splitlines()[-1].split(' ', 1)
call = {'jsonrpc': '2.0', 'id': 1, 'method': 'tools/call',
        'params': {'name': tool, 'arguments': json.loads(arguments)}}
url = os.environ['FLEET_URL'] + '/mcp'
headers = {'Authorization': 'Bearer ' + os.environ['FLEET_KEY'],
           'Content-Type': 'application/json', 'Accept': 'application/json, text/event-stream'}
request = urllib.request.Request(url, json.dumps(call).encode(), headers)
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
result = json.load(opener.open(request))['result']
print('ERROR' if result['isError'] else 'OK', result['content'][0]['text'])
"#;

/// Agent that shouts its message back, fails on `fail`, and never ends on `hang`.
const SHOUTING: [&str; 3] = [
    "/bin/sh",
    "-c",
    r#"text=$(cat); case $text in *fail) exit 3;; *hang) sleep 600;; esac
       echo "$text" | tr a-z A-Z"#,
];

/// Creates the fleets of a manifest, whose agents are given by their commands.
fn apply(cluster: &Cluster, fleets: &Value) {
    let said = cluster.cli_with(&["apply", "-"], &json!({"fleets": fleets}).to_string());
    assert_eq!(said.code, 0, "{said:?}");
}

fn agent(command: &[&str]) -> Value {
    json!({"runtime": "command", "command": command, "description": "does small jobs"})
}

fn delegating(to: &[&str]) -> Value {
    agent(&[&["/usr/bin/python3", "-c", DELEGATING], to].concat())
}

/// Gives an agent a task, and returns the reply.
fn task(cluster: &Cluster, agent: &str, text: &str) -> String {
    cluster.ok(&["task", "submit", agent, "--wait", text])
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}

#[test]
fn an_agent_delegates_to_another_node_where_the_called_fleet_allows_it() {
    let cluster = voter_and_worker();
    let fleets = json!({
        "shop": {"agents": {"boss": delegating(&[])}},
        "dev": {"agents": {"coder": agent(&SHOUTING)}},
        "bank": {"agents": {"clerk": agent(&SHOUTING)}},
    });
    apply(&cluster, &fleets);
    bring(&cluster, "shop/boss", 2);
    bring(&cluster, "dev/coder", 1);
    let boss = |text: &str| task(&cluster, "shop/boss", text);
    let ask = r#"ask {"agent": "dev/coder", "text": "write it"}"#;
    let refused = boss(ask);
    assert!(refused.starts_with("ERROR") && refused.contains("--caller shop"), "{refused}");

    cluster.ok(&["fleet", "update", "dev", "--caller", "shop"]);
    let listed = boss("list_agents {}");
    assert!(listed.contains("does small jobs") && !listed.contains("bank/"), "{listed}");
    assert_has(&boss(ask), "The reply:\n\nWRITE IT");
    assert_has(&boss("status {}"), "ERROR you have no tool status");
    let foreign = cluster.ok(&["task", "submit", "dev/coder", "private"]);
    let read = boss(&format!("get_task {}", json!({"task": foreign.trim()})));
    assert!(read.starts_with("ERROR") && !read.contains("PRIVATE"), "{read}");

    let post = |key: &str| {
        let script = format!(
            r#"curl -sS --noproxy '*' -H "Authorization: Bearer {key}" \
               "$FLEET_URL/v1/tasks?wait=20" -d '{{"agent": "dev/coder", "text": "by http"}}'"#
        );
        shell(&cluster, "shop/boss", &script).out
    };
    assert_has(&post("$FLEET_KEY"), "BY HTTP");
    assert_has(&post("${FLEET_KEY}0"), "authentication_error");
}

#[test]
fn agents_that_always_delegate_end_at_the_limits() {
    let cluster = Cluster::formed(1, "fast");
    let link = |number: u32| (format!("a{number}"), delegating(&[&format!("f/a{}", number + 1)]));
    let mut agents: serde_json::Map<String, Value> = (1..=6).map(link).collect();
    agents.insert("ping".into(), delegating(&["f/pong"]));
    agents.insert("pong".into(), delegating(&["f/ping"]));
    apply(&cluster, &json!({"f": {"callers": ["f"], "agents": agents}}));
    let chain = task(&cluster, "f/a1", "go");
    assert_has(&chain, "[DELEGATION_LIMIT]");
    assert_eq!(chain.matches("has succeeded").count(), 4, "{chain}");
    assert_has(&task(&cluster, "f/ping", "go"), "[DELEGATION_CYCLE]");
}

/// Creates a cluster whose second node is a worker. Both nodes have a public entry, and only that
/// of the worker has the setting `api`.
fn with_entry() -> Cluster {
    let mut cluster = Cluster::hosts(2);
    let made =
        rcgen::generate_simple_self_signed(["10.87.0.1".into(), "10.87.0.2".into()]).unwrap();
    let certificate = cluster.shared().join("certificate.pem");
    let key = cluster.shared().join("key.pem");
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let entry = format!(
        "[webhooks]\naddress = \"0.0.0.0:8443\"\ncertificate = {certificate:?}\nkey = {key:?}\n"
    );
    cluster.configure(1, &entry);
    cluster.configure(2, &format!("{entry}api = true\n"));
    cluster = cluster.form(1, "fast");
    assert_eq!(cluster.join(2, &cluster.token(&["--role", "worker"])).code, 0);
    cluster.start(2);
    until(60, "two active nodes", || {
        let nodes = cluster.cli(&["node", "list", "-o", "json"]).out;
        (nodes.matches("STATE_ACTIVE").count() == 2).then_some(())
    });
    let web = agent(&SHOUTING);
    let fleets = json!({
        "shop": {"agents": {"web-1": web, "web-2": web, "web-3": web}},
        "bank": {"agents": {"clerk": web}},
    });
    apply(&cluster, &fleets);
    cluster
}

/// A program outside the cluster.
struct Program<'c> {
    cluster: &'c Cluster,
    host: u32,
    token: String,
}

/// The answer to a request.
#[derive(Debug)]
struct Answer {
    status: u16,
    head: String,
    body: String,
}

impl Answer {
    #[track_caller]
    fn json(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        serde_json::from_str(&self.body).unwrap()
    }
}

impl<'c> Program<'c> {
    fn with_grant(cluster: &'c Cluster, name: &str, role: &str, fleet: &str) -> Self {
        let token =
            cluster.ok(&["access", "grant", name, "--role", role, "--fleet", fleet, "--token"]);
        Self { cluster, host: 2, token: token.trim().into() }
    }

    /// Sends a request, which is a GET if the body is null.
    fn send(&self, path: &str, headers: &[&str], body: &Value) -> Answer {
        let mut curl = self.cluster.command_at_switch("curl");
        curl.args(["-sSi", "--noproxy", "*", "--max-time", "60", "--cacert"]);
        curl.arg(self.cluster.shared().join("certificate.pem"));
        curl.arg(format!("https://10.87.0.{}:8443{path}", self.host));
        let authorization = format!("Authorization: Bearer {}", self.token);
        let usual = ["Content-Type: application/json", "Expect:", &authorization];
        let usual = &usual[..if self.token.is_empty() { 2 } else { 3 }];
        curl.args(usual.iter().chain(headers).flat_map(|header| ["-H", header]));
        if !body.is_null() {
            curl.args(["--data-binary", "@-"]);
        }
        let mut child = curl.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // A request without a body reads no input, and may have ended already.
        let _ = child.stdin.take().unwrap().write_all(body.to_string().as_bytes());
        let text = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").expect("an answer");
        Answer { status: head[9..12].parse().unwrap(), head: head.into(), body: body.into() }
    }

    fn get(&self, path: &str) -> Answer {
        self.send(path, &[], &Value::Null)
    }

    fn chat(&self, model: &str, text: &str, mut rest: Value) -> Answer {
        rest["model"] = json!(model);
        rest["messages"] = json!([{"role": "user", "content": text}]);
        self.send("/v1/chat/completions", &[], &rest)
    }
}

#[test]
fn programs_chat_and_submit_tasks_as_far_as_their_grants_allow() {
    let cluster = with_entry();
    chats_stay_with_their_agents(&cluster);
    grants_limit_all_routes(&cluster);
}

fn chats_stay_with_their_agents(cluster: &Cluster) {
    let app = Program::with_grant(cluster, "chat", "caller", "shop");
    let models = app.get("/v1/models").json(200);
    let names: Vec<&Value> =
        models["data"].as_array().unwrap().iter().map(|it| &it["id"]).collect();
    assert_eq!(names, ["shop/web-1", "shop/web-2", "shop/web-3"]);
    let mut used = BTreeSet::new();
    for user in ["ann", "Bob@example.com", "cy", "dee", "ed"] {
        let whole = app.chat("shop/web-*", "hello", json!({"user": user})).json(200);
        assert_has(whole["choices"][0]["message"]["content"].as_str().unwrap(), "HELLO");
        let streamed = app.chat("shop/web-*", "again", json!({"user": user, "stream": true}));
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

    let failed = app.chat("shop/web-1", "fail", json!({}));
    assert!(failed.status == 502 && failed.head.contains("x-should-retry: false"), "{failed:?}");
    app.chat("shop/nobody", "hello", json!({})).json(404);
    app.chat("shop/nobody-*", "hello", json!({})).json(404);
    assert_eq!(app.chat("gpt-4", "hello", json!({})).json(400)["error"]["param"], "model");
    app.chat("shop/web-1", &"x".repeat(2 << 20), json!({})).json(413);

    // No other member answers for an agent that is stopped or that starts.
    let ann = || app.chat("shop/web-*", "hello", json!({"user": "ann"}));
    let own = ann().json(200)["model"].as_str().unwrap().to_owned();
    cluster.ok(&["agent", "stop", &own]);
    assert_eq!(ann().json(409)["error"]["code"], "AGENT_STOPPED");
    cluster.ok(&["agent", "start", &own, "--no-wait"]);
    let back = until(30, "the start", || Some(ann()).filter(|answer| answer.status != 409));
    assert_eq!(back.json(200)["model"], own);
}

fn grants_limit_all_routes(cluster: &Cluster) {
    let app = Program::with_grant(cluster, "app", "caller", "shop");
    let job = json!({"agent": "shop/web-1", "text": "sort this"});
    let submit = || app.send("/v1/tasks?wait=20", &["Idempotency-Key: mail-1"], &job);
    let done = submit().json(201);
    assert_has(done["result"].as_str().unwrap(), "SORT THIS");
    assert_eq!(submit().json(200)["id"], done["id"]);
    let path = format!("/v1/tasks/{}", done["id"].as_str().unwrap());
    assert_eq!(app.get(&path).json(200)["state"], "succeeded");
    let open =
        app.send("/v1/tasks", &[], &json!({"agent": "shop/web-2", "text": "hang"})).json(201);
    let open = format!("/v1/tasks/{}", open["id"].as_str().unwrap());
    assert_eq!(app.get(&format!("{open}?wait=1")).json(200)["end_time"], Value::Null);
    app.send(&format!("{open}/cancel"), &[], &json!({})).json(200);
    assert_eq!(app.get(&format!("{open}?wait=20")).json(200)["state"], "cancelled");
    let list = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/list"});
    let tools = app.send("/mcp", &["Accept: application/json, text/event-stream"], &list).json(200);
    assert_eq!(tools["result"]["tools"].as_array().unwrap().len(), 4);

    Program::with_grant(cluster, "other", "caller", "shop").get(&path).json(404);
    for (name, role, fleet) in [("teller", "caller", "bank"), ("guest", "viewer", "shop")] {
        let program = Program::with_grant(cluster, name, role, fleet);
        program.send("/v1/tasks", &[], &job).json(403);
        program.chat("shop/web-1", "hello", json!({})).json(403);
    }
    let closed = Program { cluster, host: 1, token: app.token.clone() };
    assert_eq!(closed.get("/v1/models").status, 404);
    assert_eq!(app.get("/a/shop/web-1/x").body, "not found\n");
    let wrong = format!("{}{}", &app.token[..app.token.len() - 64], "0".repeat(64));
    for token in [String::new(), "sk-1".into(), wrong] {
        let stranger = Program { cluster, host: 2, token };
        for route in ["/v1/tasks", "/v1/chat/completions", "/mcp"] {
            stranger.send(route, &[], &job).json(401);
        }
    }
    cluster.ok(&["access", "revoke", "app"]);
    until(5, "the refusal", || (app.get(&path).status == 401).then_some(()));
}

#[test]
fn an_assistant_gets_the_tools_of_its_context() {
    let cluster = Cluster::formed(1, "fast");
    let mut web = agent(&SHOUTING);
    web["environment"] = json!({"COLOUR": "ultramarine"});
    apply(&cluster, &json!({"shop": {"agents": {"web": web}}}));
    let call = |context: &std::path::Path, tool: &str, arguments: Value| {
        let client = json!({"name": "test", "version": "1"});
        let hello =
            json!({"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": client});
        let call = json!({"name": tool, "arguments": arguments});
        let mut command = cluster.command_at_switch(cluster_tests::binary());
        command.arg("--context").arg(context).arg("mcp");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut input = child.stdin.take().unwrap();
        for message in [
            json!({"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": hello}),
            json!({"jsonrpc": "2.0", "method": "notifications/initialized"}),
            json!({"jsonrpc": "2.0", "id": 2, "method": "tools/call", "params": call}),
        ] {
            writeln!(input, "{message}").unwrap();
        }
        let answers = serde_json::Deserializer::from_reader(child.stdout.take().unwrap());
        let answer: Value = answers.into_iter().nth(1).unwrap().unwrap();
        drop(input);
        assert!(child.wait().unwrap().success());
        answer["result"]["content"][0]["text"].as_str().unwrap().to_owned()
    };
    let admin = &cluster.context();
    let job = json!({"agent": "shop/web", "text": "hello"});
    assert_has(&call(admin, "ask", job.clone()), "HELLO");
    assert_has(&call(admin, "status", json!({})), r#""displayName":"n1""#);
    let explained = call(admin, "explain", json!({"agent": "shop/web"}));
    assert!(explained.contains("PLACED") && !explained.contains("ultramarine"), "{explained}");
    assert_has(&call(admin, "logs", json!({"agent": "shop/nobody"})), "[AGENT_NOT_FOUND]");
    let viewer = &grant(&cluster, "guest", &["--role", "viewer"]);
    assert_has(&call(viewer, "usage", json!({})), "budgets: ");
    assert_has(&call(viewer, "ask", job), "you have no tool ask");
}
