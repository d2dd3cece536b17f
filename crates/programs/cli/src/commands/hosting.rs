//! The `fleet` commands of an operator who hosts bots.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Parser, Subcommand};
use fleet_client::Client;
use fleet_proto::v1::{
    self, FleetSummary, TokenCounts, hosting_service_client::HostingServiceClient,
    manifest_service_client::ManifestServiceClient, wait_for_agents_request::Goal,
};
use fleet_types::Money;
use futures::TryStreamExt;

use crate::{
    args::{Global, Wait, pair, unique},
    client::{call, request_id},
    commands::agent::{awaited::wait_all, download},
    output::{self, columns, last, print, short},
};

/// The `fleet` commands for hosting.
#[derive(Subcommand)]
pub enum Hosting {
    /// Create a fleet like another one, without its secrets, HOMEs, accounts and ids of persons
    ///
    /// Needs an admin. The command names the secrets that the new agents wait for.
    ///
    /// Example: `fleet-cluster fleet copy template cedar`
    Copy(CopyFleet),
    /// Stop the agents of a fleet, and refuse every start until `fleet resume`
    ///
    /// Needs an admin. HOMEs and grants stay.
    ///
    /// Example: `fleet-cluster fleet suspend cedar --message 'The bill for May is open.'`
    Suspend {
        /// Name of the fleet
        name: String,
        /// Text that the owner reads
        #[arg(long, value_name = "TEXT")]
        message: Option<String>,
        /// Waiting for the result.
        #[command(flatten)]
        wait: Wait,
    },
    /// End a suspension, and start the agents that it has stopped
    Resume {
        /// Name of the fleet
        name: String,
        /// Waiting for the result.
        #[command(flatten)]
        wait: Wait,
    },
    /// Write the manifest, usage, conversations and knowledge of a fleet to one archive
    ///
    /// The archive has no values of secrets. The command wakes no agent, and also works for a
    /// suspended fleet. It writes no file unless it can read every part.
    ///
    /// Example: `fleet-cluster fleet export cedar cedar.tar.gz`
    Export {
        /// Name of the fleet
        name: String,
        /// The new archive, a tar with gzip; - for standard output
        file: PathBuf,
        /// Replace the file if it exists
        #[arg(long)]
        force: bool,
        /// Accept an archive without the data of deleted agents, whose HOMEs are still there
        #[arg(long)]
        without_deleted_agents: bool,
    },
    /// Show the state of each fleet, and its cost in this month and the last
    Summary {
        /// Name of a fleet [default: all fleets]
        name: Option<String>,
    },
}

/// Arguments of `fleet copy`.
#[derive(Parser)]
pub struct CopyFleet {
    /// Name of the existing fleet
    source: String,
    /// Name of the new fleet
    name: String,
    /// Id of the new owner at a chat service, like telegram=4711; may be repeated
    #[arg(long = "owner-id", value_parser = pair, value_name = "CHANNEL=ID")]
    owner_ids: Vec<(String, String)>,
    /// Create the agents even if not all agents would fit after the loss of the largest node
    #[arg(long)]
    allow_overcommit: bool,
}

async fn copy(global: &Global, client: &Client, args: CopyFleet) -> Result<()> {
    let name = args.name;
    let request = v1::CopyFleetRequest {
        name: format!("fleets/{}", args.source),
        fleet_id: name.clone(),
        owner_ids: unique("--owner-id", args.owner_ids)?,
        request_id: request_id(),
        allow_overcommit: args.allow_overcommit,
    };
    let answer = call!(client, HostingServiceClient::copy_fleet, request).await?;
    output::warn(&answer.warnings);
    let summary = answer.summary.clone().unwrap_or_default();
    for id in &summary.missing_secret_ids {
        eprintln!("missing secret {name}/{id}: `fleet-cluster secret set {name}/{id} < FILE`");
    }
    for id in &summary.missing_channel_secret_ids {
        eprintln!("missing secret {name}/{id}: the owner can paste it into the bot's form");
    }
    print(global.output, "CopyFleetResponse", &answer, |_| format!("fleet {name} created"))
}

