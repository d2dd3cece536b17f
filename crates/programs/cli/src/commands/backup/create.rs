//! The command `backup export-state`.

use std::{
    fs::{self, DirBuilder},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use fleet_control::backup::Backup;
use fleet_proto::v1::{
    CreateBackupRequest, CreateBackupResponse, backup_service_client::BackupServiceClient,
};
use futures::{Stream, TryStreamExt};
use tonic::Status;

use super::local::{content, taken};
use crate::{
    args::Global,
    client::{call, client_by_config},
    output::{
        file::{directory_of, save},
        scratch::Remover,
    },
};

/// Directory of the backups that the daily timer makes.
const DIRECTORY: &str = "/var/backups/fleet-cluster";
/// Backups that stay in [`DIRECTORY`].
const KEPT: usize = 14;
/// Extension of the files in [`DIRECTORY`].
const EXTENSION: &str = "backup";
/// Longest time that the leader may take to copy its state.
const COPYING: Duration = Duration::from_secs(120);

/// Writes all pieces of a backup.
async fn write(
    mut pieces: impl Stream<Item = Result<CreateBackupResponse, Status>> + Unpin,
    to: &mut impl Write,
) -> Result<()> {
    while let Some(piece) = pieces.try_next().await? {
        to.write_all(&piece.data)?;
    }
    Ok(to.flush()?)
}

/// Returns whether the name of a file is a time, like `2026-12-25T023217Z`.
///
/// An operator may keep backups with other names in the same directory. They would sort after all
/// dates, and push every new backup out.
fn is_dated(file: &Path) -> bool {
    let name = file.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
    name.replace(|letter: char| letter.is_ascii_digit(), "0") == "0000-00-00T000000Z"
}

/// Removes the oldest backups of the directory, except for the latest [`KEPT`].
fn remove_old(directory: &Path) -> io::Result<()> {
    let files = fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut files = files.collect::<io::Result<Vec<PathBuf>>>()?;
    files.retain(|file| file.extension().is_some_and(|it| it == EXTENSION) && is_dated(file));
    // The names begin with the time.
    files.sort();
    let old = files.len().saturating_sub(KEPT);
    files.iter().take(old).try_for_each(fs::remove_file)
}

/// Writes a backup to `file`, or to a new file in [`DIRECTORY`].
pub async fn run(global: &Global, file: Option<PathBuf>, config: &Path) -> Result<()> {
    if let Some(file) = file.as_ref().filter(|file| file.exists() && !file.is_file()) {
        bail!("{} is no file: name a new file", file.display());
    }
    let client = client_by_config(global, config)?;
    let directory = file.as_deref().map_or(Path::new(DIRECTORY), directory_of).to_owned();
    if file.is_none() {
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    }
    // The file disappears if the command fails. Only its owner can read it.
    let new = tempfile::Builder::new().prefix(".backup-").tempfile_in(&directory);
    let mut new = new.with_context(|| format!("creating a file in {}", directory.display()))?;
    let _remover: Remover = Remover::of(new.path())?;
    let (patient, request) = (client.with_attempt(COPYING), CreateBackupRequest {});
    let pieces = call!(patient, BackupServiceClient::create_backup, request).await?;
    write(pieces, &mut new)
        .await
        .with_context(|| format!("no backup was written to {}", directory.display()))?;
    let backup = Backup::read(new.path())?;
    let at = taken(&backup);
    let file = file.unwrap_or_else(|| {
        directory.join(format!("{}.{EXTENSION}", at.to_string().replace(':', "")))
    });
    save(new, &file, true)
        .with_context(|| format!("no backup was written to {}", file.display()))?;
    eprintln!("{} has {}", file.display(), content(&backup));
    eprintln!("the file has no HOMEs; `fleet-cluster backup to LOCATION` backs those up, too");
    eprintln!(
        "to restore the backup, you need the recovery code: as root on a voter, `fleet-cluster backup code` \
         prints it"
    );
    if directory == Path::new(DIRECTORY) {
        remove_old(&directory).context("removing old backups")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use futures::stream;

    use super::*;

    fn piece(data: &str) -> Result<CreateBackupResponse, Status> {
        Ok(CreateBackupResponse { data: data.into() })
    }

    #[tokio::test]
    async fn a_backup_is_private_and_replaces_the_earlier_one_only_as_a_whole() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.backup");
        fs::write(&file, "earlier").unwrap();
        let create = || tempfile::Builder::new().tempfile_in(directory.path()).unwrap();
        let mut new = create();
        let broken = stream::iter([piece("ab"), Err(Status::unavailable("gone"))]);
        assert!(write(broken, &mut new).await.is_err());
        drop(new);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "a part is left");
        assert_eq!(fs::read(&file).unwrap(), b"earlier");
        let mut new = create();
        write(stream::iter([piece("ab"), piece("c")]), &mut new).await.unwrap();
        save(new, &file, true).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"abc");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn the_latest_backups_stay() {
        let directory = tempfile::tempdir().unwrap();
        for day in 10..=28 {
            fs::write(directory.path().join(format!("2026-12-{day}T023217Z.backup")), "").unwrap();
        }
        fs::write(directory.path().join("2020.notes"), "").unwrap();
        fs::write(directory.path().join("shop.backup"), "").unwrap();
        remove_old(directory.path()).unwrap();
        let left = fs::read_dir(directory.path()).unwrap().count();
        assert_eq!(left, KEPT + 2, "files of somebody else stay");
        assert!(directory.path().join("2026-12-28T023217Z.backup").exists());
        assert!(!directory.path().join("2026-12-14T023217Z.backup").exists());
    }
}
