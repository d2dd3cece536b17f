//! Other people's clients use the API: the manual's examples, Node.js and Schemathesis.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{CALM, Cluster, checkout, nanobots, read_checkout};
use serde_json::{Value, json};

use crate::{
    models::{KEY, Provider, URL},
    provisioning,
};

/// The name that leads to all nodes, and their URL.
const NAME: &str = "bots.test";
pub const API: &str = "https://bots.test:8443";

/// Agent that calls its model once for each message.
const BOT: &str = r#"curl -sS --noproxy '*' -H "Authorization: Bearer $FLEET_KEY" \
    --json '{"model": "large", "messages": []}' "$FLEET_URL/models/main/chat/completions""#;

/// Nodes that serve the API as JSON under one name, a provider of models, and the grant of an admin.
pub struct Site {
    _provider: Provider,
    pub cluster: Cluster,
    token: String,
}

#[track_caller]
pub fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{out}{}", String::from_utf8_lossy(&output.stderr));
    out
}

/// Returns the folder with Schemathesis and the gRPC library.
pub fn tools() -> PathBuf {
    output_of(&mut Command::new(checkout("cluster-tests/tools/install-api-clients"))).trim().into()
}

/// Returns the first program below a heading of the manual.
pub fn example(heading: &str) -> String {
    let page = read_checkout("docs/reference/api.md");
    let (_, section) = page.split_once(&format!("\n### {heading}\n")).unwrap();
    let (_, program) = section.split("```").nth(1).unwrap().split_once('\n').unwrap();
    assert!(program.lines().count() < 40, "{heading} is too long");
    program.replace("https://models.example.com/v1", URL)
}

impl Site {
    pub fn start(settings: impl FnOnce(&Cluster) -> String) -> Self {
        Self::with_nodes(1, CALM, settings)
    }

    pub fn with_nodes(
        count: u32,
        profile: &str,
        settings: impl FnOnce(&Cluster) -> String,
    ) -> Self {
        let hosts = Cluster::hosts(count);
        let addresses: String = (1..=count).map(|it| format!("10.87.0.{it} {NAME}\n")).collect();
        fs::write(hosts.shared().join("hosts"), addresses + "127.0.0.1 localhost\n").unwrap();
        let made = rcgen::generate_simple_self_signed([NAME.into()]).unwrap();
        let [certificate, key] = ["certificate.pem", "key.pem"].map(|it| hosts.shared().join(it));
        fs::write(&certificate, made.cert.pem()).unwrap();
        fs::write(&key, made.signing_key.serialize_pem()).unwrap();
        fs::write(hosts.shared().join("bot.sh"), BOT).unwrap();
        let listener = format!(
            "[webhooks]\naddress = \"0.0.0.0:8443\"\nmanagement = true\n\
             certificate = {certificate:?}\nkey = {key:?}\n"
        );
        let settings: String = settings(&hosts) + &listener;
        (1..=count).for_each(|host| hosts.configure(host, &settings));
        let cluster = hosts.form(count, profile);
        let token = cluster.ok(&["access", "grant", "tool", "--role", "admin", "--token"]);
        Self { _provider: Provider::start(&cluster), cluster, token: token.trim().into() }
    }

    pub fn path(&self, name: &str) -> String {
        self.cluster.shared().join(name).to_str().unwrap().into()
    }

