//! Real OpenClaw gateways, in a cluster and by hand, with stand-ins for Telegram and a model.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, cgroup_root, until};
use serde_json::{Value, json};

/// Place at which agents see OpenClaw. The compile cache belongs to this path, and the quickstart
/// uses the same.
const INSTALLATION: &str = "/opt/fleet-cluster";

/// Address of the stand-ins.
const SWITCH: &str = "10.87.0.254";

/// Number of the bot of the gateway that is started by hand.
pub(crate) const BOT_BY_HAND: u32 = 9_999;

/// Longest time for a start on a busy machine, in seconds.
const START_SECONDS_MAX: u64 = 600;

/// Longest wait for a reply, in seconds. The stand-in for Telegram would wait for half an hour.
const ANSWER_SECONDS_MAX: u64 = 250;

fn script(name: &str) -> String {
    cluster_tests::checkout("cluster-tests/gateways").join(name).display().to_string()
}

/// Runs a shell command that must succeed.
pub(crate) fn shell(command: &str) -> Result<()> {
    let status = Command::new("bash").args(["-euc", command]).status()?;
    ensure!(status.success(), "`{command}` ended with {status}");
    Ok(())
}

/// Runs a shell command when this value is dropped.
pub(crate) struct Undo(pub(crate) String);

impl Drop for Undo {
    fn drop(&mut self) {
        if let Err(error) = shell(&self.0) {
            eprintln!("{error}");
        }
    }
}

/// Installs OpenClaw if necessary, and mounts it where agents can read it.
pub(crate) fn install() -> Result<Undo> {
    let common = cluster_tests::checkout("scripts/lib/common.sh").display().to_string();
    shell(&format!(
        ". {common}; install_openclaw $openclaw_of_tests; mkdir -p {INSTALLATION}; \
         mount --bind $openclaw_of_tests {INSTALLATION}"
    ))?;
    let mounted = Undo(format!("umount --lazy {INSTALLATION}"));
    shell(&format!("{INSTALLATION}/tuning/build-cache"))?;
    Ok(mounted)
}

/// Returns the configuration of a gateway with a Telegram bot, which polls unless it has a `webhook`.
fn config(bot: u32, webhook: Option<String>) -> Value {
    let model = json!({"id": "echo-1", "name": "Echo"});
    let provider = json!({"baseUrl": format!("http://{SWITCH}:8086/v1"), "apiKey": "none", "api": "openai-completions", "models": [model]});
    let mut telegram = json!({
        "apiRoot": format!("http://{SWITCH}:8087"),
        "botToken": format!("{bot}:good"),
        "dmPolicy": "allowlist",
        "allowFrom": ["4711"],
        "streaming": {"mode": "off"},
    });
    if let Some(url) = webhook {
        telegram["webhookUrl"] = url.into();
        telegram["webhookSecret"] = "made-up".into();
    }
    json!({
        "models": {"mode": "replace", "catalogRefresh": {"enabled": false}, "providers": {"echo": provider}},
        "agents": {"defaults": {"model": {"primary": "echo/echo-1"}}},
        "channels": {"telegram": telegram},
    })
}

/// Returns the name of the agent with a bot.
pub(crate) fn agent(bot: u32) -> String {
    format!("shop/a{bot}")
}

/// Returns the processor time of a control group, in seconds.
pub(crate) fn cpu_seconds(group: &Path) -> Result<f64> {
    let times = fs::read_to_string(group.join("cpu.stat"))?;
    let used = times.lines().find_map(|line| line.strip_prefix("usage_usec "));
    Ok(used.context("no processor time")?.parse::<f64>()? / 1e6)
}

/// Creates a cluster that receives webhooks and has the fleet `shop`, and starts the stand-ins.
/// `settings` are further keys of each node.
pub(crate) fn open_shop(hosts: u32, settings: &str) -> Result<Cluster> {
    let cluster = Cluster::hosts(hosts);
    let made = rcgen::generate_simple_self_signed(["agents.example.com".to_owned()])?;
    let certificate = cluster.shared().join("certificate.pem");
    let key = cluster.shared().join("key.pem");
    fs::write(&certificate, made.cert.pem())?;
    fs::write(&key, made.signing_key.serialize_pem())?;
    let settings = format!(
        "{settings}\n[webhooks]\naddress = '0.0.0.0:8443'\ncertificate = {certificate:?}\nkey = {key:?}\n\
         [runtime_variables]\nnode = '{INSTALLATION}/node'\nopenclaw = '{INSTALLATION}/node_modules/openclaw'\n"
    );
    for host in 1..=hosts {
        // An agent that moves gets other ports, as it does between nodes with many agents.
        cluster.configure(host, &format!("port_first = {}\n{settings}", 10_240 + 1_024 * host));
    }
    let cluster = cluster.form(hosts, "default");
    let nodes: Vec<String> = (1..=hosts).map(|host| format!("10.87.0.{host}")).collect();
    // The processes end with the cluster's namespaces.
    let stand_ins = format!(
        "{INSTALLATION}/node {} {SWITCH} 8086 & exec {INSTALLATION}/node {} {SWITCH} 8087 {} {}",
        script("echo-model.mjs"),
        script("chat-services.mjs"),
        certificate.display(),
        nodes.join(" ")
    );
    drop(cluster.spawn_at_switch("sh", &["-c", &stand_ins]));
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "shop"]);
    Ok(cluster)
}

