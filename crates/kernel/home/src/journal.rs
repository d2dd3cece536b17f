//! Writes changes to disk before they are applied, so that a crash leaves no copy half changed.
//!
//! # Problem
//! Naming a journal, applying it and labelling the copy take six syncs, and the next round would
//! wait for them.
//!
//! # Choice
//! A journal may stay for a moment, and take further small rounds, each with one sync. Its first
//! round is whole, because the journal has no name before that round is on disk. Each further round
//! is one message with a *seal*, which tells a whole round from one that a power cut has torn.
//!
//! # Guarantees
//! - Rounds without hard links can be applied twice, like the passes of one round.
//! - [`HomeStore::copy_label`] describes the state after the last sealed round.
//! - A seal consists of unknown fields of its message, so earlier releases read such a journal,
//!   too.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Read, Write},
    os::{fd::AsRawFd, unix::fs::FileExt},
    path::PathBuf,
    time::SystemTime,
};

use fleet_proto::home::{SyncEnd, SyncResponse};
use prost::Message;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, fsync, linkat, openat};

use crate::{
    CopyLabel, HomeStore, Origin, StoreError,
    blocks::to_usize,
    digests::mix,
    error::At,
    room::{Admitted, Purpose, Room, SMALL_BYTES},
    store::Work,
    tree::Tree,
    unsynced::Steps,
    writer::Writer,
};

/// Name of a complete journal. It is applied, again after a crash, and deleted.
pub(crate) const COMPLETE: &str = "incoming";

/// Maximum size of a sealed round, in bytes.
pub(crate) const ROUND_BYTES_MAX: usize = 1 << 20;
/// Size from which a journal takes no further round, in bytes, because a round may have to wait
/// until the journal is applied.
const BYTES_MAX: u64 = 4 << 20;
/// Tags of the three fields of a seal, each before eight bytes: the `base` before the round, the
/// size of the message, and the hash of all that precedes the hash's tag in the message.
const TAGS: [[u8; 2]; 3] = [[0xe9, 0x7f], [0xf1, 0x7f], [0xf9, 0x7f]];
const FIELD_BYTES: usize = 10;
const SEAL_BYTES: usize = TAGS.len() * FIELD_BYTES;

/// Encodes a whole round that follows the state `previous`.
fn seal(round: &SyncResponse, previous: u64) -> Vec<u8> {
    let mut bytes: Vec<u8> = round.encode_to_vec();
    let size: u64 = (bytes.len() + SEAL_BYTES) as u64;
    bytes.extend([&TAGS[0][..], &previous.to_le_bytes(), &TAGS[1], &size.to_le_bytes()].concat());
    let hash: u64 = mix(&bytes, 0);
    bytes.extend([&TAGS[2][..], &hash.to_le_bytes()].concat());
    bytes
}

/// Returns the three values of the seal with which `bytes` end.
fn read_seal(bytes: &[u8]) -> Option<[u64; 3]> {
    let (fields, _) = bytes.last_chunk::<SEAL_BYTES>()?.as_chunks::<FIELD_BYTES>();
    let value = |index: usize| {
        Some(u64::from_le_bytes(fields[index].strip_prefix(&TAGS[index])?.try_into().ok()?))
    };
    Some([value(0)?, value(1)?, value(2)?])
}

/// Returns a round with the `base` before it; none unless its seal fits.
fn unseal(bytes: &[u8]) -> Option<(u64, SyncResponse)> {
    let [previous, _, hash] = read_seal(bytes)?;
    (hash == mix(&bytes[..bytes.len() - FIELD_BYTES], 0)).then_some(())?;
    Some((previous, SyncResponse::decode(bytes).ok()?))
}

/// The last round of a journal that ends with a seal.
pub(crate) struct Tail {
    pub(crate) end: SyncEnd,
    /// Time at which the copy with this round is equal to its HOME.
    pub(crate) synced: SystemTime,
    /// Size of the journal, in bytes.
    bytes: u64,
}

impl Tail {
    /// Returns whether the round belongs to the copy with `label`. A torn journal may end with the
    /// content of a file, in which an agent can imitate a seal, but not the random line.
    pub(crate) fn is_of(&self, label: &CopyLabel) -> bool {
        self.end.line == label.origin.line
    }

    /// Returns none if there is no journal, or if it has to be applied before the next round.
    pub(crate) fn read(store: &HomeStore) -> Option<Self> {
        let file: File = File::open(store.path(COMPLETE)).ok()?;
        let about: fs::Metadata = file.metadata().ok()?;
        let last = |count: u64| {
            let start: u64 = about.len().checked_sub(count).filter(|_| count <= BYTES_MAX)?;
            let mut bytes: Vec<u8> = vec![0; to_usize(count)];
            file.read_exact_at(&mut bytes, start).ok().map(|()| bytes)
        };
        let [_, size, _] = read_seal(&last(SEAL_BYTES as u64)?)?;
        let end: SyncEnd = unseal(&last(size)?)?.1.end?;
        Some(Self { end, synced: about.modified().ok()?, bytes: about.len() })
    }
}

