//! Measures queues of tasks: with a broken member, an outage, mixed lengths, and at their limit.

use std::{
    fs,
    path::PathBuf,
    process::Output,
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{Cluster, Said, api::connect, until};
use fleet_proto::v1::{
    ListTasksRequest, SubmitTaskRequest, Task, WaitForTaskRequest, task::State,
    task_service_client::TaskServiceClient,
};
use fleet_types::limits::AGENT_OPEN_TASKS_MAX;
use futures::future::try_join_all;
use rand::{Rng, SeedableRng, rngs::StdRng};
use tonic::transport::Channel;

/// Longest wait for the end of one task.
const PATIENCE: Duration = Duration::from_secs(900);
/// The mixed lengths of tasks, in seconds. Each is equally likely.
const LENGTHS_S: [f64; 10] = [0.5, 0.5, 0.5, 0.5, 1.0, 1.0, 1.0, 2.0, 3.0, 10.0];
/// Fields of an agent that runs each prompt in a shell.
const SHELL: &str = "runtime: command, command: [/bin/sh]";

/// Creates the fleet `f` with these agents, which are entries of a YAML map in one line.
pub(crate) fn apply(cluster: &Cluster, agents: &str) -> Result<()> {
    let manifest: String = format!("fleets:\n  f:\n    agents: {{{agents}}}\n");
    let applied: Said = cluster.cli_with(&["apply", "-"], &manifest);
    ensure!(applied.code == 0, "{applied:?}");
    Ok(())
}

/// Creates stopped agents from `queue-1` on, whose tasks only wait.
pub(crate) fn create_queues(cluster: &Cluster, count: usize) -> Result<()> {
    apply(cluster, &format!("queue: {{{SHELL}, count: {count}, stopped: true}}"))
}

/// Returns a request for a task with the default terms.
pub(crate) fn request(recipient: &str, text: &str) -> SubmitTaskRequest {
    SubmitTaskRequest {
        parent: "fleets/f".into(),
        recipient: recipient.into(),
        text: text.into(),
        request_id: fleet_client::request_id(),
        ..SubmitTaskRequest::default()
    }
}

/// Runs `calls` with a connection to the leader.
pub(crate) fn on_leader<T: Send, F: Future<Output = T> + Send>(
    cluster: &Cluster,
    calls: impl FnOnce(Channel) -> F + Send,
) -> T {
    let context: PathBuf = cluster.context();
    let leader: u32 = cluster.leader();
    cluster.beside(async move { calls(connect(&context, leader)).await })
}

/// Submits tasks one after the other, and returns their names.
async fn submit(channel: Channel, recipient: String, texts: Vec<String>) -> Result<Vec<String>> {
    let mut client: TaskServiceClient<Channel> = TaskServiceClient::new(channel);
    let mut names: Vec<String> = Vec::new();
    for text in texts {
        names.push(client.submit_task(request(&recipient, &text)).await?.into_inner().name);
    }
    Ok(names)
}

/// Waits for tasks, and returns the number of their attempts. Fails unless all tasks succeed.
async fn await_success(channel: Channel, names: Vec<String>) -> Result<u32> {
    let mut client: TaskServiceClient<Channel> = TaskServiceClient::new(channel);
    let mut ended: Vec<Task> = Vec::new();
    for name in names {
        let began: Instant = Instant::now();
        let wait: WaitForTaskRequest = WaitForTaskRequest { name, timeout: None };
        let mut task: Task = Task::default();
        while task.end_time.is_none() {
            ensure!(began.elapsed() < PATIENCE, "a task does not end: {task:?}");
            task = client.wait_for_task(wait.clone()).await?.into_inner().task.context("a task")?;
        }
        ended.push(task);
    }
    let failed: Vec<&Task> = ended.iter().filter(|it| it.state() != State::Succeeded).collect();
    ensure!(failed.is_empty(), "{} of {} tasks failed: {:?}", failed.len(), ended.len(), failed[0]);
    Ok(ended.iter().map(|task| task.attempts).sum())
}

/// Gives tasks to the group `w-*`. Returns their attempts, and the seconds until all succeeded.
fn work_off(cluster: &Cluster, texts: Vec<String>) -> Result<(u32, f64)> {
    on_leader(cluster, |channel| async move {
        let began: Instant = Instant::now();
        let names: Vec<String> = submit(channel.clone(), "w-*".into(), texts).await?;
        Ok((await_success(channel, names).await?, began.elapsed().as_secs_f64()))
    })
}

/// Prints the fate of tasks for a group whose first member fails at once.
pub(crate) fn broken_member(cluster: &Cluster, count: usize) -> Result<()> {
    let broken: &str = "w-0: {runtime: command, command: [/bin/false]}";
    apply(cluster, &format!("{broken}, w: {{{SHELL}, count: 3}}"))?;
    let (attempts, took_s) = work_off(cluster, vec!["sleep 1; echo done".into(); count])?;
    println!(
        "| {count} tasks of 1 s, one broken member of four | all succeed in {took_s:.1} s, with \
         {attempts} attempts |"
    );
    Ok(())
}

/// Prints the fate of tasks that fail while a file exists, which stands for a provider's outage.
pub(crate) fn outage(cluster: &Cluster, count: usize, seconds: u64) -> Result<()> {
    apply(cluster, &format!("a: {{{SHELL}}}"))?;
    let down: PathBuf = cluster.shared().join("down");
    fs::write(&down, "")?;
    let texts: Vec<String> = vec![format!("[ ! -e '{}' ] && echo done", down.display()); count];
    let names: Vec<String> = on_leader(cluster, |channel| submit(channel, "a".into(), texts))?;
    sleep(Duration::from_secs(seconds));
    fs::remove_file(down)?;
    let over: Instant = Instant::now();
    let attempts: u32 = on_leader(cluster, |channel| await_success(channel, names))?;
    ensure!(attempts as usize > count, "no attempt has met the outage");
    println!(
        "| {count} tasks over an outage of {seconds} s | all succeed within {:.1} s of its end, \
         with {attempts} attempts |",
        over.elapsed().as_secs_f64()
    );
    Ok(())
}

/// Returns the time for tasks that go to the first free member in their order, without any delay.
fn best_seconds(lengths_s: &[f64], members: usize) -> f64 {
    let mut busy_s: Vec<f64> = vec![0.0; members];
    for length_s in lengths_s {
        busy_s[0] += length_s;
        busy_s.sort_by(f64::total_cmp);
    }
    busy_s[members - 1]
}

/// Prints the time for tasks of mixed length, against the best time in the order of arrival.
pub(crate) fn mixed(cluster: &Cluster, count: usize, members: usize) -> Result<()> {
    apply(cluster, &format!("w: {{{SHELL}, count: {members}}}"))?;
    // The first task of an agent also waits for the first copy of the agent's HOME.
    cluster.ok(&["task", "submit", "--each", "f", "--wait", "echo done"]);
    let mut random: StdRng = StdRng::seed_from_u64(1);
    let lengths_s: Vec<f64> =
        (0..count).map(|_| LENGTHS_S[random.random_range(0..LENGTHS_S.len())]).collect();
    let texts: Vec<String> = lengths_s.iter().map(|it| format!("sleep {it}; echo done")).collect();
    let (_, took_s) = work_off(cluster, texts)?;
    let best_s: f64 = best_seconds(&lengths_s, members);
    println!(
        "| {count} tasks of 0.5 to 10 s on {members} members | {took_s:.1} s, which is {:.2} times \
         the best {best_s:.1} s |",
        took_s / best_s
    );
    Ok(())
}

/// Returns the leader's longest apply, in milliseconds.
fn read_longest_ms(cluster: &Cluster, token: &str) -> Result<f64> {
    let header: PathBuf = cluster.context().with_file_name("header");
    fs::write(&header, format!("Authorization: Bearer {}", token.trim()))?;
    let scrape: Output = cluster
        .command_at_switch("curl")
        .args(["-fsSk", "--noproxy", "*", "-H", &format!("@{}", header.display())])
        .arg(format!("https://10.87.0.{}:7400/metrics", cluster.leader()))
        .output()?;
    ensure!(scrape.status.success(), "{}", String::from_utf8_lossy(&scrape.stderr));
    let text: String = String::from_utf8(scrape.stdout)?;
    let seconds: Option<&str> =
        text.lines().find_map(|line| line.strip_prefix("fleet_longest_apply_seconds "));
    Ok(seconds.context("the daemon does not report its longest apply")?.parse::<f64>()? * 1e3)
}

async fn has_waiting_tasks(channel: Channel) -> Result<bool> {
    let request: ListTasksRequest = ListTasksRequest {
        states: vec![State::Waiting.into()],
        page_size: 1,
        ..ListTasksRequest::default()
    };
    Ok(!TaskServiceClient::new(channel).list_tasks(request).await?.into_inner().tasks.is_empty())
}

/// Prints the longest apply after each large command on full queues. Fails at an election.
pub(crate) fn longest_apply(cluster: &Cluster, count: usize) -> Result<()> {
    let agents: usize = count.div_ceil(AGENT_OPEN_TASKS_MAX).max(50);
    create_queues(cluster, agents)?;
    let token: String = cluster.ok(&["access", "grant", "bench", "--role", "viewer", "--token"]);
    let term = || -> Result<u64> { Ok(cluster.status().context("no status")?.term) };
    let first_term: u64 = term()?;
    let measure = |action: &str, work: &dyn Fn() -> Result<()>| -> Result<()> {
        let began: Instant = Instant::now();
        work()?;
        let took_s: f64 = began.elapsed().as_secs_f64();
        ensure!(term()? == first_term, "the step `{action}` has cost an election");
        let longest_ms: f64 = read_longest_ms(cluster, &token)?;
        println!(
            "| {action} {count} tasks | {took_s:.1} s; longest apply so far {longest_ms:.1} ms |"
        );
        Ok(())
    };
    let steer = |args: &[&str]| -> Result<()> {
        let said: String = cluster.ok(args);
        ensure!(said.contains(&format!(" {count} task")), "{said}");
        Ok(())
    };
    measure("submit", &|| {
        on_leader(cluster, |channel| {
            try_join_all((0..agents).map(|agent| {
                let texts = (agent..count).step_by(agents).map(|_| "x".repeat(200));
                submit(channel.clone(), format!("queue-{}", agent + 1), texts.collect())
            }))
        })
        .map(drop)
    })?;
    measure("cancel", &|| steer(&["task", "cancel", "f"]))?;
    measure("retry", &|| steer(&["task", "retry", "f", "--state", "cancelled"]))?;
    measure("delete the agents of", &|| {
        cluster.ok(&["fleet", "delete", "f", "--with-agents", &agents.to_string()]);
        until(120, "empty queues", || match on_leader(cluster, has_waiting_tasks) {
            Ok(true) => None,
            answer => Some(answer.map(drop)),
        })
    })?;
    measure("purge", &|| {
        cluster.ok(&["fleet", "delete", "f", "--purge"]);
        Ok(())
    })
}
