//! Checks, sets and shows the target of the backups.

use fleet_control::auth::{
    recovery_code::RecoveryCode,
    sealing::{Sealed, hide_credentials, open_repository, seal_credentials},
};
use fleet_core::{
    Operation, Outcome, State,
    commands::SetBackupTarget,
    model::{BackupRun, BackupTarget, Retention},
};
use fleet_proto::{
    convert::api::timestamp,
    error::{invalid_field, status},
    host::Repository,
    resource,
    v1::{self, BackupCredentials, SetBackupTargetRequest, SetBackupTargetResponse},
};
use fleet_restic::{Location, check_ca};
use fleet_types::{
    Timestamp,
    limits::{BACKUP_CREDENTIALS_BYTES_MAX, BACKUP_INTERVALS_S, BACKUPS_KEPT_MAX},
};
use prost::Message;
use tonic::{Code, Status};

use crate::Api;

/// Time between two backups if the caller names none, in seconds.
const INTERVAL_S_DEFAULT: u32 = 3_600;

/// Returns the ticket for the backup that a command has asked for.
pub(super) fn ticket(outcome: Outcome) -> u64 {
    match outcome {
        Outcome::Done(revision) | Outcome::Repeated(revision) => revision.0,
        Outcome::NodeAdmitted { .. } | Outcome::NodeRegistered { .. } => 0,
    }
}

fn unless_never(time: Timestamp) -> Option<prost_types::Timestamp> {
    (time > Timestamp(0)).then(|| timestamp(time))
}

fn show_run(run: &BackupRun) -> v1::BackupRun {
    v1::BackupRun {
        ticket: run.ticket.0,
        start_time: Some(timestamp(run.began)),
        end_time: Some(timestamp(run.ended)),
        backup_id: run.id.clone(),
        homes: run.homes,
        complete: run.is_complete,
        problem: run.problem.clone(),
        left_out: run.left_out.clone(),
    }
}

/// Returns the target and the latest results.
pub(crate) fn show(state: &State) -> v1::BackupStatus {
    let Some(backups) = state.backups() else { return v1::BackupStatus::default() };
    let Retention { last, hourly, daily, weekly } = backups.target.retention;
    let damage_unresolved = backups.checks.has_unresolved_damage();
    v1::BackupStatus {
        target: backups.is_on.then(|| v1::BackupTarget {
            location: backups.target.location.clone(),
            interval_seconds: backups.target.interval_s,
            retention: Some(v1::BackupRetention { last, hourly, daily, weekly }),
        }),
        last_run: backups.last.as_ref().map(show_run),
        complete_time: unless_never(backups.complete),
        check_time: unless_never(backups.checks.checked),
        prove_time: unless_never(backups.checks.proved).filter(|_| !damage_unresolved),
        repair_time: unless_never(backups.checks.repaired),
        damaged_backup_ids: backups.checks.damaged.clone(),
        damage: backups.checks.damage.clone(),
        damage_unresolved,
    }
}

fn invalid(field: &str, value: impl ToString, why: impl std::fmt::Display) -> Status {
    invalid_field("BACKUP_TARGET_INVALID", field, &value.to_string(), why)
}

/// Returns a target without credentials.
///
/// Omitted fields keep the `stored` values, because a shorter retention would delete backups.
fn parse(
    target: v1::BackupTarget,
    stored: Option<&BackupTarget>,
) -> Result<(Location, BackupTarget), Status> {
    // The error lacks the value, because a location that is not valid may have a password.
    let location = target.location.parse().map_err(|why| invalid("target.location", "", why))?;
    let interval_s = match target.interval_seconds {
        0 => stored.map_or(INTERVAL_S_DEFAULT, |it| it.interval_s),
        seconds if BACKUP_INTERVALS_S.contains(&seconds) => seconds,
        seconds => {
            let why = format!("{seconds} s is not between a minute and a week");
            return Err(invalid("target.interval_seconds", seconds, why));
        }
    };
    let kept: Retention = stored.map(|it| it.retention).unwrap_or_default();
    let retention = target.retention.map_or(kept, |it| Retention {
        last: it.last,
        hourly: it.hourly,
        daily: it.daily,
        weekly: it.weekly,
    });
    let Retention { last, hourly, daily, weekly } = retention;
    let counts =
        [("last", last, 1), ("hourly", hourly, 0), ("daily", daily, 0), ("weekly", weekly, 0)];
    for (name, count, least) in counts {
        if !(least..=BACKUPS_KEPT_MAX).contains(&count) {
            let why = format!("{count} is not between {least} and {BACKUPS_KEPT_MAX}");
            return Err(invalid(&format!("target.retention.{name}"), count, why));
        }
    }
    let target =
        BackupTarget { location: target.location, interval_s, retention, ..Default::default() };
    Ok((location, target))
}

