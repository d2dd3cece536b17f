//! One operation at a time on an agent's files.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use super::{
    CopyLabel, HomeStore,
    checks::DIGESTS,
    expiry::{SERVED, SUPERSEDED},
    labels, unless_missing,
};
use crate::{StoreError, error::At, journal, trash::Trash, tree::Tree, writer::SUCCESSOR};

/// Name of a directory that is not complete yet.
pub(super) const NEW: &str = "new";

/// An operation that may change an agent's files. Others wait until this value is dropped.
#[derive(Debug)]
pub(crate) struct Work {
    pub(crate) store: HomeStore,
    _lock: File,
    pub(crate) tree: Tree,
    pub(crate) trash: Trash,
}

impl Work {
    /// Waits for other operations, and completes what a crash has interrupted.
    pub(crate) fn start(store: &HomeStore) -> Result<Self, StoreError> {
        let mut work = Self::start_unrecovered(store)?;
        work.recover()?;
        Ok(work)
    }

    /// Waits for other operations.
    pub(crate) fn start_unrecovered(store: &HomeStore) -> Result<Self, StoreError> {
        Self::start_with(store, File::lock)
    }

    /// Like [`Work::start_unrecovered`], but returns none instead of waiting.
    pub(super) fn try_start(store: &HomeStore) -> Result<Option<Self>, StoreError> {
        if !store.store.exists() {
            return Ok(None);
        }
        match Self::start_with(store, |file| Ok(file.try_lock()?)) {
            Err(StoreError::File(it)) if it.source.kind() == io::ErrorKind::WouldBlock => Ok(None),
            work => work.map(Some),
        }
    }

    fn start_with(
        store: &HomeStore,
        take: fn(&File) -> io::Result<()>,
    ) -> Result<Self, StoreError> {
        let path = &store.store;
        let lock = lock(path, take).at(path)?;
        let tree = Tree::new(path).at(path)?;
        let trash = Trash::open(&path.join("trash")).at(path)?;
        Ok(Self { store: store.clone(), _lock: lock, tree, trash })
    }

    pub(crate) fn recover(&mut self) -> Result<(), StoreError> {
        self.discard_leftovers()?;
        journal::apply(self)
    }

    /// Discards the files of interrupted operations, and labels without files. This needs no room.
    pub(super) fn discard_leftovers(&mut self) -> Result<(), StoreError> {
        self.discard(&self.path(NEW))?;
        self.delete(SUCCESSOR)?;
        if !self.path("copy").exists() {
            self.delete("copy.json")?;
            self.delete(journal::COMPLETE)?;
        }
        if !self.store.home.exists() {
            self.delete("home.json")?;
            self.delete(DIGESTS)?;
            self.delete(SERVED)?;
            if !self.path("copy").exists() {
                self.delete(SUPERSEDED)?;
            }
        }
        Ok(())
    }

    /// Discards the copy and its journal. The label goes first, because a full disk deletes a
    /// directory file by file, and a crash must not leave a part of a copy with a label.
    pub(crate) fn discard_copy(&mut self) -> Result<(), StoreError> {
        self.delete("copy.json")?;
        self.delete(journal::COMPLETE)?;
        self.discard(&self.path("copy"))
    }

    /// Frees the room of everything that was discarded.
    pub(crate) fn empty_trash(&mut self) -> Result<(), StoreError> {
        Ok(self.trash.empty().at(&self.store.path("trash"))?)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.store.path(name)
    }

    /// Deletes a file in the agent's store. Succeeds if there is none.
    pub(crate) fn delete(&self, name: &str) -> Result<(), StoreError> {
        let path = self.path(name);
        Ok(unless_missing(fs::remove_file(&path)).at(&path)?)
    }

    /// Moves a directory into the trash. Succeeds if there is none.
    pub(crate) fn discard(&mut self, directory: &Path) -> Result<(), StoreError> {
        let mut discard = || {
            let (Some(parent), Some(name)) = (directory.parent(), directory.file_name()) else {
                return Ok(());
            };
            match File::open(parent) {
                Ok(parent) => self.trash.remove(&parent.into(), name.as_encoded_bytes()),
                Err(error) => unless_missing(Err(error)),
            }
        };
        Ok(discard().at(directory)?)
    }

    /// Renames a directory, and waits until the new name is on disk.
    pub(crate) fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        let rename = || -> io::Result<()> {
            fs::rename(from, to)?;
            for directory in [from, to].into_iter().filter_map(Path::parent) {
                File::open(directory)?.sync_all()?;
            }
            Ok(())
        };
        Ok(rename().at(to)?)
    }

    /// Labels the copy.
    pub(crate) fn label_copy(&self, label: &CopyLabel) -> Result<(), StoreError> {
        let path = self.path("copy.json");
        Ok(labels::write_at(&path, label, label.synced).at(&path)?)
    }
}

impl Drop for Work {
    /// Frees the room that a failed operation has taken.
    fn drop(&mut self) {
        let new: PathBuf = self.path(NEW);
        if new.exists() {
            // The next operation tries again.
            let _ = self.discard(&new).and_then(|()| self.empty_trash());
        }
    }
}

/// Opens a directory and locks it with `lock`. Creates it if it does not exist.
pub(super) fn lock(path: &Path, lock: fn(&File) -> io::Result<()>) -> io::Result<File> {
    loop {
        let directory = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                DirBuilder::new().recursive(true).mode(0o700).create(path)?;
                continue;
            }
            directory => directory?,
        };
        lock(&directory)?;
        // Another thread may have deleted the directory meanwhile.
        if fs::metadata(path).is_ok_and(|about| Some(about.ino()) == inode(&directory)) {
            return Ok(directory);
        }
    }
}

fn inode(file: &File) -> Option<u64> {
    file.metadata().ok().map(|about| about.ino())
}
