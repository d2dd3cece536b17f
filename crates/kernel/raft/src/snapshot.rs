//! Writes and reads snapshot files.
//!
//! # Format
//!
//! A file holds the description, the records, an empty record, and the CRC-32 of everything before.
//! Each record and the description are preceded by their length.
//!
//! # Guarantees
//!
//! - A file whose name ends in `.snapshot` is complete, because it is written under a temporary
//!   name, synced and then renamed.
//! - The records match the log position in the description, because both are read from the same
//!   RocksDB view.
//! - Building a snapshot does not block apply, and runs at the lowest priority.

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use fleet_core::Record;
use fleet_proto::{
    convert::storage::{decode_record, is_queued_work},
    storage as wire,
};
use openraft::storage::RaftSnapshotBuilder;
use prost::Message;
use rocksdb::{DB, IteratorMode};
use tempfile::TempPath;
use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};

use crate::{
    codec::{get_log_id, get_meta, get_stored_membership, malformed, put_meta},
    snapshot_file::SnapshotFile,
    store::{Store, io_error, key},
    type_config::{Snapshot, SnapshotMeta, TypeConfig},
};

/// A RocksDB view: the database at one moment.
pub(crate) type View<'a> = rocksdb::SnapshotWithThreadMode<'a, DB>;

/// Largest record accepted from a snapshot, in bytes. No command can make a record nearly as large.
const RECORD_BYTES_MAX: u32 = 16 << 20;

/// A reader or writer that computes the CRC-32 of all records.
struct Checksummed<T> {
    inner: T,
    crc: crc32fast::Hasher,
}

impl<T> Checksummed<T> {
    fn new(inner: T) -> Self {
        Self { inner, crc: crc32fast::Hasher::new() }
    }
}

impl<T: Write> Checksummed<T> {
    /// Writes a record with its length.
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes();
        for part in [&length[..], bytes] {
            self.crc.update(part);
            self.inner.write_all(part)?;
        }
        Ok(())
    }
}

impl<T: Read> Checksummed<T> {
    /// Returns the next record, or nothing at the end.
    fn get(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut length = [0; 4];
        self.inner.read_exact(&mut length)?;
        self.crc.update(&length);
        let length = u32::from_le_bytes(length);
        if length == 0 {
            return Ok(None);
        }
        if length > RECORD_BYTES_MAX {
            return Err(malformed("snapshot"));
        }
        let mut bytes = vec![0; length as usize];
        self.inner.read_exact(&mut bytes)?;
        self.crc.update(&bytes);
        Ok(Some(bytes))
    }
}

/// Returns the file name of a snapshot without its extension. Names sort by log position.
fn name(meta: &SnapshotMeta) -> String {
    let Some(last) = &meta.last_log_id else { return "0".to_owned() };
    let leader = last.committed_leader_id();
    format!("{:020}-{}-{}", last.index(), leader.term, leader.node_id)
}

/// Renames the finished file at `temporary` to its final name in `dir`, and removes older
/// snapshots.
///
/// Newer snapshots stay, because one may have been received while this one was built.
pub(crate) fn publish(dir: &Path, temporary: &Path, meta: &SnapshotMeta) -> io::Result<PathBuf> {
    File::open(temporary)?.sync_all()?;
    let path = dir.join(format!("{}.snapshot", name(meta)));
    fs::rename(temporary, &path)?;
    File::open(dir)?.sync_all()?;
    for entry in fs::read_dir(dir)? {
        let old = entry?.path();
        if old < path && old.extension().is_some_and(|e| e == "snapshot") {
            fs::remove_file(old)?;
        }
    }
    Ok(path)
}

/// Reads a whole snapshot file, passes each record to `record`, and checks the checksum.
fn scan(path: &Path, record: impl FnMut(Vec<u8>) -> io::Result<()>) -> io::Result<SnapshotMeta> {
    scan_from(BufReader::new(File::open(path)?), record)
}

/// Like [`scan`], for a snapshot that `source` returns.
fn scan_from(
    source: impl Read,
    mut record: impl FnMut(Vec<u8>) -> io::Result<()>,
) -> io::Result<SnapshotMeta> {
    let mut file = Checksummed::new(source);
    let meta = file.get()?.ok_or_else(|| malformed("snapshot"))?;
    let meta = get_meta(Some(wire::SnapshotMeta::decode(&*meta).map_err(io::Error::other)?))?;
    while let Some(bytes) = file.get()? {
        record(bytes)?;
    }
    let mut sum = [0; 4];
    file.inner.read_exact(&mut sum)?;
    if file.crc.finalize().to_le_bytes() != sum {
        return Err(malformed("snapshot: wrong checksum"));
    }
    Ok(meta)
}

