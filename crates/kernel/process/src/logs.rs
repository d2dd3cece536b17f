//! Stores the standard output and error of agents. Each agent has one log file of limited size, and
//! one older file beside it.

use std::{
    fs::{self, File, Metadata, OpenOptions},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use rustix::fs::{FallocateFlags, fallocate};

use crate::usage::BLOCK_BYTES;

/// Maximum number of bytes in one read: enough for thousands of lines, and small enough for one
/// message.
pub const READ_BYTES_MAX: u64 = 1 << 20;

/// An agent's log file. The file belongs to root, so the agent can write to it but not replace it.
#[derive(Clone, Debug)]
pub struct LogFile {
    path: PathBuf,
    bytes_max: u64,
}

impl LogFile {
    /// Names the log file at `path` and limits it to about `bytes_max`.
    pub fn new(path: PathBuf, bytes_max: u64) -> Self {
        Self { path, bytes_max }
    }

    /// Returns the same log file with another limit.
    #[must_use]
    pub fn of_at_most(self, bytes_max: u64) -> Self {
        Self { bytes_max, ..self }
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn older(&self) -> PathBuf {
        self.path.with_extension("log.1")
    }

    /// Opens the file for appending and creates it if it is missing.
    ///
    /// # Errors
    /// When the directory cannot be written.
    pub fn open(&self) -> io::Result<File> {
        if let Some(directory) = self.path.parent() {
            fs::create_dir_all(directory)?;
        }
        OpenOptions::new().append(true).create(true).mode(0o640).open(&self.path)
    }

    /// Shortens the file if it exceeds its limit, and returns the number of bytes removed.
    ///
    /// The removed part goes to the older file if `kept` is true; otherwise it is discarded.
    /// Writers keep their open file. No line is lost on file systems that can remove blocks from
    /// the start of a file, such as ext4 and XFS. On others, a line that is written at the same
    /// moment can be lost.
    ///
    /// # Errors
    /// When the disk is full. The file is shortened nevertheless, so that one agent cannot fill a
    /// disk.
    pub fn cap(&self, kept: bool) -> io::Result<Option<u64>> {
        let file = match OpenOptions::new().read(true).write(true).open(&self.path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(e),
        };
        let about = file.metadata()?;
        // A writer can reserve disk space without writing a byte. File systems reserve some as
        // well: XFS up to twice the size of a file. Empty the file if the space on disk exceeds
        // four times its size and four times its limit.
        if about.blocks() * BLOCK_BYTES / 4 > about.len().max(self.bytes_max) {
            file.set_len(0)?;
            return Ok(Some(about.len()));
        }
        if about.len() <= self.bytes_max {
            return Ok(None);
        }
        // Only whole blocks can be removed, and the last block must stay.
        let whole = (about.len() - 1) / about.blksize() * about.blksize();
        let moved = if kept { self.move_start(&file, whole) } else { Ok(false) };
        if !matches!(moved, Ok(true)) {
            file.set_len(0)?;
        }
        moved.map(|moved| Some(if moved { whole } else { about.len() }))
    }

    /// Moves the first `length` bytes to the older file, of which the older file keeps at most the
    /// last `bytes_max`.
    ///
    /// If this file system cannot remove the start of a file, copies the last `bytes_max` of the
    /// whole file and returns false.
    fn move_start(&self, mut file: &File, length: u64) -> io::Result<bool> {
        file.seek(SeekFrom::Start(length.saturating_sub(self.bytes_max)))?;
        let mut older = File::create(self.older())?;
        let copied = io::copy(&mut file.take(length.min(self.bytes_max)), &mut older);
        if fallocate(file, FallocateFlags::COLLAPSE_RANGE, 0, length).is_ok() {
            return copied.map(|_| true);
        }
        copied?;
        // The rest would not fit behind the first copy, so the older file begins again.
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(self.bytes_max)))?;
        io::copy(&mut file.take(self.bytes_max), &mut File::create(self.older())?).map(|_| false)
    }

    /// Returns the last `lines` lines, including lines in the older file, and the position after
    /// them.
    ///
    /// # Errors
    /// When the file cannot be read. A missing file counts as empty.
    pub fn tail(&self, lines: usize) -> io::Result<(Vec<u8>, u64)> {
        let (mut bytes, start) = last(&self.path, READ_BYTES_MAX)?;
        let position = start + bytes.len() as u64;
        if start == 0 && lines > 0 {
            let (older, _) = last(&self.older(), READ_BYTES_MAX - bytes.len() as u64)?;
            bytes.splice(..0, older);
        }
        let breaks = bytes.iter().enumerate().rev().filter(|(_, b)| **b == b'\n').map(|(i, _)| i);
        let trailing = usize::from(bytes.last() == Some(&b'\n'));
        let from = match lines {
            0 => bytes.len(),
            _ => breaks.into_iter().nth(lines + trailing - 1).map_or(0, |i| i + 1),
        };
        Ok((bytes.split_off(from), position))
    }
}

