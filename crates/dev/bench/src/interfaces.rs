//! Times the command line, gRPC, JSON and the page in clusters of several sizes.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{Cluster, api, binary, browser::Browser, until, use_binary};
use fleet_proto::v1::{
    self, agent_service_client::AgentServiceClient, cluster_service_client::ClusterServiceClient,
    manifest_service_client::ManifestServiceClient, task_service_client::TaskServiceClient,
};
use fleet_types::limits::AGENTS_PER_PLAN_MAX;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Map, Value, json};

use crate::{
    app::{self, App},
    scale::Scale,
};

const FLEETS: usize = 20;
/// Number of the stopped agents for which the tasks wait.
const RECIPIENTS: usize = 10;
/// Lines in the long log.
const LOG_LINES: usize = 100_000;

/// Commands that run after the first `apply`, in this order. The last one moves a third of all
/// agents. SAME is the applied manifest, and CHANGED changes each agent.
const COMMANDS: &[&str] = &[
    "apply SAME --allow-overcommit",
    "plan CHANGED --allow-overcommit",
    "export",
    "status",
    "agent list",
    "agent list -o json",
    "agent get f3/a-1",
    "agent explain f3/a-1",
    "agent exec f3/a-1 -- true",
    "agent home list f3/a-1",
    "agent logs f/talker -n 10000",
    "task list f -n 0",
    "events",
    "audit",
    "usage",
    "fleet summary",
    "rebalance --dry-run",
    "agent restart f3/a-1",
    "node drain n3 --timeout 30m",
];

/// Resolves to the milliseconds after which a new window shows the agents.
const FIRST_PICTURE: &str = "new Promise((done) => { const frame = open(location.origin); \
    const look = setInterval(() => frame.document.querySelector('.squares a') \
    && done(clearInterval(look) ?? frame.performance.now()), 10); })";

/// The calls so far, each with its seconds or its error.
#[derive(Default)]
struct Times(Vec<(String, Result<f64>)>);

impl Times {
    fn take<T>(&mut self, name: impl Into<String>, call: impl FnOnce() -> Result<T>) {
        let began = Instant::now();
        let (name, result): (String, Result<T>) = (name.into(), call());
        // A large cluster takes minutes, and the table comes only at the end.
        eprintln!("{name}: {:.2?}", began.elapsed());
        self.0.push((name, result.map(|_| began.elapsed().as_secs_f64())));
    }
}

/// Returns a manifest whose fleets have names with this `prefix`, and whose agents have `word`.
fn manifest(prefix: &str, agents: usize, word: &str) -> String {
    let agent = json!({
        "count": agents.div_ceil(FLEETS).max(2), "runtime": "exec", "ports": 1,
        "command": api::SLEEP, "environment": {"WORD": word},
    });
    let fleet = |number: usize| (format!("{prefix}{number}"), json!({"agents": {"a": agent}}));
    json!({"fleets": (0..FLEETS).map(fleet).collect::<Map<String, Value>>()}).to_string()
}

fn run_command(cluster: &Cluster, line: &str) -> Result<()> {
    let file = |name: &str| cluster.shared().join(name).display().to_string();
    let line: String = line.replace("SAME", &file("same.json"));
    let line: String = line.replace("CHANGED", &file("changed.json"));
    let args: Vec<&str> = line.split(' ').collect();
    let said = cluster.operator().with_first_trial().run(&args, "");
    // `plan` reports changes with the code 1, and `status` problems with the code 6.
    let is_done: bool = matches!(said.code, 0 | 6) || said.code == 1 && line.starts_with("plan");
    ensure!(is_done, "exit code {}: {}", said.code, said.err);
    Ok(())
}

/// Adds an agent with a long log, and this number of tasks that wait.
fn add_log_and_tasks(cluster: &Cluster, tasks: usize) -> Result<()> {
    let talk: String = format!("seq {LOG_LINES}; exec sleep infinity");
    let create = ["agent", "create", "f/talker", "--runtime", "exec", "--allow-overcommit"];
    cluster.ok(&[&create[..], &["--", "/bin/sh", "-c", &talk]].concat());
    for number in 0..RECIPIENTS {
        cluster.ok(&["agent", "stop", &format!("f/a{number}")]);
    }
    cluster.beside(async {
        let client = TaskServiceClient::new(api::connect(&cluster.context(), 1));
        let submit = |number: usize| {
            let (mut client, recipient) = (client.clone(), format!("a{}", number % RECIPIENTS));
            let (parent, text) = ("fleets/f".into(), "wait".into());
            let request = v1::SubmitTaskRequest { parent, recipient, text, ..Default::default() };
            async move { client.submit_task(request).await.map(drop) }
        };
        Ok(stream::iter(0..tasks).map(submit).buffer_unordered(16).try_collect::<()>().await?)
    })
}

