//! The command `agent delete`, and its option `--purge`.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use fleet_client::{
    Client,
    wait::{Purge, Verdict, follow_purge},
};
use fleet_proto::v1::{PurgeHomeRequest, home_service_client::HomeServiceClient};
use tonic::Code;

use super::{
    change::{self, Change, Named},
    several,
};
use crate::{
    args::Wait,
    client::{Progress, call, request_id},
    exit::{NOT_FOUND, Refused},
    lookup::{get_agent, parse_agent},
};

/// Arguments of `agent delete`.
#[derive(Parser)]
pub struct Delete {
    /// The agents.
    #[command(flatten)]
    pub named: Named,
    /// Also erase logs, stored webhooks, and the HOME with all its copies; this cannot be undone
    ///
    /// Works for agents that were deleted earlier, too. A node that is down erases its files when it
    /// returns. A name that the cluster does not know gives the exit code 4.
    #[arg(long)]
    pub purge: bool,
}

/// Purges one agent and returns the result as a sentence.
async fn purge(client: &Client, agent: &str, wait: Wait) -> Result<String> {
    let (_, name) = parse_agent(agent)?;
    let is_deleted =
        get_agent(client, &name).await.is_err_and(|error| error.code() == Code::NotFound);
    let request = PurgeHomeRequest { name, request_id: request_id() };
    let mut now = call!(client, HomeServiceClient::purge_home, request).await?;
    if !wait.no_wait && !now.erasing_nodes.is_empty() {
        let mut progress = Progress::new(format!("agent {agent} is not purged"));
        let purge = Purge::Home(request);
        let last =
            follow_purge(client, purge, wait.timeout, |it| progress.note(&it.message)).await?;
        if last.verdict() != Verdict::Done {
            return Err(progress.timed_out(wait.timeout, &last.message));
        }
        now.erasing_nodes.clear();
        now.down_nodes = last.purge.unwrap_or_default().down_nodes;
    }
    let erased = match (now.erasing_nodes.is_empty(), now.down_nodes.join(", ")) {
        (false, _) => "the nodes will erase its HOME, copies and earlier states".to_owned(),
        (true, down) if down.is_empty() => {
            "no node has its HOME, a copy or an earlier state".into()
        }
        (true, down) => {
            format!("no live node has files of that name, and {down} will erase any on return")
        }
    };
    let backups = match now.backup_location.as_str() {
        "" => "Backups still hold its definition, but no files of its HOME".to_owned(),
        location => format!(
            "Earlier backups at {location} still hold its definition and its HOME, until their \
             retention removes them; see `fleet-cluster backup status`"
        ),
    };
    if is_deleted {
        let backups = match now.backup_location.as_str() {
            "" => String::new(),
            location => format!(". If it existed, earlier backups at {location} may hold its HOME"),
        };
        // A mistyped name must not look like a purged agent.
        if now.was_unknown {
            let text = format!(
                "there is no agent {agent}, and the cluster remembers no HOME of that name: check \
                 the name, unless you have purged it before; {erased}{backups}"
            );
            return Err(Refused { text, exit: NOT_FOUND }.into());
        }
        return Ok(format!("agent {agent} was deleted before; {erased}{backups}"));
    }
    Ok(format!("agent {agent} deleted; {erased}. {backups}"))
}

/// Deletes all agents that the command names, and prints the result of each.
pub async fn run(client: &Client, args: &Delete) -> Result<ExitCode> {
    if !args.purge {
        return change::all(client, &args.named, Change::Delete).await;
    }
    let act = |agent: String| async move { purge(client, &agent, args.named.wait).await };
    several::each(&args.named.agents, act).await
}