/// Reads at most `bytes_max` bytes of a file and returns them with their position. `start` chooses
/// the position from the metadata of the file. A missing file counts as empty.
fn read(
    path: &Path,
    bytes_max: u64,
    start: impl FnOnce(&Metadata) -> u64,
) -> io::Result<(Vec<u8>, u64)> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok((Vec::new(), 0)),
        Err(e) => return Err(e),
    };
    let start = start(&file.metadata()?);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok((bytes, start))
}

/// Reads at most the last `bytes_max` bytes of a file and returns them with their position.
fn last(path: &Path, bytes_max: u64) -> io::Result<(Vec<u8>, u64)> {
    read(path, bytes_max, |about| about.len().saturating_sub(bytes_max))
}

/// Returns the bytes that were written to the file at `path` after `position`, and the position
/// after them.
///
/// If the log was shortened meanwhile, reading continues after the part that [`LogFile::cap`]
/// leaves of a log that had been read to its end.
///
/// # Errors
/// When the file cannot be read. A missing file counts as empty.
pub fn read_from(path: &Path, position: u64) -> io::Result<(Vec<u8>, u64)> {
    let (bytes, start) = read(path, READ_BYTES_MAX, |about| {
        let left = (position.max(1) - 1) % about.blksize() + 1;
        [position, left].into_iter().find(|start| *start <= about.len()).unwrap_or(0)
    })?;
    let next = start + bytes.len() as u64;
    Ok((bytes, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn tails_whole_lines() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogFile::new(dir.path().join("a.log"), 1_000);
        let path = log.path();
        assert_eq!(log.tail(5).unwrap(), (vec![], 0));
        fs::write(path, "part").unwrap();
        assert_eq!(log.tail(0).unwrap(), (vec![], 4));
        fs::write(path, "1\n2\n3\n").unwrap();
        assert_eq!(log.tail(2).unwrap(), (b"2\n3\n".to_vec(), 6));
        assert_eq!(log.tail(9).unwrap().0, b"1\n2\n3\n");
        fs::write(path, "1\n2\npart").unwrap();
        assert_eq!(log.tail(2).unwrap().0, b"2\npart");
        fs::write(log.older(), "0\nbe").unwrap();
        fs::write(path, "gun\n2\n").unwrap();
        assert_eq!(log.tail(2).unwrap(), (b"begun\n2\n".to_vec(), 6));
    }

    #[test]
    fn the_older_file_keeps_the_limit_where_a_file_cannot_lose_its_start() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let log = LogFile::new(dir.path().join("a.log"), 8_192);
        let text: String = (0..5_000).map(|line| format!("{line}\n")).collect();
        fs::write(log.path(), &text).unwrap();
        assert_eq!(log.cap(true).unwrap(), Some(text.len() as u64));
        assert_eq!(fs::read_to_string(log.older()).unwrap(), text[text.len() - 8_192..]);
    }

    #[test]
    fn a_flood_is_capped_while_its_writer_goes_on() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogFile::new(dir.path().join("a.log"), 10_000);
        let mut writer = log.open().unwrap();
        let text = |numbers: std::ops::Range<u32>| -> String {
            numbers.map(|n| format!("{n}\n")).collect()
        };
        for n in 0..100 {
            writer.write_all(text(n * 100..(n + 1) * 100).as_bytes()).unwrap();
            log.cap(true).unwrap();
        }
        let sizes =
            fs::metadata(log.path()).unwrap().len() + fs::metadata(log.older()).unwrap().len();
        assert!(sizes <= 21_000, "{sizes}");
        assert_eq!(log.tail(2_000).unwrap().0, text(8_000..10_000).into_bytes());
        fallocate(&writer, FallocateFlags::KEEP_SIZE, 0, 1 << 20).unwrap();
        assert!(log.cap(true).unwrap().is_some());
        assert_eq!(fs::metadata(log.path()).unwrap().blocks(), 0);
        let older = fs::read(log.older()).unwrap();
        writer.write_all(&[b'y'; 20_000]).unwrap();
        assert!(log.cap(false).unwrap().is_some_and(|cut| cut >= 20_000));
        assert_eq!(
            (fs::metadata(log.path()).unwrap().len(), fs::read(log.older()).unwrap()),
            (0, older)
        );
    }
}
