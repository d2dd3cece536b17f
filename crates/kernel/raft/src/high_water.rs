//! A lower bound of what this node acknowledged, in a file outside the directory of the database.
//!
//! RocksDB cannot tell a write that a power cut interrupted, which is harmless, from damage to
//! entries that were acknowledged. It drops both. A node that lost acknowledged entries could undo
//! a commit by its vote, and a node that lost its vote could vote twice in one term. Therefore a
//! small file holds the last entry and the last vote that were synced. A node whose log or vote is
//! older than this file refuses to start. The directory of the database may be emptied by mistake,
//! so the file lies outside.
//!
//! A thread writes the file, so that no append waits for this second sync. The thread writes at
//! once after a pause, and then at most every [`INTERVAL`], including after the last entry of a
//! burst.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::Path,
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread::JoinHandle,
    time::Duration,
};

/// Shortest time between two writes of the file. Damage to younger entries may go unseen.
const INTERVAL: Duration = Duration::from_millis(200);

/// Length of the sealed index, which is all that older builds wrote.
const INDEX_BYTES: usize = 12;
/// Length of the whole file.
const FILE_BYTES: usize = INDEX_BYTES + 20;

/// The term of a vote and the node it was given to, in the order in which votes may follow.
pub(crate) type VotedFor = (u64, u64);

/// The last entry and the last vote that are known to be on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) index: u64,
    pub(crate) vote: VotedFor,
}

/// Returns `content` followed by its checksum.
fn seal(content: &[u8]) -> Vec<u8> {
    [content, &crc32fast::hash(content).to_le_bytes()].concat()
}

/// Returns the numbers of a sealed part, or nothing when the part is missing or damaged.
fn unseal<const COUNT: usize>(sealed: &[u8]) -> Option<[u64; COUNT]> {
    let (content, sum) = sealed.split_at_checked(COUNT * 8)?;
    if crc32fast::hash(content).to_le_bytes() != sum {
        return None;
    }
    let mut numbers = [0; COUNT];
    for (number, bytes) in numbers.iter_mut().zip(content.as_chunks::<8>().0) {
        *number = u64::from_le_bytes(*bytes);
    }
    Some(numbers)
}

impl Mark {
    fn encode(self) -> Vec<u8> {
        let vote = [self.vote.0.to_le_bytes(), self.vote.1.to_le_bytes()].concat();
        [seal(&self.index.to_le_bytes()), seal(&vote)].concat()
    }

    fn decode(bytes: &[u8]) -> Self {
        let (index, vote) = bytes.split_at(INDEX_BYTES.min(bytes.len()));
        let [index] = unseal(index).unwrap_or_default();
        let [term, node] = unseal(vote).unwrap_or_default();
        Self { index, vote: (term, node) }
    }
}

/// The file and what it holds.
struct MarkFile {
    file: File,
    written: Mark,
}

impl MarkFile {
    fn write(&mut self, mark: Mark) -> io::Result<()> {
        if mark != self.written {
            self.file.write_all_at(&mark.encode(), 0)?;
            self.file.sync_data()?;
            self.written = mark;
        }
        Ok(())
    }
}

#[derive(Default)]
struct Progress {
    /// The values that the file should hold.
    mark: Mark,
    /// True if the thread still has to write `mark`.
    is_pending: bool,
    /// True if the thread should write what is pending and end.
    is_ending: bool,
}

struct Shared {
    /// Held during a write. Code that needs both locks takes this one first.
    file: Mutex<MarkFile>,
    /// Held for moments only, because appends take this lock.
    progress: Mutex<Progress>,
    changed: Condvar,
}

impl Shared {
    fn file(&self) -> MutexGuard<'_, MarkFile> {
        self.file.lock().expect("no holder panics")
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no holder panics")
    }

    fn write_pending(&self) -> io::Result<()> {
        let mut file = self.file();
        let mark = {
            let mut progress = self.progress();
            progress.is_pending = false;
            progress.mark
        };
        file.write(mark)
    }

    fn run(&self) {
        loop {
            let idle = |progress: &mut Progress| !progress.is_pending && !progress.is_ending;
            let progress = self.changed.wait_while(self.progress(), idle);
            if !progress.expect("no holder panics").is_pending {
                return;
            }
            if let Err(error) = self.write_pending() {
                tracing::error!(%error, "the file of acknowledged entries cannot be written");
                std::process::abort();
            }
            let goes_on = |progress: &mut Progress| !progress.is_ending;
            let paused = self.changed.wait_timeout_while(self.progress(), INTERVAL, goes_on);
            drop(paused.expect("no holder panics"));
        }
    }
}

