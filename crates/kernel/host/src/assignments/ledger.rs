//! Keeps the assignments on disk.
//!
//! After a restart, the daemon must still reject outdated messages, and must continue with its
//! agents if the lease is still in force.
//!
//! The file `whole` holds all assignments, and the file `changes` holds what changed since.
//! `changes` starts with the checksum of `whole`. Each change follows with its length, its checksum
//! and its content. Numbers have four bytes, lowest byte first. Once `changes` is as long as
//! `whole`, the ledger writes `whole` again.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use fleet_client::private_file;
use fleet_proto::host::AssignRequest;
use prost::Message;

use crate::assignments::Assignments;

/// Least length of the file `changes` at which `whole` is written again, in bytes.
const CHANGES_BYTES: u64 = 256 << 10;

/// Handle to the ledger's files.
pub(crate) struct Ledger {
    whole: PathBuf,
    /// Checksum of the file `whole`.
    checksum: u32,
    /// True if `whole` may have other content than expected, after a failed write.
    is_uncertain: bool,
    changes: File,
    /// Length of the valid part of `changes`, in bytes.
    written: u64,
    /// True if `changes` is longer than its valid part.
    is_torn: bool,
    /// Length of `changes` at which `whole` is written again, in bytes.
    limit: u64,
    /// Size of the last failed write, in bytes; 0 if the last write succeeded.
    unwritten: usize,
}

impl Ledger {
    /// Opens the ledger in `dir` and returns the assignments that it holds.
    pub(crate) fn open(dir: &Path) -> io::Result<(Self, Assignments)> {
        fs::create_dir_all(dir)?;
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let changes = options.open(dir.join("changes"))?;
        let whole = dir.join("whole");
        File::open(dir)?.sync_all()?;
        let held = read(&whole)?;
        let mut bytes = Vec::new();
        (&changes).read_to_end(&mut bytes)?;

        let checksum = crc32fast::hash(&held);
        let (changed, written) = read_changes(&bytes, checksum);
        let mut known = Assignments::default();
        for message in [AssignRequest::decode(&*held)?].into_iter().chain(changed) {
            known.apply(message).map_err(io::Error::other)?;
        }
        let is_torn = written < bytes.len();
        if is_torn && written > 0 {
            let (bytes, dir) = (bytes.len() - written, dir.display());
            tracing::warn!(bytes, %dir, "ignoring an incomplete change at the end of the ledger");
        }
        let written = u64::try_from(written).map_err(io::Error::other)?;
        let (limit, is_uncertain, unwritten) = (limit(held.len()), false, 0);
        let ledger =
            Self { whole, checksum, is_uncertain, changes, written, is_torn, limit, unwritten };
        Ok((ledger, known))
    }

    /// Adds a change to the ledger, which holds `known`. The change is on disk when this returns.
    pub(crate) fn add(&mut self, known: &Assignments, change: &AssignRequest) -> io::Result<()> {
        let mut secrets = change.put.iter().filter_map(|assignment| assignment.secrets.as_ref());
        debug_assert!(secrets.all(|it| it.values.is_empty()), "no disk holds a secret");
        if self.is_uncertain || self.written >= self.limit {
            self.write_anew(known)?;
        }
        let change = change.encode_to_vec();
        let added = self.append(&change);
        self.unwritten = if added.is_ok() { 0 } else { change.len() };
        added
    }

    /// Returns whether all changes in the file could be read when the ledger was opened.
    pub(crate) fn is_whole(&self) -> bool {
        !self.is_torn
    }

    /// Returns the size of the last failed write, in bytes; 0 if the last write succeeded.
    pub(crate) fn unwritten(&self) -> usize {
        self.unwritten
    }

