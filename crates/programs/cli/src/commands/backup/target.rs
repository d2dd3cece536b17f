//! The commands `backup to`, `now`, `status` and `off`.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Parser;
use fleet_client::Client;
use fleet_proto::{
    problems::ON_OWN_DISK,
    v1::{
        BackupRetention, BackupRun, BackupStatus, BackupTarget, ClearBackupTargetRequest,
        GetBackupStatusRequest, GetBackupStatusResponse, SetBackupTargetRequest,
        StartBackupRequest, backup_service_client::BackupServiceClient,
    },
};
use serde_json::json;

use super::Credentials;
use crate::{
    args::{Global, Wait, seconds},
    client::{call, request_id, wait_for},
    commands::secret::voters,
    exit::is_unanswered,
    output::{age, duration, number_of, print, print_json, sheet},
};

/// Longest time for a call that uses the target.
pub const TARGET_MAX: Duration = Duration::from_secs(240);

/// Arguments of `backup to`.
#[derive(Parser)]
pub struct To {
    /// /FOLDER, sftp:USER@HOST:/FOLDER, sftp://USER@HOST:PORT//FOLDER or s3:https://HOST/BUCKET
    pub location: String,
    /// Time between two backups, like 15m or 6h [default: as before, or 1h]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub every: Option<u64>,
    /// Accept a folder on a voter's own disk, although the backups are lost with that machine
    #[arg(long)]
    pub allow_own_disk: bool,
    /// Keep this many of the latest backups [default: as before, or 3]
    #[arg(long, value_name = "N")]
    pub keep_last: Option<u32>,
    /// Keep a backup for each of this many hours [default: as before, or 24]
    #[arg(long, value_name = "N")]
    pub keep_hourly: Option<u32>,
    /// Keep a backup for each of this many days [default: as before, or 7]
    #[arg(long, value_name = "N")]
    pub keep_daily: Option<u32>,
    /// Keep a backup for each of this many weeks [default: as before, or 8]
    #[arg(long, value_name = "N")]
    pub keep_weekly: Option<u32>,
    /// The secrets of the target.
    #[command(flatten)]
    pub credentials: Credentials,
    /// Waiting for the first backup.
    #[command(flatten)]
    pub wait: Wait,
}

impl To {
    /// Returns the new target. Options that are not stated retain the values of `present`.
    fn target(&self, present: BackupTarget) -> BackupTarget {
        let usual = BackupRetention { last: 3, hourly: 24, daily: 7, weekly: 8 };
        let kept = present.retention.unwrap_or(usual);
        // The server takes 0 for its default, and refuses 1.
        let every = self.every.map(|seconds| u32::try_from(seconds.max(1)).unwrap_or(u32::MAX));
        BackupTarget {
            location: self.location.clone(),
            interval_seconds: every.unwrap_or(present.interval_seconds),
            retention: Some(BackupRetention {
                last: self.keep_last.unwrap_or(kept.last),
                hourly: self.keep_hourly.unwrap_or(kept.hourly),
                daily: self.keep_daily.unwrap_or(kept.daily),
                weekly: self.keep_weekly.unwrap_or(kept.weekly),
            }),
        }
    }
}

pub(super) async fn ask(client: &Client) -> Result<GetBackupStatusResponse, tonic::Status> {
    let request = GetBackupStatusRequest {};
    call!(client, BackupServiceClient::get_backup_status, request).await
}

/// Waits for the attempt with a ticket, and returns the status then; none without waiting.
pub(super) async fn attempt(
    client: &Client,
    ticket: u64,
    wait: Wait,
) -> Result<Option<BackupStatus>> {
    if wait.no_wait {
        eprintln!("the backup begins; `fleet-cluster backup status` shows its result");
        return Ok(None);
    }
    let look = || async {
        let status = match ask(client).await {
            Err(status) if is_unanswered(&status) => return Ok(Err("no leader answers".into())),
            answer => answer?.status.unwrap_or_default(),
        };
        if status.target.is_none() {
            bail!("somebody has switched backups off meanwhile");
        }
        let has_ended: bool = status.last_run.as_ref().is_some_and(|run| run.ticket >= ticket);
        Ok(has_ended
            .then_some(status)
            .ok_or_else(|| "it goes on, also without this command".to_owned()))
    };
    Ok(Some(wait_for(wait.timeout, "the backup has not ended", look).await?))
}

/// Returns whether `time` lies within the latest attempt.
fn is_of_attempt(status: &BackupStatus, time: Option<prost_types::Timestamp>) -> bool {
    let start: Option<prost_types::Timestamp> =
        status.last_run.as_ref().and_then(|run| run.start_time);
    time.zip(start)
        .is_some_and(|(at, start)| (at.seconds, at.nanos) >= (start.seconds, start.nanos))
}