/// Fills the empty fields of `given` from `known`, and checks the result.
fn complete(
    location: &Location,
    given: BackupCredentials,
    known: BackupCredentials,
) -> Result<BackupCredentials, Status> {
    let or = |given: String, known: String| if given.is_empty() { known } else { given };
    let credentials = BackupCredentials {
        password: or(given.password, known.password),
        s3_access_key_id: or(given.s3_access_key_id, known.s3_access_key_id),
        s3_secret_access_key: or(given.s3_secret_access_key, known.s3_secret_access_key),
        s3_region: or(given.s3_region, known.s3_region),
        s3_ca: or(given.s3_ca, known.s3_ca),
        ssh_private_key: or(given.ssh_private_key, known.ssh_private_key),
        ssh_known_hosts: or(given.ssh_known_hosts, known.ssh_known_hosts),
    };
    if credentials.encoded_len() > BACKUP_CREDENTIALS_BYTES_MAX {
        let why = format!("together they may have {BACKUP_CREDENTIALS_BYTES_MAX} bytes");
        return Err(invalid("credentials", "", why));
    }
    for (field, value) in [
        ("password", &credentials.password),
        ("s3_access_key_id", &credentials.s3_access_key_id),
        ("s3_secret_access_key", &credentials.s3_secret_access_key),
        ("s3_region", &credentials.s3_region),
    ] {
        if value.chars().any(char::is_control) || value.trim() != value {
            let why = "write one line, without spaces at its ends";
            return Err(invalid(&format!("credentials.{field}"), "", why));
        }
    }
    match location.lacks(&credentials) {
        Some((field, way_out)) => Err(invalid(&format!("credentials.{field}"), "", way_out)),
        None => Ok(credentials),
    }
}

impl Api {
    /// Returns the repository of the present target.
    pub(super) async fn repository(&self) -> Result<Repository, Status> {
        let open = |state: &State| {
            let backups = state.backups().filter(|backups| backups.is_on)?;
            open_repository(&self.secrets.sealing, &backups.target)
        };
        self.store.read(open).await?.ok_or_else(|| {
            let why = "backups have no target: set one with `fleet-cluster backup to LOCATION`";
            status(Code::FailedPrecondition, "NO_BACKUP_TARGET", why, &[])
        })
    }

    /// Checks a target, and sets it.
    pub(super) async fn set_target(
        &self,
        request: SetBackupTargetRequest,
    ) -> Result<SetBackupTargetResponse, Status> {
        let root = &self.secrets.agent_token_key;
        resource::parse_request_id(&request.request_id)?;
        let stated: v1::BackupTarget = request.target.clone().unwrap_or_default();
        // A cluster that has only declined backups stores a target without a location.
        let (location, target) = self
            .store
            .read(|state| {
                let stored = state.backups().map(|it| &it.target);
                parse(stated, stored.filter(|it| !it.location.is_empty()))
            })
            .await??;
        let given = request.credentials.clone().unwrap_or_default();
        let hidden = hide_credentials(root, &given);
        let request = SetBackupTargetRequest { credentials: Some(hidden), ..request };

        let code = self.secrets.sealing.code().reveal();
        let present = self
            .store
            .read(|state| open_repository(&self.secrets.sealing, &state.backups()?.target))
            .await?;
        let known =
            present.filter(|it| it.location == target.location).and_then(|it| it.credentials);
        let known =
            known.unwrap_or_else(|| BackupCredentials { password: code, ..Default::default() });
        let names_password = !given.password.is_empty();
        let credentials = complete(&location, given, known)?;
        check_ca(&target.location, &credentials.s3_ca)
            .map_err(|why| invalid("credentials.s3_ca", "", why))?;
        let is_present = self
            .raft
            .read(|state| state.backups().is_some_and(|it| it.target.location == target.location));
        // A target retains its password when the cluster gets a new recovery code.
        let is_code: bool = self
            .secrets
            .sealing
            .all()
            .iter()
            .any(|key| RecoveryCode::of(key).reveal() == credentials.password);
        let password: String =
            if is_code && !names_password { credentials.password.clone() } else { String::new() };
        let Sealed { salt, bytes: sealed } = seal_credentials(
            &self.secrets.sealing,
            &target.location,
            &credentials,
            request.allow_own_disk,
        );
        let repository =
            Repository { location: target.location.clone(), credentials: Some(credentials) };
        let target = Some(BackupTarget { salt, sealed, ..target });
        let operation = Operation::SetBackupTarget(SetBackupTarget { target });
        let is_new = !self.store.is_done(&request.request_id, &request).await?;
        let warnings = if is_new {
            self.check_target(&repository, is_present, request.allow_own_disk).await?
        } else {
            Vec::new()
        };
        let ticket = ticket(self.store.change(&request.request_id, &request, operation).await?);
        Ok(SetBackupTargetResponse { ticket, password, warnings })
    }
}
