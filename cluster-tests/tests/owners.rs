//! An owner links an account, admits a person and looks after a bot, and runs no command.

use std::{fs, path::PathBuf};

use cluster_tests::{Cluster, Said, host_of, read_checkout};

use crate::access::WEBSOCKET_SERVER;

/// A runtime without the tables `link` and `persons`, which come from OpenClaw's definition.
const RUNTIME: &str = r#"
name = "hosted"
description = "Links an account"
ports = 1
command = ["/usr/bin/python3", "SCRIPT"]
[probe]
kind = "websocket"
url = "ws://127.0.0.1:{port}/"
steps = [{ send = { method = "health" } }, { expect = { kind = "health" } }]
interval_ms = 500
timeout_ms = 10000
[channels]
stated = "channels.*"
reported = "channels.*"
states = [{ when = { linked = true }, state = "connected" }, { when = {}, state = "not_linked" }]
settle_s = 1
connect_s = 30
[conversation]
url = "ws://127.0.0.1:{port}/"
[conversation.message]
send = { method = "say", params = { text = "{text}" } }
delta = { when = { kind = "part" }, value = "/text" }
reply = { when = { kind = "reply" }, value = "/text" }
"#;

/// Answers like a gateway. The codes say "first" and "second" in turn, until a file `outcome` in
/// HOME has the reply that follows the second code. A message is logged and repeated.
const SCRIPT: &str = r"
linked = False
waiting = [{'channel': 'whatsapp', 'accountId': 'default', 'requestId': '-r_1',
            'senderId': '+15550100', 'metadata': {'name': 'Ada\x1b<b>'}}]
for f, message in messages():
    method, params = message['method'], message.get('params')
    reply = lambda **payload: send(f, id='2', ok=True, payload=payload)
    if method == 'health': send(f, kind='health', channels={'whatsapp': {'linked': linked}})
    elif method == 'say':
        print('heard', params['text'], flush=True)
        for text in 'echo: ', params['text']: send(f, kind='part', text=text)
        send(f, kind='reply', text='echo: ' + params['text'])
    elif method == 'web.login.start':
        linked = linked and not params['force']
        reply(message='WhatsApp is already linked (+1).') if linked else reply(qrDataUrl=CODES[0])
    elif method == 'web.login.wait':
        shown = CODES.index(params['currentQrDataUrl'])
        outcome = {'connected': False, 'qrDataUrl': CODES[1 - shown]}
        if shown and os.path.exists('outcome'): outcome = json.load(open('outcome'))
        linked = outcome['connected']
        reply(**outcome)
    elif method == 'channels.pairing.list': reply(requests=waiting)
    elif waiting and params['requestId'] == '-r_1': reply(**waiting.pop())
    else: send(f, id='2', ok=False, error={'message': 'the request no longer exists'})
";

/// Writes the runtime `hosted`, and returns the setting with which a node finds the runtime.
pub fn hosted_runtime(cluster: &Cluster) -> String {
    let (folder, script) = (cluster.shared().join("runtimes"), cluster.shared().join("hosted.py"));
    let codes = read_checkout("cluster-tests/agents/qr_codes.txt");
    fs::write(&script, format!("{WEBSOCKET_SERVER}CODES = {codes:?}.split(){SCRIPT}")).unwrap();
    let openclaw = read_checkout("crates/kernel/definition/runtimes/openclaw.toml");
    let tables =
        openclaw.split("\n[").filter(|it| it.starts_with("link") || it.starts_with("persons"));
    let runtime = RUNTIME.replace("SCRIPT", script.to_str().unwrap());
    let runtime = tables.fold(runtime, |all, table| all + "\n[" + table);
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("hosted.toml"), runtime).unwrap();
    format!("runtime_dirs = [{folder:?}]\n")
}

/// Maria, who owns the fleet `cedar`.
pub struct Owner<'c> {
    cluster: &'c Cluster,
    pub context: PathBuf,
}