/// Returns the records of a snapshot file.
pub(crate) fn read(path: &Path) -> io::Result<Vec<Record>> {
    Ok(read_from(BufReader::new(File::open(path)?))?.1)
}

/// Returns the description and the records of a snapshot that `source` returns.
pub(crate) fn read_from(source: impl Read) -> io::Result<(SnapshotMeta, Vec<Record>)> {
    let mut records = Vec::new();
    let meta = scan_from(source, |bytes| {
        records.push(decode_record(&bytes).map_err(io::Error::other)?);
        Ok(())
    })?;
    Ok((meta, records))
}

/// Creates a file in `dir` for a snapshot that another node sends.
///
/// Each transfer gets a new file, because a sender may start again before its last attempt has
/// ended.
pub(crate) fn receiving(dir: &Path) -> io::Result<(File, TempPath)> {
    Ok(tempfile::Builder::new().suffix(".receiving").tempfile_in(dir)?.into_parts())
}

/// Checks a received file and returns it as a snapshot.
///
/// The check comes first, because openraft stops the node when it cannot install a snapshot.
pub(crate) fn received(path: TempPath, announced: &SnapshotMeta) -> io::Result<Snapshot> {
    let meta = scan(&path, |_| Ok(()))?;
    if meta != *announced {
        return Err(malformed("snapshot: it is not the announced one"));
    }
    Ok(Snapshot { meta, snapshot: SnapshotFile::received(path) })
}

/// Returns the description of a snapshot file without reading its records.
fn read_meta(path: &Path) -> io::Result<SnapshotMeta> {
    let mut file = Checksummed::new(BufReader::new(File::open(path)?));
    let meta = file.get()?.ok_or_else(|| malformed("snapshot"))?;
    get_meta(Some(wire::SnapshotMeta::decode(&*meta).map_err(io::Error::other)?))
}

/// Returns the newest snapshot in `dir`.
pub(crate) fn current(dir: &Path) -> io::Result<Option<Snapshot>> {
    let mut newest: Option<(SnapshotMeta, PathBuf)> = None;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_none_or(|e| e != "snapshot") {
            continue;
        }
        let meta = match read_meta(&path) {
            // A newer snapshot has just replaced this one. Start again to find the newer one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return current(dir),
            meta => meta?,
        };
        if newest.as_ref().is_none_or(|(best, _)| best.last_log_id < meta.last_log_id) {
            newest = Some((meta, path));
        }
    }
    Ok(newest.map(|(meta, path)| Snapshot { meta, snapshot: SnapshotFile::published(path) }))
}

/// Extension of a directory in which a copy of the state is written.
pub(crate) const COPYING: &str = "copying";

/// Returns the directory of the snapshots below `dir`, without the files that cannot be used.
pub(crate) fn prepare_directory(dir: &Path) -> io::Result<PathBuf> {
    let snapshots: PathBuf = dir.join("snapshots");
    fs::create_dir_all(&snapshots)?;
    remove_unfinished(&snapshots)?;
    remove_damaged(&snapshots)?;
    Ok(snapshots)
}

