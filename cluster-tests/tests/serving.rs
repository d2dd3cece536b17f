//! Agents serve their customers: channels, trials of changes, and keys that agents write.

use std::{fs, path::PathBuf};

use cluster_tests::{CALM, Cluster, SHORT_TRIAL, host_of, until, until_deadline};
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
refused = ["refused:"]
busy = ["in a turn"]
reserved = { port = "{port}" }
own = { copies = [".good"], accepted = ".good", locked_environment = { READ_ONLY = "1" } }
[repair]
command = ["/usr/bin/touch", "repaired"]
exit_codes = [78]
timeout_s = 60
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
delivery = "owed.*"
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
/// otherwise, and no channel connects while the file `hold` lies beside the program. The reply to a
/// message is the name of the model.
///
/// Like OpenClaw, the bot refuses the key `unknown`, copies each file that it accepts, and does not
/// answer a file that changes nothing. While the file `deaf` exists, only a start reads the file.
/// The file `busy` lets the bot refuse one configuration, and `owed` has its unanswered messages.
/// While `starve` exists, the bot mostly waits for a processor.
const SCRIPT: &str = r"
config, stamp = None, None
def read_config():
    global config, stamp
    with open('config.json') as file: text, about = file.read(), os.fstat(file.fileno())
    if stamp == (text, about.st_mtime_ns): return
    stamp = (text, about.st_mtime_ns)
    try: read = json.loads(text)
    except ValueError: return print('refused: no JSON', flush=True)
    if 'unknown' in read: return print('refused: no such key', flush=True)
    if os.path.exists('busy'): os.remove('busy'); return print('refused: in a turn', flush=True)
    with open('copy', 'w') as file: file.write(text)
    os.rename('copy', 'config.json.good')
    if read != config: config = read; print('took it', flush=True)
read_config()
if not config: exit(78)
for f, message in messages():
    if not os.path.exists('deaf'): read_config()
    if os.path.exists('starve'):
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
        is_bot = os.fork() and os.fork() and os.fork()
        while os.path.exists('starve'): pass
        if not is_bot: os._exit(0)
    fault = os.environ.get('FAULT') or (os.path.exists('outage') and 'service is down')
    states = {name: {'state': fault or token} for name, token in config['channels'].items()}
    if os.path.exists(os.path.dirname(__file__) + '/hold'): states = {name: {} for name in states}
    owed = json.load(open('owed')) if os.path.exists('owed') else {}
    owed |= {name: {'login_refused': True} for name in states if states[name] == {'state': 'wrong'}}
    if 'health' in message: send(f, kind='health', channels=states, owed=owed)
    else: open('asked', 'w').close(); send(f, kind='reply', text=config['model'])
";