impl<'c> Owner<'c> {
    pub fn new(cluster: &'c Cluster) -> Self {
        let context = cluster.shared().join("maria.json");
        let grant = ["access", "grant", "maria", "--role=owner", "--fleet=cedar", "--save"];
        cluster.ok(&[&grant[..], &[context.to_str().unwrap()]].concat());
        Self { cluster, context }
    }

    fn run(&self, line: &str) -> Said {
        let context = ["--context", self.context.to_str().unwrap()];
        self.cluster.cli(&context.into_iter().chain(line.split(' ')).collect::<Vec<_>>())
    }

    #[track_caller]
    pub fn sees(&self, line: &str, text: &str) -> String {
        let said = self.run(line);
        assert!(said.code == 0 && said.out.contains(text), "{said:?}");
        said.out
    }

    #[track_caller]
    pub fn is_refused(&self, line: &str, text: &str) {
        let said = self.run(line);
        assert!(said.code != 0 && said.err.contains(text), "{said:?}");
    }
}

#[test]
fn an_owner_looks_after_a_bot_with_the_command_line() {
    let cluster = Cluster::hosts(1);
    cluster.configure(1, &hosted_runtime(&cluster));
    let cluster = cluster.form(1, "default");
    cluster.ok(&["fleet", "create", "cedar"]);
    cluster.ok(&["agent", "create", "cedar/bot", "--runtime", "hosted"]);
    let home = cluster.folder(host_of(&cluster.agent("cedar/bot")), "fleets").join("cedar/bot");
    let end_with = |outcome: &str| fs::write(home.join("outcome"), outcome).unwrap();
    let maria = Owner::new(&cluster);

    maria.is_refused("agent exec -n cedar/bot -- id", "NOT_ALLOWED");
    maria.is_refused("agent login cedar/bot whatsapp/../new", "CHANNEL_UNKNOWN");
    maria.is_refused("agent login cedar/bot {token}", "INVALID_NAME");
    end_with(r#"{"connected": false, "qrDataUrl": "data:image/svg+xml,<svg/>"}"#);
    maria.is_refused("agent login cedar/bot whatsapp", "no QR code");
    end_with(r#"{"connected": true}"#);
    let shown = maria.sees("agent login cedar/bot whatsapp", "is linked");
    let parts: Vec<&str> = shown.split_inclusive("app.\n").collect();
    assert!(parts.len() == 3 && parts[0] != parts[1], "{shown}");
    maria.sees("agent login cedar/bot whatsapp", "was linked already");
    end_with(r#"{"connected": false, "message": "The login QR expired."}"#);
    maria.is_refused("agent login cedar/bot whatsapp --relink", "QR expired");

    maria.sees("agent admit cedar/bot", "Ada <b>");
    maria.is_refused("agent admit cedar/bot +15550100 --channel telegram", "does not wait");
    maria.sees("agent admit cedar/bot +15550100", "answers +15550100");
    maria.is_refused("agent admit cedar/bot +15550100", "does not wait");

    maria.sees("agent send cedar/bot hello", "echo: hello");
    maria.sees("agent logs cedar/bot", "heard hello");
    for change in ["restart", "stop", "start", "get", "events"] {
        maria.sees(&format!("agent {change} cedar/bot"), "");
    }
    maria.is_refused("agent edit-bot cedar/bot --persona=Hi", "--may edit");
    cluster.ok(&["fleet", "suspend", "cedar", "--message", "May is unpaid"]);
    maria.sees("agent get cedar/bot", "its fleet is suspended");
    maria.sees("fleet summary", "suspended");
    maria.is_refused("agent start cedar/bot", "May is unpaid");
    cluster.ok(&["fleet", "resume", "cedar"]);
    assert_eq!(cluster.agent("cedar/bot")["state"], "STATE_READY");
    maria.sees("fleet get cedar", "cedar");
    maria.sees("usage", "");
    let status = maria.run("status").out;
    assert!(status.starts_with("agents: 1"), "{status}");
    let audit = cluster.ok(&["audit", "--by", "maria"]);
    for action in ["Link", "Admit", "Send", "Tail", "Restart", "Stop", "Start"] {
        assert!(audit.contains(action), "{action}: {audit}");
    }
}