    fn append(&mut self, change: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.changes.set_len(self.written)?;
            self.changes.sync_data()?;
        }
        let length = u32::try_from(change.len()).map_err(io::Error::other)?;
        let mut bytes = Vec::with_capacity(change.len() + 12);
        if self.written == 0 {
            bytes.extend(self.checksum.to_le_bytes());
        }
        bytes.extend(length.to_le_bytes());
        bytes.extend(crc32fast::hash(change).to_le_bytes());
        bytes.extend(change);
        self.is_torn = true;
        let written = self.changes.write_all_at(&bytes, self.written);
        written.and_then(|()| self.changes.sync_data()).inspect_err(|_| {
            // A part of the change may be in the file if the disk is full. If this call fails, the
            // next attempt removes that part.
            let _ = self.changes.set_len(self.written);
        })?;
        self.is_torn = false;
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Writes `whole` again and starts `changes` anew.
    ///
    /// If this fails, the ledger stays valid and only grows longer, so that the next attempt can
    /// wait. That is true only as long as `whole` still has its old content, which this verifies.
    fn write_anew(&mut self, known: &Assignments) -> io::Result<()> {
        let whole = known.snapshot().encode_to_vec();
        match private_file::write(&self.whole, &whole) {
            // The entries of `changes` belong to the old file. The next write replaces them.
            Ok(()) => {
                (self.checksum, self.is_uncertain) = (crc32fast::hash(&whole), false);
                (self.written, self.is_torn, self.limit) = (0, true, limit(whole.len()));
                Ok(())
            }
            Err(error) => {
                let is_held = |held: Vec<u8>| crc32fast::hash(&held) == self.checksum;
                self.is_uncertain = self.is_uncertain || !read(&self.whole).is_ok_and(is_held);
                self.limit = 2 * self.written;
                if self.is_uncertain {
                    self.unwritten = whole.len();
                    return Err(error);
                }
                tracing::warn!(%error, "cannot shorten the ledger; retrying later");
                Ok(())
            }
        }
    }
}

/// Reads a file; a missing file counts as empty.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    match fs::read(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read,
    }
}

/// Returns the length at which `changes` is too long for a file `whole` of this size.
fn limit(whole: usize) -> u64 {
    (whole as u64).max(CHANGES_BYTES)
}

/// Reads the changes that belong to the file `whole` with the checksum `of`. Returns them with the
/// end of the last valid one.
///
/// An incomplete change was never followed, and nothing can come after it.
fn read_changes(bytes: &[u8], of: u32) -> (Vec<AssignRequest>, usize) {
    let number = |at: usize| {
        let bytes = bytes.get(at..).and_then(|rest| rest.first_chunk());
        bytes.map(|bytes| u32::from_le_bytes(*bytes))
    };
    let change_at = |at: usize| {
        let (length, checksum) = (number(at)?, number(at + 4)?);
        let end = (at + 8).checked_add(usize::try_from(length).ok()?)?;
        let change = bytes.get(at + 8..end).filter(|change| !change.is_empty())?;
        let is_it = crc32fast::hash(change) == checksum;
        Some((AssignRequest::decode(change).ok().filter(|_| is_it)?, end))
    };
    if number(0) != Some(of) {
        return (Vec::new(), 0);
    }
    let (mut changes, mut at) = (Vec::new(), 4);
    while let Some((change, end)) = change_at(at) {
        changes.push(change);
        at = end;
    }
    (changes, at)
}

#[cfg(test)]
mod tests {
    use fleet_proto::{convert::host::agent_key, host::Assignment};

    use super::*;

    fn agent(name: &str) -> Assignment {
        let (fleet, agent) = ("f".into(), name.into());
        Assignment { fleet, agent, run: true, token: "t".repeat(100), ..Assignment::default() }
    }

    fn put(names: &[&str]) -> AssignRequest {
        let put = names.iter().map(|name| agent(name)).collect();
        AssignRequest { term: 1, epoch: 1, put, ..AssignRequest::default() }
    }

    fn held(dir: &Path) -> Assignments {
        Ledger::open(dir).unwrap().1
    }

    fn known(changes: &[AssignRequest]) -> Assignments {
        let mut known = Assignments::default();
        changes.iter().for_each(|change| known.apply(change.clone()).unwrap());
        known
    }

    /// Three changes: the leader assigns one agent, then another, and removes the first.
    fn three() -> [AssignRequest; 3] {
        let stopped = vec![Assignment { run: false, ..agent("a") }];
        let remove = vec![agent_key(&"f/a".parse().unwrap())];
        [put(&["a"]), put(&["b"]), AssignRequest { put: stopped, remove, ..put(&[]) }]
    }

