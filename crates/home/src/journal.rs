//! Writes changes to disk before they are applied, so that a crash leaves no copy half changed.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Read, Write},
    os::fd::AsRawFd,
    path::PathBuf,
    time::SystemTime,
};

use fleet_proto::home::{SyncEnd, SyncResponse};
use prost::Message;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, fsync, linkat, openat};

use crate::{
    CopyLabel, HomeStore, Origin, StoreError,
    error::At,
    room::{Admitted, Purpose, Room, SMALL_BYTES},
    store::Work,
    tree::Tree,
    writer::Writer,
};

/// Name of a complete journal. It is applied, again after a crash, and deleted.
pub(crate) const COMPLETE: &str = "incoming";

/// A journal that is being written. It has no name yet, so that nothing is left of it after a
/// crash.
///
/// It contains messages, each after its size as a number of four bytes.
#[derive(Debug)]
pub(crate) struct Journal {
    path: PathBuf,
    file: BufWriter<File>,
    /// Size of all messages, in bytes.
    bytes: u64,
    purpose: Purpose,
}

impl Journal {
    pub(crate) fn create(store: &HomeStore) -> Result<Self, StoreError> {
        let path = store.path("");
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = openat(CWD, &path, flags, Mode::RUSR | Mode::WUSR).at(&path)?;
        Ok(Self {
            path: store.path(COMPLETE),
            file: BufWriter::new(file.into()),
            bytes: 0,
            purpose: store.purpose,
        })
    }

    pub(crate) fn add(&mut self, message: &SyncResponse) -> Result<(), StoreError> {
        let bytes = message.encode_to_vec();
        self.bytes += bytes.len() as u64;
        let _room: Option<Admitted> = (self.bytes > SMALL_BYTES)
            .then(|| Room::of(self.file.get_ref()).admit(self.purpose, bytes.len() as u64))
            .transpose()?;
        let size = u32::try_from(bytes.len()).map_err(io::Error::other);
        let written = size.and_then(|size| {
            self.file.write_all(&size.to_le_bytes())?;
            self.file.write_all(&bytes)
        });
        Ok(written.at(&self.path)?)
    }

    /// Completes the journal: from now on, a crash no longer discards the changes.
    ///
    /// `synced` is the time at which the copy with these changes is equal to its HOME.
    pub(crate) fn complete(self, work: &Work, synced: SystemTime) -> Result<(), StoreError> {
        let file = self.file.into_inner().map_err(io::IntoInnerError::into_error);
        let complete = file.and_then(|file| {
            file.set_modified(synced)?;
            file.sync_all()?;
            let unnamed = format!("/proc/self/fd/{}", file.as_raw_fd());
            linkat(CWD, unnamed, CWD, &self.path, AtFlags::SYMLINK_FOLLOW)?;
            Ok(fsync(work.tree.root())?)
        });
        Ok(complete.at(&self.path)?)
    }
}

/// Applies the complete journal, if there is one.
pub(crate) fn apply(work: &mut Work) -> Result<(), StoreError> {
    let path = work.path(COMPLETE);
    let mut journal = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => BufReader::new(file.at(&path)?),
    };
    let Some(label) = work.store.copy_label() else { return work.delete(COMPLETE) };
    let copy = work.path("copy");
    let tree = Tree::new(&copy).at(&copy)?;
    let mut writer = Writer::new(tree, label.uid).admitted();
    let mut end = None;
    while let Some(message) = next(&mut journal).at(&path)? {
        for change in &message.changes {
            writer.apply(work, change)?;
        }
        end = message.end;
    }
    writer.sync()?;
    let synced = fs::metadata(&path).and_then(|about| about.modified());
    let synced = synced.at(&path)?;
    work.label_copy(&label_after(&work.store, &end.unwrap_or_default(), label.uid, synced))?;
    work.delete(COMPLETE)
}

/// Reads a message. Returns none at the end of the journal.
fn next(journal: &mut impl BufRead) -> io::Result<Option<SyncResponse>> {
    if journal.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut size = [0; 4];
    journal.read_exact(&mut size)?;
    let mut bytes = Vec::new();
    let size = u64::from(u32::from_le_bytes(size));
    journal.take(size).read_to_end(&mut bytes)?;
    Ok(Some(SyncResponse::decode(bytes.as_slice())?))
}

/// Returns the label of a copy after a complete response.
pub(crate) fn label_after(
    store: &HomeStore,
    end: &SyncEnd,
    uid: u32,
    synced: SystemTime,
) -> CopyLabel {
    let SyncEnd { base, generation, r#final: is_final, entries, bytes, line, continues, .. } = *end;
    let origin = Origin { cluster: store.cluster, line, continues, foreign_uid: 0 };
    CopyLabel {
        uid,
        generation,
        is_final,
        base,
        entries,
        bytes,
        digest: end.digest,
        is_damaged: false,
        epoch: end.epoch,
        round: end.round,
        acknowledged: (end.acknowledged_epoch, end.acknowledged_round),
        origin,
        synced,
    }
}