/// Removes files that a crash left incomplete.
fn remove_unfinished(snapshots: &Path) -> io::Result<()> {
    for entry in fs::read_dir(snapshots)? {
        let path = entry?.path();
        if path.extension().is_some_and(|e| e == COPYING) {
            fs::remove_dir_all(path)?;
            continue;
        }
        if path.extension().is_some_and(|e| e == "building" || e == "receiving") {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Removes snapshots in `dir` that the disk damaged. Nothing is lost with them, because the
/// database holds the same records. A follower would refuse such a file each time it was sent.
fn remove_damaged(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_none_or(|e| e != "snapshot") {
            continue;
        }
        if let Err(error) = scan(&path, |_| Ok(())) {
            tracing::warn!(path = %path.display(), %error, "removing a damaged snapshot");
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Pause after a failed attempt to build a snapshot.
const RETRY: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 30_000 });

/// Builds a snapshot of the applied state.
pub(crate) struct Builder {
    pub(crate) store: Store,
    pub(crate) dir: PathBuf,
    /// Repeats failed attempts instead of returning an error.
    ///
    /// openraft stops the node after an error. That would be too much, because a node without a new
    /// snapshot works well and only has a longer log.
    pub(crate) is_patient: bool,
    /// Leaves out stored webhooks and the texts of tasks, because a restore delivers neither.
    pub(crate) omits_tasks: bool,
}

impl Builder {
    fn build(&self) -> io::Result<Snapshot> {
        let view = self.store.db.snapshot();
        let meta_of = |name: &[u8]| view.get_cf(self.store.meta(), name).map_err(io_error);
        let applied = meta_of(key::APPLIED)?
            .map(|bytes| wire::LogId::decode(&*bytes).map_err(io::Error::other))
            .transpose()?;
        let membership = meta_of(key::MEMBERSHIP)?
            .map(|bytes| wire::StoredMembership::decode(&*bytes).map_err(io::Error::other))
            .transpose()?;
        let meta = SnapshotMeta {
            last_log_id: applied.map(get_log_id),
            last_membership: get_stored_membership(membership)?,
        };
        let temporary = self.dir.join(format!("{}.building", name(&meta)));
        let written = self.write(&view, &meta, &temporary);
        let published = written.and_then(|()| publish(&self.dir, &temporary, &meta));
        let path = published.inspect_err(|_| {
            // The disk may be full. If this fails too, the next start of the node removes the file.
            let _ = fs::remove_file(&temporary);
        })?;
        Ok(Snapshot { meta, snapshot: SnapshotFile::published(path) })
    }

    fn write(&self, view: &View<'_>, meta: &SnapshotMeta, path: &Path) -> io::Result<()> {
        let mut file = Checksummed::new(BufWriter::new(File::create(path)?));
        file.put(&put_meta(meta).encode_to_vec())?;
        for item in view.iterator_cf(self.store.state(), IteratorMode::Start) {
            let (key, record) = item.map_err(io_error)?;
            if !(self.omits_tasks && is_queued_work(&key)) {
                file.put(&record)?;
            }
        }
        file.put(&[])?;
        let sum = file.crc.finalize().to_le_bytes();
        file.inner.write_all(&sum)?;
        file.inner.flush()
    }

    /// Builds the snapshot on a new thread with the lowest priority.
    async fn build_aside(&self) -> io::Result<Snapshot> {
        let builder = Self { store: self.store.clone(), dir: self.dir.clone(), ..*self };
        let aside = move || {
            let build = || {
                step_back();
                builder.build()
            };
            std::thread::scope(|scope| scope.spawn(build).join().expect("building does not panic"))
        };
        tokio::task::spawn_blocking(aside).await.map_err(io::Error::other)?
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        loop {
            match self.build_aside().await {
                Err(error) if self.is_patient => {
                    tracing::error!(%error, "cannot write a snapshot; the log keeps growing");
                    tokio::time::sleep(RETRY).await;
                }
                built => return built,
            }
        }
    }
}

/// Gives this thread the lowest priority.
///
/// Nothing on the node waits for a snapshot, and building one takes as much processor time as
/// hundreds of writes.
pub(crate) fn step_back() {
    let batch = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Batch);
    let least = ThreadPriority::Min;
    if let Err(error) = set_thread_priority_and_policy(thread_native_id(), least, batch) {
        tracing::debug!(%error, "cannot lower the priority of reading all records");
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn builder(dir: &TempDir, is_patient: bool) -> Builder {
        let store = Store::open(&dir.path().join("db")).unwrap();
        Builder { store, dir: dir.path().join("snapshots"), is_patient, omits_tasks: false }
    }

    #[tokio::test]
    async fn a_failed_snapshot_is_tried_again() {
        let dir = TempDir::new().unwrap();
        let mut builder = builder(&dir, true);
        let snapshots = builder.dir.clone();
        let built = tokio::spawn(async move { builder.build_snapshot().await });
        tokio::time::sleep(3 * RETRY).await;
        assert!(!built.is_finished());
        fs::create_dir(&snapshots).unwrap();
        assert!(built.await.unwrap().is_ok());
        assert!(current(&snapshots).unwrap().is_some());
    }

    #[tokio::test]
    async fn an_impatient_builder_reports_the_first_error() {
        let dir = TempDir::new().unwrap();
        assert!(builder(&dir, false).build_snapshot().await.is_err());
    }

    #[tokio::test]
    async fn only_damaged_snapshots_are_removed() {
        let dir = TempDir::new().unwrap();
        let mut builder = builder(&dir, false);
        fs::create_dir(&builder.dir).unwrap();
        let path = builder.build_snapshot().await.unwrap().snapshot.path;
        remove_damaged(&builder.dir).unwrap();
        let whole = fs::read(&path).unwrap();
        for damaged in [&whole[..whole.len() - 1], &whole[..2], &[], &[0xff; 40]] {
            fs::write(&path, damaged).unwrap();
            remove_damaged(&builder.dir).unwrap();
            assert!(!path.exists(), "{damaged:?}");
        }
    }
}
