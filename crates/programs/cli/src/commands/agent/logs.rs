//! The command `agent logs`.

use std::{
    collections::BTreeSet,
    io::{self, Write},
    process::ExitCode,
    slice,
    time::Duration,
};

use anyhow::{Result, ensure};
pub use fleet_client::lookup::read_last_lines;
use fleet_client::{Client, lookup::read_log};
use fleet_proto::{
    error::reason,
    v1::{TailAgentLogsRequest, TailAgentLogsResponse, agent_service_client::AgentServiceClient},
};
use futures::{StreamExt, stream};
use tonic::{Status, Streaming};

use super::several;
use crate::{args::seconds, client::call, exit, lookup::parse_agent, output::escape::LogFilter};

/// Pause between attempts to find the new node of an agent.
const UNPLACED: Duration = Duration::from_secs(1);
/// Longest time for reading the last lines of an agent that has ended.
const LAST_LINES: Duration = Duration::from_secs(3);
/// Most members of a group whose logs one command follows, because each keeps a stream open.
const FOLLOWED_MAX: usize = 50;
/// Length from which a member's line is printed without its end, in bytes.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Arguments of `agent logs`.
#[derive(clap::Args)]
pub struct Logs {
    /// Name of the agent, like demo/a1, or a group like 'shop/web-*'
    #[arg(value_name = "FLEET/AGENT")]
    pub agent: String,
    /// Keep running and show new output, of up to 50 agents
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

/// Puts the name of an agent before each line of its log.
struct Labelled<'a> {
    agent: &'a str,
    /// The line whose end has not arrived. It waits, so that no line of another agent cuts it.
    open: Vec<u8>,
}

impl Labelled<'_> {
    /// Returns the lines that end in this part.
    fn pass(&mut self, part: &[u8]) -> Vec<u8> {
        let mut lines: Vec<u8> = Vec::new();
        for piece in part.split_inclusive(|byte| *byte == b'\n') {
            self.open.extend(piece);
            if piece.ends_with(b"\n") || self.open.len() >= LINE_BYTES_MAX {
                lines.extend(self.end());
            }
        }
        lines
    }

    /// Ends the open line, if there is one, and returns it.
    fn end(&mut self) -> Vec<u8> {
        let line: Vec<u8> = std::mem::take(&mut self.open);
        if line.is_empty() {
            return line;
        }
        [self.agent.as_bytes(), b" | ", line.strip_suffix(b"\n").unwrap_or(&line), b"\n"].concat()
    }
}

fn write(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()
}

/// Prints the log of a member of a group, with its name before each line.
async fn show_member(client: &Client, agent: &str, args: &Logs) -> Result<()> {
    let mut labelled = Labelled { agent, open: Vec::new() };
    let result: Result<()> = read(client, agent, args, |part| write(&labelled.pass(part))).await;
    write(&labelled.end())?;
    result
}

/// Carries out `agent logs`. A member whose log fails does not stop the logs of the others.
pub async fn show(client: &Client, args: &Logs) -> Result<ExitCode> {
    if !args.agent.contains('*') {
        return read(client, &args.agent, args, write).await.map(|()| ExitCode::SUCCESS);
    }
    let members: Vec<String> = several::members(client, slice::from_ref(&args.agent)).await?;
    ensure!(
        !args.follow || members.len() <= FOLLOWED_MAX,
        "{} has {} members, and --follow takes {FOLLOWED_MAX}: name a smaller group",
        args.agent,
        members.len()
    );
    let logs = members.into_iter().map(|agent| async move {
        let result: Result<()> = Box::pin(show_member(client, &agent, args)).await;
        (agent, result)
    });
    let mut results =
        stream::iter(logs).buffer_unordered(if args.follow { FOLLOWED_MAX } else { 1 });
    let mut codes: BTreeSet<u8> = BTreeSet::new();
    while let Some((agent, result)) = results.next().await {
        match result {
            Ok(()) => {}
            // The output is closed or full, for all members.
            Err(error) if error.is::<io::Error>() => return Err(error),
            Err(error) => {
                eprintln!("error: {agent}: {}", exit::describe(&error));
                codes.insert(exit::code_of(&error));
            }
        }
    }
    Ok(ExitCode::from(several::code_of_all(&codes)))
}

/// Hands the log of an agent to `print`. With `follow`, continues on the next node when the agent
/// moves.
async fn read(
    client: &Client,
    agent: &str,
    args: &Logs,
    mut print: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<()> {
    let Logs { follow, lines, since: since_time, raw, .. } = *args;
    let (_, name) = parse_agent(agent)?;
    let lines = lines.unwrap_or(if since_time.is_some() { 10_000 } else { 100 });
    let request = TailAgentLogsRequest { name, lines, follow, since_time, ..Default::default() };
    let mut filter = LogFilter::default();
    let mut has_left: bool = false;
    loop {
        match tail(client, &request).await {
            Err(status) if has_left && reason(&status).as_deref() == Some("AGENT_NOT_PLACED") => {
                tokio::time::sleep(UNPLACED).await;
                continue;
            }
            log => {
                let mut log = log?;
                while let Some(part) = log.message().await? {
                    print(&if raw { part.data } else { filter.pass(&part.data) })?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_a_member_is_whole_and_has_its_name() {
        let mut log = Labelled { agent: "f/a", open: Vec::new() };
        assert_eq!(log.pass(b"one\n\ntw"), b"f/a | one\nf/a | \n");
        assert_eq!(log.pass(b"o\nthree"), b"f/a | two\n");
        assert_eq!(log.end(), b"f/a | three\n");
        assert_eq!(log.end(), b"");
        assert_eq!(log.pass(&vec![b'x'; LINE_BYTES_MAX]).len(), LINE_BYTES_MAX + 7);
    }
}
