//! The command `agent logs`.

use std::{io::Write, time::Duration};

use anyhow::Result;
pub use fleet_client::lookup::read_last_lines;
use fleet_client::{Client, lookup::read_log};
use fleet_proto::{
    error::reason,
    v1::{TailAgentLogsRequest, TailAgentLogsResponse, agent_service_client::AgentServiceClient},
};
use tonic::{Status, Streaming};

use crate::{args::seconds, client::call, lookup::parse_agent, output::escape::LogFilter};

/// Pause between attempts to find the new node of an agent.
const UNPLACED: Duration = Duration::from_secs(1);
/// Longest time for reading the last lines of an agent that has ended.
const LAST_LINES: Duration = Duration::from_secs(3);

/// Arguments of `agent logs`.
#[derive(clap::Args)]
pub struct Logs {
    /// Name of the agent, like demo/a1
    #[arg(value_name = "FLEET/AGENT")]
    pub agent: String,
    /// Keep running and show new output
    #[arg(short, long)]
    pub follow: bool,
    /// Number of lines to show, the last ones [default: 100, or 10000 with --since]
    #[arg(short = 'n', long, alias = "tail", value_name = "COUNT")]
    pub lines: Option<u32>,
    /// Show only lines of this last time, like 90s, 10m or 2h, or since a time like
    /// 2026-12-24T18:00:00Z
    ///
    /// The first lines can be some seconds older. The node sends at most the last 1 MiB.
    #[arg(long, value_parser = since, value_name = "TIME")]
    since: Option<prost_types::Timestamp>,
    /// Print escape codes as the agent wrote them, for example to see colours
    #[arg(long)]
    raw: bool,
}

fn since(text: &str) -> Result<prost_types::Timestamp, &'static str> {
    let ago = |seconds: u64| {
        let now = fleet_runtime::clock::now().0;
        let at = fleet_types::Timestamp(now.saturating_sub(seconds.saturating_mul(1_000)));
        fleet_proto::convert::api::timestamp(at)
    };
    let time = seconds(text).map(ago).or_else(|_| text.parse());
    time.map_err(|_| "expected a length like 10m, or a time like 2026-12-24T18:00:00Z")
}

async fn tail(
    client: &Client,
    request: &TailAgentLogsRequest,
) -> Result<Streaming<TailAgentLogsResponse>, Status> {
    call!(client, AgentServiceClient::tail_agent_logs, request).await
}

/// Prints the log of an agent. With `follow`, continues on the next node when the agent moves.
pub async fn show(client: &Client, args: Logs) -> Result<()> {
    let Logs { agent, follow, lines, since: since_time, raw } = args;
    let (_, name) = parse_agent(&agent)?;
    let lines = lines.unwrap_or(if since_time.is_some() { 10_000 } else { 100 });
    let request = TailAgentLogsRequest { name, lines, follow, since_time, mask_secrets: false };
    let mut filter = LogFilter::default();
    let (mut out, mut has_left) = (std::io::stdout(), false);
    loop {
        match tail(client, &request).await {
            Err(status) if has_left && reason(&status).as_deref() == Some("AGENT_NOT_PLACED") => {
                tokio::time::sleep(UNPLACED).await;
                continue;
            }
            log => {
                let mut log = log?;
                while let Some(part) = log.message().await? {
                    out.write_all(&if raw { part.data } else { filter.pass(&part.data) })?;
                    out.flush()?;
                }
            }
        }
        if !follow {
            return Ok(());
        }
        eprintln!("agent {agent} has left its node; following it to the next");
        has_left = true;
    }
}

/// Returns the last lines of an agent's log, or an empty text if the log cannot be read soon. The
/// lines only supplement another message, so they come without secrets.
pub async fn last_lines(client: &Client, name: &str, lines: u32) -> String {
    let request =
        TailAgentLogsRequest { name: name.into(), lines, mask_secrets: true, ..Default::default() };
    let read = read_log(client, request);
    match tokio::time::timeout(LAST_LINES, read).await {
        Ok(Ok(text)) => text,
        _ => String::new(),
    }
}
