//! Real nanobots that use the stand-in for Telegram, for tests and benchmarks.
//!
//! `agents/customers/world.mjs` describes the stand-ins and their reports.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::mpsc::{self, Receiver, Sender},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use rcgen::{CertifiedKey, KeyPair};
use serde_json::{Value, json};

use crate::{Cluster, SHORT_TRIAL, Said, checkout, host_of, read_checkout, until};

/// Longest wait for the next answers, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(240);

/// The memory that each nanobot for guests requests.
pub const WANTED_BYTES: u64 = 95 << 20;

/// A report of the stand-ins, with the time of its arrival.
type Report = (Instant, Value);

/// Mounts the folder that a variable names where agents can read it, until the cluster is dropped.
pub fn mount(cluster: &Cluster, variable: &str) -> Result<PathBuf> {
    let source: String = env::var(variable)
        .with_context(|| format!("set {variable}, as docs/internals/testing.md shows"))?;
    let folder: PathBuf = cluster.shared().join(variable.to_lowercase());
    fs::create_dir(&folder)?;
    let mut mount: Command = Command::new("mount");
    mount.args(["-o", "bind,ro", &source]).arg(&folder);
    ensure!(mount.status()?.success(), "{variable}: cannot mount {source}");
    Ok(folder)
}

/// Mounts nanobot, makes Telegram's certificate, and returns the settings of the nodes.
pub fn install(cluster: &Cluster) -> Result<String> {
    let made: CertifiedKey<KeyPair> =
        rcgen::generate_simple_self_signed(["api.telegram.org".to_owned()])?;
    let certificate: String = made.cert.pem();
    let identity: String = made.signing_key.serialize_pem() + &certificate;
    fs::write(cluster.shared().join("telegram.pem"), identity)?;
    // The real roots stay, because they cost each gateway time and memory.
    let roots: String = fs::read_to_string("/etc/ssl/certs/ca-certificates.crt")?;
    fs::write(cluster.shared().join("roots.pem"), roots + &certificate)?;
    let versions: PathBuf = mount(cluster, "FLEET_RUNTIMES")?.join("nanobot-{version}");
    Ok(format!("[runtime_variables]\nnanobot = {versions:?}\n"))
}

