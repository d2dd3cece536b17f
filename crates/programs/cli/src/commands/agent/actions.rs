//! The command `agent actions`.

use std::time::Duration;

use anyhow::{Result, bail};
use fleet_client::{Client, is_unanswered};
use fleet_proto::{
    convert::api::timestamp,
    resource,
    v1::{
        Action, ListActionsRequest, UnaskedNode, WatchActionsRequest, WatchActionsResponse,
        action::Kind, action_service_client::ActionServiceClient,
    },
};
use fleet_runtime::clock;
use fleet_types::Timestamp;
use tokio::time::{sleep, timeout};

use crate::{
    args::{Format, Global, seconds},
    client::call,
    exit::TimedOut,
    lookup::{display_agent, parse_agent},
    output::{columns, escape::visible, print},
};

/// Most actions that the API returns.
const LIMIT_MAX: u32 = 10_000;
/// Longest wait for a response of a stream. The leader sends one at least every 5 s.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Pause before a stream is opened again.
const PAUSE: Duration = Duration::from_millis(500);

/// Arguments of `agent actions`.
#[derive(clap::Args)]
pub struct Actions {
    /// Name of an agent, like demo/a1, or of a fleet for all its agents
    #[arg(value_name = "FLEET[/AGENT]")]
    of: String,
    /// Keep running and show new actions as they happen
    #[arg(short, long, alias = "watch")]
    follow: bool,
    /// Number of actions to show, the latest ones [default: 100, or 10000 with --since]
    #[arg(short = 'n', long, aliases = ["lines", "tail"], value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(LIMIT_MAX)))]
    limit: Option<u32>,
    /// Show only actions that are younger than this, like 30m or 2h
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    since: Option<u64>,
}

/// Returns the time, the agent, the node, the kind, the digest and the tool of an action.
fn cells(action: &Action, is_wide: bool) -> [String; 6] {
    let time = prost_types::Timestamp { nanos: 0, ..action.time.unwrap_or_default() };
    let digest: String = match action.arguments_digest.as_str() {
        "" => "-".into(),
        whole if is_wide => whole.into(),
        whole => format!("{whole:.8}"),
    };
    let what: String = match action.kind() {
        Kind::Asked => "asked".into(),
        Kind::Called => format!("called: {}", action.outcome),
        Kind::Dropped => "dropped".into(),
        Kind::Unspecified => "other".into(),
    };
    let node: String = action.node_display_name.clone();
    [time.to_string(), display_agent(&action.agent), node, what, digest, action.tool.clone()]
}

/// Returns a line with columns of fixed width, so that later lines align with earlier ones.
fn line(action: &Action, is_wide: bool) -> String {
    let [time, agent, node, what, digest, tool] = cells(action, is_wide);
    visible(&format!("{time}  {agent:<20}  {node:<6}  {what:<15}  {digest:<8}  {tool}"))
}

fn describe_gap(UnaskedNode { display_name, message }: &UnaskedNode) -> String {
    let node: String =
        if display_name.is_empty() { "a node".into() } else { format!("node {display_name}") };
    format!("{node} {message}, so actions may be missing")
}

/// Prints a fleet's or an agent's actions as they happen, also across a change of the leader.
async fn follow(global: &Global, client: &Client, mut request: WatchActionsRequest) -> Result<()> {
    let mut unasked: Vec<UnaskedNode> = Vec::new();
    loop {
        let opened = call!(client, ActionServiceClient::watch_actions, request).await;
        let mut stream = match opened {
            Err(status) if !request.resume_token.is_empty() && is_unanswered(&status) => {
                eprintln!("warning: {}; trying again", status.message());
                sleep(PAUSE).await;
                continue;
            }
            opened => opened?,
        };
        while let Ok(next) = timeout(SILENCE_MAX, stream.message()).await {
            let response: WatchActionsResponse = match next {
                Ok(Some(response)) => response,
                // Opening the stream again shows whether the cause lasts.
                Ok(None) | Err(_) => break,
            };
            if response.omits_older && !request.resume_token.is_empty() {
                eprintln!("warning: more than {LIMIT_MAX} actions were new, so some are missing");
            }
            if response.unasked_nodes != unasked {
                unasked.clone_from(&response.unasked_nodes);
                unasked.iter().for_each(|it| eprintln!("warning: {}", describe_gap(it)));
            }
            request.resume_token.clone_from(&response.resume_token);
            if response.actions.is_empty() {
                continue;
            }
            if global.output == Format::Yaml {
                println!("---");
            }
            print(global.output, "WatchActionsResponse", &response, |is_wide| {
                Vec::from_iter(response.actions.iter().map(|it| line(it, is_wide))).join("\n")
            })?;
        }
        sleep(PAUSE).await;
    }
}

/// Carries out `agent actions`.
pub async fn show(global: &Global, client: &Client, args: Actions) -> Result<()> {
    let parent: String = match args.of.parse() {
        _ if args.of.contains('/') => parse_agent(&args.of)?.1,
        Ok(fleet) => resource::fleet(&fleet),
        Err(why) => bail!("{why}; write FLEET or FLEET/AGENT, like demo/a1"),
    };
    let before =
        |seconds: u64| Timestamp(clock::now().0.saturating_sub(seconds.saturating_mul(1_000)));
    let since_time = args.since.map(before).map(timestamp);
    let limit: u32 = args.limit.or(args.since.map(|_| LIMIT_MAX)).unwrap_or(0);
    if args.follow {
        let request = WatchActionsRequest { parent, limit, since_time, ..Default::default() };
        return Box::pin(follow(global, client, request)).await;
    }
    let request: ListActionsRequest = ListActionsRequest { parent, limit, since_time };
    let list = call!(client, ActionServiceClient::list_actions, request).await?;
    print(global.output, "ListActionsResponse", &list, |is_wide| {
        let rows = list.actions.iter().map(|it| cells(it, is_wide).to_vec());
        columns(&["TIME", "AGENT", "NODE", "WHAT", "DIGEST", "TOOL"], rows)
    })?;
    let gaps: Vec<String> = list.unasked_nodes.iter().map(describe_gap).collect();
    if list.actions.is_empty() && gaps.is_empty() {
        eprintln!("no action matches; the log has only the calls to models that pass a route");
    } else if list.omits_older && args.limit.is_none() {
        eprintln!("these are the latest {} actions; older ones exist", list.actions.len());
    }
    if gaps.is_empty() { Ok(()) } else { Err(TimedOut(gaps.join("; ")).into()) }
}
