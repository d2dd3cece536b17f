//! Measures the delays of a task, the rate of submissions, and the memory of an idle runner.

use std::{
    fs,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{Cluster, api::connect, use_binary};
use fleet_proto::v1::{
    SubmitTaskRequest, WaitForTaskRequest, task_service_client::TaskServiceClient,
};
use tonic::transport::Channel;

use crate::{
    load::{self, Write},
    median,
};

/// Number of tasks whose delays count.
const TASKS: usize = 100;
/// Number of clients that submit at the same time, each to an agent of its own.
const CLIENTS: usize = 64;
/// Most submissions of one client, so that all stay below the limit of open tasks.
const SUBMISSIONS_MAX: u64 = 750;
/// `clock` prints the time at which it runs, and changes a file. The stopped agents only queue.
const AGENTS: &str = "
fleets:
  f:
    agents:
      clock: {runtime: command, command: [/bin/sh, -c, 'date +%s.%N; echo >>runs']}
      queue: {runtime: command, command: [/bin/cat], count: 64, stopped: true}
";

fn now_ms() -> Result<f64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64() * 1e3)
}

fn request(recipient: &str) -> SubmitTaskRequest {
    SubmitTaskRequest {
        parent: "fleets/f".into(),
        recipient: recipient.into(),
        text: "x".repeat(200),
        request_id: fleet_client::request_id(),
        ..SubmitTaskRequest::default()
    }
}

/// A client that submits tasks.
struct Submitter {
    client: TaskServiceClient<Channel>,
    recipient: String,
}

impl Write for Submitter {
    async fn write(&mut self, number: u64) -> Result<()> {
        ensure!(number < SUBMISSIONS_MAX, "the queues are full; shorten the run");
        self.client.submit_task(request(&self.recipient)).await?;
        Ok(())
    }
}

/// Returns the median times from the submission to the program's start, and from there to success.
async fn delays(channel: Channel) -> Result<(f64, f64)> {
    let mut client = TaskServiceClient::new(channel);
    let mut to_start = Vec::new();
    let mut to_success = Vec::new();
    for _ in 0..TASKS {
        let submitted = now_ms()?;
        let name = client.submit_task(request("clock")).await?.into_inner().name;
        let waited = client.wait_for_task(WaitForTaskRequest { name, timeout: None }).await?;
        let task = waited.into_inner().task.context("a task")?;
        ensure!(task.copied, "the task has no copy: {task:?}");
        let started = task.result.trim().parse::<f64>()? * 1e3;
        to_start.push(started - submitted);
        to_success.push(now_ms()? - started);
    }
    Ok((median(to_start), median(to_success)))
}

/// Prints the figures of tasks on three nodes.
pub(crate) fn run(binary: &Path) -> Result<()> {
    use_binary(binary);
    let cluster = Cluster::formed(3, "default");
    let applied = cluster.cli_with(&["apply", "-"], AGENTS);
    ensure!(applied.code == 0, "{applied:?}");
    let leader = cluster.leader();
    let context = cluster.context();
    let (to_start, to_success) =
        cluster.beside(async { delays(connect(&context, leader)).await })?;
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.agent("f/clock")["pid"]))?;
    let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("memory")?;
    let rate = cluster.beside(async {
        let channels: Vec<Channel> = (0..8).map(|_| connect(&context, leader)).collect();
        let submitter = |number: usize| Submitter {
            client: TaskServiceClient::new(channels[number % channels.len()].clone()),
            recipient: format!("queue-{}", number + 1),
        };
        load::run(CLIENTS, 2, submitter).await
    })?;
    println!("\ntasks on three nodes; fsync on, mutual TLS\n");
    println!("| figure | value |\n|---|---|");
    println!("| submission to the start of the program, p50 | {to_start:.1} ms |");
    println!("| start of the program to success with a copy, p50 | {to_success:.1} ms |");
    println!("| submissions a second from {CLIENTS} clients | {:.0} |", rate.rate);
    println!("| resident memory of an idle runner | {} |", memory.trim());
    Ok(())
}
