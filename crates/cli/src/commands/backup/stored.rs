//! The commands `backup list` and `backup restore`.

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::v1::{
    Backup, ListBackupsRequest, RestoreHomeFromBackupRequest,
    backup_service_client::BackupServiceClient,
};

use super::target::TARGET_MAX;
use crate::{
    args::{Global, Wait},
    client::call,
    commands::agent::{follow_accepted, replace_home},
    lookup::{get_agent, parse_agent},
    output::{age, columns, print},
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
        ]
    };
    columns(&["ID", "TIME", "AGE", "HOMES", "FAILED", "CLUSTER"], backups.iter().map(row))
}

/// Prints the backups at the target.
pub async fn list(global: &Global, client: &Client) -> Result<()> {
    let (client, request) = (client.with_attempt(TARGET_MAX), ListBackupsRequest {});
    let answer = call!(client, BackupServiceClient::list_backups, request).await?;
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
    let download = async {
        eprintln!("downloading the HOME");
        let backup_id = found.backup_id;
        let request = RestoreHomeFromBackupRequest { name, backup_id, validate_only: false };
        let mut client = BackupServiceClient::new(client.channel()?);
        Ok((new, client.restore_home_from_backup(request).await?.into_inner().replaced))
    };
    if !before.waits_for_home {
        return replace_home(client, agent, wait, download).await;
    }
    let (new, _) = download.await?;
    eprintln!("agent {agent} has {new}");
    follow_accepted(client, &before, wait).await
}