/// The mark of an open log. Dropping it writes what is pending.
pub(crate) struct HighWater {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl HighWater {
    /// Opens the file at `path`, or makes one, and returns what the file said.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Mark)> {
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = [0_u8; FILE_BYTES];
        let length = file.read_at(&mut bytes, 0)?;
        let mark = Mark::decode(&bytes[..length]);
        let shared = Arc::new(Shared {
            file: Mutex::new(MarkFile { file, written: mark }),
            progress: Mutex::new(Progress { mark, ..Progress::default() }),
            changed: Condvar::new(),
        });
        let writer = Arc::clone(&shared);
        let thread =
            std::thread::Builder::new().name("high-water".into()).spawn(move || writer.run())?;
        Ok((Self { shared, thread: Some(thread) }, mark))
    }

    fn raise(&self, raise: impl FnOnce(&mut Mark)) {
        let mut progress = self.shared.progress();
        let before = progress.mark;
        raise(&mut progress.mark);
        if progress.mark != before && !progress.is_pending {
            progress.is_pending = true;
            self.shared.changed.notify_one();
        }
    }

    /// Notes that the log is on disk up to `index`. The file says so soon after.
    pub(crate) fn advance(&self, index: u64) {
        self.raise(|mark| mark.index = mark.index.max(index));
    }

    /// Notes that a vote is on disk. The file says so soon after.
    pub(crate) fn voted(&self, vote: VotedFor) {
        self.raise(|mark| mark.vote = mark.vote.max(vote));
    }

    /// Writes down that entries after `index` are about to be removed on purpose.
    pub(crate) fn lower(&self, index: u64) -> io::Result<()> {
        let mut file = self.shared.file();
        let mark = {
            let mut progress = self.shared.progress();
            progress.mark.index = progress.mark.index.min(index);
            progress.mark
        };
        if file.written.index > index { file.write(mark) } else { Ok(()) }
    }
}

impl Drop for HighWater {
    fn drop(&mut self) {
        self.shared.progress().is_ending = true;
        self.shared.changed.notify_one();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread that notes acknowledged entries panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_last_entry_and_vote_of_a_burst_are_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let (high_water, before) = HighWater::open(&path).unwrap();
        assert_eq!(before, Mark::default());
        (1..=1_000).for_each(|index| high_water.advance(index));
        high_water.voted((7, 2));
        high_water.voted((6, 3));
        drop(high_water);
        let (_, after) = HighWater::open(&path).unwrap();
        assert_eq!(after, Mark { index: 1_000, vote: (7, 2) });
    }

    #[test]
    fn entries_that_are_removed_are_not_missed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let (high_water, _) = HighWater::open(&path).unwrap();
        high_water.advance(10);
        high_water.lower(4).unwrap();
        let written = Mark::decode(&fs::read(&path).unwrap());
        assert!(written.index <= 4, "{written:?}");
        drop(high_water);
        assert_eq!(HighWater::open(&path).unwrap().1.index, 4);
    }

    #[test]
    fn a_file_of_an_older_build_is_read() {
        let older = [37, 0, 0, 0, 0, 0, 0, 0, 0x5b, 0xb3, 0xb4, 0xd4];
        assert_eq!(Mark::decode(&older), Mark { index: 37, vote: (0, 0) });
    }

    #[test]
    fn damage_to_one_part_leaves_the_other() {
        let mark = Mark { index: 9, vote: (3, 1) };
        let mut bytes = mark.encode();
        assert_eq!((bytes.len(), Mark::decode(&bytes)), (FILE_BYTES, mark));
        bytes[0] ^= 1;
        assert_eq!(Mark::decode(&bytes), Mark { index: 0, vote: (3, 1) });
        assert_eq!(Mark::decode(&bytes[..5]), Mark::default());
    }
}
