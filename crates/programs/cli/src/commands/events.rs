//! The command `events`, and the events of one agent or node.

use std::{process::ExitCode, time::Duration};

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_proto::v1::{
    Event, ListEventsRequest, ListEventsResponse, event_service_client::EventServiceClient,
};
use futures::FutureExt;
use prost_types::Timestamp;
use tokio::task::JoinHandle;

use crate::{
    args::{Format, Global, seconds},
    client::{call, client},
    lookup::{display_agent, get_agent, get_fleet, parse_agent},
    output::{age, columns, print},
};

/// Arguments of `events`.
#[derive(Parser)]
pub struct Events {
    /// Show only events of this agent
    #[arg(long, value_name = "FLEET/AGENT")]
    pub agent: Option<String>,
    /// Show only events of this node, by its name or number
    #[arg(long)]
    pub node: Option<String>,
    /// Show only events of agents of this fleet
    #[arg(long)]
    pub fleet: Option<String>,
    /// The fleet as a word, because other commands take it so.
    #[arg(value_name = "FLEET", hide = true, conflicts_with = "fleet")]
    pub named: Option<String>,
    /// Which of these events.
    #[command(flatten)]
    pub latest: Latest,
}

/// Options that choose among the latest events.
#[derive(Parser, Clone, Copy)]
pub struct Latest {
    /// Number of events to show, the latest ones [default: 50, or all with --since]
    #[arg(short = 'n', long, aliases = ["lines", "tail"], value_name = "COUNT")]
    pub limit: Option<u32>,
    /// Show only events that are younger than this, like 30m or 2h
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    pub since: Option<u64>,
    /// Keep running and show new events as they happen
    #[arg(short, long, aliases = ["watch"])]
    pub follow: bool,
}

/// Number of events to show if the command names neither a number nor a time.
const LIMIT: u32 = 50;
/// Most events that the API returns in one answer.
const PAGE: u32 = 1_000;
/// Pause between polls for new events with `--follow`.
const FOLLOWING: Duration = Duration::from_secs(1);

/// Returns the name of the node of an event, or its number if the node was removed from the
/// cluster.
fn node(event: &Event) -> String {
    let removed = || match event.node.strip_prefix("nodes/") {
        Some(number) => format!("{number} (removed)"),
        None => String::new(),
    };
    let name = Some(event.node_display_name.clone()).filter(|name| !name.is_empty());
    name.unwrap_or_else(removed)
}

/// Returns the time of an event in UTC, to the second.
fn clock(event: &Event) -> String {
    let at = event.event_time.map(|at| Timestamp { seconds: at.seconds, nanos: 0 });
    at.map_or_else(|| "-".into(), |at| at.to_string())
}

fn table(events: &[Event], wide: bool) -> String {
    let rows = events.iter().rev().map(|event| {
        vec![
            if wide { clock(event) } else { age(event.event_time.as_ref()) },
            event.reason.clone(),
            display_agent(&event.agent),
            node(event),
            event.message.clone(),
        ]
    });
    columns(&[if wide { "TIME" } else { "AGO" }, "WHAT", "AGENT", "NODE", "WHY"], rows)
}

/// Returns events as lines with columns of fixed width, so that later lines align with earlier
/// ones.
fn lines(events: &[Event]) -> String {
    let line = |event: &Event| {
        let (agent, node) = (display_agent(&event.agent), node(event));
        let reason = &event.reason;
        let start = format!("{}  {reason:<17}  {agent:<20}  {node:<6}", clock(event));
        format!("{start}  {}", event.message)
    };
    events.iter().rev().map(line).collect::<Vec<_>>().join("\n")
}

