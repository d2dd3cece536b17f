//! An agent with `allowed_hosts` reaches these hosts and nothing else.

use std::{
    fs,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use cluster_tests::{CALM, Cluster, checkout, until};

use crate::models::shell;

const CLIENT: &str = include_str!("../agents/internet/client.py");

/// The servers of `agents/internet`, whose resolver is that of the first host.
pub struct Internet {
    servers: Child,
    folder: PathBuf,
}

impl Internet {
    /// Starts the servers. The cluster must not be formed yet.
    pub fn start(cluster: &Cluster) -> Self {
        cluster.add_network("198.51.100");
        cluster.add_network("203.0.113");
        fs::write(cluster.folder(1, "resolv.conf"), "nameserver 10.87.0.254\n").unwrap();
        let folder = cluster.shared();
        let source = checkout("cluster-tests/agents/internet");
        assert!(Command::new(source.join("prepare")).arg(&folder).status().unwrap().success());
        let mut node = cluster.command_at_switch("node");
        node.arg(source.join("servers.mjs")).arg(&folder).stdin(Stdio::piped());
        let internet = Self { servers: node.spawn().unwrap(), folder };
        until(30, "the resolver", || internet.read("queries").contains("started").then_some(()));
        internet
    }

    /// Creates the fleet `f`, whose programs trust the servers' certificate.
    pub fn create_fleet(&self, cluster: &Cluster, options: &[&str]) {
        let names = "SSL_CERT_FILE CURL_CA_BUNDLE GIT_SSL_CAINFO PIP_CERT NODE_EXTRA_CA_CERTS";
        let option = |name| format!("--env={name}={}/roots.pem", self.folder.display());
        let variables: Vec<String> = names.split(' ').map(option).collect();
        let variables: Vec<&str> = variables.iter().map(String::as_str).collect();
        cluster.ok(&[&["fleet", "create", "f"], options, &variables].concat());
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.join(name)).unwrap_or_default()
    }

    fn await_event(&self, line: &str, count: usize) {
        until(90, line, || (self.read("events").matches(line).count() >= count).then_some(()));
    }

    /// Asserts that nobody has reached the foreign server, or asked for a name of another domain.
    #[track_caller]
    pub fn assert_only(&self, domains: &[&str]) {
        assert!(!self.read("events").contains("foreign"));
        let log = self.read("queries");
        let queries: Vec<&str> = log.lines().filter(|it| it.contains(" query[")).collect();
        let is_allowed =
            |line: &&str| domains.iter().any(|it| line.contains(&format!("{it} from")));
        assert!(!queries.is_empty() && queries.iter().all(is_allowed), "{log}");
    }
}

impl Drop for Internet {
    fn drop(&mut self) {
        // The wait closes the input, which ends the servers.
        let _ = self.servers.wait();
    }
}

/// Forms a cluster of one node, whose fleet `f` has a list.
pub fn with_hosts(hosts: &str) -> (Cluster, Internet) {
    let cluster = Cluster::hosts(1);
    let internet = Internet::start(&cluster);
    let cluster = cluster.form(1, CALM);
    internet.create_fleet(&cluster, &["--allow-host", hosts]);
    (cluster, internet)
}

/// Runs a function of `client.py` as `f/a`.
pub fn client(cluster: &Cluster, args: &[&str]) -> String {
    cluster.ok(&[&["agent", "exec", "f/a", "--", "python3", "-c", CLIENT], args].concat())
}

fn curl(cluster: &Cluster, args: &str) -> String {
    shell(cluster, "f/a", &format!("curl -sSL {args} 2>&1")).out
}

/// Runs the command that `agent get` prints after `start`, and waits until the line has gone.
fn follow_advice(cluster: &Cluster, start: &str) {
    let advice = || {
        let sheet = cluster.ok(&["agent", "get", "f/a"]);
        let rest = sheet.lines().find_map(|it| it.strip_prefix(start))?;
        Some(rest.strip_prefix(": fleet-cluster ")?.replace('\'', ""))
    };
    cluster.ok(&Vec::from_iter(until(30, start, advice).split(' ')));
    until(30, "the new list", || advice().is_none().then_some(()));
}

