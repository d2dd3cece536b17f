//! Waits for the end of tasks, and prints their results.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_proto::{
    resource::shortened,
    v1::{
        ListTasksResponse, Task, WaitForTaskRequest, WaitForTaskResponse, task::State,
        task_service_client::TaskServiceClient,
    },
};
use futures::{StreamExt, TryStreamExt, stream};
use tonic::Status;

use super::{is_batch, members, show};
use crate::{
    args::{Format, Global, seconds},
    exit::{Refused, TimedOut, describe, is_unanswered},
    output::{print, some_of},
};

/// Longest time for which one call waits. Progress is shown between the calls.
const STEP: Duration = Duration::from_secs(2);
/// Longest time without an answer of the cluster. Tasks outlive elections and restarts, so the
/// command should, too.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// Pause after a call without an answer.
const PAUSE: Duration = Duration::from_millis(500);
/// Number of results of a batch that are fetched at the same time.
const FETCHED_AT_ONCE: usize = 8;

/// The limit of a command that always waits.
#[derive(Parser, Clone, Copy)]
pub struct Patience {
    /// Longest time to wait, like 90s or 5m; the task goes on afterwards [default: until its end]
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    pub timeout: Option<u64>,
}

/// Options of a command that may wait for the result of a task.
#[derive(Parser, Clone, Copy)]
pub struct Outcome {
    /// Wait for the end and print the result; exit with 1 unless every task has succeeded
    #[arg(short, long)]
    pub wait: bool,
    /// Longest time to wait, like 90s or 5m; the task goes on afterwards [default: until its end]
    #[arg(long, requires = "wait", value_parser = seconds, value_name = "TIME")]
    pub timeout: Option<u64>,
}

/// Returns a task with its result when it has ended, or else after `step`.
pub(super) async fn step(client: &Client, name: &str, step: Duration) -> Result<Task, Status> {
    let request = WaitForTaskRequest { name: name.into(), timeout: step.try_into().ok() };
    let wait = |channel| {
        let request = request.clone();
        async move { TaskServiceClient::new(channel).wait_for_task(request).await }
    };
    let client = client.with_attempt(step + Duration::from_secs(5));
    Ok(client.call(wait).await?.task.unwrap_or_default())
}

/// The time since which the cluster has not answered.
#[derive(Default)]
pub(super) struct Silence(Option<Instant>);

impl Silence {
    /// Returns the answer of a call, or nothing if the call should be repeated.
    pub(super) async fn bear<T>(&mut self, answer: Result<T>) -> Result<Option<T>> {
        let error = match answer {
            Ok(answer) => {
                self.0 = None;
                return Ok(Some(answer));
            }
            Err(error) => error,
        };
        let is_over = self.0.is_some_and(|since| since.elapsed() > SILENCE_MAX);
        if is_over || !error.downcast_ref().is_some_and(is_unanswered) {
            return Err(error);
        }
        if self.0.is_none() {
            eprintln!("still waiting, although {}", describe(&error));
            self.0 = Some(Instant::now());
        }
        tokio::time::sleep(PAUSE).await;
        Ok(None)
    }
}

fn is_open(task: &Task) -> bool {
    task.end_time.is_none()
}

/// Returns the progress of a task or a batch in words.
fn progress(name: &str, tasks: &[Task]) -> String {
    match tasks.first().filter(|_| !is_batch(name, tasks)) {
        Some(task) => format!("task {} {}", shortened(name), show::progress(task)),
        None => {
            let mut open = tasks.iter().filter(|task| is_open(task));
            let last = open.next().filter(|_| open.next().is_none());
            let last = last.map(|it| format!("; the last task {}", show::progress(it)));
            format!(
                "batch {}: {}{}",
                shortened(name),
                show::summary(tasks),
                last.unwrap_or_default()
            )
        }
    }
}

/// Waits until a task or all tasks of a batch have ended, and returns them without their texts.
pub(super) async fn until_ended(
    client: &Client,
    name: &str,
    timeout: Option<u64>,
) -> Result<Vec<Task>> {
    let begin = Instant::now();
    let limit = timeout.map_or(Duration::MAX, Duration::from_secs);
    let mut tasks = members(client, name).await?;
    let mut silence = Silence::default();
    let mut said = String::new();
    // The last task of a batch begins last, so few calls return early.
    while let Some(open) = tasks.iter().rfind(|task| is_open(task)) {
        let left = limit.saturating_sub(begin.elapsed());
        if left.is_zero() {
            let text = format!(
                "after {} s, {}; `fleet-cluster task wait {}` waits again",
                limit.as_secs(),
                progress(name, &tasks),
                shortened(name)
            );
            return Err(TimedOut(text).into());
        }
        let look = async {
            let task = step(client, &open.name, STEP.min(left)).await?;
            if task.name == name { Ok(vec![task]) } else { members(client, name).await }
        };
        let Some(now) = silence.bear(look.await).await? else { continue };
        tasks = now;
        let line = progress(name, &tasks);
        if line != said && tasks.iter().any(is_open) {
            eprintln!("{line}");
            said = line;
        }
    }
    Ok(tasks)
}

