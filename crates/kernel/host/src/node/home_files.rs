//! Writes the files that an owner states into the HOME of an agent.
//!
//! # Guarantees
//! - Root writes here, and the agent may have left anything in its HOME. Each directory is
//!   therefore opened below the previous one without following a link, and a file is replaced by a
//!   rename.
//! - A file or folder that the agent had before the owner stated its path stays beside the new
//!   file. It comes back when the owner no longer states the path.
//! - A file that is no longer stated is removed only if the host wrote the file and the agent has
//!   not changed it. A folder that the host made is removed only if it is empty.
//!
//! A record in HOME lists the written files. It moves with the HOME, so that a file that is written
//! `once` is not written again on the next node.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read, Write},
    os::{fd::OwnedFd, unix::fs::fchown},
    path::Path,
};

use fleet_proto::{
    convert::files::{RECORD, check_path, digest},
    v1::File,
};
use fleet_types::limits::FLEET_FILES_UNPACKED_BYTES_MAX;
use rustix::{
    fs::{
        AtFlags, FileType, Mode, OFlags, Stat, mkdirat, open, openat, renameat, statat, unlinkat,
    },
    io::Errno,
};
use serde::{Deserialize, Serialize};

/// Name under which a file is written before it is renamed.
const TEMPORARY: &str = ".fleet-new";
/// Ending of the name under which the agent's own file is kept.
const KEPT: &str = ".before-manifest";
/// Ending of the name under which a changed file is kept when it must leave its place.
const CHANGED: &str = ".from-manifest";
/// Largest record that is read, in bytes.
const RECORD_BYTES_MAX: usize = 4 << 20;

/// Everything that the host has done in a HOME.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The stated files, by path.
    files: BTreeMap<String, Given>,
    /// Paths of the folders that the host has made.
    folders: BTreeSet<String>,
}

/// The record of one stated file.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Given {
    /// Digest of the content that the host wrote; none if the agent had the file already.
    written: Option<String>,
    /// True if the host restores the content before each start.
    is_restored: bool,
    /// Number in the name under which the agent's earlier file or folder is kept.
    kept: Option<u32>,
}

/// Returns the name under which a file is set aside. Numbers begin with 1.
fn aside(name: &str, ending: &str, number: u32) -> String {
    if number == 1 { format!("{name}{ending}") } else { format!("{name}{ending}-{number}") }
}

/// An open directory in HOME.
struct Directory {
    handle: OwnedFd,
    uid: u32,
}

