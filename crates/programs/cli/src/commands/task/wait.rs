//! Waits for the end of tasks, and prints their results.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_proto::{
    resource::shortened,
    v1::{
        ListTasksResponse, Task, WaitForTaskRequest, WaitForTaskResponse,
        task::{Reason, State},
        task_service_client::TaskServiceClient,
    },
};
use futures::{StreamExt, TryStreamExt, stream};
use tonic::Status;

use super::{
    is_batch, members,
    result::{self, EMBEDDED_BYTES_MAX, Saving},
    show,
};
use crate::{
    args::{Format, Global, seconds},
    exit::{REFUSED, Refused, TimedOut, code_of, describe, is_unanswered},
    output::{last, number_of, print, some_of},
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
    /// Wait for the end and print the result; exit with 0 only for a success with a whole result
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

/// Returns why a task has not succeeded, with the agent's words indented below.
fn failure(task: &Task) -> String {
    let name = shortened(&task.name);
    format!("task {name} {}{}", show::progress(task), show::indented(&task.result))
}

/// Returns the error for a single task that has not succeeded.
fn refusal(task: &Task) -> Refused {
    let name: String = shortened(&task.name);
    let reason = task.reason().as_str_name().trim_start_matches("REASON_");
    let advice: String = match task.reason() {
        Reason::OutcomeUnknown => "look in the records of the tool's server".into(),
        _ if !task.tool.is_empty() => "only the bot can ask for this call again".into(),
        Reason::FilesMissing => "submit the task again, with the tasks that it follows".into(),
        Reason::AgentDeleted => "submit the task to another agent".into(),
        Reason::PredecessorFailed => {
            format!("`fleet-cluster task retry {name} --chain` runs the chain again")
        }
        _ => format!("`fleet-cluster task retry {name}` runs the task again"),
    };
    Refused { text: format!("{}\n{advice} [{reason}]", failure(task)), exit: 1 }
}

/// The output that a command owes its caller.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The whole result, unless the caller's role may read no results.
    Result,
    /// Only the end of the task.
    End,
}

/// Hands the results of tasks to the caller.
struct Courier<'a> {
    client: &'a Client,
    wanted: Wanted,
    saving: &'a Saving,
    is_batch: bool,
    /// Bytes that JSON or YAML may still take; none for plain output.
    room: Option<usize>,
}

