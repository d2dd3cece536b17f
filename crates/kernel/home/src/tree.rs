//! Opens and lists files below a directory whose content is not trusted.

use std::{io, ops::Bound, os::fd::OwnedFd, path::Path};

use rustix::{
    fs::{
        AtFlags, CWD, Mode, OFlags, RawDir, ResolveFlags, fstat, openat, openat2, readlinkat,
        statat,
    },
    io::Errno,
};

use crate::{
    Skip,
    attributes::{Attributes, Kind},
    error::{At, FileError},
    left_out::Reason,
};

/// Size of the buffer for the names in a directory, in bytes.
const NAMES_BYTES: usize = 32 << 10;
/// Maximum length of a path, in bytes. The kernel opens no longer ones, so they are not copied.
pub(crate) const PATH_BYTES_MAX: usize = 4095;

/// A directory with files of an agent that may be hostile.
///
/// All paths are relative to the directory, and none leads out of it: the kernel refuses to follow
/// symbolic links and to enter file systems that are mounted below.
#[derive(Debug)]
pub(crate) struct Tree {
    root: OwnedFd,
}

/// Function that receives each path in a directory, with its attributes.
pub(crate) type Visit<'a, E> = dyn FnMut(&[u8], &Attributes) -> Result<(), E> + 'a;

/// Result of a look at a path.
pub(crate) enum Seen<'a> {
    /// A file of any kind, or a directory.
    Entry(Attributes),
    /// A directory that is listed next. It was passed as an entry before.
    Opened(&'a OwnedFd),
    /// A path that is skipped, or a directory with content that cannot be reached.
    LeftOut(Reason),
}

/// Function that receives everything that a walk sees.
pub(crate) type Look<'a, E> = dyn FnMut(&[u8], Seen<'_>) -> Result<(), E> + 'a;

/// The paths in a directory, as a range of a sorted table.
pub(crate) struct Below {
    after: Vec<u8>,
    before: Option<Vec<u8>>,
}

/// Returns the range of all paths in a directory, at any depth.
pub(crate) fn below(directory: &[u8]) -> Below {
    if directory.is_empty() {
        return Below { after: Vec::new(), before: None };
    }
    // The digit follows the slash in the order of bytes.
    Below { after: [directory, b"/"].concat(), before: Some([directory, b"0"].concat()) }
}

impl Below {
    pub(crate) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let before = self.before.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        (Bound::Excluded(&self.after), before)
    }
}

/// Returns whether an error means that nothing is left to copy at a path: the file has vanished, or
/// something else that cannot be entered has taken its place.
pub(crate) fn is_gone(error: Errno) -> bool {
    matches!(
        error,
        Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV | Errno::NAMETOOLONG | Errno::NXIO
    )
}

/// Returns the path of the directory that contains `path`, and the last component of `path`.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (b"", path),
    }
}

