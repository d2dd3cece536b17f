//! Deletes directories.

use std::{fs, io, os::fd::OwnedFd, path::Path};

use rustix::{
    fs::{AtFlags, RawDir, renameat, unlinkat},
    io::Errno,
};

use crate::tree::Tree;

/// A directory whose content is deleted.
///
/// An agent can nest directories so deeply that no path reaches the innermost. So each directory
/// that is not empty moves up here before its content is deleted. Moving also makes a directory
/// vanish at once from the place where it was, whatever interrupts the deletion.
#[derive(Debug)]
pub(crate) struct Trash {
    tree: Tree,
    /// Number for the next name.
    next: u64,
}

impl Trash {
    /// Opens or creates the directory `path`.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        Ok(Self { tree: Tree::new(path)?, next: 0 })
    }

    /// Removes `name` from the directory `parent`. A directory moves into the trash. Succeeds if
    /// there is nothing.
    pub(crate) fn remove(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        match unlinkat(parent, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => return Ok(()),
            Err(Errno::ISDIR | Errno::PERM) => {}
            Err(error) => return Err(error.into()),
        }
        match unlinkat(parent, name, AtFlags::REMOVEDIR) {
            Ok(()) => return Ok(()),
            Err(Errno::NOTEMPTY | Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        loop {
            let new_name = self.next.to_string();
            self.next += 1;
            match renameat(parent, name, self.tree.root(), new_name) {
                Err(Errno::NOTEMPTY | Errno::EXIST) => {}
                moved => return Ok(moved?),
            }
        }
    }

    /// Returns the directory, which also takes files that are not complete yet.
    pub(crate) fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Deletes everything in the trash.
    pub(crate) fn empty(&mut self) -> io::Result<()> {
        loop {
            let names = self.names(b"")?;
            if names.is_empty() {
                return Ok(());
            }
            for name in names {
                self.delete(&name)?;
            }
        }
    }

    /// Deletes one directory in the trash.
    fn delete(&mut self, path: &[u8]) -> io::Result<()> {
        loop {
            match unlinkat(self.tree.root(), path, AtFlags::REMOVEDIR) {
                Ok(()) => return Ok(()),
                Err(Errno::NOTDIR) => {
                    return Ok(unlinkat(self.tree.root(), path, AtFlags::empty())?);
                }
                Err(Errno::NOTEMPTY | Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            let directory = self.tree.directory(path)?;
            for name in self.names(path)? {
                self.remove(&directory, &name)?;
            }
        }
    }

    /// Returns names in a directory of the trash, but not more than fit into a buffer.
    fn names(&self, path: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let mut buffer = Vec::with_capacity(32 << 10);
        let mut entries = RawDir::new(self.tree.directory(path)?, buffer.spare_capacity_mut());
        let mut names = Vec::new();
        while let Some(entry) = entries.next() {
            let name = entry?.file_name().to_bytes().to_vec();
            if !matches!(name.as_slice(), b"." | b"..") {
                names.push(name);
            }
            if entries.is_buffer_empty() && !names.is_empty() {
                break;
            }
        }
        Ok(names)
    }
}
