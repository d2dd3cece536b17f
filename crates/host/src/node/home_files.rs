//! Writes the files that an owner states into the HOME of an agent, before the agent starts.
//!
//! # Guarantees
//! - Root writes here, and the agent may have left anything in its HOME. Each directory is
//!   therefore opened below the previous one without following a link, and a file is replaced by a
//!   rename.
//! - A file that the agent had before the owner stated its path stays beside the new file. It comes
//!   back when the owner no longer states the path.
//! - A file that is no longer stated is removed only if it still has the stated content.
//!
//! A record in HOME lists the written files. It moves with the HOME, so that a file that is written
//! `once` is not written again on the next node.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read, Write},
    os::{fd::OwnedFd, unix::fs::fchown},
    path::Path,
};

use fleet_proto::{
    convert::files::{RECORD, check_path, digest},
    v1::File,
};
use fleet_types::limits::FLEET_FILES_BYTES_MAX;
use rustix::{
    fs::{
        AtFlags, FileType, Mode, OFlags, Stat, mkdirat, open, openat, renameat, statat, unlinkat,
    },
    io::Errno,
};

/// Name under which a file is written before it is renamed.
const TEMPORARY: &str = ".fleet-new";
/// Ending of the name under which the agent's own file is kept.
const KEPT: &str = ".before-manifest";
/// Stands in the record for a file that was written once.
const ONCE: &str = "once";
/// Largest record that is read, in bytes.
const RECORD_BYTES_MAX: usize = 4 << 20;

/// Digests of the written contents, or [`ONCE`], by path.
type Record = BTreeMap<String, String>;

/// An open directory in HOME.
struct Directory {
    handle: OwnedFd,
    uid: u32,
}

impl Directory {
    /// Opens the directory that contains `path`, and returns it with the name of the file.
    fn above<'p>(&self, path: &'p str, creates: bool) -> io::Result<(Self, &'p str)> {
        check_path(path).map_err(io::Error::other)?;
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut handle = self.handle.try_clone()?;
        let mut start = 0;
        for (end, _) in path.match_indices('/') {
            let name = &path[start..end];
            let is_new = creates
                && match mkdirat(&handle, name, Mode::RWXU) {
                    Err(Errno::EXIST) => false,
                    made => made.map(|()| true)?,
                };
            handle = match openat(&handle, name, flags, Mode::empty()) {
                Err(Errno::LOOP | Errno::NOTDIR) => {
                    let why =
                        format!("{} is a symbolic link or a file, not a folder", &path[..end]);
                    return Err(io::Error::other(why));
                }
                opened => opened?,
            };
            if is_new {
                fchown(&handle, Some(self.uid), Some(self.uid))?;
            }
            start = end + 1;
        }
        Ok((Self { handle, uid: self.uid }, &path[start..]))
    }

    fn about(&self, name: &str) -> Option<Stat> {
        statat(&self.handle, name, AtFlags::SYMLINK_NOFOLLOW).ok()
    }

    /// Returns the content of a regular file of the agent with at most `bytes_max` bytes.
    fn content(&self, name: &str, bytes_max: usize) -> Option<Vec<u8>> {
        let about = self.about(name)?;
        let is_plain = FileType::from_raw_mode(about.st_mode).is_file() && about.st_uid == self.uid;
        if !is_plain || usize::try_from(about.st_size).ok()? > bytes_max {
            return None;
        }
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = fs::File::from(openat(&self.handle, name, flags, Mode::empty()).ok()?);
        let mut content = Vec::new();
        file.take(bytes_max as u64).read_to_end(&mut content).ok()?;
        Some(content)
    }

    fn write(&self, name: &str, content: &[u8], executable: bool) -> io::Result<()> {
        // An interrupted start may have left the temporary file.
        let _ = unlinkat(&self.handle, TEMPORARY, AtFlags::empty());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = if executable { Mode::RWXU } else { Mode::RUSR | Mode::WUSR };
        let mut file = fs::File::from(openat(&self.handle, TEMPORARY, flags, mode)?);
        fchown(&file, Some(self.uid), Some(self.uid))?;
        file.write_all(content)?;
        // Otherwise a power cut could leave an empty file that is never written again.
        file.sync_data()?;
        Ok(renameat(&self.handle, TEMPORARY, &self.handle, name)?)
    }

    /// Writes a stated file. `is_recorded` says whether the record has its path.
    fn give(&self, file: &File, is_recorded: bool) -> io::Result<()> {
        if file.once && is_recorded {
            return Ok(());
        }
        let (directory, name) = self.above(&file.path, true)?;
        let Some(about) = directory.about(name) else {
            return directory.write(name, &file.content, file.executable);
        };
        let is_same =
            directory.content(name, file.content.len()).is_some_and(|it| it == file.content);
        if file.once || is_same && (about.st_mode & 0o100 != 0) == file.executable {
            return Ok(());
        }
        let kept = format!("{name}{KEPT}");
        let is_directory = FileType::from_raw_mode(about.st_mode).is_dir();
        if is_directory || !is_recorded && !is_same {
            // An earlier file of the agent keeps its place.
            let numbered = (2..).map(|number| format!("{kept}-{number}"));
            let mut names = [kept.clone()].into_iter().chain(numbered);
            let free = names.find(|name| directory.about(name).is_none()).unwrap_or_default();
            renameat(&directory.handle, name, &directory.handle, free)?;
        }
        directory.write(name, &file.content, file.executable)
    }

    /// Removes a file that is no longer stated, unless the agent has changed the file.
    fn take_back(&self, path: &str, written: &str) -> io::Result<()> {
        let (directory, name) = self.above(path, false)?;
        let content = directory.content(name, FLEET_FILES_BYTES_MAX);
        if content.is_none_or(|content| digest([&*content]) != written) {
            return Ok(());
        }
        match renameat(&directory.handle, format!("{name}{KEPT}"), &directory.handle, name) {
            Ok(()) => Ok(()),
            Err(_) => Ok(unlinkat(&directory.handle, name, AtFlags::empty())?),
        }
    }
}