/// Creates a cluster with the agent `f/a`, whose channel `chat` is connected.
fn with_bot(nodes: u32) -> Cluster {
    let cluster = Cluster::hosts(nodes).timers(SHORT_TRIAL);
    let shared = cluster.shared();
    for folder in ["runtimes", "plugins/chat", "plugins/phone"] {
        fs::create_dir_all(shared.join(folder)).expect("a folder of ours");
    }
    let runtime = RUNTIME.replace("SHARED", shared.to_str().expect("a path"));
    fs::write(shared.join("runtimes/bot.toml"), runtime).expect("a file of ours");
    fs::write(shared.join("bot.py"), [WEBSOCKET_SERVER, SCRIPT].concat()).expect("a file of ours");
    for node in 1..=nodes {
        cluster.configure(node, &format!("runtime_dirs = [{:?}]\n", shared.join("runtimes")));
    }
    let cluster = cluster.form(nodes, CALM);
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

/// Begins a change that gives the channel a wrong token. The channel fails after [`fails_at_last`].
fn begin_wrong_token(cluster: &Cluster) {
    fs::write(cluster.shared().join("hold"), "").expect("a file of ours");
    cluster.ok(&[
        "fleet",
        "update",
        "f",
        "--no-wait",
        "--config",
        r#"{"model": "small", "channels": {"chat": "revoked"}}"#,
    ]);
}

/// Lets the channel fail, and waits until the change is put back.
fn fails_at_last(cluster: &Cluster) {
    fs::remove_file(cluster.shared().join("hold")).expect("a file of ours");
    until(60, "the end of the change", || {
        let said = cluster.cli(&["change", "status", "f"]);
        (said.out + &said.err).contains("chat was connected and is down: revoked").then_some(())
    });
    shows(cluster, "chat connected");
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
    let mut cluster = with_bot(1);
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
    assert!(login("fax").err.contains("install NAME [CHANNEL_UNKNOWN]"));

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
            r#"no node has the channel "fax" for bot: check the name (installed: chat, phone)"#,
        ),
        ("channels: {phoen: good}", r#"write "phone" if you mean that channel"#),
        ("model: {from: fleet, nam: key}", "model is no valid reference to a secret"),
        ("port: 80", "correct the fleet's config"),
        ("model: {from: fleet, name: modle}", r#"model refers to the secret "modle""#),
        ("fleet-cluster: {lockd: true}", "lockd"),
        ("fleet-cluster: {test: {message: ' '}}", "test.message is empty"),
    ] {
        let (code, said) = apply(&cluster, config);
        assert!(code != 0 && said.contains(expected), "{config}: {said}");
    }

    begin_wrong_token(&cluster);
    until(30, "the token", || (config(&cluster)["channels"]["chat"] == "revoked").then_some(()));
    cluster.end(1, "KILL");
    cluster.start(1);
    cluster.wait_active(1);
    fails_at_last(&cluster);
}

#[test]
fn a_trial_follows_a_move_and_only_the_first_agent_gets_the_test_message() {
    let cluster = with_bot(2);
    let home = |agent: &str| cluster.folder(host_of(&cluster.agent(agent)), "fleets").join(agent);
    let record = home("f/a").join(".fleet-served.json");
    until(30, "the record", || fs::read_to_string(&record).ok().filter(|it| it.contains("chat")));
    fs::write(cluster.shared().join("hold"), "").unwrap();
    cluster.ok(&["agent", "move", "f/a", "--no-wait"]);
    cluster.wait_ready("f/a", 2, 30);
    shows(&cluster, "chat connecting");
    begin_wrong_token(&cluster);
    fails_at_last(&cluster);

    for more in ["model: small", "model: large, fleet-cluster: {test: {message: hi}}"] {
        let agents = "a: {runtime: bot}, b: {runtime: bot}";
        let manifest = format!(
            "fleets: {{f: {{config: {{channels: {{chat: good}}, {more}}}, agents: {{{agents}}}}}}}"
        );
        let said = cluster.cli_with(&["apply", "-f", "-"], &manifest);
        assert_eq!(said.code, 0, "{said:?}");
    }
    let asked = ["f/a", "f/b"].map(|agent| home(agent).join("asked").exists());
    assert_ne!(asked[0], asked[1]);
}

#[test]
fn slow_keys_that_an_agent_writes_stay_until_a_reset_or_a_lock() {
    let cluster = with_bot(1);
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
        until_deadline(25, "a whole file", || config(&cluster).is_object().then_some(()));
        assert_eq!(fs::read_to_string(in_home(&cluster, "config.json.replaced")).unwrap(), broken);
    }
    shows(&cluster, "line 1 on; the earlier file is ~/config.json.replaced");
    // The refusal may come before or after the change, which is not to blame.
    edit("unknown", json!(1));
    let (code, said) = apply(&cluster, "model: large, channels: {chat: good}");
    assert_eq!(code, 0, "{said}");
    shows(&cluster, "refused its own edit of unknown (refused: no such key)");
    let replaced = || fs::read_to_string(in_home(&cluster, "config.json.replaced")).unwrap();
    assert!(replaced().contains("unknown") && config(&cluster)["unknown"].is_null());

    let deaf = in_home(&cluster, "deaf");
    fs::write(&deaf, "").unwrap();
    // The bot reads no file after its answer to this message.
    cluster.ok(&["agent", "send", "f/a", "hello"]);
    edit("unknown", json!(2));
    cluster.ok(&["agent", "restart", "f/a"]);
    shows(&cluster, "refused its own edit of unknown (it did not start)");
    assert!(!in_home(&cluster, "repaired").exists(), "the runtime's repair was not needed");
    let kept = config(&cluster);
    assert_eq!([&kept["model"], &kept["owner"]["name"]], ["large", "Ada"]);

    let operator = cluster.operator();
    let reset = std::thread::spawn(move || operator.run(&["agent", "reset-config", "f/a"], ""));
    until(30, "the reset", || {
        let is_listed = cluster.ok(&["agent", "get", "f/a"]).contains("owner.name");
        (!is_listed && config(&cluster)["owner"].is_null()).then_some(())
    });
    assert!(!reset.is_finished(), "the bot has not taken the file");
    fs::remove_file(deaf).unwrap();
    assert_eq!(reset.join().unwrap().code, 0);
    let locked = "model: large, channels: {chat: good}, fleet-cluster: {locked: true}";
    assert_eq!(apply(&cluster, locked).0, 0);
    assert_eq!(cluster.cli(&["agent", "exec", "f/a", "--", "printenv", "READ_ONLY"]).out, "1\n");
    edit("theme", json!("dark"));
    shows(&cluster, "the cluster decides theme");
}

