//! Approves and declines the tasks that wait for a person's decision.

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_proto::{
    resource::shortened,
    v1::{
        ApproveTaskRequest, ApproveTaskResponse, DeclineTaskRequest, DeclineTaskResponse,
        task_service_client::TaskServiceClient,
    },
};

use super::{
    parse_task,
    wait::{self, Outcome},
};
use crate::{
    args::Global,
    client::{call, request_id},
    output::print,
};

/// Approve a bot's call of a tool, or a task that was submitted with --confirm
///
/// Read the request first with `task get`. The first decision counts, and cannot be taken back. An
/// owner or a deployer needs a grant with `--may approve`.
///
/// Example: `fleet-cluster task approve cafe/00a1b2c3d4e5f400 --wait`
#[derive(Parser)]
pub struct Approve {
    /// Name of the task or the batch, as `task list --needs-approval` shows it
    #[arg(value_name = "FLEET/ID")]
    task: String,
    #[command(flatten)]
    outcome: Outcome,
}

/// Decline a task that waits for an approval
///
/// Fails if somebody has approved the task first. An owner or a deployer needs a grant with
/// `--may approve`.
#[derive(Parser)]
pub struct Decline {
    /// Name of the task or the batch, as `task list --needs-approval` shows it
    #[arg(value_name = "FLEET/ID")]
    task: String,
}

/// Carries out `task approve`.
pub(super) async fn approve(global: &Global, client: &Client, args: Approve) -> Result<()> {
    let name: String = parse_task(&args.task)?;
    let request = ApproveTaskRequest { name: name.clone(), request_id: request_id() };
    let answer: ApproveTaskResponse =
        call!(client, TaskServiceClient::approve_task, request).await?;
    let shown: String = shortened(&name);
    if args.outcome.wait {
        eprintln!("{shown} is approved");
        return wait::report(global, client, &name, args.outcome.timeout).await;
    }
    print(global.output, "ApproveTaskResponse", &answer, |_| {
        format!("{shown} is approved; `fleet-cluster task wait {shown}` shows the outcome")
    })
}

/// Carries out `task decline`.
pub(super) async fn decline(global: &Global, client: &Client, args: Decline) -> Result<()> {
    let name: String = parse_task(&args.task)?;
    let request = DeclineTaskRequest { name: name.clone(), request_id: request_id() };
    let answer: DeclineTaskResponse =
        call!(client, TaskServiceClient::decline_task, request).await?;
    print(global.output, "DeclineTaskResponse", &answer, |_| {
        format!("{} is declined", shortened(&name))
    })
}