/// Makes the HOME of an agent have the stated files. No process of the agent may run.
///
/// # Errors
/// The message names the file that could not be written.
pub(crate) fn write(home: &Path, uid: u32, files: &BTreeMap<String, File>) -> io::Result<()> {
    let home = open_home(home, uid)?;
    let stored = home.content(RECORD, RECORD_BYTES_MAX).unwrap_or_default();
    let before: Record = serde_json::from_slice(&stored).unwrap_or_default();
    let mut record = before.clone();
    for (path, written) in before.iter().filter(|(path, _)| !files.contains_key(*path)) {
        // A file that cannot be removed stays as the agent's own.
        let _ = home.take_back(path, written);
        record.remove(path);
    }
    let given = files.iter().try_for_each(|(path, file)| {
        // A file that was written once is the agent's own when the owner states `always` later.
        let is_recorded = before.get(path).is_some_and(|written| file.once || written != ONCE);
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{path}: {error}"));
        home.give(file, is_recorded).map_err(named)?;
        let written = if file.once { ONCE.into() } else { digest([&*file.content]) };
        record.insert(path.clone(), written);
        Ok(())
    });
    // Record a part, too, so that an undo removes the files before the one that failed.
    if record != before {
        home.write(RECORD, &serde_json::to_vec(&record)?, false)?;
    }
    given
}

fn open_home(home: &Path, uid: u32) -> io::Result<Directory> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(Directory { handle: open(home, flags, Mode::empty())?, uid })
}

/// Reads a file that the host keeps at the top of HOME; none if the file is missing or unusable.
pub(crate) fn read_record(home: &Path, uid: u32, name: &str, bytes_max: usize) -> Option<Vec<u8>> {
    open_home(home, uid).ok()?.content(name, bytes_max)
}

/// Replaces a file that the host keeps at the top of HOME.
pub(crate) fn write_record(home: &Path, uid: u32, name: &str, content: &[u8]) -> io::Result<()> {
    open_home(home, uid)?.write(name, content, false)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    fn state(home: &Path, files: &[(&str, &str, bool)]) -> io::Result<()> {
        let file = |(path, content, once): &(&str, &str, bool)| {
            let (path, content) = ((*path).to_owned(), content.as_bytes().to_vec());
            (path.clone(), File { path, content, once: *once, executable: false })
        };
        write(home, home.metadata().unwrap().uid(), &files.iter().map(file).collect())
    }

    #[test]
    #[ignore = "needs root"]
    fn the_agents_own_files_survive_a_change_and_its_undo() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let read = |path: &str| fs::read_to_string(home.join(path)).ok();
        fs::write(home.join("soul"), "own").unwrap();
        let stated =
            [("soul", "1", false), ("a/b", "2", false), ("c", "3", false), ("m", "4", true)];
        state(home, &stated).unwrap();
        assert_eq!(["soul", "a/b", "m"].map(read), ["1", "2", "4"].map(|it| Some(it.into())));
        fs::remove_file(home.join("m")).unwrap();
        fs::write(home.join("soul"), "edited").unwrap();
        state(home, &stated).unwrap();
        assert_eq!(["soul", "m"].map(read), [Some("1".into()), None]);
        fs::write(home.join("c"), "edited").unwrap();
        state(home, &[]).unwrap();
        assert_eq!(
            ["soul", "a/b", "c"].map(read),
            [Some("own".into()), None, Some("edited".into())]
        );
    }

    #[test]
    #[ignore = "needs root"]
    fn nothing_is_written_through_a_link() {
        let [home, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::write(outside.path().join("x"), "outside").unwrap();
        symlink(outside.path(), home.path().join("folder")).unwrap();
        symlink(outside.path().join("x"), home.path().join("file")).unwrap();
        let stated = [("file", "new", false), ("folder/x", "new", false)];
        let why = state(home.path(), &stated).unwrap_err().to_string();
        assert!(why.starts_with("folder/x: folder is a symbolic link"), "{why}");
        assert_eq!(fs::read_to_string(home.path().join("file")).unwrap(), "new");
        assert_eq!(fs::read_to_string(outside.path().join("x")).unwrap(), "outside");
    }
}
