//! The `task` commands.
//!
//! The name of a batch has the same form as the name of a task, so each command takes both.

mod decide;
mod inputs;
mod logs;
mod result;
pub mod show;
mod steer;
mod submit;
pub mod tell;
pub mod wait;

use std::process::ExitCode;

use anyhow::{Result, anyhow, bail};
use clap::{Parser, Subcommand, ValueEnum};
use fleet_client::Client;
use fleet_proto::{
    resource::{self, shortened},
    v1::{
        self, GetTaskRequest, GetTaskResponse, ListTasksRequest, ListTasksResponse, task::State,
        task_service_client::TaskServiceClient,
    },
};
use fleet_types::{FleetName, Group, TaskId};
use tonic::{Code, Status};

pub use self::submit::Prompt;
use self::{
    logs::Logs,
    result::Saving,
    submit::Submit,
    wait::{Patience, Wanted},
};
use crate::{
    args::Global,
    client::{call, client},
    exit::{NOT_FOUND, Refused},
    output::print,
};

/// Longest time by which the search for a running task delays another command.
const WARNING_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// Most tasks in one response.
const PAGE_SIZE_MAX: usize = 1_000;

/// The `task` commands.
#[derive(Subcommand)]
pub enum Task {
    /// Give a task to an agent, to one agent of a group, or to each of them
    ///
    /// Prints the name of the task, or with --wait its result. The cluster keeps the task until the
    /// agent has replied, also when the agent or its node fails on the way.
    ///
    /// Example: `fleet-cluster task submit dev/coder --wait "update the dependencies"`
    #[command(alias = "create")]
    Submit(Box<Submit>),
    /// List tasks, the newest first
    ///
    /// Example: `fleet-cluster task list dev/coder --state failed`
    #[command(alias = "ls")]
    List(List),
    /// Show a task with its prompt and its result, or the tasks of a batch
    #[command(aliases = ["describe", "show", "status", "inspect"])]
    Get {
        /// Name of the task or the batch, as `task submit` prints it
        #[arg(value_name = "FLEET/ID")]
        task: String,
    },
    /// Wait until a task or a batch has ended, and print the results
    ///
    /// A file or a pipe gets the exact bytes of a result. Exits with 0 only if every task has
    /// succeeded and its result is whole, or hidden from your role. The tasks go on when you end
    /// the command.
    Wait {
        /// Name of the task or the batch
        #[arg(value_name = "FLEET/ID")]
        task: String,
        /// The limit of the waiting.
        #[command(flatten)]
        patience: Patience,
        /// The place for the files of the result.
        #[command(flatten)]
        saving: Saving,
        /// Print no result, so that the exit code tells only whether the tasks have succeeded
        #[arg(long)]
        no_result: bool,
    },
    /// Show the progress of a task's attempts, on the node of its latest attempt
    #[command(alias = "log")]
    Logs(Logs),
    Approve(decide::Approve),
    Decline(decide::Decline),
    Cancel(steer::Cancel),
    Retry(steer::Retry),
}

/// States that `task list` chooses by.
#[derive(Clone, Copy, ValueEnum)]
enum Chosen {
    Waiting,
    Running,
    Succeeded,
    Failed,
    #[value(alias = "canceled")]
    Cancelled,
}

impl From<Chosen> for State {
    fn from(chosen: Chosen) -> Self {
        match chosen {
            Chosen::Waiting => Self::Waiting,
            Chosen::Running => Self::Running,
            Chosen::Succeeded => Self::Succeeded,
            Chosen::Failed => Self::Failed,
            Chosen::Cancelled => Self::Cancelled,
        }
    }
}

/// Arguments of `task list`.
#[derive(Parser)]
pub struct List {
    /// A fleet, an agent like dev/coder, a group like 'shop/web-*', or a batch [default: all]
    #[arg(value_name = "NAME")]
    of: Option<String>,
    /// The fleet as an option, because other commands take it so.
    #[arg(long = "fleet", value_name = "FLEET", hide = true, conflicts_with = "of")]
    named: Option<String>,
    /// List only tasks in these states, like waiting,running
    #[arg(long = "state", value_enum, value_delimiter = ',', ignore_case = true)]
    states: Vec<Chosen>,
    /// List only tasks that wait for an approval
    #[arg(long, conflicts_with = "states")]
    needs_approval: bool,
    /// List only requests that have been approved or declined, or have expired
    #[arg(long, conflicts_with = "needs_approval")]
    decided: bool,
    /// Most tasks to list; 0 for all
    #[arg(short = 'n', long, default_value_t = 100, value_name = "COUNT")]
    limit: usize,
}

