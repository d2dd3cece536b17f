//! Measures the delays of a task, the rate of submissions, and the memory of an idle runner.

use std::{
    fs,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, ensure};
use clap::{ValueEnum, value_parser};
use cluster_tests::{Cluster, api::connect, until, use_binary};
use fleet_proto::v1::{WaitForTaskRequest, task_service_client::TaskServiceClient};
use tonic::transport::Channel;

use crate::{
    comparison,
    load::{self, Write},
    median,
    task_queues::{self, apply, create_queues, on_leader, request},
};

/// Number of tasks whose delays count.
const TASKS: usize = 100;
/// Number of clients that submit at the same time, each to an agent of its own.
const CLIENTS: usize = 64;
/// Most submissions of one client, so that all stay below the limit of open tasks.
const SUBMISSIONS_MAX: u64 = 750;
/// An agent that prints the time at which it runs, and changes a file.
const CLOCK: &str = "clock: {runtime: command, command: [/bin/sh, -c, 'date +%s.%N; echo >>runs']}";

/// A measurement of tasks.
#[derive(Clone, Copy, ValueEnum)]
enum Row {
    /// Delays of a task, and the memory of an idle runner
    Delays,
    /// Submissions a second from 64 clients
    Rate,
    /// 20 tasks for a group of four with one broken member
    Broken,
    /// 30 tasks for an agent whose provider is down
    Outage,
    /// 200 tasks of mixed length for a group, against a queue without delays
    Mixed,
    /// Longest apply of a log entry while 50,000 tasks are cancelled, retried, deleted and purged
    Apply,
}

// The options of the benchmark.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Rows of tasks [default: all]
    #[arg(long = "tasks", value_delimiter = ',')]
    rows: Vec<Row>,
    /// Number of tasks for the rows broken, outage, mixed and apply [default: see --tasks]
    #[arg(long, value_parser = value_parser!(u16).range(1..=50_000))]
    #[arg(default_value_if("tiny", "true", "8"))]
    task_count: Option<u16>,
    /// Number of agents for the row mixed
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(2..=1_000))]
    #[arg(default_value_if("tiny", "true", "2"))]
    members: u16,
    /// Length of the outage, in seconds
    #[arg(long, default_value_t = 300)]
    #[arg(default_value_if("tiny", "true", "5"))]
    outage_seconds: u64,
}

fn now_ms() -> Result<f64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64() * 1e3)
}

/// A client that submits tasks.
struct Submitter {
    client: TaskServiceClient<Channel>,
    recipient: String,
}

impl Write for Submitter {
    async fn write(&mut self, number: u64) -> Result<()> {
        ensure!(number < SUBMISSIONS_MAX, "the queues are full; shorten the run");
        self.client.submit_task(request(&self.recipient, &"x".repeat(200))).await?;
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
        let name = client.submit_task(request("clock", &"x".repeat(200))).await?.into_inner().name;
        let waited = client.wait_for_task(WaitForTaskRequest { name, timeout: None }).await?;
        let task = waited.into_inner().task.context("a task")?;
        ensure!(task.copied, "the task has no copy: {task:?}");
        let started = task.result.trim().parse::<f64>()? * 1e3;
        to_start.push(started - submitted);
        to_success.push(now_ms()? - started);
    }
    Ok((median(to_start), median(to_success)))
}

fn print_delays(cluster: &Cluster) -> Result<()> {
    apply(cluster, CLOCK)?;
    let (to_start, to_success) = on_leader(cluster, delays)?;
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.agent("f/clock")["pid"]))?;
    let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("memory")?;
    println!("| submission to the start of the program, p50 | {to_start:.1} ms |");
    println!("| start of the program to success with a copy, p50 | {to_success:.1} ms |");
    println!("| resident memory of an idle runner | {} |", memory.trim());
    Ok(())
}

fn submissions_a_second(cluster: &Cluster) -> Result<f64> {
    create_queues(cluster, CLIENTS)?;
    // The first copies of the new HOMEs would compete with the submissions.
    for number in 1..=CLIENTS {
        let name: String = format!("f/queue-{number}");
        until(60, "a first copy", || cluster.agent(&name)["homeCopies"].get(0).cloned());
    }
    let leader = cluster.leader();
    let context = cluster.context();
    let rate = cluster.beside(async {
        let channels: Vec<Channel> = (0..8).map(|_| connect(&context, leader)).collect();
        let submitter = |number: usize| Submitter {
            client: TaskServiceClient::new(channels[number % channels.len()].clone()),
            recipient: format!("queue-{}", number + 1),
        };
        load::run(CLIENTS, 2, submitter).await
    })?;
    Ok(rate.rate)
}

pub(crate) fn measure() -> Result<Vec<comparison::Row>> {
    let cluster = Cluster::formed(3, "default");
    apply(&cluster, CLOCK)?;
    let (to_start, to_success) = on_leader(&cluster, delays)?;
    drop(cluster);
    Ok(vec![
        ("task: submission to start, ms".into(), to_start),
        ("task: start to success with a copy, ms".into(), to_success),
        ("tasks submitted a second".into(), submissions_a_second(&Cluster::formed(3, "default"))?),
    ])
}

fn print_rate(cluster: &Cluster) -> Result<()> {
    let rate = submissions_a_second(cluster)?;
    let note: &str = if cfg!(debug_assertions) { " without optimisation" } else { "" };
    println!("| submissions a second from {CLIENTS} clients{note} | {rate:.0} |");
    Ok(())
}

/// Prints the figures of tasks. Each row gets a new cluster of three nodes.
pub(crate) fn run(binary: &Path, options: &Options) -> Result<()> {
    use_binary(binary);
    println!("\ntasks on three nodes; fsync on, mutual TLS\n");
    println!("| figure | value |\n|---|---|");
    let rows: &[Row] = if options.rows.is_empty() { Row::value_variants() } else { &options.rows };
    let count = |default: usize| options.task_count.map_or(default, usize::from);
    for row in rows {
        let cluster: Cluster = Cluster::formed(3, "default");
        match row {
            Row::Delays => print_delays(&cluster),
            Row::Rate => print_rate(&cluster),
            Row::Broken => task_queues::broken_member(&cluster, count(20)),
            Row::Outage => task_queues::outage(&cluster, count(30), options.outage_seconds),
            Row::Mixed => task_queues::mixed(&cluster, count(200), options.members.into()),
            Row::Apply => task_queues::longest_apply(&cluster, count(50_000)),
        }?;
    }
    Ok(())
}
