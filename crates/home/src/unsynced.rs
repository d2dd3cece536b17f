//! Waits until changed files and directories are on disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io, thread,
};

use rustix::fs::{fstat, syncfs};

use crate::tree::{Tree, is_gone};

/// Maximum number of files, and of directories, that are synced one by one. Syncing the whole file
/// system is faster for more, but also waits for the files of all other agents.
const SINGLY_MAX: usize = 64;
/// Maximum number of syncs that follow each other. Further files get threads of their own, so that
/// their syncs share the commits of the file system.
const IN_A_ROW_MAX: usize = 2;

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
