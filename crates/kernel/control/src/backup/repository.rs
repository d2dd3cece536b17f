//! The layout of backups in a restic repository.
//!
//! A backup consists of these snapshots, all with the tag `cluster=ID`:
//!
//! 1. One snapshot for each node that stores HOMEs, with the tag `fleet-cluster-homes` and the
//!    directories `/homes/FLEET/AGENT`.
//! 2. One snapshot with the tag `fleet-cluster-state` and the directory `/cluster`, which has the
//!    state, the [`Catalog`] and the recovery code. The leader writes this snapshot last, so a
//!    backup exists only once all of its parts do. The other tags are the fields of [`Stored`].
//!
//! All functions block.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write},
    path::Path,
};

use fleet_core::model::Backups;
use fleet_restic::{Effort, fresh_directory, remove_directory};
pub use fleet_restic::{Location, Restic, ResticError, work_directory};
use fleet_types::{ClusterId, Timestamp};
use serde::Deserialize;

use super::{Backup, Subject, catalog::Catalog, head};
use crate::auth::recovery_code::RecoveryCode;

const HOMES_TAG: &str = "fleet-cluster-homes";
const STATE_TAG: &str = "fleet-cluster-state";
/// Name of the directory in a snapshot of the state, and the names of its files.
const DIRECTORY: &str = "cluster";
const STATE_FILE: &str = "state.backup";
const CATALOG_FILE: &str = "homes.json";
const CODE_FILE: &str = "recovery-code";
/// Name of the leader's directory for the work on backups, below its data directory.
pub(crate) const SCRATCH: &str = "backup";
/// Length of the id of a backup, in hexadecimal digits. Restic shows ids of this length.
const ID_CHARS: usize = 8;

/// Returns the id of a backup for people.
pub fn short_id(snapshot: &str) -> String {
    snapshot.chars().take(ID_CHARS).collect()
}

/// A snapshot, as restic lists it.
#[derive(Clone, Debug, Deserialize)]
struct Snapshot {
    id: String,
    #[serde(default)]
    tags: Vec<String>,
}

impl Snapshot {
    fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.tags.iter().filter_map(move |tag| tag.strip_prefix(key)?.strip_prefix('='))
    }

    fn has(&self, tag: &str) -> bool {
        self.tags.iter().any(|it| it == tag)
    }

    fn to_backup(&self) -> Option<Stored> {
        let number = |key| self.values(key).next()?.parse::<u64>().ok();
        self.has(STATE_TAG).then_some(())?;
        Some(Stored {
            snapshot: self.id.clone(),
            cluster: self.values("cluster").next()?.into(),
            serial: number("serial")?,
            time: Timestamp(number("time")?),
            homes: number("homes")?.try_into().ok()?,
            failed: number("failed")?.try_into().ok()?,
            needs: self.values("needs").map(str::to_owned).collect(),
        })
    }
}

/// A backup in a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// Id of the snapshot with the state; empty until that snapshot exists.
    pub snapshot: String,
    /// Id of the cluster.
    pub cluster: String,
    /// Number of the backup within its cluster. It orders backups even if a clock was wrong.
    pub serial: u64,
    /// Time at which the backup began.
    pub time: Timestamp,
    /// Number of HOMEs in the catalog.
    pub homes: u32,
    /// Number of HOMEs that the backup could not store.
    pub failed: u32,
    /// Ids of the snapshots that the catalog names.
    pub needs: BTreeSet<String>,
}

impl Stored {
    /// Returns whether one of these short ids names the backup.
    pub fn is_among<'a>(&self, ids: impl IntoIterator<Item = &'a String>) -> bool {
        ids.into_iter().any(|id| self.snapshot.starts_with(id))
    }

    fn tags(&self) -> Vec<String> {
        let Self { cluster, serial, time, homes, failed, .. } = self;
        let tags = [
            STATE_TAG.into(),
            format!("cluster={cluster}"),
            format!("serial={serial}"),
            format!("time={}", time.0),
            format!("homes={homes}"),
            format!("failed={failed}"),
        ];
        tags.into_iter().chain(self.needs.iter().map(|id| format!("needs={id}"))).collect()
    }
}

/// Returns the tags of a snapshot with HOMEs.
pub(crate) fn tags_of_homes(cluster: &ClusterId) -> Vec<String> {
    vec![HOMES_TAG.into(), format!("cluster={cluster}")]
}

/// The snapshots in a repository.
pub struct Listing(Vec<Snapshot>);

impl Listing {
    /// Lists the snapshots.
    ///
    /// # Errors
    /// When the repository cannot be read.
    pub fn read(restic: &Restic) -> Result<Self, ResticError> {
        Self::parse(&restic.run(Effort::Lookup, &["snapshots", "--json", "--no-lock"])?)
    }

    fn parse(json: &[u8]) -> Result<Self, ResticError> {
        let snapshots: Option<Vec<Snapshot>> = serde_json::from_slice(json)
            .map_err(|error| ResticError::Failed(format!("its list is not valid: {error}")))?;
        Ok(Self(snapshots.unwrap_or_default()))
    }