/// Creates the agent for a bot, and does not wait for its start.
pub(crate) fn create(cluster: &Cluster, bot: u32, has_webhook: bool, options: &[&str]) {
    let name = agent(bot);
    let webhook = format!("https://agents.example.com:8443/a/{name}/telegram-webhook");
    let config = config(bot, has_webhook.then_some(webhook)).to_string();
    let create =
        ["agent", "create", &name, "--runtime", "openclaw", "--no-wait", "--config", &config];
    cluster.ok(&[&create, options].concat());
}

/// A message of a customer that waits for its reply.
pub(crate) struct Question {
    text: String,
    curl: Child,
}

impl Question {
    /// Sends a message to a bot.
    pub(crate) fn send(cluster: &Cluster, bot: u32) -> Result<Self> {
        let text = format!("question {}", rand::random::<u32>());
        let url = format!("http://{SWITCH}:8087/customer/{bot}");
        let mut curl = cluster.command_at_switch("curl");
        curl.arg("--max-time").arg(ANSWER_SECONDS_MAX.to_string());
        curl.args([
            "--silent",
            "--noproxy",
            "*",
            "--write-out",
            "\n%{time_total}",
            "--data",
            &text,
            &url,
        ]);
        Ok(Self { curl: curl.stdout(Stdio::piped()).spawn()?, text })
    }

    /// Waits for the reply, and returns the time since the message, in seconds.
    pub(crate) fn answered(self) -> Result<f64> {
        let output = String::from_utf8(self.curl.wait_with_output()?.stdout)?;
        let (reply, seconds) = output.rsplit_once('\n').context("curl says nothing")?;
        let is_answer = reply.starts_with("echo:") && reply.contains(&self.text);
        ensure!(is_answer, "after {seconds} s, the reply to {:?} is {reply:?}", self.text);
        Ok(seconds.parse()?)
    }
}

/// A gateway that is started with OpenClaw's own command, in a control group that measures it.
pub(crate) struct ByHand {
    /// The control group.
    pub(crate) group: PathBuf,
    process: Child,
}

impl ByHand {
    /// Starts the gateway, and waits until it is ready. The HOME of an earlier gateway stays, without
    /// the caches that a copy on another machine would lack.
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        let home = cluster.shared().join("by-hand");
        let group = cgroup_root().join(format!("fleet-by-hand-{}", std::process::id()));
        let mut config = config(BOT_BY_HAND, None);
        config["gateway"] =
            json!({"mode": "local", "port": 18_789, "auth": {"mode": "token", "token": "made-up"}});
        config["update"] = json!({"checkOnStart": false});
        config["discovery"] = json!({"mdns": {"mode": "off"}});
        let (at, procs) = (home.display(), group.join("cgroup.procs"));
        shell(&format!(
            "rm -rf {at}/tmp {at}/.openclaw/cache; mkdir -p {at}/tmp {at}/.openclaw {}",
            group.display()
        ))?;
        fs::write(home.join(".openclaw/openclaw.json"), config.to_string())?;
        let run = format!(
            "echo $$ >{}; exec env -i HOME={at} TMPDIR={at}/tmp PATH=/usr/bin:/bin \
             {INSTALLATION}/openclaw gateway run >>{at}/log 2>&1",
            procs.display()
        );
        let gateway = Self { process: cluster.spawn_at_switch("sh", &["-c", &run]), group };
        let probe = ["--silent", "--fail", "--noproxy", "*", "http://127.0.0.1:18789/readyz"];
        until(START_SECONDS_MAX, "the gateway by hand", || {
            cluster.spawn_at_switch("curl", &probe).wait().ok()?.success().then_some(())
        });
        Ok(gateway)
    }

    /// Returns the memory that only the gateway's processes have, in bytes.
    pub(crate) fn memory_bytes(&self) -> Result<f64> {
        let private_kib = |pid: &str| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
            let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
            line.trim().trim_end_matches(" kB").parse::<f64>().ok()
        };
        let pids = fs::read_to_string(self.group.join("cgroup.procs"))?;
        Ok(pids.lines().filter_map(private_kib).sum::<f64>() * 1_024.0)
    }
}

impl Drop for ByHand {
    fn drop(&mut self) {
        let group = self.group.display();
        // A killed gateway would leave a lease for which the next one waits.
        drop(Undo(format!(
            "kill {}; for _ in $(seq 300); do grep -q 'populated 0' {group}/cgroup.events && break; sleep 0.1; done; \
             echo 1 >{group}/cgroup.kill; until rmdir {group} 2>/dev/null; do sleep 0.1; done",
            self.process.id()
        )));
        // The process has ended, so the wait cannot fail.
        let _ = self.process.wait();
    }
}
