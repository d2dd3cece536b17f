//! Reads a backup straight from its target, for the command `restore`.

use std::{
    io::{IsTerminal, stdin},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use fleet_control::{
    auth::recovery_code::RecoveryCode,
    backup::{
        Backup,
        catalog::Catalog,
        repository::{Listing, Restic, ResticError, Stored, fetch_state, short_id, work_directory},
    },
};
use fleet_proto::{convert::api::timestamp, host::Repository, v1};
use fleet_server::restore::Origin;

use super::{Credentials, stored::table};
use crate::{commands::secret::ask, output::number_of};

/// A backup at a target, whose state is downloaded.
pub struct Source {
    /// Id of the backup, for people.
    pub id: String,
    /// The place of the backup.
    pub origin: Origin,
    /// The way to the target.
    pub restic: Restic,
    /// The HOMEs in the backup.
    pub catalog: Catalog,
    /// The code that opens the keys in the state.
    pub code: RecoveryCode,
    /// The later backups of the same cluster, the latest first.
    later: Vec<Stored>,
}

impl Source {
    /// Downloads the latest readable state that is newer than this backup, if there is one.
    pub fn fetch_latest(&self) -> Option<Backup> {
        self.later.iter().find_map(|stored| {
            let fetched = fetch_state(&self.restic, stored, &work_directory("state"));
            if let Err(error) = &fetched {
                eprintln!(
                    "warning: the restore lacks the blocks and erasures that only backup {} has, \
                     because its state cannot be read: {error:#}",
                    short_id(&stored.snapshot)
                );
            }
            Some(fetched.ok()?.0)
        })
    }
}

fn read_password() -> Result<String> {
    let mut text = String::new();
    if stdin().is_terminal() {
        text = ask("Password of the backups (by default, the recovery code): ")?;
    } else {
        stdin().read_line(&mut text)?;
    }
    ensure!(!text.trim().is_empty(), "nobody can restore a backup without its password");
    Ok(text.trim().to_owned())
}

fn open(
    location: &str,
    mut credentials: v1::BackupCredentials,
    scratch: Option<&Path>,
) -> Result<(Restic, Repository), ResticError> {
    let open = |credentials: &v1::BackupCredentials| {
        let credentials = Some(credentials.clone());
        let repository = Repository { location: location.into(), credentials };
        let mut restic: Restic = Restic::new(repository.clone(), Default::default())?;
        if let Some(scratch) = scratch {
            restic = restic.with_cache(scratch.join("cache"));
        }
        restic.id().map(|_| (restic, repository))
    };
    match (open(&credentials), credentials.password.parse::<RecoveryCode>()) {
        // People copy the code from paper, in any case and with any spaces.
        (Err(ResticError::WrongPassword), Ok(code)) => {
            credentials.password = code.reveal();
            open(&credentials)
        }
        (opened, _) => opened,
    }
}

/// Returns the backup with an id, or else the latest backup of the only cluster.
fn choose(listing: &Listing, id: Option<&str>) -> Result<Stored> {
    let all = listing.backups();
    let Some(latest) = all.first() else { bail!("the repository has no backup of a cluster") };
    let why = match id.map(|id| (id, listing.backup(id))) {
        Some((_, Some(backup))) => return Ok(backup),
        Some((id, None)) => format!("there is no backup {id:?}"),
        None if all.iter().all(|backup| backup.cluster == latest.cluster) => {
            return Ok(latest.clone());
        }
        None => "the repository has backups of several clusters".to_owned(),
    };
    let show = |backup: &Stored| v1::Backup {
        id: short_id(&backup.snapshot),
        create_time: Some(timestamp(backup.time)),
        cluster_id: backup.cluster.clone(),
        homes: backup.homes,
        failed_homes: backup.failed,
        ..Default::default()
    };
    let all: Vec<v1::Backup> = all.iter().map(show).collect();
    bail!("{why}: choose one of these with --backup ID\n{}", table(&all))
}

/// Downloads the state of a backup. With `scratch`, restic writes only below that directory.
///
/// # Errors
/// When the target cannot be read, or has no such backup.
pub fn fetch(
    location: &str,
    id: Option<&str>,
    given: &Credentials,
    scratch: Option<&Path>,
) -> Result<(Backup, Source)> {
    let mut credentials = given.read(location)?;
    if credentials.password.is_empty() {
        credentials.password = read_password()?;
    }
    let (restic, repository) =
        open(location, credentials, scratch).context("nothing was changed")?;
    let listing: Listing = Listing::read(&restic)?;
    let stored = choose(&listing, id)?;
    let to: PathBuf = scratch.map_or_else(|| work_directory("state"), |it| it.join("state"));
    let (backup, code, catalog) = fetch_state(&restic, &stored, &to).with_context(|| {
        let others = listing.backups().into_iter().filter(|it| it.snapshot != stored.snapshot);
        let others: Vec<String> = others.map(|it| short_id(&it.snapshot)).collect();
        let id: String = short_id(&stored.snapshot);
        format!("the state in backup {id} cannot be read (others, for --backup: {others:?})")
    })?;
    let homes = number_of(catalog.homes.len(), "HOME");
    eprintln!("backup {} has {homes}", short_id(&stored.snapshot));
    for (name, why) in &catalog.failed {
        let instead = match catalog.homes.get(name).map(|entry| entry.time_ms) {
            Some(at) => format!("its HOME of {}", timestamp(fleet_types::Timestamp(at))),
            None => "no HOME, and will wait".to_owned(),
        };
        eprintln!("warning: {name} has {instead}, because the backup failed: {why}");
    }
    let mut later: Vec<Stored> = listing.backups();
    later.retain(|it| it.cluster == stored.cluster && it.serial > stored.serial);
    let origin: Origin = Origin {
        repository,
        snapshot: stored.snapshot,
        is_named: id.is_some(),
        is_on_own_disk: restic.is_on_own_disk(),
    };
    Ok((backup, Source { id: short_id(&origin.snapshot), origin, restic, catalog, code, later }))
}
