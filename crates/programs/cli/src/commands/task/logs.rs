//! The command `task logs`.

use std::{io::Write, time::Duration};

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::{
    resource::shortened,
    v1::{GetTaskLogRequest, Task, task_service_client::TaskServiceClient},
};

use super::{
    is_batch, members, parse_task, show,
    wait::{Silence, step},
};
use crate::{
    client::call,
    exit::{Refused, code_of, describe},
    output::{escape::LogFilter, number_of},
};

/// Pause between two looks at a log that is followed.
const FOLLOWING: Duration = Duration::from_millis(500);

/// Arguments of `task logs`.
#[derive(clap::Args)]
pub struct Logs {
    /// Name of the task, or of a batch for the logs of its tasks one after the other
    #[arg(value_name = "FLEET/ID")]
    task: String,
    /// Keep running and show new output, until the task has ended
    #[arg(short, long)]
    follow: bool,
    /// Print escape codes as the agent wrote them, for example to see colours
    #[arg(long)]
    raw: bool,
}

/// The place in the log of a task up to which the log is printed.
#[derive(Default)]
struct Reader {
    /// Node that has the log.
    node: String,
    offset: u64,
    filter: LogFilter,
    /// True if the last printed line has no line break yet.
    is_in_line: bool,
}

impl Reader {
    /// Prints the part of the log that is new.
    async fn print_rest(&mut self, client: &Client, task: &Task, raw: bool) -> Result<()> {
        if self.node.is_empty() {
            self.node.clone_from(&task.node_display_name);
        }
        let mut out = std::io::stdout();
        loop {
            let request = GetTaskLogRequest { name: task.name.clone(), offset: self.offset };
            let part = call!(client, TaskServiceClient::get_task_log, request).await?;
            let fleet_proto::v1::GetTaskLogResponse { data, node_display_name: node } = part;
            // The offset is wrong for the log of another node, to which the call may have gone.
            if !node.is_empty() && node != self.node {
                eprintln!("task {} goes on at {node}", shortened(&task.name));
                *self = Self { node, ..Self::default() };
                continue;
            }
            if data.is_empty() {
                return Ok(());
            }
            self.is_in_line = !data.ends_with(b"\n");
            self.offset += data.len() as u64;
            out.write_all(&if raw { data } else { self.filter.pass(&data) })?;
            out.flush()?;
        }
    }
}

/// Prints the log of one task.
async fn show_one(client: &Client, mut task: Task, args: &Logs) -> Result<()> {
    let mut reader = Reader::default();
    let mut silence = Silence::default();
    let mut said = String::new();
    loop {
        let is_last = !args.follow || task.end_time.is_some();
        let printed = match task.start_time {
            Some(_) => reader.print_rest(client, &task, args.raw).await,
            None if is_last => {
                eprintln!("task {} has no log, because it has not begun", shortened(&task.name));
                Ok(())
            }
            None => Ok(()),
        };
        match printed {
            last if is_last => {
                // The next heading or the shell's prompt needs a line of its own.
                if reader.is_in_line && !args.raw {
                    println!();
                }
                return last;
            }
            // The node of the attempt may be lost, and the next attempt has a log elsewhere.
            Err(error) if is_passing(&error) => {
                let why = describe(&error);
                if why != said {
                    eprintln!("the log cannot be read now: {why}");
                    said = why;
                }
            }
            printed => printed?,
        }
        let now = step(client, &task.name, FOLLOWING).await.map_err(Into::into);
        task = silence.bear(now).await?.unwrap_or(task);
    }
}

/// Returns whether a later call may succeed although this one has failed.
fn is_passing(error: &anyhow::Error) -> bool {
    use tonic::Code::{PermissionDenied, Unauthenticated};
    let code = error.downcast_ref::<tonic::Status>().map(tonic::Status::code);
    code.is_some_and(|code| !matches!(code, PermissionDenied | Unauthenticated))
}

/// Prints the log of a task, or the logs of a batch.
pub(super) async fn show(client: &Client, args: &Logs) -> Result<()> {
    let name = parse_task(&args.task)?;
    let tasks = members(client, &name).await?;
    let has_headings = is_batch(&name, &tasks);
    let mut exits = Vec::new();
    for task in tasks {
        if has_headings {
            println!("{}", show::heading(&task));
        }
        match show_one(client, task, args).await {
            // One lost node must not hide the logs on the others.
            Err(error) if has_headings && is_passing(&error) => {
                eprintln!("error: {}", describe(&error));
                exits.push(code_of(&error));
            }
            shown => shown?,
        }
    }
    let Some(&exit) = exits.first() else { return Ok(()) };
    Err(Refused { text: format!("{} could not be read", number_of(exits.len(), "log")), exit }
        .into())
}