/// Adds a whole round to the journal, and returns when the round is on disk. The round follows the
/// state `previous`, and has no hard links. `work` need not have recovered.
pub(crate) fn append(
    work: &mut Work,
    round: &SyncResponse,
    previous: u64,
    synced: SystemTime,
) -> Result<(), StoreError> {
    let sealed: Vec<u8> = seal(round, previous);
    let Some(tail) = Tail::read(&work.store).filter(|tail| tail.bytes < BYTES_MAX) else {
        work.recover()?;
        // The recovery has dropped a torn round, or found damage.
        if work.store.copy_label().is_none_or(|label| label.base != previous) {
            return Err(StoreError::Changed);
        }
        let mut journal: Journal = Journal::create(&work.store)?;
        journal.add_encoded(&sealed)?;
        let completed: Result<(), StoreError> = journal.complete(work, synced);
        if completed.is_err() {
            // Otherwise further rounds would join a journal whose name may be only in memory.
            work.delete(COMPLETE)?;
        }
        return completed;
    };
    let path: PathBuf = work.path(COMPLETE);
    let file: File = File::options().write(true).open(&path).at(&path)?;
    let written: io::Result<()> = prefix(&sealed).and_then(|size| {
        file.write_all_at(&[&size[..], &sealed].concat(), tail.bytes)?;
        file.set_modified(synced)?;
        file.sync_data()
    });
    if written.is_err() {
        // Otherwise the label would name a round that may be only in memory.
        file.set_len(tail.bytes).and_then(|()| file.set_modified(tail.synced)).at(&path)?;
    }
    Ok(written.at(&path)?)
}

/// Returns the four bytes that precede a message.
fn prefix(message: &[u8]) -> io::Result<[u8; 4]> {
    u32::try_from(message.len()).map(u32::to_le_bytes).map_err(io::Error::other)
}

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
    steps: Steps,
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
            steps: Steps::default(),
        })
    }

    pub(crate) fn add(&mut self, message: &SyncResponse) -> Result<(), StoreError> {
        self.add_encoded(&message.encode_to_vec())
    }

    fn add_encoded(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.bytes += bytes.len() as u64;
        let _room: Option<Admitted> = (self.bytes > SMALL_BYTES)
            .then(|| Room::of(self.file.get_ref()).admit(self.purpose, bytes.len() as u64))
            .transpose()?;
        let written = prefix(bytes).and_then(|size| {
            self.file.write_all(&size)?;
            self.file.write_all(bytes)?;
            self.steps.add(bytes.len() as u64, || self.file.get_ref().sync_data())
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
    let mut last: Option<SyncEnd> = None;
    let mut sealed: Option<u64> = None;
    while let Some(message) = next(&mut journal, &mut sealed).at(&path)? {
        for change in &message.changes {
            writer.apply(work, change)?;
        }
        last = message.end;
    }
    writer.sync()?;
    let synced = fs::metadata(&path).and_then(|about| about.modified());
    let synced = synced.at(&path)?;
    let tail: Option<Tail> = Tail::read(&work.store).filter(|tail| tail.is_of(&label));
    let label = |end: &SyncEnd| label_after(&work.store, end, label.uid, synced);
    let label: CopyLabel = match tail {
        // A power cut tears only the last round, so the disk has damaged an earlier one.
        Some(tail) if Some(tail.end) != last => {
            CopyLabel { base: 0, is_damaged: true, ..label(&tail.end) }
        }
        _ => label(&last.unwrap_or_default()),
    };
    work.label_copy(&label)?;
    work.delete(COMPLETE)
}

/// Reads a message. Returns none at the end of the journal, and for a torn round. `sealed` keeps
/// the `base` of the previous message from call to call, if that message had a seal.
fn next(journal: &mut impl BufRead, sealed: &mut Option<u64>) -> io::Result<Option<SyncResponse>> {
    if journal.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut size = [0; 4];
    match journal.read_exact(&mut size) {
        Err(error) if sealed.is_some() && error.kind() == io::ErrorKind::UnexpectedEof => {
            return Ok(None);
        }
        read => read?,
    }
    let mut bytes = Vec::new();
    let size = u64::from(u32::from_le_bytes(size));
    journal.take(size).read_to_end(&mut bytes)?;
    match unseal(&bytes) {
        // After a power cut, a file may end with the blocks of a deleted journal.
        Some((previous, round)) if sealed.is_none_or(|base| base == previous) => {
            *sealed = round.end.map(|end| end.base);
            Ok(Some(round))
        }
        _ if sealed.is_some() => Ok(None),
        _ => Ok(Some(SyncResponse::decode(bytes.as_slice())?)),
    }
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