/// Makes one call over a new connection, as the command line and the client of JSON do.
async fn call_grpc(context: PathBuf, method: &str, plan: &str) -> Result<()> {
    let channel = api::connect(&context, 1);
    match method {
        "GetClusterStatus" => {
            let client = ClusterServiceClient::new(channel);
            let request = v1::GetClusterStatusRequest::default();
            client.max_decoding_message_size(usize::MAX).get_cluster_status(request).await?;
        }
        "ListAgents" => {
            let (parent, page_size) = ("fleets/-".into(), 1_000);
            let request = v1::ListAgentsRequest { parent, page_size, ..Default::default() };
            AgentServiceClient::new(channel).list_agents(request).await?;
        }
        "ListTasks" => {
            let (parent, page_size) = ("fleets/f".into(), 1_000);
            let request = v1::ListTasksRequest { parent, page_size, ..Default::default() };
            TaskServiceClient::new(channel).list_tasks(request).await?;
        }
        _ => {
            let (manifest, allow_overcommit) = (plan.into(), true);
            let request =
                v1::PlanManifestRequest { manifest, allow_overcommit, ..Default::default() };
            ManifestServiceClient::new(channel).plan_manifest(request).await?;
        }
    }
    Ok(())
}

fn time_calls(cluster: &Cluster, app: &App, planned: usize, times: &mut Times) {
    let plan: String = manifest("new", planned, "one");
    let calls = [
        ("ClusterService", "GetClusterStatus", json!({})),
        ("AgentService", "ListAgents", json!({"parent": "fleets/-", "pageSize": 1_000})),
        ("TaskService", "ListTasks", json!({"parent": "fleets/f", "pageSize": 1_000})),
        ("ManifestService", "PlanManifest", json!({"manifest": plan, "allowOvercommit": true})),
    ];
    for (service, method, body) in calls {
        let grpc = call_grpc(cluster.context(), method, &plan);
        times.take(format!("gRPC `{method}`"), || cluster.beside(grpc));
        let post = async { app.post(&format!("/fleet.v1.{service}/{method}"), &body) };
        times.take(format!("JSON `{method}`"), || cluster.beside(post));
    }
}

/// Returns the seconds after which the page shows all agents in a browser that is logged in.
fn time_page(cluster: &Cluster) -> Result<f64> {
    let mut command = cluster.command_at_switch(binary());
    command.args(["web", "--no-browser", "--context"]).arg(cluster.context());
    let mut server: Child = command.stdout(Stdio::piped()).spawn()?;
    let output = BufReader::new(server.stdout.take().context("the page has no output")?);
    let link: String = output.lines().next().context("the page has no link")??;
    let mut browser = Browser::start(cluster, &[]);
    browser.open(&link);
    until(120, "agents on the page", || {
        (browser.value("document.querySelector('.squares a') !== null") == true).then_some(())
    });
    let ms: Option<f64> = browser.value(FIRST_PICTURE).as_f64();
    server.kill()?;
    server.wait()?;
    Ok(ms.context("the page shows no agents")? / 1_000.0)
}

fn measure(agents: usize, scale: Scale) -> Result<Times> {
    let (cluster, tls) = app::start(Cluster::hosts(3), &["/bin/cat"])?;
    let app = App::new(&cluster, tls, 1, "admin")?;
    fs::write(cluster.shared().join("same.json"), manifest("f", agents, "one"))?;
    fs::write(cluster.shared().join("changed.json"), manifest("f", agents, "two"))?;
    let mut times = Times::default();
    let apply = || run_command(&cluster, "apply SAME --allow-overcommit");
    times.take("the first `apply`, until all agents are ready", apply);
    add_log_and_tasks(&cluster, agents.min(RECIPIENTS * 1_000))?;
    time_calls(&cluster, &app, scale.pick(AGENTS_PER_PLAN_MAX, 1), &mut times);
    times.0.push(("the page shows all agents".into(), time_page(&cluster)));
    for line in COMMANDS {
        times.take(format!("`{line}`"), || run_command(&cluster, line));
    }
    Ok(times)
}

pub(crate) fn run(binary: &Path, sizes: &[usize], scale: Scale) -> Result<()> {
    use_binary(binary);
    println!("\nseconds of one call, by the number of agents and of tasks that wait\n");
    let columns: Vec<Times> = sizes.iter().map(|it| measure(*it, scale)).collect::<Result<_>>()?;
    let titles: Vec<String> = sizes.iter().map(usize::to_string).collect();
    println!("| call | {} |\n|---|{}", titles.join(" | "), "---|".repeat(sizes.len()));
    let mut errors: Vec<String> = Vec::new();
    for (row, (name, _)) in columns.first().context("--agents is empty")?.0.iter().enumerate() {
        print!("| {name} |");
        for (column, size) in columns.iter().zip(sizes) {
            match &column.0[row].1 {
                Ok(seconds) => print!(" {seconds:.2} |"),
                Err(error) => {
                    print!(" failed |");
                    errors.push(format!("{name} with {size} agents: {error:#}"));
                }
            }
        }
        println!();
    }
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}