#[test]
fn programs_reach_only_the_allowed_hosts() {
    let (cluster, internet) = with_hosts("*.allowed.test,*.allowed.test:7");
    cluster.create_sleeper("f/a");
    let pid = cluster.agent("f/a")["pid"].clone();
    assert_eq!(curl(&cluster, "https://www.allowed.test"), "welcome");
    let git = "git clone -q https://git.allowed.test/repository/.git r && git -C r log --format=%s";
    let cloned = shell(&cluster, "f/a", git);
    assert_eq!(cloned.out, "cloned\n", "{cloned:?}");
    for (args, expected) in [
        ("https://foreign.test", "403"),
        ("https://203.0.113.254", "403"),
        ("https://www.allowed.test/away", "403"),
        ("https://private.allowed.test", "403"),
        ("https://loopback.allowed.test", "403"),
        ("http://www.allowed.test", "f/a on node n1 may not reach www.allowed.test:80"),
        ("--noproxy '*' https://foreign.test", "curl: (6)"),
        ("--noproxy '*' https://203.0.113.254", "curl: (7)"),
    ] {
        let said = curl(&cluster, args);
        assert!(said.contains(expected), "{args}: {said}");
    }
    let odd = ["statuses", "CONNECT www.allowed.test", "CONNECT a..test:1", "GET https://a.test/"];
    assert_eq!(client(&cluster, &odd), "400 400 400\n");
    let no_agent = "curl -s --noproxy '' -x 127.0.0.1:7403 http://www.allowed.test:7";
    assert!(cluster.shell(1, no_agent).out.contains("only agents with allowed_hosts"));

    follow_advice(&cluster, "refused      www.allowed.test:80");
    let posted = curl(&cluster, "-H 'Host: foreign.test' -d text http://www.allowed.test/echo");
    assert_eq!(posted, "www.allowed.test text");
    assert_eq!(client(&cluster, &["echoes"]), "200 50000\n101 50000\n");
    follow_advice(&cluster, "refused      private.allowed.test is private");
    assert_eq!(curl(&cluster, "https://private.allowed.test"), "welcome");
    internet.assert_only(&[".allowed.test"]);

    cluster.ok(&["agent", "update", "f/a", "--allow-host", "*"]);
    until(30, "recording", || (curl(&cluster, "https://foreign.test") == "welcome").then_some(()));
    internet.await_event("foreign", 1);
    follow_advice(&cluster, "recorded     foreign.test");
    assert_eq!(cluster.cli(&["agent", "update", "f/a", "--remove-host", "typo.test"]).code, 2);
    let before = cluster.agent("f/a")["spec"].clone();
    assert_eq!(cluster.cli_with(&["apply", "-"], &cluster.ok(&["export", "f"])).code, 0);
    let after = cluster.agent("f/a");
    assert_eq!([&after["spec"], &after["pid"]], [&before, &pid]);

    cluster.ok(&["agent", "update", "f/a", "--network", "local"]);
    assert!(shell(&cluster, "f/a", no_agent).out.contains("only agents with allowed_hosts"));
}

#[test]
fn a_failed_setup_runs_again_when_its_host_is_allowed() {
    let (cluster, _internet) = with_hosts("");
    let setup = "--setup=curl -fsS https://www.allowed.test";
    let create = ["agent", "create", "f/a", "--runtime=exec", setup, "--", "sleep", "infinity"];
    let said = cluster.cli(&create);
    assert!(said.err.contains("allowed_hosts lacks www.allowed.test"), "{said:?}");
    follow_advice(&cluster, "refused      www.allowed.test");
    cluster.wait_ready("f/a", 1, 30);
}

/// Starts an agent that holds a tunnel. Returns a function that lets the agent send a word.
fn hold_tunnel(cluster: &Cluster) -> impl Fn(&str) + use<> {
    let shared = cluster.shared();
    let command = ["python3", "-c", CLIENT, "hold", shared.to_str().unwrap()];
    cluster.ok(&[&["agent", "create", "f/a", "--runtime=exec", "--"], &command[..]].concat());
    move |word| {
        let file = shared.join(format!("send-{word}"));
        fs::write(&file, "").unwrap();
        until(30, word, || (!file.exists()).then_some(()));
    }
}

#[test]
fn a_tunnel_returns_after_a_restart_and_ends_with_its_entry() {
    let (mut cluster, internet) = with_hosts("www.allowed.test:9");
    let send = hold_tunnel(&cluster);
    let pid = cluster.agent("f/a")["pid"].clone();
    send("first");
    for signal in ["TERM", "KILL"] {
        cluster.end(1, signal);
        cluster.start(1);
        cluster.wait_ready("f/a", 1, 30);
        send(signal);
        internet.await_event(signal, 1);
    }
    // The server never answers, so the daemon must have waited for as long as it may.
    assert!(cluster.log(1).contains("cutting the open calls"), "the daemon awaited no answer");
    cluster.ok(&["agent", "update", "f/a", "--remove-host", "www.allowed.test:9"]);
    internet.await_event("KILL\nclosed", 1);
    assert_eq!(cluster.agent("f/a")["pid"], pid);
}

/// Returns whether a word that waits for a paused daemon reaches the server after the lease.
fn passes_late(mutant: Option<&'static str>) -> bool {
    let cluster = Cluster::hosts(1).plant(mutant);
    let internet = Internet::start(&cluster);
    let mut cluster = cluster.form(1, "default");
    internet.create_fleet(&cluster, &["--allow-host", "www.allowed.test:9"]);
    let send = hold_tunnel(&cluster);
    send("early");
    internet.await_event("early", 1);
    cluster.signal(1, "STOP");
    send("late");
    until(60, "the end of the lease", || (!cluster.populated(1)).then_some(()));
    cluster.signal(1, "CONT");
    let has_outcome = |events: String| events.contains("closed") || events.contains("late");
    until(30, "the end of the tunnel", || has_outcome(internet.read("events")).then_some(()));
    internet.read("events").contains("late")
}

#[test]
fn a_paused_daemon_passes_nothing_on_after_the_lease() {
    assert!(!passes_late(None));
}

#[test]
fn mutant_a_proxy_that_ignores_the_lease_is_noticed() {
    assert!(passes_late(Some("killed-is-not-silent")));
}
