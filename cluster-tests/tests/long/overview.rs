//! `top` in tmux, a real Prometheus, and the cost of watching 10,000 agents.

use std::{
    fs,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, api::connect, binary, browser::Browser, until};
use fleet_client::Context;
use fleet_proto::v1::{
    BatchCreateAgentsRequest, WatchRequest, agent::DesiredState,
    agent_service_client::AgentServiceClient, watch_service_client::WatchServiceClient,
};
use serde_json::Value;

use crate::{
    grants::grant,
    overview::{Running, at_switch, curl, serve_page},
};

/// A tmux of its own, with `fleet-cluster top` in a window of 80 by 24 characters.
struct Terminal<'a>(&'a Cluster);

impl<'a> Terminal<'a> {
    fn with_top(cluster: &'a Cluster) -> Self {
        let terminal = Self(cluster);
        let top =
            format!("exec {} top --context {}", binary().display(), cluster.context().display());
        terminal.tmux(&["new-session", "-d", "-x", "80", "-y", "24", &top]);
        terminal
    }

    fn tmux(&self, args: &[&str]) -> String {
        let socket = self.0.shared().join("tmux");
        at_switch(self.0, &[&["tmux", "-u", "-S", socket.to_str().unwrap()], args].concat())
    }

    fn wait_for(&self, text: &str) -> String {
        until(60, text, || Some(self.tmux(&["capture-pane", "-p"])).filter(|it| it.contains(text)))
    }
}

impl Drop for Terminal<'_> {
    fn drop(&mut self) {
        self.tmux(&["kill-server"]);
    }
}

#[test]
fn top_is_driven_by_keys_and_survives_the_leader() {
    let mut cluster = Cluster::formed(3, "default");
    cluster.ok(&["fleet", "create", "f"]);
    (1..=3).for_each(|number| cluster.create_sleeper(&format!("f/a{number}")));
    let loud = ["--", "/bin/sh", "-c", r"printf 'red\033[2Jtext\n'; exec sleep infinity"];
    cluster.ok(&[&["agent", "create", "f/loud", "--runtime", "exec"][..], &loud].concat());
    let leader = cluster.leader();
    cluster.point_at(&[leader, leader % 3 + 1]);
    let terminal = Terminal::with_top(&cluster);
    terminal.wait_for("4 of 4 agents run");
    for (width, height) in [("60", 15), ("80", 24)] {
        terminal.tmux(&["resize-window", "-x", width, "-y", &height.to_string()]);
        until(30, "a whole picture", || {
            let screen = terminal.tmux(&["capture-pane", "-p"]);
            let lines: Vec<&str> = screen.lines().collect();
            let is_whole = lines[0].ends_with("UTC") && lines[0].len().to_string() == width;
            (is_whole && lines.get(height - 1)?.starts_with("a agents")).then_some(())
        });
    }
    terminal.tmux(&["send-keys", "/", "loud", "Enter", "l"]);
    terminal.wait_for(r"red\u001b[2Jtext");
    terminal.tmux(&["send-keys", "Escape"]);
    terminal.wait_for("MEMORY");
    terminal.tmux(&["send-keys", "Enter"]);
    terminal.wait_for("f/loud is ready");
    drop(terminal);

    let socket = cluster.shared().join("tmux").display().to_string();
    std::mem::forget(Terminal::with_top(&cluster));
    let shown = |cluster: &Cluster| {
        at_switch(cluster, &["tmux", "-u", "-S", &socket, "capture-pane", "-p"])
    };
    until(30, "the first picture", || shown(&cluster).contains("agents run").then_some(()));
    cluster.power_off(leader);
    let terminal = Terminal(&cluster);
    terminal.wait_for(&format!("n{leader} is lost"));
    eprintln!("{}", terminal.wait_for("4 of 4 agents run"));
    terminal.tmux(&["send-keys", "q"]);
    until(30, "the end of top", || terminal.tmux(&["list-panes"]).is_empty().then_some(()));
}