    pub fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).unwrap();
        self.path(name)
    }

    /// Returns a command that runs beside the nodes, with the variables of the manual.
    pub fn client(&self, program: impl AsRef<Path>) -> Command {
        let mut command = self.cluster.command_at_switch("unshare");
        let with_name = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
        command.args(["--mount", "sh", "-c", with_name, &self.path("hosts")]).arg(program.as_ref());
        command.env_clear().env("PATH", std::env::var("PATH").unwrap());
        command.env("RESOLV_MULTI", "on").env("API", API).env("TOKEN", &self.token);
        command.env("PROVIDER_KEY", KEY).env("PROVIDER_URL", URL);
        for name in ["CURL_CA_BUNDLE", "SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"] {
            command.env(name, self.path("certificate.pem"));
        }
        command.current_dir(self.cluster.shared());
        command
    }

    /// Writes `calls.yaml` as JSON, and returns the path.
    fn calls(&self) -> String {
        fs::create_dir(self.path("backups")).unwrap();
        let calls = read_checkout("cluster-tests/clients/calls.yaml")
            .replace("@PROVIDER@", URL)
            .replace("@BOT@", &self.path("bot.sh"))
            .replace("@BACKUPS@", &self.path("backups"));
        self.write("calls.json", &serde_yaml_ng::from_str::<Value>(&calls).unwrap().to_string())
    }

    /// Runs the README's call twice, as a tool that repeats a call.
    fn provision_as_the_readme(&self) {
        let readme = read_checkout("README.md");
        let (_, call) = readme.split_once("```bash\n").unwrap();
        let (call, _) = call.split_once("```").unwrap();
        for _ in 0..2 {
            output_of(self.client("bash").args(["-c", call]));
            let agent = self.cluster.ok(&["agent", "get", "tools/shell", "-o", "json"]);
            assert!(agent.contains("STATE_READY"), "{agent}");
        }
    }

    /// Runs the manual's examples for JSON, whose agent gets the settings `runtime`.
    fn serve_customers(&self, runtime: &str) {
        for (heading, program, file) in [("curl", "bash", "a.sh"), ("Node.js", "node", "a.mjs")] {
            let file = self.write(file, &example(heading).replace("runtime: nanobot", runtime));
            let out = output_of(self.client(program).arg(&file));
            // The provider counts 100 tokens of input and 10 of output, at the prices 4 and 20.
            let bill = if heading == "curl" { r#""costNanos":"600000""# } else { "cost 0.0006\n" };
            assert!(out.contains("hello from large") && out.contains(bill), "{heading}: {out}");
            assert_eq!(self.cluster.json(&["fleet", "list"])["fleets"], json!([]), "{heading}");
            let refused = self.client(program).arg(file).env("TOKEN", "wrong").output().unwrap();
            assert!(!refused.status.success(), "{refused:?}");
            assert!(format!("{refused:?}").contains("GRANT_TOKEN_INVALID"), "{refused:?}");
        }
    }
}

#[test]
fn the_examples_create_await_ask_purge_and_bill_a_customer() {
    let site = Site::start(|_| String::new());
    site.serve_customers(&format!("runtime: command, command: [sh, {}]", site.path("bot.sh")));
    provisioning::run_the_guide(&site, &provisioning::command_runtime(&site));
    site.provision_as_the_readme();

    let at_api_port = "https://10.87.0.1:7400/fleet.v1.FleetService/ListFleets";
    let answer = output_of(site.client("curl").args(["-ksSi", "--json", "{}", at_api_port]));
    assert!(answer.starts_with("HTTP/2 415") && answer.contains("management = true"), "{answer}");
}

#[test]
fn slow_the_examples_work_with_a_real_nanobot() {
    let site = Site::start(|hosts| nanobots::install(hosts).unwrap());
    site.serve_customers("runtime: nanobot");
    provisioning::run_the_guide(&site, provisioning::NANOBOT);
    let chats = ["-xOf", "shop-cedar.tar.gz", "shop-cedar/agents/bot-1/conversations-0001.csv"];
    assert!(output_of(site.client("tar").args(chats)).contains("hello from large"));
}

#[test]
fn node_js_reads_every_call_of_a_filled_cluster() {
    let site = Site::start(|_| String::new());
    let context = site.path("context.json");
    site.cluster.ok(&["access", "grant", "node", "--role", "admin", "--save", &context]);
    let node = |script: PathBuf, args: &[&str]| {
        let mut node = site.client("node");
        node.env("NODE_PATH", tools().join("node_modules")).current_dir(checkout("."));
        output_of(node.arg(script).args(args))
    };
    site.cluster.ok(&["fleet", "create", "demo"]);
    node(checkout("cluster-tests/clients/every-call.cjs"), &["proto", &context, &site.calls()]);
    let created = node(site.write("grpc.cjs", &example("gRPC from Node.js")).into(), &[&context]);
    assert!(created.contains("runs on n1"), "{created}");
}

#[allow(clippy::print_stdout, reason = "the log shows how far the requests got")]
fn check_conformance(cases: u32, seed: u32) {
    let site = Site::start(|_| String::new());
    let routes = site.cluster.shell(1, "ip route; ip -6 route").out;
    assert!(routes.contains("10.87.0.0/24") && !routes.contains("default"), "a way out: {routes}");
    let mut python = site.client(tools().join("bin/python"));
    python.arg(checkout("cluster-tests/clients/conformance.py")).arg(site.calls());
    print!("{}", output_of(python.args([cases, seed].map(|it| it.to_string()))));
}

#[test]
fn schemathesis_finds_no_server_error_and_no_answer_outside_the_schema() {
    check_conformance(4, 1);
}

#[test]
fn slow_schemathesis_finds_nothing_in_many_more_requests() {
    check_conformance(50, 2);
}