/// Starts the stand-ins and waits until they listen. They end when their input closes.
pub fn start_world(cluster: &Cluster) -> Result<(Child, ChildStdin, BufReader<ChildStdout>)> {
    let mut child: Child = cluster
        .command_at_switch("node")
        .arg(checkout("cluster-tests/agents/customers/world.mjs"))
        .arg(cluster.shared().join("telegram.pem"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("the stand-ins need Node.js: install the package nodejs")?;
    let orders: ChildStdin = child.stdin.take().context("no input")?;
    let mut reports: BufReader<ChildStdout> =
        BufReader::new(child.stdout.take().context("no output")?);
    ensure!(reports.read_line(&mut String::new())? > 0, "the stand-ins have not started");
    Ok((child, orders, reports))
}

/// Returns the name of the agent behind a bot.
pub fn agent(bot: u32) -> String {
    format!("shop/polling{bot}")
}

/// Three nodes with numbered bots, each with one customer.
pub struct Nanobots {
    /// The cluster, with the fleet `shop`.
    pub cluster: Cluster,
    /// The runtime of bots for guests; none for nanobots with a configuration of their own.
    runtime: Option<&'static str>,
    orders: ChildStdin,
    reports: Receiver<Report>,
    /// The bot of each message. The index of a message is its number.
    recipients: Vec<u32>,
    /// The times at which the unanswered messages were sent.
    open: BTreeMap<usize, Instant>,
    /// Number of answers to messages that had an answer already.
    repeats: usize,
}

impl Nanobots {
    /// Forms the cluster, with a model that answers at once.
    pub fn start() -> Result<Self> {
        Self::form(Cluster::hosts(3), None, "")
    }

    /// Like [`Nanobots::start`], for bots with the audience `everyone`, on `nanobot` or `openclaw`.
    pub fn for_guests(runtime: &'static str) -> Result<Self> {
        Self::form(Cluster::hosts(3), Some(runtime), "")
    }

    /// Like [`Nanobots::for_guests`], on nodes that take webhooks and have this memory for agents.
    pub fn with_webhooks(memory_bytes: Option<u64>) -> Result<Self> {
        let hosts: Cluster = Cluster::hosts(3).timers(SHORT_TRIAL);
        let nodes: Vec<String> = (1..=3).map(|node| format!("10.87.0.{node}")).collect();
        let names: Vec<String> = [&nodes[..], &["bots.example.com".into()]].concat();
        let made: CertifiedKey<KeyPair> = rcgen::generate_simple_self_signed(names)?;
        let [certificate, key] = ["entry.pem", "entry.key"].map(|it| hosts.shared().join(it));
        fs::write(&certificate, made.cert.pem())?;
        fs::write(&key, made.signing_key.serialize_pem())?;
        let settings: String = format!(
            "memory_bytes = {}\n[webhooks]\naddress = '0.0.0.0:8443'\n\
             certificate = {certificate:?}\nkey = {key:?}\n",
            memory_bytes.unwrap_or(0)
        );
        let mut bots: Self = Self::form(hosts, Some("nanobot"), &settings)?;
        bots.order(&json!({"nodes": nodes, "certificate": made.cert.pem(), "hasWebhooks": true}))?;
        Ok(bots)
    }

    /// Gives the specification of a bot a webhook, and lets the bot stop when it is idle.
    pub fn let_rest(spec: &mut Value, idle_after_s: u32) {
        spec["idle"] = json!("stop");
        spec["idle_after"] = json!(format!("{idle_after_s}s"));
        spec["bot"]["channels"]["telegram"]["webhook"] = json!("https://bots.example.com:8443");
    }

    fn form(hosts: Cluster, runtime: Option<&'static str>, settings: &str) -> Result<Self> {
        let mut settings: String = format!("{settings}{}", install(&hosts)?);
        if runtime == Some("openclaw") {
            let folder = mount(&hosts, "FLEET_OPENCLAW")?;
            let [node, package] = ["node", "node_modules/openclaw"].map(|it| folder.join(it));
            settings += &format!("node = {node:?}\nopenclaw = {package:?}\n");
        }
        (1..=3).for_each(|node| hosts.configure(node, &settings));
        let cluster: Cluster = hosts.form(3, "default");
        let (mut child, orders, lines): (Child, ChildStdin, BufReader<ChildStdout>) =
            start_world(&cluster)?;
        let (sender, reports): (Sender<Report>, Receiver<Report>) = mpsc::channel();
        thread::spawn(move || {
            for line in lines.lines().map_while(Result::ok) {
                let report: Value = serde_json::from_str(&line).unwrap_or_default();
                if sender.send((Instant::now(), report)).is_err() {
                    break;
                }
            }
            child.wait()
        });
        cluster.ok(&["placement", "set", "--rebalance", "false"]);
        cluster.ok(&["fleet", "create", "shop"]);
        let mut bots: Self = Self {
            cluster,
            runtime,
            orders,
            reports,
            recipients: Vec::new(),
            open: BTreeMap::new(),
            repeats: 0,
        };
        bots.order(&json!({"thinkingMs": 0}))?;
        Ok(bots)
    }

    /// Sends a line to the stand-ins.
    pub fn order(&mut self, order: &Value) -> Result<()> {
        self.orders.write_all(format!("{order}\n").as_bytes()).context("the stand-ins have ended")
    }

    /// Applies a manifest with the bots below `count`, each of which `shape` may change.
    pub fn apply(&self, count: u32, shape: impl Fn(u32, &mut Value)) -> Result<()> {
        let file = if self.runtime.is_some() { "bots" } else { "nanobot" };
        let text: String = read_checkout(&format!("cluster-tests/agents/customers/{file}.yaml"));
        let shop: Value = serde_yaml_ng::from_str(
            &text.replace("$SHARED", &self.cluster.shared().to_string_lossy()),
        )?;
        let mut fleet: Value =
            json!({"models": {"main": {"api": "openai", "url": "http://10.87.0.254:8088/v1"}}});
        for bot in 0..count {
            let name: String = format!("polling{bot}");
            let said: Said =
                self.cluster.cli_with(&["secret", "set", &agent(bot)], &format!("1000:{name}"));
            ensure!(said.code == 0, "{}", said.err);
            let mut spec: Value = shop["fleets"]["shop"]["agents"]["polling"].clone();
            if let Some(runtime) = self.runtime {
                spec["runtime"] = json!(runtime);
                if runtime == "nanobot" {
                    spec["wants"] = json!({"memory_bytes": WANTED_BYTES});
                }
                spec["bot"]["channels"]["telegram"]["token"] = json!(name);
            } else {
                spec["secrets"] = json!([name]);
                spec["secret_environment"]["BOT_TOKEN"] = json!(name);
            }
            shape(bot, &mut spec);
            fleet["agents"][&name] = spec;
        }
        let manifest: String = json!({"fleets": {"shop": fleet}}).to_string();
        let apply = ["apply", "-", "--timeout", "60m", "--allow-overcommit"];
        let said: Said = self.cluster.cli_with(&apply, &manifest);
        ensure!(said.code == 0, "{}{}", said.out, said.err);
        Ok(())
    }

    /// Creates the bots with numbers below `count`, and waits until all are connected.
    pub fn grow(&self, count: u32) -> Result<()> {
        self.apply(count, |_, _| {})?;
        for bot in 0..count {
            until(120, "a connected channel", || {
                let sheet: String = self.cluster.agent(&agent(bot)).to_string();
                sheet.contains("STATE_CONNECTED").then_some(())
            });
        }
        Ok(())
    }

    /// Works like [`Nanobots::grow`], but places all bots on node 1.
    pub fn grow_on_first_node(&self, count: u32) -> Result<()> {
        self.on_first_node(|bots| bots.grow(count))
    }

    /// Places all bots that `create` creates on node 1.
    pub fn on_first_node(&self, create: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        let tell_others = |verb| ["n2", "n3"].map(|node| self.cluster.ok(&["node", verb, node]));
        tell_others("cordon");
        create(self)?;
        tell_others("uncordon");
        Ok(())
    }

    /// Returns the node of a bot.
    pub fn node_of(&self, bot: u32) -> u32 {
        host_of(&self.cluster.agent(&agent(bot)))
    }

    /// Cuts the power of a node, and lets the operator use the other nodes.
    pub fn kill(&mut self, node: u32) {
        self.cluster.point_at(&(1..=3).filter(|other| *other != node).collect::<Vec<u32>>());
        self.cluster.power_off(node);
    }

    /// Lets the customer of a bot ask for all earlier messages, and returns the message's number.
    pub fn send(&mut self, bot: u32) -> Result<usize> {
        let number: usize = self.recipients.len();
        self.recipients.push(bot);
        self.open.insert(number, Instant::now());
        let text: String = format!("Q{number} C1 recall");
        let channel: String = format!("polling{bot}");
        self.order(&json!({"channel": channel, "customer": 1, "number": number, "text": text}))?;
        Ok(number)
    }

    /// Returns the next report that meets a condition, and skips the reports before.
    pub fn await_report(&self, fits: impl Fn(&Value) -> bool) -> Result<Report> {
        let end: Instant = Instant::now() + PATIENCE;
        loop {
            let left: Duration = end.saturating_duration_since(Instant::now());
            let report: Report = self.reports.recv_timeout(left).with_context(|| {
                format!(
                    "{} messages are open\n{}",
                    self.open.len(),
                    self.cluster.cli(&["status"]).out
                )
            })?;
            if fits(&report.1) {
                return Ok(report);
            }
        }
    }

    /// Returns the wait for each open message, in seconds. Fails if a bot has forgotten a message.
    pub fn await_answers(&mut self) -> Result<Vec<f64>> {
        let mut waits: Vec<f64> = Vec::new();
        while !self.open.is_empty() {
            let (at, report): Report = self.await_report(|report| report["kind"] == "text")?;
            let words: Vec<&str> = report["text"].as_str().unwrap_or("").split(' ').collect();
            let number: usize =
                words[0]
                    .strip_prefix('A')
                    .and_then(|digits| digits.parse().ok())
                    .with_context(|| format!("a customer has read an error: {report}"))?;
            for earlier in (0..number).filter(|it| self.recipients[*it] == self.recipients[number])
            {
                ensure!(words.contains(&&*format!("R{earlier}")), "{report} lacks R{earlier}");
            }
            match self.open.remove(&number) {
                Some(sent) => waits.push((at - sent).as_secs_f64()),
                None => self.repeats += 1,
            }
        }
        Ok(waits)
    }

    /// Waits until no bot has a process. Fails if a guest has read an answer twice.
    pub fn await_rest(&mut self) -> Result<()> {
        let end: Instant = Instant::now() + PATIENCE;
        while (1..=3).any(|node| self.cluster.has_daemon(node) && self.cluster.populated(node)) {
            ensure!(Instant::now() < end, "bots still run\n{}", self.cluster.cli(&["status"]).out);
            thread::sleep(Duration::from_millis(100));
        }
        self.repeats += self.reports.try_iter().filter(|it| it.1["kind"] == "text").count();
        ensure!(self.repeats == 0, "guests have read {} answers twice", self.repeats);
        Ok(())
    }

    /// Writes to several bots at once, and returns the waits in seconds.
    pub fn ask(&mut self, bots: &[u32]) -> Result<Vec<f64>> {
        for bot in bots {
            self.send(*bot)?;
        }
        self.await_answers()
    }
}
