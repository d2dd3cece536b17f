//! Cancels and retries tasks: one task, a batch, a chain, or all tasks that fit a filter.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Parser;
use fleet_client::Client;
use fleet_proto::{
    resource::{self, shortened},
    v1::{
        CancelTaskRequest, CancelTaskResponse, CancelTasksRequest, CancelTasksResponse,
        ListTasksRequest, RetryTaskRequest, RetryTaskResponse, RetryTasksRequest,
        RetryTasksResponse, Task, TaskFilter, TaskReport, task::State,
        task_service_client::TaskServiceClient,
    },
};
use fleet_types::Group;

use super::{
    Chosen, is_batch, list, members, named, parse_group, parse_task, show,
    wait::{self, Outcome},
};
use crate::{
    args::{Global, Wait},
    client::{call, request_id},
    exit::{REFUSED, Refused},
    output::print,
};

/// Longest time for one call, which may change 50,000 tasks.
const CALL_MAX: Duration = Duration::from_secs(120);

// The tasks that a command concerns.
#[derive(Parser)]
struct Selection {
    /// A task or a batch, a fleet, an agent like dev/coder, or a group like 'shop/web-*'
    ///
    /// Without a name, --state selects tasks of all fleets.
    #[arg(value_name = "NAME", required_unless_present = "states")]
    of: Option<String>,
    /// Take only tasks in these states
    #[arg(long = "state", value_enum, value_delimiter = ',', ignore_case = true)]
    states: Vec<Chosen>,
    /// Also take the task's chain: its predecessors without success, and all tasks after these
    #[arg(long)]
    chain: bool,
    /// Count the tasks, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Cancel tasks, and the tasks that they have delegated
///
/// Waits until the agents have stopped working on the tasks. What they have done stays done.
///
/// Example: `fleet-cluster task cancel 'shop/web-*' --state waiting`
#[derive(Parser)]
pub struct Cancel {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    wait: Wait,
}

/// Run failed or cancelled tasks again
///
/// Each task keeps its name, and gets all its attempts and a new deadline. For a fleet, an agent or
/// a group, cancelled tasks need --state cancelled. Exits with 5 if some of the tasks cannot run.
/// --wait waits for the named task only, so name the last task of a chain.
///
/// Example: `fleet-cluster task retry dev/coder --state failed`
#[derive(Parser)]
pub struct Retry {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    outcome: Outcome,
}

impl Selection {
    fn filter(&self) -> Result<TaskFilter> {
        let states: Vec<i32> = self.states.iter().map(|it| State::from(*it).into()).collect();
        let all: TaskFilter =
            TaskFilter { parent: "fleets/-".into(), states, ..TaskFilter::default() };
        match self.of.as_deref().map(|of| (of, parse_task(of))) {
            Some((_, Ok(name))) => Ok(TaskFilter { name, chain: self.chain, ..all }),
            _ if self.chain => bail!("--chain needs a task of the chain: write its FLEET/ID"),
            Some((of, Err(_))) => {
                let group: Group = parse_group(of, true)?;
                let recipient: String = if of.contains('/') { group.pattern() } else { "" }.into();
                Ok(TaskFilter { parent: resource::fleet(&group.fleet), recipient, ..all })
            }
            None => Ok(all),
        }
    }