impl Directory {
    /// Opens the directory that contains `path`, and returns it with the name of the file.
    ///
    /// Makes missing folders if `made` is given, and adds their paths there.
    fn above<'p>(
        &self,
        path: &'p str,
        mut made: Option<&mut BTreeSet<String>>,
    ) -> io::Result<(Self, &'p str)> {
        check_path(path).map_err(io::Error::other)?;
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut handle = self.handle.try_clone()?;
        let mut start = 0;
        for (end, _) in path.match_indices('/') {
            let name = &path[start..end];
            let is_new = made.is_some()
                && match mkdirat(&handle, name, Mode::RWXU) {
                    Err(Errno::EXIST) => false,
                    result => result.map(|()| true)?,
                };
            handle = match openat(&handle, name, flags, Mode::empty()) {
                Err(Errno::LOOP | Errno::NOTDIR) => {
                    let why =
                        format!("{} is a symbolic link or a file, not a folder", &path[..end]);
                    return Err(io::Error::other(why));
                }
                opened => opened?,
            };
            if let Some(made) = made.as_mut().filter(|_| is_new) {
                made.insert(path[..end].into());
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
        self.write_through(TEMPORARY, name, content, executable)
    }

    fn write_through(
        &self,
        temporary: &str,
        name: &str,
        content: &[u8],
        executable: bool,
    ) -> io::Result<()> {
        // An interrupted start may have left the temporary file.
        let _ = unlinkat(&self.handle, temporary, AtFlags::empty());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = if executable { Mode::RWXU } else { Mode::RUSR | Mode::WUSR };
        let mut file = fs::File::from(openat(&self.handle, temporary, flags, mode)?);
        fchown(&file, Some(self.uid), Some(self.uid))?;
        file.write_all(content)?;
        // Otherwise a power cut could leave an empty file that is never written again.
        file.sync_data()?;
        Ok(renameat(&self.handle, temporary, &self.handle, name)?)
    }

    fn is_folder(&self, name: &str) -> bool {
        self.about(name).is_some_and(|about| FileType::from_raw_mode(about.st_mode).is_dir())
    }

    /// Renames a file or folder to a free name with an ending, and returns the number in that name.
    fn set_aside(&self, name: &str, ending: &str) -> io::Result<u32> {
        let is_free = |number: &u32| self.about(&aside(name, ending, *number)).is_none();
        let number = (1..u32::MAX).find(is_free).ok_or(Errno::EXIST)?;
        renameat(&self.handle, name, &self.handle, aside(name, ending, number))?;
        Ok(number)
    }

    /// Writes a stated file, and notes that in the record.
    fn give(&self, file: &File, record: &mut Record) -> io::Result<()> {
        if file.once && record.files.contains_key(&file.path) {
            return Ok(());
        }
        let (directory, name) = self.above(&file.path, Some(&mut record.folders))?;
        let mut given = record.files.get(&file.path).cloned().unwrap_or_default();
        let about = directory.about(name);
        let is_same = about.is_some_and(|it| (it.st_mode & 0o100 != 0) == file.executable)
            && directory.content(name, file.content.len()).is_some_and(|it| it == file.content);
        if is_same && !given.is_restored || file.once && about.is_some() {
            record.files.insert(file.path.clone(), given);
            return Ok(());
        }
        if about.is_some() && !given.is_restored || directory.is_folder(name) {
            given.kept = Some(directory.set_aside(name, KEPT)?);
            // The agent's file must come back even if the new file cannot be written.
            given.is_restored = true;
            record.files.insert(file.path.clone(), given.clone());
        }
        if !is_same {
            directory.write(name, &file.content, file.executable)?;
        }
        given.written = Some(digest([&*file.content]));
        given.is_restored = !file.once;
        record.files.insert(file.path.clone(), given);
        Ok(())
    }

    /// Removes a written file unless the agent has changed the file, and brings back what the agent
    /// had at that path. With `must_leave`, a changed file is set aside.
    fn take_back(&self, path: &str, given: &Given, must_leave: bool) -> io::Result<()> {
        let (directory, name) = self.above(path, None)?;
        let content = directory.content(name, FLEET_FILES_UNPACKED_BYTES_MAX);
        if content.is_some_and(|content| Some(digest([&*content])) == given.written) {
            unlinkat(&directory.handle, name, AtFlags::empty())?;
        } else if must_leave && given.is_restored && directory.about(name).is_some() {
            directory.set_aside(name, CHANGED)?;
        }
        let Some(kept) = given.kept.map(|number| aside(name, KEPT, number)) else { return Ok(()) };
        // A changed file is no newer state of a folder, so the folder gets its place back.
        if directory.is_folder(&kept) && directory.about(name).is_some() {
            directory.set_aside(name, CHANGED)?;
        }
        if directory.about(name).is_none() {
            renameat(&directory.handle, kept, &directory.handle, name)?;
        }
        Ok(())
    }

    /// Removes a folder if it is empty.
    fn remove_folder(&self, path: &str) -> io::Result<()> {
        let (directory, name) = self.above(path, None)?;
        Ok(unlinkat(&directory.handle, name, AtFlags::REMOVEDIR)?)
    }
}

/// Makes the HOME of an agent have the stated files. No process of the agent may run.
///
/// # Errors
/// The message names the file that could not be written.
pub(crate) fn write(home: &Path, uid: u32, files: &BTreeMap<String, File>) -> io::Result<()> {
    change(home, uid, files, |_| true, false)
}

/// Works like [`write`] for an agent that runs, but changes only the chosen paths.
///
/// The agent reads each file either old or new. Deeper files come first, so that a failure leaves
/// the files above them as they were. A file that is no longer stated always leaves its place.
pub(crate) fn write_some(
    home: &Path,
    uid: u32,
    files: &BTreeMap<String, File>,
    is_chosen: impl Fn(&str) -> bool,
) -> io::Result<()> {
    change(home, uid, files, is_chosen, true)
}

fn change(
    home: &Path,
    uid: u32,
    files: &BTreeMap<String, File>,
    is_chosen: impl Fn(&str) -> bool,
    is_running: bool,
) -> io::Result<()> {
    let home = open_home(home, uid)?;
    let stored = home.content(RECORD, RECORD_BYTES_MAX).unwrap_or_default();
    let before: Record = serde_json::from_slice(&stored).unwrap_or_default();
    let mut record = before.clone();
    let named =
        |path: &str, error: io::Error| io::Error::new(error.kind(), format!("{path}: {error}"));
    let mut removed: io::Result<()> = Ok(());
    for (path, given) in before.files.iter().filter(|(path, _)| is_chosen(path)) {
        // A file that is `once` again, as after an undo, gets the agent's content back.
        if files.get(path).is_none_or(|file| file.once && given.is_restored) {
            match home.take_back(path, given, is_running) {
                Err(error) if is_running && error.kind() != io::ErrorKind::NotFound => {
                    removed = Err(named(path, error));
                }
                // Before a start, a file that cannot be removed stays as the agent's own.
                _ => drop(record.files.remove(path)),
            }
        }
    }
    // In this order, a folder comes after the folders in it.
    for folder in before.folders.iter().rev().filter(|folder| is_chosen(folder)) {
        let inside = format!("{folder}/");
        let next = files.range(inside.clone()..).next();
        if next.is_none_or(|(path, _)| !path.starts_with(&inside)) {
            // A folder with files of the agent stays.
            let _ = home.remove_folder(folder);
            record.folders.remove(folder);
        }
    }
    let mut chosen: Vec<_> = files.iter().filter(|(path, _)| is_chosen(path)).collect();
    if is_running {
        chosen.sort_by_key(|(path, _)| Reverse(path.matches('/').count()));
    }
    let given = removed.and_then(|()| {
        chosen.into_iter().try_for_each(|(path, file)| {
            home.give(file, &mut record).map_err(|error| named(path, error))
        })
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
    // Different tasks write different records, so each record has its own temporary file.
    open_home(home, uid)?.write_through(&format!("{name}.new"), name, content, false)
}

/// Removes a file that the host keeps at the top of HOME, and waits for the disk if there was one.
pub(crate) fn remove_record(home: &Path, uid: u32, name: &str) -> io::Result<()> {
    // Nothing can be read from a HOME that cannot be opened, or from a folder of this name.
    let Ok(home) = open_home(home, uid) else { return Ok(()) };
    if home.about(name).is_some() && !home.is_folder(name) {
        unlinkat(&home.handle, name, AtFlags::empty())?;
        rustix::fs::fsync(&home.handle)?;
    }
    Ok(())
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
    fn a_write_of_some_paths_leaves_the_others_to_the_agent() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        state(home, &[("notes", "1", false), ("gone", "1", false), ("s/old/a", "1", false)])
            .unwrap();
        fs::write(home.join("notes"), "own").unwrap();
        let files = ["notes", "s/new/a"].map(|path| {
            (path.to_owned(), File { path: path.into(), content: b"2".into(), ..File::default() })
        });
        let uid: u32 = home.metadata().unwrap().uid();
        write_some(home, uid, &files.into(), |path| path.starts_with("s/")).unwrap();
        let read = |path: &str| fs::read_to_string(home.join(path)).unwrap();
        assert_eq!(["notes", "gone", "s/new/a"].map(read), ["own", "1", "2"]);
        assert!(!home.join("s/old").exists());
        state(home, &[]).unwrap();
        assert!(!home.join("gone").exists() && !home.join("s").exists());
    }

    #[test]
    #[ignore = "needs root"]
    fn a_running_agent_loses_a_changed_skill_and_keeps_its_persona_after_a_failure() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let edit = |paths: [&str; 2]| {
            let files = paths.map(|path| {
                let file = File { path: path.into(), content: b"2".into(), ..File::default() };
                (path.to_owned(), file)
            });
            write_some(home, home.metadata().unwrap().uid(), &files.into(), |_| true)
        };
        let read = |path: &str| fs::read_to_string(home.join(path)).ok();
        state(home, &[("SOUL", "1", false), ("s/old/a", "1", false)]).unwrap();
        fs::write(home.join("s/old/a"), "own").unwrap();
        fs::write(home.join("s/file"), "").unwrap();
        assert!(edit(["SOUL", "s/file/a"]).is_err());
        assert_eq!(read("SOUL").unwrap(), "1");
        assert_eq!(["s/old/a", "s/old/a.from-manifest"].map(read), [None, Some("own".into())]);

        edit(["SOUL", "s/new/a"]).unwrap();
        fs::rename(home.join("s/new"), home.join("moved")).unwrap();
        symlink("../moved", home.join("s/new")).unwrap();
        let why: String = edit(["SOUL", "s/other/a"]).unwrap_err().to_string();
        assert!(why.starts_with("s/new/a: s/new is a symbolic link"), "{why}");
    }

    /// Returns the paths below a folder with the contents of the files, without the record.
    fn listing(folder: &Path) -> BTreeMap<std::path::PathBuf, Option<String>> {
        let mut all = BTreeMap::new();
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                all.extend(listing(&path));
            }
            all.insert(path.clone(), fs::read_to_string(path).ok());
        }
        all.retain(|path, _| !path.ends_with(RECORD));
        all
    }

    #[test]
    #[ignore = "needs root"]
    fn an_undo_leaves_the_home_as_it_was() {
        let paths = ["new", "deep/er/new", "folder", "folder/own", "own", "same", "memory"];
        for (path, once) in paths.into_iter().flat_map(|path| [(path, false), (path, true)]) {
            let home = tempfile::tempdir().unwrap();
            let home = home.path();
            let earlier = [("memory", "seed", true)];
            state(home, &earlier).unwrap();
            fs::create_dir(home.join("folder")).unwrap();
            for own in ["folder/own", "own", "own.before-manifest", "memory"] {
                fs::write(home.join(own), own).unwrap();
            }
            fs::write(home.join("same"), "stated").unwrap();
            let before = listing(home);
            // An agent that fails starts several times.
            for _ in 0..2 {
                state(home, &[earlier[0], (path, "stated", once)]).unwrap();
            }
            assert!(once || fs::read_to_string(home.join(path)).unwrap() == "stated", "{path}");
            state(home, &earlier).unwrap();
            assert_eq!(listing(home), before, "{path}, once: {once}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn an_undo_keeps_everything_that_the_agent_wrote_meanwhile() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        fs::create_dir(home.join("folder")).unwrap();
        state(home, &[("folder", "1", false), ("made/a", "1", false), ("m", "1", true)]).unwrap();
        for path in ["folder", "made/own", "m"] {
            fs::write(home.join(path), "own").unwrap();
        }
        state(home, &[]).unwrap();
        for path in ["folder.from-manifest", "made/own", "m"] {
            assert_eq!(fs::read_to_string(home.join(path)).unwrap(), "own");
        }
        assert!(home.join("folder").is_dir() && !home.join("made/a").exists());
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

    #[test]
    fn a_stored_record_keeps_its_format() {
        let stored =
            r#"{"files":{"a/b":{"written":"0f","is_restored":true,"kept":2}},"folders":["a"]}"#;
        let read: Record = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), stored);
    }
}