impl Courier<'_> {
    /// Prints the result of a successful task or puts the result into `task`, and saves its files.
    async fn hand_over(&mut self, task: &mut Task) -> Result<()> {
        let name: String = shortened(&task.name);
        if task.texts_hidden && self.saving.save.is_some() {
            let text: String = format!(
                "your role may not read it; without --save, `fleet-cluster task wait {name}` waits \
                 only for the end [NOT_ALLOWED]"
            );
            return Err(Refused { text, exit: REFUSED }.into());
        }
        let prints: bool = self.wanted != Wanted::End && !task.texts_hidden;
        // The files come first, because a reader like `head` ends the command.
        if let Some(folder) = &self.saving.save {
            let below: PathBuf = if self.is_batch { last(&task.agent) } else { "" }.into();
            let place: (&Path, &Path) = (folder, &below);
            result::save(self.client, task, place, self.saving.overwrite).await?;
        } else if prints && task.result_file_count > 0 {
            eprintln!("note: the result has {}", show::result_files(task));
        }
        match &mut self.room {
            _ if !prints => Ok(()),
            Some(room) => result::embed(self.client, task, room).await,
            None => {
                if self.is_batch {
                    println!("{}", show::heading(task));
                }
                result::print(self.client, task, self.saving.print, self.is_batch).await
            }
        }
    }

    /// Hands a result over, and returns the reason if the caller has not got all of the result.
    ///
    /// # Errors
    /// When the caller's own disk or pipe fails, which would also stop the next result.
    async fn bring(&mut self, task: &mut Task) -> Result<Option<Refused>> {
        let name: String = shortened(&task.name);
        for note in show::notes(task) {
            eprintln!("note: task {name}: {note}");
        }
        if task.state() != State::Succeeded {
            return Ok(None);
        }
        match self.hand_over(task).await {
            Ok(()) => Ok(None),
            Err(error) if error.is::<std::io::Error>() => Err(error),
            Err(error) => {
                let why: String = describe(&error);
                let text: String =
                    format!("task {name} has succeeded, but you lack its whole result: {why}");
                Ok(Some(Refused { text, exit: code_of(&error) }))
            }
        }
    }

    async fn report_single(&mut self, global: &Global, mut task: Task) -> Result<()> {
        let lack: Option<Refused> = self.bring(&mut task).await?;
        let failed: Option<Refused> = (task.state() != State::Succeeded).then(|| refusal(&task));
        if self.room.is_some() {
            let answer = WaitForTaskResponse { task: Some(task) };
            print(global.output, "WaitForTaskResponse", &answer, |_| String::new())?;
        }
        failed.or(lack).map_or(Ok(()), |refused| Err(refused.into()))
    }

    async fn report_batch(&mut self, global: &Global, name: &str, tasks: Vec<Task>) -> Result<()> {
        let mut all = ListTasksResponse { tasks, ..ListTasksResponse::default() };
        let mut failed: Vec<String> = Vec::new();
        let mut exits: Vec<u8> = Vec::new();
        for task in &mut all.tasks {
            if task.state() != State::Succeeded {
                eprintln!("{}", failure(task));
                failed.push(shortened(&task.agent));
            }
            if let Some(lack) = self.bring(task).await? {
                eprintln!("{lack}");
                exits.push(lack.exit);
            }
        }
        if self.room.is_some() {
            print(global.output, "ListTasksResponse", &all, |_| String::new())?;
        }
        let mut text: String = progress(name, &all.tasks);
        if !exits.is_empty() {
            text = format!("{text}; {} incomplete", number_of(exits.len(), "result"));
        }
        if !failed.is_empty() {
            let is_chain: bool =
                all.tasks.iter().any(|it| it.reason() == Reason::PredecessorFailed);
            text = format!(
                "{text}\n`fleet-cluster task retry {}{}` runs the tasks of {} again",
                shortened(name),
                if is_chain { " --chain" } else { "" },
                some_of(&failed)
            );
            exits.push(1);
        }
        let Some(exit) = exits.pop() else {
            eprintln!("{text}");
            return Ok(());
        };
        Err(Refused { text, exit }.into())
    }
}

/// Waits for a task or a batch, prints the results, and saves their files.
///
/// # Errors
/// When a task has not succeeded, has not ended after `timeout` seconds, or has no whole result.
pub(super) async fn deliver(
    global: &Global,
    client: &Client,
    name: &str,
    timeout: Option<u64>,
    wanted: Wanted,
    saving: &Saving,
) -> Result<()> {
    let tasks = until_ended(client, name, timeout).await?;
    let is_plain: bool = matches!(global.output, Format::Table | Format::Wide);
    let room: Option<usize> = (!is_plain).then_some(EMBEDDED_BYTES_MAX);
    let mut courier: Courier<'_> =
        Courier { client, wanted, saving, is_batch: is_batch(name, &tasks), room };
    if !courier.is_batch {
        return courier.report_single(global, with_result(client, name.into()).await?).await;
    }
    let fetched = stream::iter(tasks).map(|task| with_result(client, task.name));
    courier.report_batch(global, name, fetched.buffered(FETCHED_AT_ONCE).try_collect().await?).await
}

/// Waits and prints the results, for commands that operators may run without seeing any result.
///
/// # Errors
/// When a task has not succeeded, has not ended after `timeout` seconds, or has no whole result.
pub async fn report(
    global: &Global,
    client: &Client,
    name: &str,
    timeout: Option<u64>,
) -> Result<()> {
    deliver(global, client, name, timeout, Wanted::Result, &Saving::default()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_about_a_failure_are_indented() {
        let task = Task { result: "no key\nat all".into(), ..Task::default() };
        assert!(failure(&task).ends_with("\n  no key\n  at all"));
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
