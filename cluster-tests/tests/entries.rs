//! Agents delegate through MCP, and programs reach agents through the public entry.

use std::{
    fs,
    io::Write,
    process::{Command, Stdio},
};

use cluster_tests::{CALM, Cluster, until};
use serde_json::{Value, json};

use crate::{
    grants::grant,
    models::{bring, shell, voter_and_worker},
};

/// Agent that calls one tool of MCP for each message, and replies with the tool's text. The message
/// is `TOOL JSON`.
const DELEGATING: &str = r#"
import json, os, sys, urllib.request
text = sys.stdin.read()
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

/// Agent that shouts its message back, and fails on `fail`.
const SHOUTING: [&str; 3] = [
    "/bin/sh",
    "-c",
    r#"text=$(cat); case $text in *fail) exit 3;; esac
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

fn delegating() -> Value {
    agent(&["/usr/bin/python3", "-c", DELEGATING])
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
        "shop": {"agents": {"boss": delegating()}},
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

/// Creates a cluster whose first node has a public listener with the setting `api`.
fn with_entry(nodes: u32) -> Cluster {
    let cluster = Cluster::hosts(nodes);
    open_entry(&cluster);
    cluster.form(nodes, CALM)
}

/// Gives the first host that listener, whose certificate lies in the shared folder.
pub fn open_entry(cluster: &Cluster) {
    let made = rcgen::generate_simple_self_signed(["10.87.0.1".into()]).unwrap();
    let certificate = cluster.shared().join("certificate.pem");
    let key = cluster.shared().join("key.pem");
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let entry = format!(
        "[webhooks]\naddress = \"0.0.0.0:8443\"\ncertificate = {certificate:?}\nkey = {key:?}\n"
    );
    cluster.configure(1, &format!("{entry}api = true\n"));
}

/// Returns the command that sends a chat to `shop/web`.
fn chat_command(cluster: &Cluster, token: &str, text: &str, is_streamed: bool) -> Command {
    let messages = json!([{"role": "user", "content": text}]);
    let body = json!({
        "model": "shop/web",
        "user": "Bob@example.com",
        "stream": is_streamed,
        "messages": messages,
    });
    let mut curl = cluster.command_at_switch("curl");
    curl.args(["-sSi", "--noproxy", "*", "--max-time", "60", "--cacert"]);
    curl.arg(cluster.shared().join("certificate.pem"));
    curl.args(["-H", &format!("Authorization: Bearer {}", token.trim())]);
    curl.args(["-H", "Content-Type: application/json", "-d", &body.to_string()]);
    curl.arg("https://10.87.0.1:8443/v1/chat/completions");
    curl
}

#[test]
fn a_chat_outlives_the_daemon_of_its_agent_and_a_waiting_command_stays_calm() {
    let mut cluster = with_entry(3);
    cluster.point_at(&[1]);
    let (turns, go) = (cluster.shared().join("turns"), cluster.shared().join("go"));
    let script =
        format!("echo >>{turns:?}; until [ -e {go:?} ]; do sleep 0.2; done; echo finished");
    apply(&cluster, &json!({"shop": {"agents": {"web": agent(&["/bin/sh", "-c", &script])}}}));
    bring(&cluster, "shop/web", 2);
    let token = cluster.ok(&["access", "grant", "app", "--role", "caller", "--token"]);
    let chat = chat_command(&cluster, &token, "hi", false).stdout(Stdio::piped()).spawn().unwrap();
    until(20, "the turn", || turns.exists().then_some(()));
    cluster.end(2, "KILL");

    let send = ["agent", "send", "shop/web", "hi", "--timeout", "1s", "--connect-timeout", "1s"];
    let waited = cluster.cli(&send);
    assert!(waited.code == 7 && !waited.err.contains("unknown"), "{waited:?}");

    cluster.start(2);
    fs::write(go, "").unwrap();
    assert_has(&String::from_utf8(chat.wait_with_output().unwrap().stdout).unwrap(), "finished");
    assert_eq!(fs::read_to_string(turns).unwrap(), "\n", "the repeat has the same request id");
}

#[test]
fn a_message_after_a_power_cut_gets_its_reply_without_a_warning() {
    let mut cluster = Cluster::formed(3, "default");
    apply(&cluster, &json!({"shop": {"agents": {"web": agent(&SHOUTING)}}}));
    until(30, "a copy", || cluster.agent("shop/web").to_string().contains("ageMs").then_some(()));
    let lost = cluster.wait_ready_anywhere("shop/web", 20);
    cluster.point_at(&[lost % 3 + 1]);
    let send = ["agent", "send", "shop/web", "hello", "--connect-timeout", "1s"];
    // Open all connections between the two nodes, so that the last message has an unknown outcome.
    (0..8).for_each(|_| drop(cluster.ok(&send)));
    cluster.power_off(lost);
    let said = cluster.cli(&send);
    println!("{}", said.err);
    assert!(said.out.contains("HELLO") && !said.err.contains("unknown"), "{said:?}");
}

#[test]
fn a_chat_gets_the_output_and_the_failure_of_a_real_program() {
    let cluster = with_entry(1);
    apply(&cluster, &json!({"shop": {"agents": {"web": agent(&SHOUTING)}}}));
    let token = cluster.ok(&["access", "grant", "app", "--role", "caller", "--token"]);
    let chat = |text: &str, is_streamed: bool| {
        let mut curl = chat_command(&cluster, &token, text, is_streamed);
        String::from_utf8(curl.output().unwrap().stdout).unwrap()
    };
    assert_has(&chat("hello", false), "HELLO");
    let streamed = chat("again", true);
    assert!(streamed.ends_with("data: [DONE]\n\n"), "{streamed}");
    assert_eq!(streamed.matches("AGAIN").count(), 1, "{streamed}");
    let failed = chat("fail", false);
    assert_has(&failed, "HTTP/1.1 502");
    assert_has(&failed, "x-should-retry: false");
    cluster.ok(&["agent", "stop", "shop/web"]);
    assert_has(&chat("hello", false), "AGENT_STOPPED");
    use_a_shell_with_curl(&cluster, token.trim());
}

/// Checks a stream, the repeat of a chat, and the bytes and the log of a task.
fn use_a_shell_with_curl(cluster: &Cluster, token: &str) {
    apply(cluster, &json!({"dev": {"agents": {"sh": agent(&["/bin/sh"])}}}));
    let script = r#"set -eux
        call() {
          path=$1; shift
          curl -sSN --noproxy '*' --max-time 60 --cacert certificate.pem \
            -H @token "https://10.87.0.1:8443/v1/$path" "$@"
        }
        say() { echo '{"model": "dev/sh", "stream": true, "input": "'"$1"'"}'; }
        turn="echo >>$PWD/turns; echo early; until [ -e $PWD/go ]; do sleep 0.1; done; echo late"
        call responses -H 'Idempotency-Key: k' -d "$(say "$turn")" |
          { grep -m 1 early; touch go; grep completed; }
        call responses -H 'Idempotency-Key: k' -d "$(say "$turn")" | grep late
        [ "$(wc -l <turns)" = 1 ]

        head -c 1500000 /dev/urandom >data
        task='task={"agent": "dev/sh",
          "text": "cd $FLEET_TASK_DIR; echo copying >&2; cp in/data out; cat in/data"}'
        id=$(call tasks --form-string "$task" -F file=@data | grep -o 'dev/[0-9a-f]\{16\}')
        call "tasks/$id/result?wait=50" | cmp - data
        call "tasks/$id/files/data" | cmp - data
        call "tasks/$id" | grep -c '"result_cut":true'
        call "tasks/$id/log" | grep -ac copying
        truncate -s 200M huge
        call tasks --form-string "$task" -F file=@huge --expect100-timeout 50 \
          -w ' sent %{size_upload}' | grep 'TASK_FILES_TOO_LARGE.* sent 0'"#;
    fs::write(cluster.shared().join("token"), format!("Authorization: Bearer {token}")).unwrap();
    let mut shell = cluster.command_at_switch("sh");
    shell.args(["-c", &format!("cd {:?}; {script}", cluster.shared())]);
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn an_assistant_gets_the_tools_of_its_context() {
    let cluster = Cluster::formed(1, CALM);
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
    let careless = ["agent", "create", "shop/careless", "--runtime=exec", "-eAPI_KEY=swordfish"];
    cluster.ok(&[&careless[..], &["--", "sh", "-c", "echo got $API_KEY; sleep 1d"]].concat());
    let log = || Some(call(admin, "logs", json!({"agent": "shop/careless"})));
    assert_eq!(until(30, "the line", || log().filter(|it| it.contains("got"))), "got ***\n");
    let viewer = &grant(&cluster, "guest", &["--role", "viewer"]);
    assert_has(&call(viewer, "usage", json!({})), "budgets: ");
    assert_has(&call(viewer, "ask", job), "you have no tool ask");
}