/// Returns the resource name of a task or a batch that people write as `FLEET/ID`.
fn parse_task(typed: &str) -> Result<String> {
    let name = resource::lengthened("tasks", typed);
    let (fleet, id) = resource::parse_in_fleet::<TaskId>("name", "tasks", &name).map_err(|_| {
        anyhow!(
            "{typed:?} is not the name of a task: write FLEET/ID, like dev/00a1b2c3d4e5f400; \
             `task list` shows the tasks"
        )
    })?;
    Ok(resource::task(&fleet, id))
}

/// Parses the name of an agent or of a group. With `takes_fleet`, a fleet stands for its agents.
fn parse_group(typed: &str, takes_fleet: bool) -> Result<Group> {
    let typed = typed.trim();
    if typed.contains('/') {
        return Ok(typed.parse()?);
    }
    if !takes_fleet {
        bail!(
            "{typed:?} names no agent: write FLEET/AGENT, or 'FLEET/*' for one agent of a fleet, \
             or --each FLEET for all its agents"
        );
    }
    Ok(format!("{}/*", typed.parse::<FleetName>()?).parse()?)
}

/// Returns the tasks that fit a request, at most `limit`.
async fn list(
    client: &Client,
    mut request: ListTasksRequest,
    limit: usize,
) -> Result<ListTasksResponse, Status> {
    let mut all = ListTasksResponse::default();
    loop {
        let size = limit.saturating_sub(all.tasks.len()).min(PAGE_SIZE_MAX);
        request.page_size = i32::try_from(size).unwrap_or_default();
        let page = call!(client, TaskServiceClient::list_tasks, request).await?;
        all.tasks.extend(page.tasks);
        all.next_page_token = page.next_page_token;
        if all.next_page_token.is_empty() || all.tasks.len() >= limit {
            return Ok(all);
        }
        request.page_token.clone_from(&all.next_page_token);
    }
}

/// Returns the request for the task or the batch of a resource name.
fn named(name: &str) -> ListTasksRequest {
    let parent = name.split("/tasks/").next().unwrap_or_default().into();
    ListTasksRequest { parent, name: name.into(), ..ListTasksRequest::default() }
}

/// Returns the task of a resource name, or the tasks of that batch in the order of their ids.
/// The tasks lack their texts.
async fn members(client: &Client, name: &str) -> Result<Vec<v1::Task>> {
    let mut tasks = list(client, named(name), usize::MAX).await?.tasks;
    if tasks.is_empty() {
        let text = format!(
            "no task {}; `fleet-cluster task list` shows them [TASK_NOT_FOUND]",
            shortened(name)
        );
        return Err(Refused { text, exit: NOT_FOUND }.into());
    }
    tasks.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(tasks)
}

/// Returns whether `name`, whose members are `tasks`, is a batch.
fn is_batch(name: &str, tasks: &[v1::Task]) -> bool {
    tasks.iter().any(|task| task.batch == name)
}

/// Says on standard error that a command interrupts the running task of an agent, if there is one.
pub async fn warn_of_interruption(client: &Client, agent: &fleet_types::AgentId) {
    let request = ListTasksRequest {
        parent: resource::fleet(&agent.fleet),
        recipient: agent.agent.to_string(),
        states: vec![State::Running.into()],
        ..Default::default()
    };
    // The command itself reports every error.
    let listed = tokio::time::timeout(WARNING_MAX, list(client, request, 1)).await;
    if let Some(task) = listed.ok().and_then(Result::ok).and_then(|mut it| it.tasks.pop()) {
        eprintln!("note: this interrupts task {} of agent {agent}", shortened(&task.name));
    }
}

async fn get_task(client: &Client, name: &str) -> Result<GetTaskResponse, Status> {
    let request = GetTaskRequest { name: name.into() };
    call!(client, TaskServiceClient::get_task, request).await
}