/// Describes the latest attempt, and fails unless its backup is complete.
pub(super) fn report(status: &BackupStatus) -> Result<()> {
    let run: BackupRun = status.last_run.clone().unwrap_or_default();
    if status.damage_unresolved {
        eprintln!("warning: the target has damage that may hurt any backup ({})", status.damage);
    } else if is_of_attempt(status, status.repair_time) {
        eprintln!("warning: the target needed a repair ({})", status.damage);
    }
    if !status.damaged_backup_ids.is_empty() {
        eprintln!("warning: these backups are damaged: {}", status.damaged_backup_ids.join(" "));
    }
    for line in &run.left_out {
        eprintln!("warning: the backup lacks, of {line}");
    }
    let id = &run.backup_id;
    if id.is_empty() {
        bail!("no backup was stored: {}", run.problem);
    }
    if !run.complete {
        bail!("backup {id} is not complete: {}", run.problem);
    }
    eprintln!("backup {id} has the state and {}", number_of(run.homes as usize, "HOME"));
    if !run.problem.is_empty() {
        eprintln!("warning: {}", run.problem);
    }
    Ok(())
}

/// Sets the target, and waits for the first backup.
pub async fn set(global: &Global, client: &Client, args: &To) -> Result<()> {
    let credentials = Some(args.credentials.read(&args.location)?);
    let present = ask(client).await?.status.and_then(|status| status.target);
    let target = Some(args.target(present.unwrap_or_default()));
    let request = SetBackupTargetRequest {
        target,
        credentials,
        request_id: request_id(),
        allow_own_disk: args.allow_own_disk,
    };
    eprintln!("checking the target from every voter");
    let voters = voters(global, client).await?.with_attempt(TARGET_MAX);
    let answer = call!(voters, BackupServiceClient::set_backup_target, request).await?;
    for warning in &answer.warnings {
        eprintln!("warning: {warning}");
    }
    eprintln!(
        "backups go to {} from now on. Keep the location, its credentials and the password APART \
         from these machines: nobody can restore a backup without them",
        args.location
    );
    if !answer.password.is_empty() {
        eprintln!("the password is the cluster's recovery code:");
        print_json(
            global.output,
            || json!({"password": answer.password}),
            || answer.password.clone(),
        )?;
    }
    attempt(client, answer.ticket, args.wait).await?.as_ref().map_or(Ok(()), report)
}

/// Asks for a backup, and waits for it.
pub async fn now(client: &Client, read_all: bool, wait: Wait) -> Result<()> {
    let request = StartBackupRequest { request_id: request_id(), read_all };
    let ticket = call!(client, BackupServiceClient::start_backup, request).await?.ticket;
    let Some(status) = attempt(client, ticket, wait).await? else { return Ok(()) };
    report(&status)?;
    ensure!(
        status.last_run.as_ref().is_none_or(|run| !run.problem.ends_with(ON_OWN_DISK)),
        "the backup is stored, but it would not outlast its node: see the warning above"
    );
    let is_proved: bool = is_of_attempt(&status, status.prove_time);
    if is_proved {
        eprintln!("all data was read back, and the state restores");
    }
    ensure!(
        is_proved || !read_all,
        "--read-all: the leader did not read all data; upgrade all voters"
    );
    Ok(())
}

/// Switches backups to the target off.
pub async fn off(client: &Client) -> Result<()> {
    let request = ClearBackupTargetRequest { request_id: request_id() };
    call!(client, BackupServiceClient::clear_backup_target, request).await?;
    eprintln!("backups are off; any earlier ones stay at their target, and need their password");
    Ok(())
}

/// Returns the age of a time in words, or the text `absent`.
fn ago(time: Option<prost_types::Timestamp>, absent: &str) -> String {
    time.map_or_else(|| absent.into(), |time| format!("{} ago", age(Some(&time))))
}

/// Returns the ages of the latest complete backup and of the latest proof, in words.
pub fn summary(status: &BackupStatus) -> String {
    let latest: String = ago(status.complete_time, "none yet");
    if status.damage_unresolved {
        return format!("{latest}; the target is DAMAGED");
    }
    let damaged: String = match status.damaged_backup_ids.len() {
        0 => String::new(),
        count => format!("; DAMAGED backups: {count}"),
    };
    format!("{latest}; restore proved: {}{damaged}", ago(status.prove_time, "not yet"))
}

fn describe(status: &BackupStatus) -> String {
    let Some(target) = &status.target else {
        return "backups have no target: set one with `fleet-cluster backup to LOCATION`".into();
    };
    let BackupRetention { last, hourly, daily, weekly } = target.retention.unwrap_or_default();
    let run = status.last_run.clone().unwrap_or_default();
    sheet(&[
        ("target", target.location.clone()),
        ("every", duration(target.interval_seconds.into())),
        ("keeps", format!("the last {last}, {hourly} hourly, {daily} daily, {weekly} weekly")),
        ("complete", ago(status.complete_time, "none yet")),
        ("last attempt", run.end_time.map(|at| age(Some(&at)) + " ago").unwrap_or_default()),
        ("checked", ago(status.check_time, "not yet")),
        ("proved", ago(status.prove_time, "not yet")),
        ("repaired", ago(status.repair_time, "")),
        (
            "unresolved",
            if status.damage_unresolved { status.damage.clone() } else { String::new() },
        ),
        ("damaged", status.damaged_backup_ids.join(" ")),
        ("left out", run.left_out.iter().flat_map(|line| ["\n  ", line]).collect()),
        ("problem", run.problem),
    ])
}

/// Prints the target and the latest results.
pub async fn status(global: &Global, client: &Client) -> Result<()> {
    let answer = ask(client).await?;
    let status = answer.status.clone().unwrap_or_default();
    print(global.output, "GetBackupStatusResponse", &answer, |_| describe(&status))
}
