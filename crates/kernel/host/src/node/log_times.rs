//! Notes when the log of an agent grew, so that a reader can ask for the lines since some time.
//!
//! Agents write their logs themselves, and their lines need not have times. A file beside the log
//! therefore has a mark for each poll that found new text. Marks count added bytes and not
//! positions, so that they stay true when the beginning of the log is removed.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

/// Size of a mark on disk, in bytes.
const MARK_BYTES: usize = 24;
/// Number of marks at which each two of the older half become one.
const MARKS_MAX: usize = 4_096;

/// One growth of a log.
#[derive(Clone, Copy, Default)]
struct Mark {
    /// Time of the last write, in seconds since 1970.
    at_s: u64,
    /// Bytes since the previous mark.
    added: u64,
    /// Length of the log afterwards.
    length: u64,
}

impl Mark {
    fn decode(bytes: &[u8; MARK_BYTES]) -> Self {
        let (numbers, _) = bytes.as_chunks();
        let [at_s, added, length] = [0, 1, 2].map(|index| u64::from_le_bytes(numbers[index]));
        Self { at_s, added, length }
    }

    fn encode(self) -> Vec<u8> {
        [self.at_s, self.added, self.length].map(u64::to_le_bytes).concat()
    }

    /// Returns the mark for the growth of the log since this mark.
    fn next(self, log: &Path) -> io::Result<Self> {
        let about = fs::metadata(log)?;
        let at_s = u64::try_from(about.mtime()).unwrap_or(0);
        Ok(Self { at_s, added: about.len().saturating_sub(self.length), length: about.len() })
    }
}

fn path(log: &Path) -> PathBuf {
    log.with_extension("log.times")
}

fn read(log: &Path) -> Vec<Mark> {
    let bytes = fs::read(path(log)).unwrap_or_default();
    bytes.as_chunks().0.iter().map(Mark::decode).collect()
}

/// Notes the present length of a log. Call this before and after the log is shortened.
pub(crate) fn note(log: &Path) -> io::Result<()> {
    let file =
        File::options().read(true).write(true).create(true).truncate(false).open(path(log))?;
    // A full disk may have left a part of a mark, which the next mark replaces.
    let count = file.metadata()?.len() / MARK_BYTES as u64;
    let mut last = [0; MARK_BYTES];
    if let Some(index) = count.checked_sub(1) {
        file.read_exact_at(&mut last, index * MARK_BYTES as u64)?;
    }
    let last = Mark::decode(&last);
    let next = last.next(log)?;
    if next.length == last.length {
        return Ok(());
    }
    file.write_all_at(&next.encode(), count * MARK_BYTES as u64)?;
    if count < MARKS_MAX as u64 {
        return Ok(());
    }
    let marks = read(log);
    let (older, newer) = marks.split_at(marks.len() / 4 * 2);
    let joined =
        older.as_chunks().0.iter().map(|[one, two]| Mark { added: one.added + two.added, ..*two });
    let bytes: Vec<u8> = joined.chain(newer.iter().copied()).flat_map(Mark::encode).collect();
    File::create(path(log))?.write_all(&bytes)
}

/// Returns the number of bytes at the end of a log that may have been written since `since_s`.
pub(crate) fn bytes_since(log: &Path, since_s: u64) -> u64 {
    let marks = read(log);
    let unnoted = marks.last().copied().unwrap_or_default().next(log).ok();
    let recent = marks.iter().chain(&unnoted).filter(|mark| mark.at_s >= since_s);
    recent.map(|mark| mark.added).sum()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn recent_bytes_are_counted_across_a_cut_and_many_marks() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("a.log");
        let file = File::create(&log).unwrap();
        let resize = |length: u64, at_s: u64| {
            file.set_len(length).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(at_s)).unwrap();
        };
        for second in 1..=5_000 {
            resize(second * 10, second);
            note(&log).unwrap();
        }
        resize(100, 5_001);
        note(&log).unwrap();
        resize(107, 5_002);
        assert_eq!([1, 4_999, 5_002, 5_003].map(|at| bytes_since(&log, at)), [50_007, 27, 7, 0]);
        assert!(read(&log).len() <= MARKS_MAX);
    }
}
