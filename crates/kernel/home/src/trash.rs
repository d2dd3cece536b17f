//! Deletes directories.

use std::{fs, io, os::fd::OwnedFd, path::Path};

use rustix::{
    fs::{AtFlags, Mode, OFlags, RawDir, ResolveFlags, fstat, openat2, renameat, unlinkat},
    io::Errno,
};

use crate::tree::Tree;

/// A directory whose content is deleted.
///
/// An agent can nest directories so deeply that no path reaches the innermost. So each directory
/// that is not empty moves up here before its content is deleted. Moving also makes a directory
/// vanish at once from the place where it was, whatever interrupts the deletion.
///
/// A full disk may have no room for the trash or for a new name in the trash. A directory is then
/// deleted where it is.
#[derive(Debug)]
pub(crate) struct Trash {
    /// None if the disk had no room for the directory.
    tree: Option<Tree>,
    /// Number for the next name.
    next: u64,
}

impl Trash {
    /// A trash without a directory, which deletes everything in place.
    pub(crate) const ABSENT: Self = Self { tree: None, next: 0 };

    /// Opens or creates the directory `path`.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        match fs::create_dir_all(path) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(Self::ABSENT),
            made => made.and_then(|()| Ok(Self { tree: Some(Tree::new(path)?), next: 0 })),
        }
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
        let Some(tree) = &self.tree else { return delete_in_place(parent, name) };
        loop {
            let new_name = self.next.to_string();
            self.next += 1;
            match renameat(parent, name, tree.root(), new_name) {
                Err(Errno::NOSPC) => return delete_in_place(parent, name),
                Err(Errno::NOTEMPTY | Errno::EXIST) => {}
                moved => return Ok(moved?),
            }
        }
    }

    /// Returns the directory, which also takes files that are not complete yet.
    pub(crate) fn tree(&self) -> io::Result<&Tree> {
        self.tree.as_ref().ok_or_else(|| Errno::NOSPC.into())
    }

    /// Deletes everything in the trash.
    pub(crate) fn empty(&mut self) -> io::Result<()> {
        loop {
            let Some(tree) = &self.tree else { return Ok(()) };
            let names = names(tree.root())?;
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
            match unlinkat(self.tree()?.root(), path, AtFlags::REMOVEDIR) {
                Ok(()) => return Ok(()),
                Err(Errno::NOTDIR) => {
                    return Ok(unlinkat(self.tree()?.root(), path, AtFlags::empty())?);
                }
                Err(Errno::NOTEMPTY | Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            let directory = self.tree()?.directory(path)?;
            for name in names(&directory)? {
                self.remove(&directory, &name)?;
            }
        }
    }
}

fn open_directory(parent: &OwnedFd, name: &[u8]) -> io::Result<OwnedFd> {
    let flags: OFlags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV)?)
}

/// Returns names in a directory, but not more than fit into a buffer.
fn names(directory: &OwnedFd) -> io::Result<Vec<Vec<u8>>> {
    let mut buffer = Vec::with_capacity(32 << 10);
    let mut entries = RawDir::new(open_directory(directory, b".")?, buffer.spare_capacity_mut());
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

/// Deletes files and empty directories in `directory`. Returns the name of the first directory that
/// is not empty; none if nothing is left.
fn delete_flat(directory: &OwnedFd) -> io::Result<Option<Vec<u8>>> {
    loop {
        let names: Vec<Vec<u8>> = names(directory)?;
        if names.is_empty() {
            return Ok(None);
        }
        for name in names {
            let unlink = |flags: AtFlags| unlinkat(directory, name.as_slice(), flags);
            match unlink(AtFlags::empty()).or_else(|_| unlink(AtFlags::REMOVEDIR)) {
                Err(Errno::NOTEMPTY | Errno::EXIST) => return Ok(Some(name)),
                deleted => deleted?,
            }
        }
    }
}

/// Deletes a directory of any depth, and creates no name on the way.
fn delete_in_place(parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
    let mut directory: OwnedFd = open_directory(parent, name)?;
    // Inodes of the directories above. ".." must lead back to them, and never out of `name`.
    let mut above: Vec<u64> = Vec::new();
    loop {
        if let Some(inner) = delete_flat(&directory)? {
            above.push(fstat(&directory)?.st_ino);
            directory = open_directory(&directory, &inner)?;
            continue;
        }
        let Some(inode) = above.pop() else {
            return Ok(unlinkat(parent, name, AtFlags::REMOVEDIR)?);
        };
        directory = open_directory(&directory, b"..")?;
        if fstat(&directory)?.st_ino != inode {
            return Err(io::Error::other("a directory was moved during its deletion"));
        }
    }
}