    /// Returns the backups of all clusters. Those of each cluster stand together, the latest first.
    pub fn backups(&self) -> Vec<Stored> {
        let mut backups: Vec<Stored> = self.0.iter().filter_map(Snapshot::to_backup).collect();
        backups.sort_by(|one, other| {
            (&one.cluster, other.serial, other.time).cmp(&(&other.cluster, one.serial, one.time))
        });
        backups
    }

    /// Returns the backups of one cluster, the latest first.
    pub fn backups_of(&self, cluster: &ClusterId) -> Vec<Stored> {
        self.backups().into_iter().filter(|backup| backup.cluster == cluster.as_str()).collect()
    }

    /// Returns the backups from which the cluster's present state descends, the latest first.
    ///
    /// An operator who restores an older backup has rejected the backups after that one.
    pub fn lineage(&self, cluster: &ClusterId, record: &Backups) -> Vec<Stored> {
        let mut backups: Vec<Stored> = self.backups_of(cluster);
        if let Some(source) = self.backup(&record.restored_from) {
            backups.retain(|it| it.serial <= source.serial || it.time >= record.restored);
        }
        backups
    }

    /// Returns whether the repository has all snapshots of a backup.
    pub fn has_parts(&self, backup: &Stored) -> bool {
        backup.needs.iter().all(|id| self.whole_id(id).is_some())
    }

    /// Returns the backup with an id as people see it, or with the whole id.
    pub fn backup(&self, id: &str) -> Option<Stored> {
        let is_meant = |backup: &Stored| id.len() >= ID_CHARS && backup.snapshot.starts_with(id);
        self.backups().into_iter().find(is_meant)
    }

    /// Returns the whole id of the snapshot whose id has this beginning.
    pub(crate) fn whole_id(&self, beginning: &str) -> Option<&str> {
        self.0.iter().map(|snapshot| snapshot.id.as_str()).find(|id| id.starts_with(beginning))
    }

    /// Returns the snapshots of a cluster that none of the `kept` backups needs, those with a state
    /// first. Snapshots of other clusters and of other programs are never among them.
    pub(crate) fn unneeded(&self, cluster: &ClusterId, kept: &[&Stored]) -> Vec<&str> {
        let needed = kept.iter().flat_map(|backup| backup.needs.iter().chain([&backup.snapshot]));
        let needed: BTreeSet<&String> = needed.collect();
        let is_unneeded = |snapshot: &&Snapshot| {
            snapshot.values("cluster").eq([cluster.as_str()]) && !needed.contains(&snapshot.id)
        };
        let unneeded = self.0.iter().filter(is_unneeded);
        let states = unneeded.clone().filter(|snapshot| snapshot.to_backup().is_some());
        let homes = unneeded.filter(|snapshot| snapshot.has(HOMES_TAG));
        states.chain(homes).map(|snapshot| snapshot.id.as_str()).collect()
    }
}

/// Opens the repository, or creates it if the location has none. Returns the repository's id.
///
/// # Errors
/// When the location cannot be reached, or the password is wrong.
pub fn open_or_create(restic: &Restic) -> Result<String, ResticError> {
    // Restic would create a missing folder, which then lies on the node's own disk.
    if let Some(folder) = restic.folder().filter(|folder| !folder.is_dir()) {
        let folder = folder.display();
        return Err(ResticError::Invalid(format!(
            "there is no folder {folder}: mount or create it"
        )));
    }
    match restic.id() {
        Err(ResticError::NoRepository(_)) => {
            restic.run(Effort::Probe, &["init"])?;
            restic.id()
        }
        opened => opened,
    }
}

/// Returns the path of a file in a snapshot of the state.
fn in_snapshot(name: &str) -> String {
    format!("/{DIRECTORY}/{name}")
}

/// Reads a file of a backup into memory.
fn dump(restic: &Restic, backup: &Stored, name: &str) -> Result<Vec<u8>, ResticError> {
    restic.run(Effort::Lookup, &["dump", "--no-lock", &backup.snapshot, &in_snapshot(name)])
}

/// Returns the catalog of a backup.
///
/// # Errors
/// When the catalog cannot be read.
pub fn catalog(restic: &Restic, backup: &Stored) -> Result<Catalog, ResticError> {
    Catalog::parse(&dump(restic, backup, CATALOG_FILE)?).map_err(ResticError::Invalid)
}

/// Returns the catalog that the next backup continues. `lineage` has the latest backup first.
///
/// # Errors
/// When the target cannot be read.
pub(crate) fn latest_catalog(restic: &Restic, lineage: &[Stored]) -> Result<Catalog, ResticError> {
    for backup in lineage {
        match catalog(restic, backup) {
            Ok(mut catalog) => {
                // An earlier catalog must not bring back the HOMEs that were purged since.
                catalog.homes.retain(|_, entry| lineage[0].needs.contains(&entry.snapshot));
                return Ok(catalog);
            }
            Err(error) if restic.has_data_of(&[&backup.snapshot])? => return Err(error),
            // The target has lost this catalog for good.
            Err(_) => {}
        }
    }
    Ok(Catalog::default())
}

