//! The stream of changes, the metrics, and the server of the page.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Child, Stdio},
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, api::connect, binary, until};
use fleet_client::{Context, with_token};
use fleet_proto::v1::{
    AgentSummary, ClusterStatus, Happening, WatchRequest, agent::State,
    watch_service_client::WatchServiceClient,
};

use crate::{
    grants::grant,
    models::{shell, voter_and_worker},
};

/// A process that ends with the test.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a command beside the hosts, and returns its standard output.
pub fn at_switch(cluster: &Cluster, words: &[&str]) -> String {
    String::from_utf8(
        cluster.command_at_switch(words[0]).args(&words[1..]).output().unwrap().stdout,
    )
    .unwrap()
}

/// Starts `fleet-cluster web`, and returns the link that it prints.
pub fn serve_page(cluster: &Cluster, context: &Path) -> (Running, String) {
    let mut web = cluster.command_at_switch(binary());
    web.args(["web", "--no-browser", "--context"]).arg(context).stdout(Stdio::piped());
    let mut web = Running(web.spawn().unwrap());
    let link = BufReader::new(web.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    (web, link)
}

/// Returns the body of an answer, followed by its status.
pub fn curl(cluster: &Cluster, args: &[&str]) -> String {
    at_switch(cluster, &[&["curl", "-s", "--noproxy", "*", "-w", "%{http_code}"], args].concat())
}

/// The cluster as a reader of the stream knows it.
#[derive(Default)]
struct Reader {
    /// Token of a grant; none for the operator's certificate.
    grant: Option<fleet_client::GrantToken>,
    token: String,
    status: ClusterStatus,
    agents: BTreeMap<String, AgentSummary>,
    happenings: Vec<Happening>,
    snapshots: u32,
}

impl Reader {
    /// Reads through a host until the picture is as wanted, and then breaks the stream.
    fn read_until(
        &mut self,
        cluster: &Cluster,
        host: u32,
        is_wanted: impl Fn(&Self) -> bool + Send,
    ) {
        let context = cluster.context();
        let end = Instant::now() + Duration::from_secs(90);
        cluster.beside(async move {
            let mut client =
                WatchServiceClient::new(with_token(connect(&context, host), self.grant.as_ref()));
            loop {
                assert!(Instant::now() < end, "{:?}", self.agents);
                let Ok(stream) =
                    client.watch(WatchRequest { resume_token: self.token.clone() }).await
                else {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                    continue;
                };
                let mut stream = stream.into_inner();
                while let Ok(Some(response)) = stream.message().await
                    && Instant::now() < end
                {
                    assert_eq!(response.missed_events, 0);
                    self.snapshots += u32::from(response.begins_snapshot);
                    self.agents.retain(|name, _| {
                        !response.begins_snapshot && !response.removed_agents.contains(name)
                    });
                    self.agents.extend(response.agents.into_iter().map(|it| (it.name.clone(), it)));
                    self.happenings.extend(response.happenings);
                    self.status = response.status.unwrap_or_else(|| self.status.clone());
                    self.token = response.resume_token;
                    if is_wanted(self) {
                        return;
                    }
                }
            }
        });
    }

    fn count_ready(&self) -> usize {
        self.agents.values().filter(|agent| agent.state() == State::Ready).count()
    }
}

#[test]
fn a_broken_stream_resumes_without_a_gap() {
    let mut cluster = Cluster::formed(3, "default");
    for fleet in ["f", "g"] {
        cluster.ok(&["fleet", "create", fleet]);
        (1..=3).for_each(|number| cluster.create_sleeper(&format!("{fleet}/a{number}")));
    }
    let leader = cluster.leader();
    let other = leader % 3 + 1;
    let mut reader = Reader::default();
    reader.read_until(&cluster, other, |it| it.count_ready() == 6);
    cluster.ok(&["agent", "delete", "g/a3"]);
    reader.read_until(&cluster, other, |it| it.agents.len() == 5);

    cluster.point_at(&[other]);
    let snapshots = reader.snapshots;
    cluster.power_off(leader);
    let fence = |it: &Reader| it.happenings.iter().find_map(|it| it.takeover);
    until(30, "the fence", || cluster.cli(&["status"]).out.contains("NODE_FENCED").then_some(()));
    reader.read_until(&cluster, other, |it| fence(it).is_some() && it.count_ready() == 5);
    assert!(reader.snapshots > snapshots, "a new leader must begin with a snapshot");
    let takeover = fence(&reader).unwrap();
    assert!(takeover.agents > 0 && takeover.lease_ms < takeover.waited_ms, "{takeover:?}");
    for agent in cluster.json(&["agent", "list"])["agents"].as_array().unwrap() {
        assert_eq!(agent["placement"]["node"], reader.agents[agent["name"].as_str().unwrap()].node);
    }
    let events = cluster.json(&["events", "--limit", "1000"])["events"].as_array().unwrap().len();
    let count = |it: &Reader| it.happenings.iter().map(|it| it.event_count as usize).sum::<usize>();
    reader.read_until(&cluster, other, |it| count(it) >= events);
    assert_eq!(count(&reader), events);
    let lost = reader.status.problems.iter().find(|it| it.reason == "NODE_FENCED").unwrap();
    assert_eq!(lost.command, format!("fleet-cluster node last-loss n{leader}"));
    assert!(lost.start_time.is_some() && lost.subject.starts_with("nodes/"), "{lost:?}");
    let top = cluster.ok(&["top"]);
    assert!(top.contains("things need you") && top.contains("LOST"), "{top}");

    let viewer = grant(&cluster, "board", &["--role", "viewer", "--fleet", "g"]);
    let mut limited =
        Reader { grant: Context::load(&viewer).unwrap().token().unwrap(), ..Reader::default() };
    limited.read_until(&cluster, other, |_| true);
    let seen =
        format!("{:?} {:?} {:?}", limited.agents, limited.happenings, limited.status.problems);
    assert!(
        limited.agents.len() == 2 && !seen.contains("fleets/f/") && !seen.contains("FENCED"),
        "{seen}"
    );
}

#[test]
fn metrics_and_the_page_need_a_credential() {
    let cluster = voter_and_worker();
    cluster.ok(&["fleet", "create", "f"]);
    let busy = [
        "--",
        "/bin/sh",
        "-c",
        "while :; do head -c 3000000 /dev/urandom >/dev/null; sleep 0.2; done",
    ];
    cluster.ok(&[
        &["agent", "create", "f/a", "--runtime", "exec", "--env", "A=private"][..],
        &busy,
    ]
    .concat());
    until(30, "the load of the agent", || {
        let load = cluster.agent("f/a")["load"].clone();
        (load["cpuMillis"].as_u64() > Some(0) && load["memoryBytes"] != "0").then_some(())
    });
    let viewer = Context::load(&grant(&cluster, "prometheus", &["--role", "viewer"])).unwrap();
    let limited =
        Context::load(&grant(&cluster, "one", &["--role", "viewer", "--fleet", "f"])).unwrap();
    let authority = cluster.shared().join("ca.pem");
    fs::write(&authority, &viewer.ca_pem).unwrap();
    let name = format!("member.{}.fleet", viewer.cluster);
    for host in [1, 2] {
        let scrape = |query: &str, header: &str| {
            let resolve = format!("{name}:7400:10.87.0.{host}");
            let url = format!("https://{name}:7400/metrics{query}");
            curl(
                &cluster,
                &[
                    "--cacert",
                    authority.to_str().unwrap(),
                    "--resolve",
                    &resolve,
                    "-H",
                    header,
                    &url,
                ],
            )
        };
        let bearer = |context: &Context| format!("authorization: Bearer {}", context.token);
        let metrics = scrape("", &bearer(&viewer));
        assert!(
            metrics.contains("fleet_agents{fleet=\"f\",state=\"ready\"} 1\n")
                && metrics.ends_with("200"),
            "{metrics}"
        );
        assert!(
            metrics.contains("fleet_node_disk_free_ratio{disk=\"homes\",node=\"n2\"}")
                && !metrics.contains("agent=\"a\"")
        );
        assert!(
            scrape("?agents=true", &bearer(&viewer))
                .contains("fleet_agent_ready{agent=\"a\",fleet=\"f\"} 1")
        );
        assert!(
            scrape("", "x: y").ends_with("401") && scrape("", &bearer(&limited)).ends_with("403")
        );
    }
    let of_agent = shell(
        &cluster,
        "f/a",
        "curl -sk --noproxy '*' -w '%{http_code}' https://127.0.0.1:7400/metrics",
    );
    assert!(of_agent.out.ends_with("401"), "{of_agent:?}");

    assert_the_page_needs_a_session(&cluster);
    assert_the_browser_gets_its_link_in_no_argument(&cluster);
}

fn assert_the_browser_gets_its_link_in_no_argument(cluster: &Cluster) {
    let browser = cluster.shared().join("browser");
    let script = "#!/bin/sh\necho \"$* $(curl -s --noproxy '*' -w '%{redirect_url}' $1)\" >$0.saw";
    fs::write(&browser, script).unwrap();
    fs::set_permissions(&browser, fs::Permissions::from_mode(0o755)).unwrap();
    let mut web = cluster.command_at_switch(binary());
    web.args(["web", "--context"]).arg(cluster.context()).env("BROWSER", &browser);
    let _web = Running(web.stdout(Stdio::null()).spawn().unwrap());
    let saw: String = until(30, "the browser", || {
        fs::read_to_string(browser.with_extension("saw")).ok().filter(|it| it.ends_with('\n'))
    });
    let (argument, place) = saw.split_once(' ').unwrap();
    assert!(!argument.contains("#login/") && place.contains("/#login/"), "{saw:.80}");
}

fn assert_the_page_needs_a_session(cluster: &Cluster) {
    let (_web, link) = serve_page(cluster, &cluster.context());
    let (site, code) = link.split_once("/#login/").unwrap();
    let (login, agent) = (format!("{site}/login"), format!("{site}/data/agent/fleets/f/agents/a"));
    let with = |ticket: &str, args: &[&str]| {
        curl(cluster, &[&["-H", &format!("authorization: Bearer {ticket}")], args].concat())
    };
    assert!(curl(cluster, &[&agent]).ends_with("401") && with(code, &[&agent]).ends_with("401"));
    // The preview of a link must not spend the code.
    assert!(with(code, &[&login]).starts_with(r#"{"hasProvider":false}"#));
    let answer = with(code, &["-X", "POST", &login]);
    assert!(with(code, &["-X", "POST", &login]).ends_with("401"));
    let session = answer.split('"').nth(3).unwrap();
    let facts = with(session, &[&agent]);
    assert!(facts.contains("STATE_READY") && !facts.contains("private"), "{facts}");
    assert!(with(session, &["-H", "host: other.example.com", &agent]).ends_with("403"));
    assert!(with(session, &["-X", "DELETE", &agent]).ends_with("405"));
    assert!(cluster.cli(&["web", "--listen", "10.87.0.254:8080"]).err.contains("real certificate"));
}
