//! The command `audit`.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use fleet_proto::{
    convert::api::timestamp,
    v1::{
        AuditEntry, ListAuditEntriesRequest, ListAuditEntriesResponse,
        audit_service_client::AuditServiceClient,
    },
};
use fleet_runtime::clock;
use fleet_types::Timestamp;

use crate::{
    args::{Global, seconds},
    client::{call, client},
    lookup::display_agent,
    output::{columns, print},
};

/// Number of records to show if the command names neither a number nor a time.
const LIMIT: usize = 50;

/// Most subjects of an entry that the table shows, unless the table is wide.
const SUBJECTS_SHOWN: usize = 3;

/// Arguments of `audit`.
#[derive(Parser)]
pub struct Audit {
    /// Show only records of this caller: the name of a grant, root@NODE, or `certificate`
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Show only records about this fleet or its agents
    #[arg(long)]
    fleet: Option<String>,
    /// Show only records that are younger than this, like 30m or 7d
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    since: Option<u64>,
    /// Number of records to show, the latest ones [default: 50, or all with --since]
    #[arg(short = 'n', long, value_name = "COUNT")]
    limit: Option<usize>,
}

/// Returns the things that an entry concerns, without a fleet whose agents the entry names.
fn subjects(entry: &AuditEntry, is_wide: bool) -> String {
    let is_parent =
        |name: &str| entry.subjects.iter().any(|it| it.starts_with(&format!("{name}/")));
    let named: Vec<&String> = entry.subjects.iter().filter(|name| !is_parent(name)).collect();
    let shown = if is_wide { named.len() } else { named.len().min(SUBJECTS_SHOWN) };
    let names: Vec<String> = named[..shown].iter().map(|name| display_agent(name)).collect();
    let unnamed = (entry.subject_count as usize).saturating_sub(entry.subjects.len());
    match unnamed + named.len() - shown {
        0 => names.join(" "),
        more => format!("{} and {more} more", names.join(" ")),
    }
}

fn table(entries: &[AuditEntry], is_wide: bool) -> String {
    let rows = entries.iter().rev().map(|entry| {
        let time = prost_types::Timestamp { nanos: 0, ..entry.time.unwrap_or_default() };
        vec![
            time.to_string(),
            entry.caller.clone(),
            entry.action.clone(),
            subjects(entry, is_wide),
            entry.fields.join(","),
        ]
    });
    columns(&["TIME", "BY", "ACTION", "SUBJECT", "FIELDS"], rows)
}

/// Carries out `audit`.
pub async fn run(global: &Global, args: Audit) -> Result<ExitCode> {
    let client = client(global)?;
    let before =
        |seconds: u64| Timestamp(clock::now().0.saturating_sub(seconds.saturating_mul(1_000)));
    let limit = args.limit.unwrap_or(if args.since.is_some() { usize::MAX } else { LIMIT });
    let mut request = ListAuditEntriesRequest {
        caller: args.by.unwrap_or_default(),
        fleet: args.fleet.map(|fleet| format!("fleets/{fleet}")).unwrap_or_default(),
        since_time: args.since.map(before).map(timestamp),
        ..ListAuditEntriesRequest::default()
    };
    let mut all = ListAuditEntriesResponse::default();
    while all.entries.len() < limit {
        request.page_size = i32::try_from(limit - all.entries.len()).unwrap_or(i32::MAX);
        let page = call!(client, AuditServiceClient::list_audit_entries, request).await?;
        all.entries.extend(page.entries);
        all.next_page_token.clone_from(&page.next_page_token);
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    print(global.output, "ListAuditEntriesResponse", &all, |wide| table(&all.entries, wide))?;
    if all.entries.is_empty() {
        eprintln!("no entry matches; `fleet-cluster audit` shows the names that entries have");
    }
    if !all.next_page_token.is_empty() && args.limit.is_none() {
        eprintln!("these are the latest {LIMIT} entries; --since and --limit show more");
    }
    Ok(ExitCode::SUCCESS)
}
