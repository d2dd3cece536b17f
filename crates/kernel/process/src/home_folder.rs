//! Lets the daemon read and rename single files in an agent's HOME.
//!
//! The daemon is root, and the agent may replace anything in its HOME at any time. The daemon
//! therefore opens one folder that must lie beneath HOME, and follows no link in that folder.

use std::{
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    path::Path,
};

use rustix::{
    fs::{AtFlags, Mode, OFlags, ResolveFlags, linkat, open, openat, openat2, renameat, unlinkat},
    io::Errno,
};

/// A folder in an agent's HOME.
pub struct HomeFolder {
    folder: OwnedFd,
    uid: u32,
}

/// Identifies one content of a file, without reading the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStamp {
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

impl AsFd for HomeFolder {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.folder.as_fd()
    }
}

impl HomeFolder {
    /// Opens the folder `below` in the `home` of the agent with this `uid`.
    ///
    /// # Errors
    /// If the folder is missing, or if a link on the way leaves HOME.
    pub fn open(home: &Path, below: &Path, uid: u32) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let home = open(home, flags | OFlags::NOFOLLOW, Mode::empty())?;
        let beneath = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        let folder = openat2(home, Path::new(".").join(below), flags, Mode::empty(), beneath)?;
        Ok(Self { folder, uid })
    }

    fn file(&self, name: &str, flags: OFlags) -> rustix::io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        openat(&self.folder, name, flags, Mode::empty()).map(File::from)
    }

    /// Returns the stamp of a file; none if the file is missing.
    pub fn stamp(&self, name: &str) -> Option<FileStamp> {
        let about = self.file(name, OFlags::PATH).ok()?.metadata().ok()?;
        let changed = (about.mtime(), about.mtime_nsec());
        Some(FileStamp { inode: about.ino(), bytes: about.len(), changed })
    }

    /// Returns the text of a file; none if the file is missing.
    ///
    /// # Errors
    /// If the entry is no plain file that the agent may read, or is no text of at most `bytes_max`.
    pub fn read(&self, name: &str, bytes_max: u64) -> io::Result<Option<String>> {
        // Opening a pipe would otherwise wait for a writer.
        let file = match self.file(name, OFlags::RDONLY | OFlags::NONBLOCK) {
            Err(Errno::NOENT) => return Ok(None),
            Err(Errno::LOOP) => return Err(io::Error::other("it is a symbolic link")),
            opened => opened?,
        };
        let about = file.metadata()?;
        if !about.is_file() || (about.uid() != self.uid && about.mode() & 0o004 == 0) {
            return Err(io::Error::other("it is no plain file that the agent may read"));
        }
        if about.len() > bytes_max {
            let why = format!("it has {} bytes, and {bytes_max} are allowed", about.len());
            return Err(io::Error::other(why));
        }
        io::read_to_string(file.take(bytes_max)).map(Some)
    }

    /// Removes a file. A missing file is no error.
    ///
    /// # Errors
    /// If the entry is a folder, or the file system refuses.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        match unlinkat(&self.folder, name, AtFlags::empty()) {
            Err(Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// Renames an entry.
    ///
    /// # Errors
    /// If the entry is missing, or the file system refuses.
    pub fn rename(&self, name: &str, to: &str) -> io::Result<()> {
        Ok(renameat(&self.folder, name, &self.folder, to)?)
    }

    /// Keeps an entry that is about to be replaced under the name `to`.
    ///
    /// A file keeps its first name, too, so that a running agent never misses the file.
    ///
    /// # Errors
    /// If the entry is missing, or the file system refuses.
    pub fn keep_as(&self, name: &str, to: &str) -> io::Result<()> {
        self.remove(to)?;
        linkat(&self.folder, name, &self.folder, to, AtFlags::empty())
            .or_else(|_| self.rename(name, to))
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn no_link_leads_out_of_home() {
        let (home, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(outside.path().join("file"), "secret").unwrap();
        fs::write(home.path().join("own"), "mine").unwrap();
        symlink(outside.path(), home.path().join("folder")).unwrap();
        symlink(outside.path().join("file"), home.path().join("link")).unwrap();
        let uid = rustix::process::getuid().as_raw();
        assert!(HomeFolder::open(home.path(), Path::new("folder"), uid).is_err());
        let folder = HomeFolder::open(home.path(), Path::new(""), uid).unwrap();
        assert_eq!(folder.read("own", 4).unwrap().as_deref(), Some("mine"));
        assert!(folder.read("own", 3).unwrap_err().to_string().contains("4 bytes"));
        assert!(folder.read("link", 9).unwrap_err().to_string().contains("symbolic link"));
        folder.keep_as("link", "kept").unwrap();
        assert!(home.path().join("kept").is_symlink());
    }
}
