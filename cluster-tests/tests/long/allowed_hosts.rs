//! Real programs work under `allowed_hosts`, with the real names of their services.

use std::{
    fs,
    io::{BufRead, Write},
    process::{ChildStdin, Command},
    sync::mpsc::{self, Receiver},
    thread,
    time::Duration,
};

use cluster_tests::{CALM, Cluster, nanobots::start_world, read_checkout, until};
use serde_json::{Value, json};

use super::{moving_in::Installation, programs::mount_runtimes};
use crate::{
    allowed_hosts::{Internet, client, with_hosts},
    models::shell,
};

const DOMAINS: [&str; 4] =
    [".allowed.test", "api.anthropic.com", "api.telegram.org", "web.whatsapp.com"];

/// One node with all runtimes, and the stand-ins for chat services and for a model.
struct Scene {
    orders: ChildStdin,
    reports: Receiver<Value>,
    /// The report with the credentials and the keys of the stand-in for WhatsApp.
    whatsapp: Value,
    internet: Internet,
    /// The mounts must go before the folder of the cluster.
    _installations: Vec<Installation>,
    cluster: Cluster,
}

/// Covers nanobot's library for WhatsApp with a copy that has the stand-in's key built in.
fn trust_stand_in(cluster: &Cluster, runtimes: &Installation, keys: &Value) -> Installation {
    // The mount is private, so that other tests keep the real library.
    let script = r#"library=$(ls "$0"/nanobot-*/lib/*/site-packages/neonize/*.so | tail -n 1)
        perl -0777 -pe "\$real = pack 'H*', '$2'; s/\Q\$real/pack 'H*', '$3'/e" "$library" >"$1"
        mount --make-private "$0"
        mount --bind "$1" "$library"
        printf %s "$library""#;
    let mut sh = Command::new("sh");
    sh.args(["-ec", script]).arg(&runtimes.0).arg(cluster.shared().join("neonize.so"));
    let done = sh.args(["real", "own"].map(|it| keys[it].as_str().unwrap())).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    Installation(String::from_utf8(done.stdout).unwrap().into())
}

impl Scene {
    fn new() -> Self {
        let cluster = Cluster::hosts(1);
        let internet = Internet::start(&cluster);
        let mut installations = mount_runtimes(&cluster, 1, true);
        let (mut world, mut orders, lines) = start_world(&cluster).unwrap();
        let (sender, reports) = mpsc::channel::<Value>();
        thread::spawn(move || {
            for line in lines.lines().map_while(Result::ok) {
                // The test may have ended.
                let _ = sender.send(serde_json::from_str(&line).unwrap_or_default());
            }
            world.wait()
        });
        writeln!(orders, "{}", json!({"open": "whatsapp"})).unwrap();
        let whatsapp = reports.recv().unwrap();
        let library = trust_stand_in(&cluster, &installations[0], &whatsapp["keys"]);
        installations.insert(0, library);
        let cluster = cluster.form(1, CALM);
        let routes = [("main", 8088), ("tools", 8086)].map(|(name, port)| {
            format!("--route={name}:api=openai,url=http://10.87.0.254:{port}/v1")
        });
        internet.create_fleet(&cluster, &[&routes[0], &routes[1]]);
        Self { orders, reports, whatsapp, internet, _installations: installations, cluster }
    }

    fn order(&mut self, order: &Value) {
        writeln!(self.orders, "{order}").unwrap();
    }

    fn await_report(&self, kind: &str) -> Value {
        let mut all =
            std::iter::from_fn(|| self.reports.recv_timeout(Duration::from_secs(240)).ok());
        all.find(|it| it["kind"] == kind).unwrap_or_else(|| {
            let [sheet, log] = ["get", "logs"].map(|it| self.cluster.ok(&["agent", it, "f/a"]));
            panic!("no report {kind}\n{sheet}\n{log}")
        })
    }

    fn create(&self, name: &str, agent: &Value) {
        let manifest = json!({"fleets": {"f": {"agents": {name: agent}}}}).to_string();
        let said = self.cluster.cli_with(&["apply", "-", "--no-wait"], &manifest);
        assert_eq!(said.code, 0, "{said:?}");
        self.cluster.wait_ready_anywhere(&format!("f/{name}"), 400);
    }

    /// Creates a bot for Telegram and WhatsApp, whose list is empty.
    fn create_bot(&self, runtime: &str, environment: &Value) {
        assert_eq!(self.cluster.cli_with(&["secret", "set", "f/token"], "1000:polling").code, 0);
        let channels = json!({"telegram": {"token": "token"}, "whatsapp": {}});
        let agent = json!({
            "runtime": runtime, "model": "main/judge", "allowed_hosts": [],
            "config": {"fleet-cluster": {"may_lose_messages": ["whatsapp"]}},
            "environment": environment, "bot": {"audience": "everyone", "channels": channels},
        });
        self.create("a", &agent);
    }

