//! Agents serve their customers: channels, trials of changes, and keys that agents write.

use std::{fs, path::PathBuf};

use cluster_tests::{Cluster, SHORT_TRIAL, until};
use serde_json::{Value, json};

use crate::access::WEBSOCKET_SERVER;

/// A runtime whose agents have channels and write their own configuration.
const RUNTIME: &str = r#"
name = "bot"
description = "Has channels"
ports = 1
command = ["/usr/bin/python3", "SHARED/bot.py"]
[config]
path = "config.json"
live = ["channels", "model"]
taken = ["took it"]
reserved = { port = "{port}" }
own = { locked_environment = { READ_ONLY = "1" } }
[secrets]
reference = { when = { from = "fleet" }, value = "/name" }
[probe]
kind = "websocket"
url = "ws://127.0.0.1:{port}/"
steps = [{ send = { health = true } }, { expect = { kind = "health" } }]
interval_ms = 200
timeout_ms = 10000
[channels]
stated = "channels.*"
installed = "SHARED/plugins"
advice = "install {channel}"
login = ["/bin/echo", "code for {channel} {account}"]
reported = "channels.*"
states = [
  { when = { state = "good" }, state = "connected" },
  { when = { state = "new" }, state = "not_linked" },
  { when = {}, why = "state", state = "failing" },
]
settle_s = 1
connect_s = 30
[conversation]
url = "ws://127.0.0.1:{port}/"
[conversation.message]
send = { text = "{text}" }
reply = { when = { kind = "reply" }, value = "/text" }
"#;

/// Program of a bot. The token of a channel is its state, unless `$FAULT` or the file `outage` says
/// otherwise. The reply to a message is the name of the model. Like OpenClaw, the bot does not answer
/// a file that changes nothing.
const SCRIPT: &str = r"
config = None
for f, message in messages():
    try:
        with open('config.json') as file: read = json.load(file)
        if read != config: config = read; print('took it', flush=True)
    except ValueError: pass
    fault = os.environ.get('FAULT') or (os.path.exists('outage') and 'service is down')
    states = {name: {'state': fault or token} for name, token in config['channels'].items()}
    if 'health' in message: send(f, kind='health', channels=states)
    else: send(f, kind='reply', text=config['model'])
";

/// Creates a cluster of one node with the agent `f/a`, whose channel `chat` is connected.
fn with_bot() -> Cluster {
    let cluster = Cluster::hosts(1).timers(SHORT_TRIAL);
    let shared = cluster.shared();
    for folder in ["runtimes", "plugins/chat", "plugins/phone"] {
        fs::create_dir_all(shared.join(folder)).expect("a folder of ours");
    }
    let runtime = RUNTIME.replace("SHARED", shared.to_str().expect("a path"));
    fs::write(shared.join("runtimes/bot.toml"), runtime).expect("a file of ours");
    fs::write(shared.join("bot.py"), [WEBSOCKET_SERVER, SCRIPT].concat()).expect("a file of ours");
    cluster.configure(1, &format!("runtime_dirs = [{:?}]\n", shared.join("runtimes")));
    let cluster = cluster.form(1, "fast");
    assert_eq!(apply(&cluster, "model: small, channels: {chat: good}").0, 0);
    shows(&cluster, "chat connected");
    cluster
}

/// Applies the fleet's configuration, and returns the exit code and the messages.
fn apply(cluster: &Cluster, config: &str) -> (i32, String) {
    let manifest =
        format!("fleets: {{f: {{config: {{{config}}}, agents: {{a: {{runtime: bot}}}}}}}}");
    let said = cluster.cli_with(&["apply", "-f", "-"], &manifest);
    (said.code, said.err)
}

/// Waits until `agent get` shows a text.
fn shows(cluster: &Cluster, text: &str) {
    until(30, text, || cluster.cli(&["agent", "get", "f/a"]).out.contains(text).then_some(()));
}

fn in_home(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.folder(1, "fleets").join("f/a").join(name)
}