/// Returns the number of an event. Later events have larger numbers.
fn number(event: &Event) -> u64 {
    event.name.rsplit('/').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Reads at most `limit` events, the latest first, and stops at the first event that is not
/// `wanted`.
async fn read(
    client: &Client,
    request: &ListEventsRequest,
    limit: u32,
    wanted: impl Fn(&Event) -> bool,
) -> Result<ListEventsResponse> {
    let mut all = ListEventsResponse::default();
    loop {
        let left = limit.saturating_sub(u32::try_from(all.events.len())?);
        if left == 0 {
            return Ok(all);
        }
        let request = ListEventsRequest {
            page_size: i32::try_from(left.min(PAGE))?,
            page_token: all.next_page_token.clone(),
            ..request.clone()
        };
        let page = call!(client, EventServiceClient::list_events, request).await?;
        let count = page.events.iter().take_while(|event| wanted(event)).count();
        let is_end = count < page.events.len() || page.next_page_token.is_empty();
        all.events.extend(page.events.into_iter().take(count));
        all.next_page_token = if is_end { String::new() } else { page.next_page_token };
        if is_end {
            return Ok(all);
        }
    }
}

/// Finds the stops that need SIGKILL while a command runs.
pub struct KillWatch {
    client: Client,
    /// The latest event before those stops.
    latest: JoinHandle<Result<ListEventsResponse>>,
}

impl KillWatch {
    /// Most events that are searched.
    const EVENTS_MAX: u32 = 10_000;
    /// Longest time for the search.
    const SEARCH_MAX: Duration = Duration::from_secs(5);
    /// Most kills that get a line each.
    const LINES_MAX: usize = 10;

    /// Asks for the latest event beside the command, so that no command waits for that answer.
    /// Returns none without a context, which the command itself reports.
    pub fn begin(global: &Global) -> Option<Self> {
        let client: Client = client(global).ok()?;
        let asking: Client = client.clone();
        let latest = async move { read(&asking, &ListEventsRequest::default(), 1, |_| true).await };
        Some(Self { client, latest: fleet_runtime::spawn(latest) })
    }

    async fn kills(self) -> Option<Vec<Event>> {
        // A command that is over before that answer has not waited for any kill.
        let latest = self.latest.now_or_never()?.ok()?.ok()?;
        let after: u64 = latest.events.first().map_or(0, number);
        let request = ListEventsRequest::default();
        let new = read(&self.client, &request, Self::EVENTS_MAX, |it| number(it) > after);
        let new: Vec<Event> = tokio::time::timeout(Self::SEARCH_MAX, new).await.ok()?.ok()?.events;
        Some(new.into_iter().rev().filter(|it| it.reason == "AGENT_KILLED").collect())
    }

    /// Prints the kills. A failed search does not change the result of the command.
    pub async fn warn(self) {
        let kills: Vec<Event> = self.kills().await.unwrap_or_default();
        for Event { agent, node_display_name: node, message, .. } in
            kills.iter().take(Self::LINES_MAX)
        {
            eprintln!("warning: agent {} on {node} {message}", display_agent(agent));
        }
        if let Some(more @ 1..) = kills.len().checked_sub(Self::LINES_MAX) {
            eprintln!("warning: {more} more agents got SIGKILL, see `fleet-cluster events`");
        }
        if !kills.is_empty() {
            eprintln!(
                "note: a killed program saves nothing; state its `signal` and `timeout_s` in \
                 `config: {{fleet-cluster: {{stop: ...}}}}`"
            );
        }
    }
}

/// Fails if there are no events because the named agent or fleet does not exist.
async fn check_exists(client: &Client, request: &ListEventsRequest) -> Result<()> {
    if !read(client, request, 1, |_| true).await?.events.is_empty() {
        return Ok(());
    }
    if !request.agent.is_empty() {
        get_agent(client, &request.agent).await?;
    }
    if let Some(fleet) = request.fleet.strip_prefix("fleets/") {
        get_fleet(client, fleet).await?;
    }
    Ok(())
}

/// Prints the latest events that match a request, the latest last. With `--follow`, continues with
/// new events as they happen.
pub async fn show(
    global: &Global,
    client: &Client,
    request: ListEventsRequest,
    latest: Latest,
) -> Result<()> {
    let now = fleet_runtime::clock::now().0 / 1_000;
    let since =
        latest.since.map(|seconds| i64::try_from(now.saturating_sub(seconds))).transpose()?;
    let is_recent = |event: &Event| {
        since.is_none_or(|since| event.event_time.is_some_and(|at| at.seconds >= since))
    };
    let all_recent = if since.is_some() { u32::MAX } else { LIMIT };
    let mut all = read(client, &request, latest.limit.unwrap_or(all_recent), is_recent).await?;
    if all.events.is_empty() {
        check_exists(client, &request).await?;
    }
    if !latest.follow {
        return print(global.output, "ListEventsResponse", &all, |wide| table(&all.events, wide));
    }
    // Start after the newest event, even if no event was printed. Otherwise old events would appear
    // as new ones.
    let newest = if all.events.is_empty() {
        read(client, &request, 1, |_| true).await?
    } else {
        all.clone()
    };
    let mut last = newest.events.first().map_or(0, number);
    loop {
        if !all.events.is_empty() {
            if global.output == Format::Yaml {
                println!("---");
            }
            print(global.output, "ListEventsResponse", &all, |_| lines(&all.events))?;
        }
        last = all.events.first().map_or(last, number);
        tokio::time::sleep(FOLLOWING).await;
        all = read(client, &request, u32::MAX, |event| number(event) > last).await?;
    }
}

/// Carries out `events`.
pub async fn run(global: &Global, command: Events) -> Result<ExitCode> {
    let client = client(global)?;
    let agent = match command.agent {
        Some(agent) => parse_agent(&agent)?.1,
        None => String::new(),
    };
    let request = ListEventsRequest {
        agent,
        node: command.node.map(|node| format!("nodes/{node}")).unwrap_or_default(),
        fleet: command
            .fleet
            .or(command.named)
            .map(|fleet| format!("fleets/{fleet}"))
            .unwrap_or_default(),
        ..ListEventsRequest::default()
    };
    show(global, &client, request, command.latest).await?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_followed_event_has_its_time_and_the_latest_is_last() {
        let event = |number: u64, seconds: i64| Event {
            name: format!("events/{number}"),
            event_time: Some(Timestamp { seconds, nanos: 5 }),
            reason: "AGENT_PLACED".into(),
            agent: "fleets/demo/agents/a1".into(),
            ..Event::default()
        };
        let events = [event(12, 60), event(9, 0)];
        assert_eq!(number(&events[0]), 12);
        let text = lines(&events);
        let mut lines = text.lines();
        assert!(lines.next().unwrap().starts_with("1970-01-01T00:00:00Z  AGENT_PLACED"), "{text}");
        assert!(lines.next().unwrap().contains("00:01:00Z") && text.contains("demo/a1"), "{text}");
    }
}