    /// Ends the daemon in the middle of turns, while further guests write. All get their answers.
    fn chat_through_restarts(&mut self, channels: &[&str]) {
        let pid = self.cluster.agent("f/a")["pid"].clone();
        let mut numbers = 10..;
        let mut write = |scene: &mut Self| -> Vec<String> {
            let send = |(channel, number): (&&str, u32)| {
                let text = format!("Q{number} C{number}");
                let order =
                    json!({"channel": channel, "customer": number, "number": number, "text": text});
                scene.order(&order);
                format!("A{number}")
            };
            channels.iter().zip(&mut numbers).map(send).collect()
        };
        self.order(&json!({"thinkingMs": 2000}));
        for signal in [None, Some("TERM"), Some("KILL")] {
            let mut open = write(self);
            if let Some(signal) = signal {
                self.await_report("model");
                self.cluster.end(1, signal);
                open.extend(write(self));
                self.cluster.start(1);
            }
            while !open.is_empty() {
                let report = self.await_report("text");
                open.retain(|it| report["text"] != *it);
            }
        }
        self.cluster.wait_ready("f/a", 1, 60);
        assert_eq!(self.cluster.agent("f/a")["pid"], pid);
        self.internet.assert_only(&DOMAINS);
    }
}

#[test]
fn openclaw_answers_on_telegram_and_whatsapp() {
    let mut scene = Scene::new();
    let account = scene.whatsapp.clone();
    scene.create_bot("openclaw", &json!({"NODE_OPTIONS": account["environment"]["NODE_OPTIONS"]}));
    let folder = ".openclaw/credentials/whatsapp/default";
    let script = format!("umask 077; mkdir -p {folder}; cat >{folder}/creds.json");
    let link = ["agent", "exec", "f/a", "--", "sh", "-ec", &script];
    assert_eq!(scene.cluster.cli_with(&link, account["secret"].as_str().unwrap()).code, 0);
    scene.cluster.ok(&["agent", "restart", "f/a", "--now", "--timeout", "10m"]);
    scene.chat_through_restarts(&["polling", "whatsapp"]);
}

#[test]
fn nanobot_answers_on_telegram_and_whatsapp() {
    let mut scene = Scene::new();
    scene.create_bot("nanobot", &json!({}));
    let script = r#"timeout 120 "$(dirname "$(command -v nanobot)")/bin/python" -I -"#;
    let program = read_checkout("cluster-tests/agents/internet/link_nanobot.py");
    let said =
        scene.cluster.cli_with(&["agent", "exec", "f/a", "--", "sh", "-c", script], &program);
    assert_eq!(said.code, 0, "{}{}", said.out, said.err);
    scene.cluster.ok(&["agent", "restart", "f/a", "--now", "--timeout", "10m"]);
    scene.chat_through_restarts(&["polling", "whatsapp"]);
}

#[test]
fn the_shells_of_claude_code_and_of_the_gateways_use_the_proxy() {
    let scene = Scene::new();
    let mut model = scene.cluster.spawn_provider("tools", &["8086"]);
    let ask = "curl -s --noproxy '*' http://10.87.0.254:8086";
    until(30, "the model", || (scene.cluster.shell(1, ask).code == 0).then_some(()));
    let curl = format!("curl -sS --cacert {}/roots.pem", scene.cluster.shared().display());
    let message = format!("[[shell {curl} https://foreign.test https://www.allowed.test 2>&1]]");
    let replies = ["claude-code", "nanobot", "openclaw"].map(|runtime| {
        let hosts = ["api.anthropic.com", "www.allowed.test"];
        let mut agent = json!({"runtime": runtime, "allowed_hosts": hosts});
        match runtime {
            "claude-code" => {
                agent["environment"] = json!({"ANTHROPIC_API_KEY": crate::models::KEY})
            }
            _ => agent["model"] = json!("tools/m"),
        }
        scene.create(runtime, &agent);
        scene.cluster.cli(&["agent", "send", &format!("f/{runtime}"), &message])
    });
    model.kill().unwrap();
    model.wait().unwrap();
    let has_both = |text: &str| text.contains("403") && text.contains("welcome");
    assert!(replies.iter().all(|it| has_both(&it.out)), "{replies:#?}");
    scene.internet.assert_only(&DOMAINS);
}

#[test]
fn pip_and_npm_install_packages() {
    let (cluster, internet) = with_hosts("*.allowed.test");
    cluster.create_sleeper("f/a");
    let script = "python3 -m venv v \
                  && v/bin/pip -q install -i https://pypi.allowed.test/simple demo \
                  && v/bin/python -m demo \
                  && npm install --registry https://npm.allowed.test --cafile $SSL_CERT_FILE \
                     demo >&2 \
                  && node node_modules/demo";
    let said = shell(&cluster, "f/a", script);
    assert_eq!(said.out, "from pip\nfrom npm\n", "{said:?}");
    internet.assert_only(&DOMAINS);
}

/// Prints the times, which depend on the machine.
#[test]
fn a_gigabyte_passes_in_constant_memory() {
    let (mut cluster, _internet) = with_hosts("www.allowed.test:7");
    cluster.create_sleeper("f/a");
    let status = format!("/proc/{}/status", cluster.daemon_pid(1));
    let peak_kib = || -> u64 {
        let text = fs::read_to_string(&status).unwrap();
        text.split("VmHWM:").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap()
    };
    let before = peak_kib();
    let proxied = client(&cluster, &["measure"]);
    let growth = peak_kib().saturating_sub(before);
    cluster.ok(&["agent", "update", "f/a", "--network", "internet"]);
    let direct = client(&cluster, &["measure"]);
    println!("µs a connection, and MB/s\nproxy: {proxied}direct: {direct}growth: {growth} KiB");
    assert!(growth < 16 << 10);
}
