//! The input files of tasks on a voter's disk.
//!
//! `FLEET/ID.part` is an upload, and `FLEET/KEY` the archive that a submission makes of the upload.
//! A lock on the fleet's directory orders all changes.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, Metadata},
    io::{self, ErrorKind, Read},
    os::unix::fs::{DirBuilderExt, FileExt},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use fleet_proto::{storage::ArchiveEntry, v1::TaskFile};
use fleet_types::{
    FleetName,
    limits::{FLEET_TASK_INPUTS_BYTES_MAX, TASK_SECONDS_MAX},
};

use crate::{
    room::{Admitted, admit},
    task_archive::{Archive, Cipher, copy_entry},
};

/// Name of the directory, below the data directory.
pub const DIRECTORY: &str = "task-inputs";
/// Size with which a smaller upload counts, in bytes, so that the number of files has a limit, too.
const COUNTED_BYTES_MIN: u64 = 256 << 10;
/// Time for which an upload waits for further bytes or for its submission.
const UPLOAD_KEPT: Duration = Duration::from_secs(600);
/// Time for which an archive waits for its task to appear in the replicated state.
const GRACE: Duration = Duration::from_secs(60);
/// Age at which the time of a needed archive is renewed.
const RENEWAL: Duration = Duration::from_secs(3_600);
/// Time after which a former voter deletes an archive. No task stays open for so long.
const ORPHAN_KEPT: Duration = Duration::from_secs(TASK_SECONDS_MAX + 24 * 3_600);

/// An upload or an archive.
struct Stored {
    path: PathBuf,
    /// None for an upload.
    key: Option<u64>,
    bytes: u64,
    written: SystemTime,
}

impl Stored {
    fn age(&self, now: SystemTime) -> Duration {
        now.duration_since(self.written).unwrap_or_default()
    }
}