    #[test]
    fn the_ledger_is_read_back_from_both_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut all = Assignments::default();
        for change in three() {
            let (mut ledger, before) = Ledger::open(dir.path()).unwrap();
            assert_eq!(before, all);
            ledger.add(&before, &change).unwrap();
            all.apply(change).unwrap();
            assert_eq!(held(dir.path()), all);
        }
        let (mut ledger, _) = Ledger::open(dir.path()).unwrap();
        let changes = fs::read(dir.path().join("changes")).unwrap();
        ledger.write_anew(&all).unwrap();
        assert_eq!(fs::read(dir.path().join("changes")).unwrap(), changes, "it is of no account");
        assert_eq!(held(dir.path()), all);
        ledger.add(&all, &put(&["c"])).unwrap();
        all.apply(put(&["c"])).unwrap();
        assert_eq!(held(dir.path()), all);
    }

    #[test]
    fn an_uncertain_file_is_written_again_before_a_change_is_added() {
        let dir = tempfile::tempdir().unwrap();
        let (mut ledger, mut all) = Ledger::open(dir.path()).unwrap();
        ledger.add(&all, &put(&["a"])).unwrap();
        all.apply(put(&["a"])).unwrap();
        // The file cannot be replaced, and keeps its content.
        let blocked = dir.path().join("whole.new");
        fs::create_dir(&blocked).unwrap();
        ledger.limit = 0;
        ledger.add(&all, &put(&["b"])).unwrap();
        all.apply(put(&["b"])).unwrap();
        assert_eq!(held(dir.path()), all);
        // The file has other content than expected.
        private_file::write(&dir.path().join("other"), &all.snapshot().encode_to_vec()).unwrap();
        fs::rename(dir.path().join("other"), &ledger.whole).unwrap();
        ledger.limit = 0;
        for _ in 0..2 {
            assert!(ledger.add(&all, &put(&["c"])).is_err());
            assert_eq!(ledger.unwritten(), all.snapshot().encoded_len());
        }
        fs::remove_dir(&blocked).unwrap();
        ledger.add(&all, &put(&["c"])).unwrap();
        all.apply(put(&["c"])).unwrap();
        assert_eq!((held(dir.path()), ledger.unwritten()), (all, 0));
    }

    #[test]
    fn an_incomplete_change_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let (mut ledger, _) = Ledger::open(dir.path()).unwrap();
        let path = dir.path().join("changes");
        let mut ends = vec![0];
        for change in three() {
            ledger.add(&Assignments::default(), &change).unwrap();
            ends.push(fs::metadata(&path).unwrap().len());
        }
        let bytes = fs::read(&path).unwrap();
        for cut in 0..=bytes.len() {
            let whole = ends.iter().filter(|end| **end > 0 && **end <= cut as u64).count();
            let before = known(&three()[..whole]);
            for tail in [vec![], vec![0; bytes.len() - cut], vec![7; bytes.len() - cut]] {
                fs::write(&path, [&bytes[..cut], &tail].concat()).unwrap();
                let (mut ledger, read) = Ledger::open(dir.path()).unwrap();
                assert_eq!(read, before, "{cut} bytes, then {tail:?}");
                let at_an_end = cut == size_of::<u32>() || ends.contains(&(cut as u64));
                assert_eq!(ledger.is_whole(), at_an_end && tail.is_empty(), "{cut}, {tail:?}");
                ledger.add(&read, &put(&["z"])).unwrap();
                let after = known(&[&three()[..whole], &[put(&["z"])]].concat());
                assert_eq!(held(dir.path()), after, "{cut} bytes, then {tail:?}, then one more");
            }
        }
    }

    #[test]
    fn a_change_writes_only_the_changed_agent_and_files_stay_short() {
        let dir = tempfile::tempdir().unwrap();
        let (mut ledger, mut all) = Ledger::open(dir.path()).unwrap();
        let mut write = |change: AssignRequest| {
            ledger.add(&all, &change).unwrap();
            all.apply(change).unwrap();
            ledger.written
        };
        let names: Vec<String> = (0..4_000).map(|n| format!("a{n}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let first = write(put(&names));
        assert!(first > CHANGES_BYTES);
        for n in 1..=20 {
            let written = write(put(&["a7"]));
            assert!(written < 200 * n, "{written} after {n} changes");
        }
        for _ in 0..4 {
            assert!(write(put(&names[..2_000])) < 2 * first);
        }
        assert_eq!(held(dir.path()), all);
    }
}
