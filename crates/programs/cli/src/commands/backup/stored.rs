//! The commands `backup list`, `delete` and `restore`.

use anyhow::{Result, ensure};
use fleet_client::Client;
use fleet_proto::v1::{
    Backup, BackupSoundness, DeleteBackupsRequest, ListBackupsRequest, ListBackupsResponse,
    ReplaceHomeRequest, RestoreHomeFromBackupRequest, backup_service_client::BackupServiceClient,
    home_service_client::HomeServiceClient,
};

use super::target::{TARGET_MAX, ask, attempt, report};
use crate::{
    args::{Global, Wait},
    client::{call, request_id},
    commands::agent::replace::{check_placed, replace},
    lookup::{get_agent, parse_agent},
    output::{age, columns, number_of, print},
};

/// Returns backups as a table.
pub fn table(backups: &[Backup]) -> String {
    let row = |backup: &Backup| {
        let time = backup.create_time.map(|at| prost_types::Timestamp { nanos: 0, ..at });
        vec![
            backup.id.clone(),
            time.unwrap_or_default().to_string(),
            age(time.as_ref()),
            backup.homes.to_string(),
            backup.failed_homes.to_string(),
            backup.cluster_id.clone(),
            match backup.soundness() {
                BackupSoundness::Sound => "sound".into(),
                BackupSoundness::Damaged => "DAMAGED".into(),
                BackupSoundness::Suspect => "SUSPECT".into(),
                BackupSoundness::Unchecked | BackupSoundness::Unspecified => "-".into(),
            },
        ]
    };
    columns(&["ID", "TIME", "AGE", "HOMES", "FAILED", "CLUSTER", "CHECK"], backups.iter().map(row))
}

async fn listed(client: &Client) -> Result<ListBackupsResponse> {
    let (client, request) = (client.with_attempt(TARGET_MAX), ListBackupsRequest {});
    Ok(call!(client, BackupServiceClient::list_backups, request).await?)
}

/// Deletes the backups with `ids`, or else the `damaged` backups.
pub async fn delete(
    client: &Client,
    mut ids: Vec<String>,
    damaged: bool,
    wait: Wait,
) -> Result<()> {
    if damaged {
        // The list comes first, because the leader may find damage while it lists.
        let backups: Vec<Backup> = listed(client).await?.backups;
        let status = ask(client).await?.status.unwrap_or_default();
        ids = status.damaged_backup_ids;
        ids.retain(|id| backups.iter().any(|backup| backup.id == *id));
        if ids.is_empty() {
            ensure!(
                !status.damage_unresolved,
                "only a repair finds out which backups are damaged: run `fleet-cluster backup now`"
            );
            eprintln!("no backup is known to be damaged");
            return Ok(());
        }
        ensure!(
            backups
                .iter()
                .any(|it| it.soundness() == BackupSoundness::Sound && it.failed_homes == 0),
            "no sound backup has all HOMEs, and a damaged one still restores most of them: run \
             `fleet-cluster backup now` first, after you have made room on a full target. To give \
             these backups up, name them: {}",
            ids.join(" ")
        );
    }
    let request: DeleteBackupsRequest =
        DeleteBackupsRequest { backup_ids: ids.clone(), request_id: request_id() };
    let patient: Client = client.with_attempt(TARGET_MAX);
    let ticket: u64 = call!(patient, BackupServiceClient::delete_backups, request).await?.ticket;
    let Some(status) = attempt(client, ticket, wait).await? else { return Ok(()) };
    let mut left: Vec<String> = listed(client).await?.backups.into_iter().map(|it| it.id).collect();
    left.retain(|backup| ids.iter().any(|id| id.starts_with(backup)));
    eprintln!("deleted {}", number_of(ids.len().saturating_sub(left.len()), "backup"));
    report(&status)?;
    ensure!(left.is_empty(), "the target still has {}: repeat the command", left.join(" "));
    Ok(())
}

/// Prints the backups at the target.
pub async fn list(global: &Global, client: &Client) -> Result<()> {
    let answer = listed(client).await?;
    print(global.output, "ListBackupsResponse", &answer, |_| table(&answer.backups))
}

/// Replaces the HOME of an agent by its HOME in a backup.
pub async fn restore(client: &Client, agent: &str, id: Option<String>, wait: Wait) -> Result<()> {
    let (_, name) = parse_agent(agent)?;
    let before = get_agent(client, &name).await.inspect_err(|status| {
        if status.code() == tonic::Code::NotFound {
            eprintln!("create a deleted agent again first, with `--stopped`");
        }
    });
    let before = before?.agent.unwrap_or_default();
    // The agent goes on running if the backup lacks its HOME.
    let backup_id = id.unwrap_or_default();
    let check = RestoreHomeFromBackupRequest { name: name.clone(), backup_id, validate_only: true };
    let patient = client.with_attempt(TARGET_MAX);
    let found = call!(patient, BackupServiceClient::restore_home_from_backup, check).await?;
    let old = age(found.home_time.as_ref());
    let new = format!("its HOME of {old} ago, from backup {}", found.backup_id);
    let begin = ReplaceHomeRequest {
        name,
        backup_id: found.backup_id,
        request_id: request_id(),
        ..Default::default()
    };
    let download = async {
        eprintln!("downloading the HOME");
        call!(patient, HomeServiceClient::replace_home, begin).await?;
        Ok(new)
    };
    if !before.waits_for_home {
        check_placed(client, &before.name).await?;
    }
    replace(client, &before.name, wait, download).await
}