    /// Returns whether the command has only the name of a task or a batch.
    fn is_plain(&self, filter: &TaskFilter) -> bool {
        !filter.name.is_empty() && self.states.is_empty() && !self.chain && !self.dry_run
    }
}

fn counted(count: u32) -> String {
    format!("{count} {}", if count == 1 { "task" } else { "tasks" })
}

fn summary(report: &TaskReport, verb: &str) -> String {
    let note: &str = if report.repeated { ", beside those of an interrupted call" } else { "" };
    format!("{verb} {}{note}", counted(report.task_count))
}

/// Fails if the cluster has refused some of the tasks.
fn check_refusals(report: &TaskReport) -> Result<()> {
    if report.refused_count == 0 {
        return Ok(());
    }
    let lines: Vec<String> = report
        .refusals
        .iter()
        .map(|it| format!("  {}: {} [{}]", shortened(&it.name), it.message, it.reason))
        .collect();
    let some: &str = if lines.len() < report.refused_count as usize { ", such as" } else { "" };
    let text: String = format!(
        "the cluster refused {}{some}:\n{}",
        counted(report.refused_count),
        lines.join("\n")
    );
    Err(Refused { text, exit: REFUSED }.into())
}

async fn cancel_named(global: &Global, client: &Client, name: &str, wait: Wait) -> Result<()> {
    let request: CancelTaskRequest =
        CancelTaskRequest { name: name.into(), request_id: request_id() };
    let answer: CancelTaskResponse = call!(client, TaskServiceClient::cancel_task, request).await?;
    let tasks: Vec<Task> = match wait.no_wait {
        true => members(client, name).await?,
        false => wait::until_ended(client, name, Some(wait.timeout)).await?,
    };
    let shown: String = shortened(name);
    print(global.output, "CancelTaskResponse", &answer, |_| match tasks.first() {
        Some(task) if !is_batch(name, &tasks) => match task.state() {
            State::Cancelled => format!("task {shown} is cancelled"),
            State::Succeeded | State::Failed => {
                format!("task {shown} had {} already", show::state(task))
            }
            _ => format!("task {shown} will be cancelled"),
        },
        _ => format!("batch {shown}: {}", show::summary(&tasks)),
    })
}

/// Carries out `task cancel`.
pub(super) async fn cancel(global: &Global, client: &Client, args: Cancel) -> Result<()> {
    let Cancel { selection, wait } = args;
    let filter: TaskFilter = selection.filter()?;
    if selection.is_plain(&filter) {
        return cancel_named(global, client, &filter.name, wait).await;
    }
    let request: CancelTasksRequest = CancelTasksRequest {
        filter: Some(filter),
        validate_only: selection.dry_run,
        request_id: request_id(),
    };
    let patient: Client = client.with_attempt(CALL_MAX);
    let answer: CancelTasksResponse =
        call!(patient, TaskServiceClient::cancel_tasks, request).await?;
    let report: TaskReport = answer.report.clone().unwrap_or_default();
    let began: Instant = Instant::now();
    for name in report.stopping_tasks.iter().filter(|_| !wait.no_wait) {
        let left_s: u64 = wait.timeout.saturating_sub(began.elapsed().as_secs());
        let ended: Vec<Task> = wait::until_ended(client, name, Some(left_s)).await?;
        if ended.iter().any(|task| task.state() == State::Succeeded) {
            eprintln!("note: task {} succeeded before its agent stopped", shortened(name));
        }
    }
    let verb: &str = if selection.dry_run { "would cancel" } else { "cancelled" };
    print(global.output, "CancelTasksResponse", &answer, |_| summary(&report, verb))?;
    check_refusals(&report)
}

/// Returns whether some of the tasks wait for an approval. The retry has succeeded, so an error
/// here must not fail the command.
async fn has_held(client: &Client, tasks: ListTasksRequest) -> bool {
    let found = list(client, ListTasksRequest { needs_approval: true, ..tasks }, 1).await;
    found.is_ok_and(|it| !it.tasks.is_empty())
}

/// Carries out `task retry`.
pub(super) async fn retry(global: &Global, client: &Client, args: Retry) -> Result<()> {
    let Retry { selection, outcome } = args;
    let filter: TaskFilter = selection.filter()?;
    let name: String = filter.name.clone();
    let waits: bool = outcome.wait && !selection.dry_run;
    if waits && name.is_empty() {
        bail!("--wait prints the result of one task or batch: write its FLEET/ID, or drop --wait");
    }
    if selection.is_plain(&filter) {
        let request: RetryTaskRequest =
            RetryTaskRequest { name: name.clone(), request_id: request_id() };
        let answer: RetryTaskResponse =
            call!(client, TaskServiceClient::retry_task, request).await?;
        let shown: String = shortened(&name);
        if has_held(client, named(&name)).await {
            let text =
                format!("{shown} needs a new approval: `fleet-cluster task approve {shown}`");
            match waits {
                true => eprintln!("{text}"),
                false => print(global.output, "RetryTaskResponse", &answer, |_| text)?,
            }
        } else if !waits {
            let text: String = format!("{shown} will run again");
            print(global.output, "RetryTaskResponse", &answer, |_| text)?;
        }
    } else {
        let held: ListTasksRequest = match name.is_empty() {
            true => ListTasksRequest { parent: filter.parent.clone(), ..Default::default() },
            false => named(&name),
        };
        let request: RetryTasksRequest = RetryTasksRequest {
            filter: Some(filter),
            validate_only: selection.dry_run,
            request_id: request_id(),
        };
        let patient: Client = client.with_attempt(CALL_MAX);
        let answer: RetryTasksResponse =
            call!(patient, TaskServiceClient::retry_tasks, request).await?;
        let report: TaskReport = answer.report.clone().unwrap_or_default();
        let text: String =
            summary(&report, if selection.dry_run { "would retry" } else { "retrying" });
        match waits {
            true => eprintln!("{text}"),
            false => print(global.output, "RetryTasksResponse", &answer, |_| text)?,
        }
        if report.task_count > 0 && !selection.dry_run && has_held(client, held).await {
            eprintln!(
                "note: the tasks in `fleet-cluster task list --needs-approval` do not run yet"
            );
        }
        check_refusals(&report)?;
        if report.task_count == 0 && name.is_empty() && selection.states.is_empty() {
            eprintln!("note: cancelled tasks run again only with --state cancelled");
        }
    }
    if waits {
        wait::report(global, client, &name, outcome.timeout).await?;
    }
    Ok(())
}