/// Returns a task that has ended, with its result.
async fn with_result(client: &Client, name: String) -> Result<Task> {
    let mut silence = Silence::default();
    loop {
        let answer = step(client, &name, STEP).await.map_err(Into::into);
        if let Some(task) = silence.bear(answer).await? {
            return Ok(task);
        }
    }
}

/// Returns the result of a task as whole lines. The words about a failure are no result.
fn result_lines(task: &Task) -> String {
    match task.result.as_str() {
        result if result.is_empty() || task.state() != State::Succeeded => String::new(),
        result if result.ends_with('\n') => result.into(),
        result => format!("{result}\n"),
    }
}

/// Returns why a task has not succeeded, with the agent's words indented below.
fn failure(task: &Task) -> String {
    let name = shortened(&task.name);
    format!("task {name} {}{}", show::progress(task), show::indented(&task.result))
}

fn warn(task: &Task) {
    for note in show::notes(task) {
        eprintln!("note: task {}: {note}", shortened(&task.name));
    }
}

fn report_single(global: &Global, task: Task) -> Result<()> {
    match global.output {
        Format::Table | Format::Wide => print!("{}", result_lines(&task)),
        format => {
            let answer = WaitForTaskResponse { task: Some(task.clone()) };
            print(format, "WaitForTaskResponse", &answer, |_| String::new())?;
        }
    }
    warn(&task);
    if task.state() == State::Succeeded {
        return Ok(());
    }
    let reason = task.reason().as_str_name().trim_start_matches("REASON_");
    let advice = match task.reason() {
        fleet_proto::v1::task::Reason::AgentDeleted => "submit the task to another agent".into(),
        _ => format!("`fleet-cluster task retry {}` runs the task again", shortened(&task.name)),
    };
    let text = format!("{}\n{advice} [{reason}]", failure(&task));
    Err(Refused { text, exit: 1 }.into())
}

fn report_batch(global: &Global, name: &str, tasks: Vec<Task>) -> Result<()> {
    let all = ListTasksResponse { tasks, ..ListTasksResponse::default() };
    let is_for_people = matches!(global.output, Format::Table | Format::Wide);
    if !is_for_people {
        print(global.output, "ListTasksResponse", &all, |_| String::new())?;
    }
    let mut failed = Vec::new();
    for task in &all.tasks {
        if task.state() != State::Succeeded {
            eprintln!("{}", failure(task));
            failed.push(shortened(&task.agent));
        } else if is_for_people {
            print!("{}\n{}", show::heading(task), result_lines(task));
        }
        warn(task);
    }
    let summary = progress(name, &all.tasks);
    if failed.is_empty() {
        eprintln!("{summary}");
        return Ok(());
    }
    let text = format!(
        "{summary}\n`fleet-cluster task retry {}` runs the tasks of {} again",
        shortened(name),
        some_of(&failed)
    );
    Err(Refused { text, exit: 1 }.into())
}

/// Waits for a task or a batch, and prints the results.
///
/// # Errors
/// When a task has not succeeded, or has not ended after `timeout` seconds.
pub async fn report(
    global: &Global,
    client: &Client,
    name: &str,
    timeout: Option<u64>,
) -> Result<()> {
    let tasks = until_ended(client, name, timeout).await?;
    if !is_batch(name, &tasks) {
        return report_single(global, with_result(client, name.into()).await?);
    }
    let fetched = stream::iter(tasks).map(|task| with_result(client, task.name));
    report_batch(global, name, fetched.buffered(FETCHED_AT_ONCE).try_collect().await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_about_a_failure_are_no_result() {
        let task = |state: State, result: &str| Task {
            state: state.into(),
            result: result.into(),
            ..Task::default()
        };
        assert_eq!(result_lines(&task(State::Succeeded, "done")), "done\n");
        assert_eq!(result_lines(&task(State::Succeeded, "done\n")), "done\n");
        assert_eq!(result_lines(&task(State::Failed, "no key")), "");
        assert!(failure(&task(State::Failed, "no key\nat all")).ends_with("\n  no key\n  at all"));
    }

    #[tokio::test]
    async fn only_a_missing_answer_is_borne() {
        let mut silence = Silence::default();
        let election = silence.bear::<()>(Err(Status::unavailable("no leader").into())).await;
        assert!(election.unwrap().is_none());
        assert!(silence.bear::<()>(Err(Status::not_found("no task").into())).await.is_err());
        assert_eq!(silence.bear(Ok(1)).await.unwrap(), Some(1));
    }
}
