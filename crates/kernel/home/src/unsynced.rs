//! Waits until changed files and directories are on disk.
//!
//! A sync also waits for all that others have handed to the disk before. So large files go there in
//! steps, between which the syncs of other agents pass.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    ops::Range,
    thread,
    time::{Duration, Instant},
};

use rustix::fs::{fstat, syncfs};

use crate::tree::{Tree, is_gone};

/// Maximum number of files, and of directories, that are synced one by one. Syncing the whole file
/// system is faster for more, but also waits for the files of all other agents.
const SINGLY_MAX: usize = 64;
/// Maximum number of syncs that follow each other. Further files get threads of their own, so that
/// their syncs share the commits of the file system.
const IN_A_ROW_MAX: usize = 2;
/// Size of a step, in bytes.
pub(crate) const STEP_BYTES: u64 = 4 << 20;
/// Duration of a step's sync from which on the steps double, because a disk with slow syncs would
/// otherwise take minutes for a large file.
const SLOW_STEP: Duration = Duration::from_millis(250);

/// Syncs a file while this node writes it.
#[derive(Debug)]
pub(crate) struct Steps {
    step: u64,
    /// Bytes that were written since the last sync.
    written: u64,
}

impl Default for Steps {
    fn default() -> Self {
        Self { step: STEP_BYTES, written: 0 }
    }
}

impl Steps {
    /// Notes further written `bytes`, and calls `sync` if they complete a step.
    pub(crate) fn add(
        &mut self,
        bytes: u64,
        sync: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.written += bytes;
        if self.written >= self.step {
            let began: Instant = Instant::now();
            sync()?;
            self.written = 0;
            self.step <<= u32::from(began.elapsed() >= SLOW_STEP);
        }
        Ok(())
    }

    /// Notes that the next bytes go into another file.
    pub(crate) fn begin_file(&mut self) {
        self.written = 0;
    }
}

/// Hands an agent's file to the disk while a round sends it.
pub(crate) struct WriteBack<'a> {
    pub(crate) file: &'a File,
    pub(crate) start: fn(&File, Range<u64>),
    /// Offset up to which the disk has the file.
    pub(crate) done: u64,
}

impl WriteBack<'_> {
    /// Notes that the round has found a change at `offset`.
    pub(crate) fn reach(&mut self, offset: u64) {
        if offset >= self.done + STEP_BYTES {
            (self.start)(self.file, self.done..offset);
            self.done = offset;
        }
    }
}

/// Files and directories of one tree whose changes a power cut could still undo.
#[derive(Debug, Default)]
pub(crate) struct Unsynced {
    /// Open files by inode, because an agent may rename a file before it is synced.
    files: BTreeMap<u64, File>,
    directories: BTreeSet<Vec<u8>>,
    /// True if the whole file system has to be synced.
    is_many: bool,
}

impl Unsynced {
    pub(crate) fn add_file(&mut self, file: File) {
        match fstat(&file) {
            Ok(stat) if !self.is_many => drop(self.files.insert(stat.st_ino, file)),
            _ => self.is_many = true,
        }
        self.is_many |= self.files.len() > SINGLY_MAX;
    }

    pub(crate) fn add_directory(&mut self, path: &[u8]) {
        if !self.is_many && !self.directories.contains(path) {
            self.directories.insert(path.to_vec());
        }
        self.is_many |= self.directories.len() > SINGLY_MAX;
    }

    /// Waits until content, attributes and names are on disk.
    pub(crate) fn sync(self, tree: &Tree) -> io::Result<()> {
        if self.is_many {
            return Ok(syncfs(tree.root())?);
        }
        let mut files: Vec<File> = self.files.into_values().collect();
        for path in &self.directories {
            match tree.directory(path) {
                // The directory may have another name now.
                Err(error) if is_gone(error) => return Ok(syncfs(tree.root())?),
                directory => files.push(directory?.into()),
            }
        }
        sync_together(&files)
    }
}

fn sync_together(files: &[File]) -> io::Result<()> {
    let sync = |files: &[File]| files.iter().try_for_each(File::sync_all);
    let mut shares = files.chunks(IN_A_ROW_MAX);
    let own_share = shares.next().unwrap_or_default();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for share in shares {
            match thread::Builder::new().spawn_scoped(scope, move || sync(share)) {
                Ok(thread) => threads.push(thread),
                Err(_) => sync(share)?,
            }
        }
        sync(own_share)?;
        threads.into_iter().try_for_each(|thread| thread.join().expect("a sync never panics"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_with_slow_syncs_gets_few_steps() {
        let (mut steps, mut syncs) = (Steps::default(), 0);
        for _ in 0..7 {
            let slow_sync = || {
                syncs += 1;
                thread::sleep(SLOW_STEP);
                Ok(())
            };
            steps.add(STEP_BYTES, slow_sync).unwrap();
        }
        assert_eq!(syncs, 3);
    }
}