fn config(cluster: &Cluster) -> Value {
    let text = fs::read(in_home(cluster, "config.json")).expect("a configuration");
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Replaces the configuration file as the agent's user.
fn write(cluster: &Cluster, text: &str) {
    let command = ["agent", "exec", "f/a", "--", "sh", "-c", "cat >new && mv new config.json"];
    assert_eq!(cluster.cli_with(&command, text).code, 0);
}

#[test]
fn a_change_that_leaves_customers_unserved_is_put_back() {
    let cluster = with_bot();
    let pid = cluster.agent("f/a")["pid"].clone();
    let (code, said) = apply(&cluster, "model: small, channels: {chat: unauthorized}");
    assert!(code == 1 && said.contains("chat was connected and is down: unauthorized"), "{said}");
    until(30, "the good token", || (config(&cluster)["channels"]["chat"] == "good").then_some(()));
    shows(&cluster, "chat connected");

    let test =
        "channels: {chat: good, phone: new}, fleet-cluster: {test: {message: hi, reply: LARGE}}";
    let (code, said) = apply(&cluster, &format!("model: tiny, {test}"));
    assert!(code == 1 && said.contains(r#"test message lacks "LARGE": tiny"#), "{said}");
    let (code, said) = apply(&cluster, &format!("model: large, {test}"));
    assert_eq!((code, &config(&cluster)["fleet-cluster"]), (0, &Value::Null), "{said}");
    shows(&cluster, "phone not linked");
    assert!(cluster.cli(&["status"]).out.contains("f/a: channel phone is not linked"));
    let login = |channel| cluster.cli(&["agent", "login", "f/a", channel]);
    assert_eq!(login("phone/sales").out, "code for phone sales\n");
    assert!(login("fax").err.contains("install fax [CHANNEL_UNKNOWN]"));

    fs::write(in_home(&cluster, "outage"), "").unwrap();
    shows(&cluster, "chat failing: service is down");
    assert!(cluster.cli(&["status"]).out.contains("AGENT_CHANNEL_DOWN"));
    fs::remove_file(in_home(&cluster, "outage")).unwrap();
    shows(&cluster, "chat connected");
    assert_eq!(cluster.agent("f/a")["pid"], pid, "nothing has restarted the agent");

    let said = cluster.cli(&["agent", "update", "f/a", "--env", "FAULT=no proxy"]);
    assert!(said.code == 1 && said.err.contains("is down: no proxy"), "{said:?}");
    shows(&cluster, "chat connected");

    for (config, expected) in [
        (
            "channels: {fax: good}",
            r#"no node has the channel "fax" for bot: check the name, or install"#,
        ),
        ("model: {from: fleet, name: modle}", r#"model refers to the secret "modle""#),
        ("fleet-cluster: {lockd: true}", "lockd"),
        ("fleet-cluster: {test: {message: ' '}}", "test.message is empty"),
    ] {
        let (code, said) = apply(&cluster, config);
        assert!(code != 0 && said.contains(expected), "{config}: {said}");
    }
}

#[test]
fn keys_that_an_agent_writes_stay_until_a_reset_or_a_lock() {
    let cluster = with_bot();
    let named = cluster.cli(&["agent", "exec", "f/a", "--", "sh", "-c", "whoami; ls -A /tmp"]);
    assert_eq!(named.out, format!("agent-{}\n", cluster.agent("f/a")["uid"]));
    let stated = config(&cluster);
    let edit = |key: &str, value: Value| {
        let mut edited = config(&cluster);
        edited[key] = value;
        write(&cluster, &edited.to_string());
    };
    edit("owner", json!({"name": "Ada"}));
    shows(&cluster, "owner.name");
    edit("port", json!(80));
    shows(&cluster, "the cluster decides port");
    until(30, "the stated port", || (config(&cluster)["port"] == stated["port"]).then_some(()));
    // The bot does not answer these repairs, and the host must not wait 30 s for an answer.
    for broken in ["{broken", "{again"] {
        write(&cluster, broken);
        until(25, "a whole file", || config(&cluster).is_object().then_some(()));
        assert_eq!(fs::read_to_string(in_home(&cluster, "config.json.replaced")).unwrap(), broken);
    }
    shows(&cluster, "line 1 on; the earlier file is ~/config.json.replaced");
    assert_eq!(apply(&cluster, "model: large, channels: {chat: good}").0, 0);
    cluster.ok(&["agent", "restart", "f/a"]);
    let kept = config(&cluster);
    assert_eq!([&kept["model"], &kept["owner"]["name"]], ["large", "Ada"]);

    cluster.ok(&["agent", "reset-config", "f/a"]);
    until(30, "the reset", || config(&cluster)["owner"].is_null().then_some(()));
    let locked = "model: large, channels: {chat: good}, fleet-cluster: {locked: true}";
    assert_eq!(apply(&cluster, locked).0, 0);
    assert_eq!(cluster.cli(&["agent", "exec", "f/a", "--", "printenv", "READ_ONLY"]).out, "1\n");
    edit("theme", json!("dark"));
    shows(&cluster, "the cluster decides theme");
}