fn state(summary: &FleetSummary) -> String {
    match summary {
        FleetSummary { suspend_time: Some(_), .. } => "suspended".into(),
        FleetSummary { reason: 1.., .. } => short(summary.reason().as_str_name()),
        FleetSummary { agents: 0, .. } => "empty".into(),
        FleetSummary { serving: 0, .. } => "stopped".into(),
        _ => "serving".into(),
    }
}

/// Returns a cost; empty if no call has a price.
fn cost(counts: Option<TokenCounts>, currency: &str) -> String {
    let Some(counts) = counts.filter(|it| it.priced_calls > 0) else { return String::new() };
    let at_least = if counts.priced_calls < counts.calls { "at least " } else { "" };
    format!("{at_least}{} {currency}", Money(counts.cost_nanos)).trim_end().into()
}

async fn summary(global: &Global, client: &Client, name: Option<String>) -> Result<()> {
    let parent = format!("fleets/{}", name.as_deref().unwrap_or("-"));
    let mut request = v1::ListFleetSummariesRequest { parent, ..Default::default() };
    let mut all = v1::ListFleetSummariesResponse::default();
    loop {
        let page = call!(client, HostingServiceClient::list_fleet_summaries, request).await?;
        all.summaries.extend(page.summaries);
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    let rows = all.summaries.iter().map(|it| {
        vec![
            last(&it.name).to_owned(),
            state(it),
            format!("{}/{}", it.serving, it.agents),
            cost(it.this_month, &it.currency),
            cost(it.last_month, &it.currency),
        ]
    });
    let table = |_| columns(&["FLEET", "STATE", "SERVING", "THIS MONTH", "LAST MONTH"], rows);
    print(global.output, "ListFleetSummariesResponse", &all, table)
}

async fn wait_for_agents(client: &Client, parent: String, goal: Goal, wait: Wait) -> Result<()> {
    if wait.no_wait {
        return Ok(());
    }
    let agents = v1::WaitForAgentsRequest { parent, goal: goal.into(), ..Default::default() };
    wait_all(client, agents, wait.timeout).await
}

/// Carries out a command for hosting.
pub async fn run(global: &Global, client: &Client, command: Hosting) -> Result<()> {
    match command {
        Hosting::Copy(args) => copy(global, client, args).await,
        Hosting::Export { name, file, force, without_deleted_agents } => {
            let request =
                v1::ExportFleetRequest { name: format!("fleets/{name}"), without_deleted_agents };
            let open = async {
                let parts = call!(client, ManifestServiceClient::export_fleet, request).await?;
                Ok(parts.map_ok(|part| part.data))
            };
            download(&format!("the export of fleet {name}"), &file, force, Box::pin(open)).await
        }
        Hosting::Summary { name } => summary(global, client, name).await,
        Hosting::Suspend { name, message, wait } => {
            let request = v1::SuspendFleetRequest {
                name: format!("fleets/{name}"),
                message: message.unwrap_or_default(),
                request_id: request_id(),
            };
            let answer = call!(client, HostingServiceClient::suspend_fleet, request).await?;
            print(global.output, "SuspendFleetResponse", &answer, |_| {
                format!("fleet {name} is suspended")
            })?;
            wait_for_agents(client, request.name, Goal::Stopped, wait).await
        }
        Hosting::Resume { name, wait } => {
            let request =
                v1::ResumeFleetRequest { name: format!("fleets/{name}"), request_id: request_id() };
            let answer = call!(client, HostingServiceClient::resume_fleet, request).await?;
            print(global.output, "ResumeFleetResponse", &answer, |_| {
                format!("fleet {name} is not suspended")
            })?;
            wait_for_agents(client, request.name, Goal::Unspecified, wait).await
        }
    }
}