/// The content of a snapshot of the state.
pub struct Content<'a> {
    /// The facts about the state.
    pub subject: Subject<'a>,
    /// The state, as Raft has copied it.
    pub state: File,
    /// The HOMEs.
    pub catalog: &'a Catalog,
}

impl Content<'_> {
    fn write(mut self, directory: &Path) -> io::Result<()> {
        fresh_directory(directory)?;
        let mut file = File::create(directory.join(STATE_FILE))?;
        file.write_all(&head(&self.subject, &mut self.state)?)?;
        io::copy(&mut self.state, &mut file)?;
        fs::write(directory.join(CATALOG_FILE), self.catalog.to_json())?;
        // With the code in the encrypted repository, an operator has to keep only one password.
        let code = self.subject.secrets.sealing.code();
        fs::write(directory.join(CODE_FILE), code.reveal() + "\n")
    }
}

/// Completes a backup with the snapshot of its state, and returns the beginning of its id. The
/// files lie below the private directory `scratch` meanwhile.
///
/// # Errors
/// When the snapshot cannot be stored.
pub(crate) fn complete(
    restic: &Restic,
    backup: &Stored,
    content: Content<'_>,
    scratch: &Path,
) -> Result<String, ResticError> {
    let directory = scratch.join(DIRECTORY);
    let stored = content
        .write(&directory)
        .map_err(ResticError::from)
        .and_then(|()| restic.store(&directory, "fleet-cluster", &backup.tags(), true));
    remove_directory(scratch)?;
    stored
}

/// Removes the files that an interrupted backup has left below a node's data directory. They
/// include the recovery code, which must not outlast the node's role as a voter.
///
/// # Errors
/// When a file cannot be deleted.
pub fn remove_interrupted(data_dir: &Path) -> io::Result<()> {
    remove_directory(&data_dir.join(SCRATCH).join(DIRECTORY))
}

/// Returns the state of a backup, the code that opens its keys, and its catalog. The state and
/// the catalog lie in the directory `scratch` meanwhile. The code stays in memory, because a kill
/// or a power cut leaves that directory behind.
///
/// # Errors
/// When the backup cannot be downloaded or read.
pub fn fetch_state(
    restic: &Restic,
    backup: &Stored,
    scratch: &Path,
) -> anyhow::Result<(Backup, RecoveryCode, Catalog)> {
    let fetch = || {
        fresh_directory(scratch)?;
        restic.restore(&backup.snapshot, &[STATE_FILE, CATALOG_FILE].map(in_snapshot), scratch)?;
        let path = |name| scratch.join(DIRECTORY).join(name);
        let catalog =
            Catalog::parse(&fs::read(path(CATALOG_FILE))?).map_err(ResticError::Invalid)?;
        let code = String::from_utf8(dump(restic, backup, CODE_FILE)?)?.parse()?;
        Ok((Backup::read(&path(STATE_FILE))?, code, catalog))
    };
    let fetched = fetch();
    remove_directory(scratch)?;
    fetched
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Snapshots with the tags of the first format. Every later build must read them.
    const LISTED: &str = r#"[
        {"id": "h1", "tags": ["fleet-cluster-homes", "cluster=0123456789abcdef"]},
        {"id": "h2", "tags": ["fleet-cluster-homes", "cluster=0123456789abcdef"]},
        {"id": "s1", "tags": ["fleet-cluster-state", "cluster=0123456789abcdef", "serial=1",
            "time=90", "homes=2", "failed=0", "needs=h1", "needs=h2"]},
        {"id": "h3", "tags": ["fleet-cluster-homes", "cluster=0123456789abcdef"]},
        {"id": "s2", "tags": ["fleet-cluster-state", "cluster=0123456789abcdef", "serial=2",
            "time=50", "homes=2", "failed=1", "needs=h2", "needs=h3"]},
        {"id": "other", "tags": ["fleet-cluster-homes", "cluster=ffffffffffffffff"]},
        {"id": "photos"}
    ]"#;

    #[test]
    fn a_restored_cluster_descends_from_its_backup_and_not_from_a_rejected_one() {
        let listing = Listing::parse(LISTED.replace("s1", "11111111").as_bytes()).unwrap();
        let record = Backups {
            restored: Timestamp(99),
            restored_from: "11111111".into(),
            ..Backups::default()
        };
        assert_eq!(listing.lineage(&"0123456789abcdef".parse().unwrap(), &record)[0].serial, 1);
    }

    #[test]
    fn only_own_snapshots_that_no_kept_backup_needs_are_removed() {
        let listing = Listing::parse(LISTED.as_bytes()).unwrap();
        let cluster = "0123456789abcdef".parse().unwrap();
        let backups = listing.backups_of(&cluster);
        assert_eq!(backups[0].snapshot, "s2", "the serial number counts, not the clock");
        assert_eq!(backups[0].tags(), listing.0[4].tags);
        assert_eq!(listing.unneeded(&cluster, &[&backups[0]]), ["s1", "h1"]);
        let rebuilt = "1111111111111111".parse().unwrap();
        assert!(listing.unneeded(&rebuilt, &[]).is_empty());
    }
}