#[test]
fn an_agent_that_is_in_a_turn_gets_its_configuration_again() {
    let cluster = with_bot(1);
    let pid = cluster.agent("f/a")["pid"].clone();
    fs::write(in_home(&cluster, "busy"), "").unwrap();
    let (code, said) = apply(&cluster, "model: large, channels: {chat: good}");
    assert_eq!(code, 0, "{said}");
    assert!(!in_home(&cluster, "busy").exists());
    assert_eq!(cluster.ok(&["agent", "send", "f/a", "hello"]).trim(), "large");
    assert_eq!(cluster.agent("f/a")["pid"], pid);
}

#[test]
fn an_unanswered_message_is_named_and_only_a_wrong_password_fails_a_change() {
    let cluster = with_bot(1);
    let pid = cluster.agent("f/a")["pid"].clone();
    let owe = |chat: Value| {
        fs::write(in_home(&cluster, "next"), json!({"chat": chat}).to_string()).unwrap();
        fs::rename(in_home(&cluster, "next"), in_home(&cluster, "owed")).unwrap();
    };
    let is_named = || cluster.cli(&["status"]).out.contains("AGENT_MESSAGE_UNANSWERED");
    owe(json!({"unanswered": 1, "stalled_ms": 20_000, "cause": "turn", "refused": 2}));
    for text in ["1 on chat, last progress", "2 answers on chat", "chat may lose messages"] {
        shows(&cluster, text);
    }
    assert!(!is_named(), "the turn makes progress");
    owe(json!({"promised": true, "unanswered": 1, "stalled_ms": 61_000, "cause": "send"}));
    shows(&cluster, "over a minute, because the chat service has not accepted the answer");
    assert!(is_named() && !cluster.ok(&["agent", "get", "f/a"]).contains("no promise"));

    let (code, said) = apply(&cluster, "model: small, channels: {chat: good, phone: wrong}");
    assert!(code == 1 && said.contains("phone cannot log in"), "{said}");
    let (code, said) = apply(&cluster, "model: small, channels: {chat: good, phone: away}");
    // The change passes, and only the verdict names the outage.
    assert!(code == 1 && said.contains("1 of 1 agents changed"), "{said}");

    // A revoked password blocks no other change, but another wrong password is no cure.
    owe(json!({"login_refused": true}));
    shows(&cluster, "rejects its password");
    for (token, code) in [("good", 0), ("wrong", 1)] {
        let config = json!({"model": "large", "channels": {"chat": token}}).to_string();
        let said = cluster.cli(&["fleet", "update", "f", "--config", &config]);
        assert_eq!(said.code, code, "{said:?}");
    }
    owe(json!({}));
    until(30, "the end of the problem", || (!is_named()).then_some(()));
    assert_eq!(cluster.agent("f/a")["pid"], pid);
}

#[test]
fn slow_a_starved_agent_is_named_and_not_restarted() {
    let cluster = with_bot(1);
    cluster.ok(&["agent", "update", "f/a", "--idle", "doze"]);
    let pid = cluster.agent("f/a")["pid"].clone();
    fs::write(in_home(&cluster, "starve"), "").unwrap();
    let has = |reason: &str| (cluster.agent("f/a")["condition"]["reason"] == reason).then_some(());
    until(90, "the starved agent", || has("REASON_UNRESPONSIVE"));
    assert!(cluster.cli(&["status"]).out.contains("AGENT_MESSAGE_UNANSWERED"));
    fs::remove_file(in_home(&cluster, "starve")).unwrap();
    until(60, "the recovery", || has("REASON_SERVING"));
    assert_eq!(cluster.agent("f/a")["pid"], pid);
}