impl Tree {
    /// Opens the directory `root`. Its own path is trusted.
    pub(crate) fn new(root: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self { root: openat(CWD, root, flags, Mode::empty())? })
    }

    /// Returns the directory itself.
    pub(crate) fn root(&self) -> &OwnedFd {
        &self.root
    }

    /// Opens a path. Never waits for the other end of a pipe.
    pub(crate) fn open(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = if path.is_empty() { b"." } else { path };
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mode =
            if flags.contains(OFlags::CREATE) { Mode::RUSR | Mode::WUSR } else { Mode::empty() };
        let inside = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        openat2(&self.root, path, flags, mode, inside)
    }

    /// Opens a directory.
    pub(crate) fn directory(&self, path: &[u8]) -> Result<OwnedFd, Errno> {
        self.open(path, OFlags::RDONLY | OFlags::DIRECTORY)
    }

    /// Returns the target of a symbolic link.
    pub(crate) fn target(&self, path: &[u8]) -> Result<Vec<u8>, Errno> {
        let (parent, name) = split(path);
        Ok(readlinkat(self.directory(parent)?, name, Vec::new())?.into_bytes())
    }

    /// Passes everything in the directory except `skip` to `visit`, first the directory itself with
    /// an empty path. A directory comes before its content. Names that vanish are left out.
    pub(crate) fn walk<E: From<FileError>>(
        &self,
        skip: &Skip,
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        self.walk_from(b"", skip, &mut |path, seen| match seen {
            Seen::Entry(about) => visit(path, &about),
            Seen::Opened(_) | Seen::LeftOut(_) => Ok(()),
        })
    }

    /// Looks at one path. Returns none if nothing is there.
    pub(crate) fn look(&self, path: &[u8], skip: &Skip) -> Result<Option<Seen<'static>>, Errno> {
        if path.is_empty() {
            return Ok(Some(Seen::Entry(Attributes::new(&fstat(&self.root)?))));
        }
        match self.directory(split(path).0) {
            Err(error) if is_gone(error) => Ok(None),
            parent => look_into(&parent?, path, skip),
        }
    }

    /// Like [`Tree::walk`] for the directory `start`, and tells of everything that it leaves out.
    pub(crate) fn walk_from<E: From<FileError>>(
        &self,
        start: &[u8],
        skip: &Skip,
        visit: &mut Look<'_, E>,
    ) -> Result<(), E> {
        let Some(seen) = self.look(start, skip).at_inner(start)? else { return Ok(()) };
        let mut pending = Vec::from_iter(is_directory(&seen).then(|| start.to_vec()));
        visit(start, seen)?;
        let mut names = Vec::with_capacity(NAMES_BYTES);
        while let Some(parent) = pending.pop() {
            let directory = match self.directory(&parent) {
                Err(Errno::XDEV) => {
                    visit(&parent, Seen::LeftOut(Reason::Mounted))?;
                    continue;
                }
                Err(error) if is_gone(error) => continue,
                opened => opened.at_inner(&parent)?,
            };
            visit(&parent, Seen::Opened(&directory))?;
            let mut path =
                if parent.is_empty() { Vec::new() } else { [&parent[..], b"/"].concat() };
            let prefix = path.len();
            let mut entries = RawDir::new(&directory, names.spare_capacity_mut());
            while let Some(entry) = entries.next() {
                let entry = match entry {
                    Err(Errno::NOENT) => break,
                    entry => entry.at_inner(&parent)?,
                };
                let name = entry.file_name().to_bytes();
                if matches!(name, b"." | b"..") {
                    continue;
                }
                path.truncate(prefix);
                path.extend_from_slice(name);
                match look_into(&directory, &path, skip).at_inner(&path)? {
                    Some(seen @ Seen::LeftOut(Reason::TooDeep)) => visit(&parent, seen)?,
                    Some(seen) => {
                        pending.extend(is_directory(&seen).then(|| path.clone()));
                        visit(&path, seen)?;
                    }
                    None => {}
                }
            }
        }
        Ok(())
    }
}

fn is_directory(seen: &Seen<'_>) -> bool {
    matches!(seen, Seen::Entry(about) if about.kind == Kind::Directory)
}

/// Looks at a path whose directory is open. Returns none if nothing is there.
fn look_into(parent: &OwnedFd, path: &[u8], skip: &Skip) -> Result<Option<Seen<'static>>, Errno> {
    let about = |path: &[u8]| {
        statat(parent, split(path).1, AtFlags::SYMLINK_NOFOLLOW).map(|stat| Attributes::new(&stat))
    };
    let is_file = |path: &[u8]| about(path).is_ok_and(|about| about.kind == Kind::File);
    match about(path) {
        Err(Errno::NOENT) => Ok(None),
        _ if path.len() > PATH_BYTES_MAX => Ok(Some(Seen::LeftOut(Reason::TooDeep))),
        _ if skip.contains(path, is_file) => Ok(Some(Seen::LeftOut(Reason::Skipped))),
        about => Ok(Some(Seen::Entry(about?))),
    }
}