fn paths(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn key_of(path: &Path) -> Option<u64> {
    u64::from_str_radix(path.file_name()?.to_str()?, 16).ok()
}

/// Locks the directory of a fleet, and lists its files.
fn lock(directory: &Path) -> io::Result<(File, Vec<Stored>)> {
    let lock: File = File::open(directory)?;
    lock.lock()?;
    let describe = |path: PathBuf| -> io::Result<Stored> {
        let about: Metadata = path.metadata()?;
        let bytes: u64 = about.len().max(COUNTED_BYTES_MIN);
        Ok(Stored { key: key_of(&path), bytes, written: about.modified()?, path })
    };
    Ok((lock, paths(directory)?.into_iter().map(describe).collect::<io::Result<_>>()?))
}

/// The inputs of all fleets. Errors of the kinds `NotFound` and `InvalidData` mean that bytes are
/// missing or wrong.
#[derive(Debug)]
pub struct TaskInputs {
    root: PathBuf,
}

impl TaskInputs {
    /// Returns the inputs below a data directory.
    pub fn new(data_dir: &Path) -> Self {
        Self { root: data_dir.join(DIRECTORY) }
    }

    fn path(&self, fleet: &FleetName, key: u64) -> PathBuf {
        self.root.join(format!("{fleet}/{key:016x}"))
    }

    /// Adds bytes to an upload. An upload that exceeds the room of its fleet is deleted.
    pub fn write(
        &self,
        fleet: &FleetName,
        upload: u64,
        offset: u64,
        data: &[u8],
    ) -> io::Result<()> {
        let directory: PathBuf = self.root.join(fleet.as_str());
        let _room: Admitted = admit(&directory, data.len() as u64)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let (_lock, stored): (File, Vec<Stored>) = lock(&directory)?;
        let path: PathBuf = self.path(fleet, upload).with_extension("part");
        let file: File = File::options().write(true).create(offset == 0).open(&path)?;
        if file.metadata()?.len() < offset {
            return Err(io::Error::new(ErrorKind::NotFound, "earlier bytes are missing"));
        }
        let others: u64 = stored.iter().filter(|it| it.path != path).map(|it| it.bytes).sum();
        if others + offset + data.len() as u64 > FLEET_TASK_INPUTS_BYTES_MAX {
            fs::remove_file(path)?;
            let why: String = format!(
                "the input files of fleet {fleet} fill their {} MiB; wait until some tasks have \
                 ended, or cancel some",
                FLEET_TASK_INPUTS_BYTES_MAX >> 20
            );
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }
        file.write_all_at(data, offset)
    }

    /// Turns an upload into the archive `key`, which survives a power cut.
    ///
    /// Equal keys must mean equal files, because a repeated call finds only the archive.
    pub fn commit(
        &self,
        fleet: &FleetName,
        upload: u64,
        key: u64,
        files: &[TaskFile],
    ) -> io::Result<Archive> {
        let directory: File = lock(&self.root.join(fleet.as_str()))?.0;
        let part: PathBuf = self.path(fleet, upload).with_extension("part");
        if part.exists() {
            let file: File = File::options().read(true).write(true).open(&part)?;
            let check = |stated: &TaskFile| -> io::Result<ArchiveEntry> {
                let entry: ArchiveEntry =
                    copy_entry(&stated.name, (&file).take(stated.size_bytes), |_, _| Ok(()))?;
                if entry.size != stated.size_bytes || entry.sha256 != stated.sha256 {
                    let why: String = format!("{:?} has another size or digest", stated.name);
                    return Err(io::Error::new(ErrorKind::InvalidData, why));
                }
                Ok(ArchiveEntry { executable: stated.executable, ..entry })
            };
            let entries: Vec<ArchiveEntry> = files.iter().map(check).collect::<Result<_, _>>()?;
            Archive::finish(file.try_clone()?, entries, Cipher::default())?;
            file.sync_all()?;
            fs::rename(part, self.path(fleet, key))?;
        }
        directory.sync_all()?;
        self.root.ancestors().take(2).try_for_each(|parent| File::open(parent)?.sync_all())?;
        let file: File = File::open(self.path(fleet, key))?;
        file.set_modified(SystemTime::now())?;
        Archive::open(file, Cipher::default())
    }

    /// Opens an archive.
    pub fn open(&self, fleet: &FleetName, key: u64) -> io::Result<Archive> {
        Archive::open(File::open(self.path(fleet, key))?, Cipher::default())
    }

    /// Returns the keys of all archives.
    pub fn keys(&self) -> io::Result<Vec<u64>> {
        let mut keys: Vec<u64> = Vec::new();
        for fleet in paths(&self.root)? {
            keys.extend(paths(&fleet)?.iter().filter_map(|path| key_of(path)));
        }
        Ok(keys)
    }

    /// Deletes the archives that are not `needed`. The newest `spare` archives stay while their
    /// fleet uses at most half of its room.
    pub fn retain(
        &self,
        needed: &BTreeSet<u64>,
        spare: &BTreeSet<u64>,
        now: SystemTime,
    ) -> io::Result<()> {
        for fleet in paths(&self.root)? {
            let (_lock, mut stored): (File, Vec<Stored>) = lock(&fleet)?;
            let mut used: u64 = stored.iter().map(|it| it.bytes).sum();
            stored.sort_by_key(|it| (it.key.is_some_and(|key| spare.contains(&key)), it.written));
            for archive in stored.iter().filter(|it| it.age(now) > GRACE) {
                let Some(key) = archive.key else { continue };
                if needed.contains(&key) {
                    if archive.age(now) > RENEWAL {
                        File::open(&archive.path)?.set_modified(now)?;
                    }
                } else if !spare.contains(&key) || used > FLEET_TASK_INPUTS_BYTES_MAX / 2 {
                    fs::remove_file(&archive.path)?;
                    used -= archive.bytes;
                }
            }
        }
        Ok(())
    }

    /// Deletes abandoned uploads, and the archives that no leader asks for any more.
    pub fn sweep(&self, now: SystemTime) -> io::Result<()> {
        for fleet in paths(&self.root)? {
            let (_lock, stored): (File, Vec<Stored>) = lock(&fleet)?;
            let is_old = |it: &&Stored| it.age(now) > it.key.map_or(UPLOAD_KEPT, |_| ORPHAN_KEPT);
            stored.iter().filter(is_old).try_for_each(|it| fs::remove_file(&it.path))?;
        }
        Ok(())
    }
}