/// Returns the tasks that `task list` asks for.
async fn chosen(client: &Client, args: &List) -> Result<ListTasksResponse> {
    let limit = if args.limit == 0 { usize::MAX } else { args.limit };
    let states: Vec<i32> = args.states.iter().map(|it| State::from(*it).into()).collect();
    let mut request = ListTasksRequest { parent: "fleets/-".into(), states, ..Default::default() };
    let List { needs_approval, decided, .. } = *args;
    request.needs_approval = needs_approval;
    request.decided = decided;
    let Some(of) = args.of.as_ref().or(args.named.as_ref()) else {
        return Ok(list(client, request, limit).await?);
    };
    if let Ok(name) = parse_task(of) {
        let states: Vec<i32> = request.states.clone();
        let of_batch = ListTasksRequest { states, needs_approval, decided, ..named(&name) };
        match list(client, of_batch, limit).await {
            // The name of an agent can look like an id.
            Ok(found) if found.tasks.is_empty() && of.parse::<Group>().is_ok() => {}
            Err(status) if status.code() == Code::NotFound && of.parse::<Group>().is_ok() => {}
            found => return Ok(found?),
        }
    }
    let group = parse_group(of, true)?;
    request.parent = format!("fleets/{}", group.fleet);
    request.recipient = group.pattern().into();
    Ok(list(client, request, limit).await?)
}

async fn get(global: &Global, client: &Client, name: &str) -> Result<()> {
    let tasks = members(client, name).await?;
    if is_batch(name, &tasks) {
        let all = ListTasksResponse { tasks, ..ListTasksResponse::default() };
        return print(global.output, "ListTasksResponse", &all, |wide| {
            let summary = show::summary(&all.tasks);
            format!("batch {}: {summary}\n\n{}", shortened(name), show::table(&all.tasks, wide))
        });
    }
    let answer = get_task(client, name).await?;
    let task = answer.task.clone().unwrap_or_default();
    print(global.output, "GetTaskResponse", &answer, |_| show::sheet(&task))
}

async fn carry_out(global: &Global, client: &Client, command: Task) -> Result<()> {
    match command {
        Task::Submit(args) => submit::run(global, client, *args).await,
        Task::List(args) => {
            let all = chosen(client, &args).await?;
            print(global.output, "ListTasksResponse", &all, |wide| show::table(&all.tasks, wide))?;
            if !all.next_page_token.is_empty() {
                eprintln!("these are the newest {}; --limit 0 lists all", all.tasks.len());
            }
            Ok(())
        }
        Task::Get { task } => get(global, client, &parse_task(&task)?).await,
        Task::Wait { task, patience, saving, no_result } => {
            let wanted: Wanted = if no_result { Wanted::End } else { Wanted::Result };
            let name: String = parse_task(&task)?;
            wait::deliver(global, client, &name, patience.timeout, wanted, &saving).await
        }
        Task::Logs(args) => logs::show(client, &args).await,
        Task::Approve(args) => decide::approve(global, client, args).await,
        Task::Decline(args) => decide::decline(global, client, args).await,
        Task::Cancel(args) => steer::cancel(global, client, args).await,
        Task::Retry(args) => steer::retry(global, client, args).await,
    }
}

/// Carries out a `task` command.
pub async fn run(global: &Global, command: Task) -> Result<ExitCode> {
    carry_out(global, &client(global)?, command).await?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_has_a_short_name_and_a_resource_name() {
        let name = "fleets/dev/tasks/00a1b2c3d4e5f400";
        for typed in ["dev/00a1b2c3d4e5f400", " dev/00A1B2C3D4E5F400\n", name] {
            assert_eq!(parse_task(typed).unwrap(), name);
        }
        for wrong in ["", "00a1b2c3d4e5f400", "dev/coder", "dev/00a1"] {
            assert!(parse_task(wrong).unwrap_err().to_string().contains("FLEET/ID"), "{wrong}");
        }
    }

    #[test]
    fn a_fleet_stands_for_its_agents_only_where_all_are_meant() {
        assert_eq!(parse_group("shop", true).unwrap().to_string(), "shop/*");
        assert_eq!(parse_group("shop/web-*", false).unwrap().pattern(), "web-*");
        assert!(parse_group("shop", false).unwrap_err().to_string().contains("--each"));
    }
}