/// Returns the code of the guide's block in a language, with the words of its examples replaced.
fn of_guide(language: &str, folder: &Path) -> String {
    let guide = cluster_tests::read_checkout("docs/guides/monitoring.md");
    let (_, rest) = guide.split_once("\n## Prometheus\n").unwrap();
    let block =
        rest.split(&format!("```{language}\n")).nth(1).unwrap().split("```").next().unwrap();
    block
        .replace("/etc/prometheus", folder.to_str().unwrap())
        .replace("/usr/share/doc/fleet-cluster/", "")
        .replace("192.0.2.", "10.87.0.")
}

/// Returns the queries of the dashboard.
fn panel_queries() -> Vec<String> {
    let dashboard = cluster_tests::read_checkout("examples/monitoring/dashboard.json");
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let targets = dashboard["panels"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|it| it["targets"].as_array().unwrap());
    targets.map(|target| target["expr"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn prometheus_scrapes_the_cluster_as_the_guide_says() {
    let (mut cluster, _provider) = crate::models::with_routes(3, "default");
    crate::models::call(&cluster, "f/a", "main/chat/completions", "m", false);
    let folder = cluster.shared();
    let examples = cluster_tests::checkout("examples/monitoring");
    let mut steps = cluster.command_at_switch("sh");
    let path =
        format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    steps
        .args(["-ec", &of_guide("sh", &folder)])
        .env("PATH", path)
        .env("FLEET_CLUSTER_CONTEXT", cluster.context());
    assert!(steps.current_dir(examples.join("../..")).status().unwrap().success());
    let id = Context::load(&cluster.context()).unwrap().cluster;
    let config = of_guide("yaml", &folder).replace("0a45e2655bfabe5b", &id.to_string());
    fs::write(folder.join("prometheus.yml"), config.replace("15s", "1s")).unwrap();
    let tests = examples.join("alerts_test.yml");
    assert!(
        at_switch(&cluster, &["promtool", "test", "rules", tests.to_str().unwrap()])
            .contains("SUCCESS")
    );
    let mut prometheus = cluster.command_at_switch("prometheus");
    prometheus.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=series",
        "--log.level=warn",
    ]);
    let _prometheus = Running(prometheus.current_dir(&folder).spawn().unwrap());
    let wait_for = |cluster: &Cluster, query: &str| {
        let form = format!("query={query}");
        until(60, query, || {
            let answer =
                curl(cluster, &["--data-urlencode", &form, "http://127.0.0.1:9090/api/v1/query"]);
            answer.contains("\"value\"").then_some(())
        });
    };
    wait_for(&cluster, "sum(up) == 3");
    let script = format!(
        "curl -s --noproxy '*' --cacert fleet-ca.pem --resolve member.{id}.fleet:7400:10.87.0.1 \
         -H \"authorization: Bearer $(cat fleet-token)\" 'https://member.{id}.fleet:7400/metrics?agents=true' \
         | tee metrics | promtool check metrics && test -s metrics"
    );
    assert!(
        cluster
            .command_at_switch("sh")
            .args(["-c", &script])
            .current_dir(&folder)
            .status()
            .unwrap()
            .success()
    );

    cluster.power_off(cluster_tests::host_of(&cluster.agent("f/a")));
    wait_for(&cluster, r#"ALERTS{alertname="FleetNodeLost"}"#);
    wait_for(&cluster, r#"fleet_agent_away_seconds_count{cause="loss"} == 1"#);
    panel_queries().iter().for_each(|query| wait_for(&cluster, query));
}

/// Returns the processor time of a process in seconds, and its memory in bytes.
fn used_by(pid: &str) -> (f64, f64) {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<f64> =
        stat.rsplit(") ").next().unwrap().split(' ').map(|it| it.parse().unwrap_or(0.0)).collect();
    ((fields[11] + fields[12]) / 100.0, fields[21] * 4_096.0)
}

/// Creates 100 stopped agents `times` times a second apart, or at once. Returns the daemon's share
/// of a core.
fn create_agents(cluster: &mut Cluster, prefix: &str, times: u32, pause: Duration) -> f64 {
    let pid = cluster.daemon_pid(1).to_string();
    let (began, (before, _)) = (Instant::now(), used_by(&pid));
    let context = cluster.context();
    cluster.beside(async {
        let mut client = AgentServiceClient::new(connect(&context, 1));
        for round in 0..times {
            let requests = (0..100).map(|number| {
                let mut request = cluster_tests::api::create(
                    &format!("{prefix}{round}-{number}"),
                    &["/bin/true"],
                );
                let agent = request.agent.as_mut().unwrap();
                agent.set_desired_state(DesiredState::Stopped);
                agent.spec.as_mut().unwrap().ports = 1;
                request
            });
            let batch = BatchCreateAgentsRequest {
                parent: "fleets/f".into(),
                requests: requests.collect(),
                allow_overcommit: true,
                ..Default::default()
            };
            client.batch_create_agents(batch).await.unwrap();
            tokio::time::sleep(pause).await;
        }
    });
    (used_by(&pid).0 - before) / began.elapsed().as_secs_f64()
}

/// Returns the memory that each of 50 stalled readers takes in the daemon, in bytes.
fn memory_of_a_stalled_reader(cluster: &mut Cluster) -> f64 {
    let pid = cluster.daemon_pid(1).to_string();
    let (_, before) = used_by(&pid);
    let context = cluster.context();
    cluster.beside(async {
        let mut streams = Vec::new();
        for _ in 0..50 {
            streams.push(
                WatchServiceClient::new(connect(&context, 1))
                    .watch(WatchRequest::default())
                    .await
                    .unwrap(),
            );
        }
        // Nothing on this thread reads meanwhile.
        sleep(Duration::from_secs(8));
        (used_by(&pid).1 - before) / 50.0
    })
}

#[test]
fn ten_thousand_agents_are_watched() {
    let mut cluster = Cluster::formed(1, "default");
    cluster.ok(&["fleet", "create", "f"]);
    create_agents(&mut cluster, "a", 90, Duration::ZERO);
    let second = Duration::from_secs(1);
    let unwatched = create_agents(&mut cluster, "b", 10, second);
    let (_web, link) = serve_page(&cluster, &cluster.context());
    let mut browser = Browser::start(&cluster, &[]);
    browser.open(&link);
    browser.wait_for("10,000 stopped");
    browser.save_picture("many");
    let first_picture = browser.value(
        "new Promise((done) => { const frame = open(location.origin); const look = setInterval(() => \
         frame.document.querySelector('.squares a') && done(clearInterval(look) ?? frame.performance.now()), 10); })",
    );
    let watched = create_agents(&mut cluster, "c", 10, second);
    browser.wait_for("11,000 stopped");
    drop(browser);
    let stalled = memory_of_a_stalled_reader(&mut cluster);
    assert!(stalled < 5e6, "{stalled}");

    let viewer = Context::load(&grant(&cluster, "prometheus", &["--role", "viewer"])).unwrap();
    let header = format!("authorization: Bearer {}", viewer.token);
    let metrics = curl(&cluster, &["-k", "-H", &header, "https://10.87.0.1:7400/metrics"]);
    let series = metrics.lines().filter(|line| line.starts_with("fleet_")).count();
    assert!((50..15_000).contains(&series), "{metrics}");
    let terminal = Terminal::with_top(&cluster);
    terminal.wait_for("agents run");
    let pid = terminal.tmux(&["list-panes", "-F", "#{pane_pid}"]);
    let (before, _) = used_by(pid.trim());
    sleep(10 * second);
    let top = (used_by(pid.trim()).0 - before) / 10.0;
    eprintln!(
        "first picture {first_picture} ms; cores of the daemon with 100 new agents a second: {unwatched:.3} \
         unwatched, {watched:.3} watched; stalled reader {stalled:.0} bytes; {series} series; top {top:.3} cores"
    );
}
