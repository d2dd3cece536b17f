//! The command `fleet delete --purge`, and the report on the remains of a deleted fleet.

use anyhow::Result;
use fleet_client::{
    Client,
    wait::{Purge, Verdict, follow_purge},
};
use fleet_proto::v1::{
    DeleteFleetResponse, PurgeFleetRequest, PurgeFleetResponse,
    fleet_service_client::FleetServiceClient,
};

use crate::{
    args::{Format, Global},
    client::{Progress, call, request_id},
    exit::TimedOut,
    output::print,
};

/// Names the grants and secrets of a deleted fleet, with the commands that end those that remain.
pub fn name_remains(fleet: &str, remains: &DeleteFleetResponse) {
    for grant in &remains.grant_ids {
        eprintln!("the grant {grant} remains: `fleet-cluster access revoke {grant}`");
    }
    for secret in &remains.secret_ids {
        eprintln!("the secret {secret} remains: `fleet-cluster secret delete {fleet}/{secret}`");
    }
    if !remains.ended_grant_ids.is_empty() {
        eprintln!("grants ended for this fleet: {}", remains.ended_grant_ids.join(", "));
    }
    if !(remains.grant_ids.is_empty() && remains.secret_ids.is_empty()) {
        eprintln!(
            "`fleet-cluster fleet delete {fleet} --purge` erases what remains, with HOMEs, logs \
             and tasks"
        );
    }
}

fn report(fleet: &str, result: &PurgeFleetResponse) {
    match result.down_nodes.join(", ") {
        down if down.is_empty() => {
            eprintln!("fleet {fleet} purged\nno node has its HOMEs, logs or tasks any more");
        }
        down => eprintln!(
            "fleet {fleet} purged, except on {down}\na node that is down erases its files when it \
             returns; the name {fleet} is locked until then, or until `fleet-cluster node remove`"
        ),
    }
    for (what, names) in
        [("grants ended", &result.grant_ids), ("secrets erased", &result.secret_ids)]
    {
        if !names.is_empty() {
            eprintln!("{what} for this fleet: {}", names.join(", "));
        }
    }
    if !result.usage_fleet_id.is_empty() {
        eprintln!("its usage stays: `fleet-cluster usage {}`", result.usage_fleet_id);
    }
    if !result.backup_location.is_empty() {
        eprintln!(
            "earlier backups at {} hold its data until their retention or `fleet-cluster backup \
             delete` removes them; a bucket with versions holds the data until those expire",
            result.backup_location
        );
    }
}

/// Purges a fleet that has this number of `agents`, and waits for up to `timeout` seconds.
pub async fn run(
    global: &Global,
    client: &Client,
    fleet: &str,
    agents: usize,
    timeout: u64,
) -> Result<()> {
    let request: PurgeFleetRequest = PurgeFleetRequest {
        name: format!("fleets/{fleet}"),
        agents: u32::try_from(agents).unwrap_or(u32::MAX),
        request_id: request_id(),
    };
    let PurgeFleetResponse { grant_ids, secret_ids, .. } =
        call!(client, FleetServiceClient::purge_fleet, request).await?;
    eprintln!("purging fleet {fleet}; the cluster goes on if you interrupt this command");
    let mut progress = Progress::new(format!("the cluster still purges fleet {fleet}"));
    let last =
        follow_purge(client, Purge::Fleet(request), timeout, |it| progress.note(&it.message));
    let last = last.await?;
    let is_done = last.verdict() == Verdict::Done;
    let result = PurgeFleetResponse { grant_ids, secret_ids, ..last.purge.unwrap_or_default() };
    let has_work = !result.erasing_nodes.is_empty();
    if !is_done && (has_work || result.down_nodes.is_empty()) {
        return Err(progress.timed_out(timeout, &last.message));
    }
    report(fleet, &result);
    if matches!(global.output, Format::Json | Format::Yaml) {
        print(global.output, "PurgeFleetResponse", &result, |_| String::new())?;
    }
    if !result.down_nodes.is_empty() {
        let nodes: String = result.down_nodes.join(", ");
        return Err(TimedOut(format!("files of fleet {fleet} may remain on {nodes}")).into());
    }
    Ok(())
}
