//! The folders and the results of tasks in a HOME.
//!
//! `.tasks/ID/` is the folder of an attempt, and `.tasks/results/` has an archive for each reply.
//! The daemon is root and the agent can change all these paths. Therefore each access goes through
//! a `Tree`, and takes only regular files that the agent owns.

use std::{
    ffi::CStr,
    fs::{File, Metadata},
    io::{self, ErrorKind, Read, Write},
    os::{
        fd::OwnedFd,
        unix::fs::{FileExt, MetadataExt, fchown},
    },
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use fleet_proto::storage::ArchiveEntry;
use fleet_types::{
    TaskId, check_file_name,
    limits::{TASK_FILES_BYTES_MAX, TASK_FILES_MAX},
};
use rustix::{
    fs::{AtFlags, Dir, DirEntry, Mode, OFlags, Stat, fchmod, fstat, mkdirat, renameat, statat},
    io::Errno,
};

use crate::{
    room::{Admitted, ENTRY_BYTES, Purpose, Room},
    task_archive::{Archive, Cipher, REPLY, copy_entry},
    trash::Trash,
    tree::{Tree, is_gone, split},
};

/// Directory in a HOME with the folders of tasks and of messages.
pub const DIRECTORY: &str = ".tasks";
/// Directory with the archives of results.
const RESULTS: &str = ".tasks/results";
/// Name of the archive that is being written.
const UNFINISHED: &str = "unfinished";
/// Time for which a folder stays for the further turns of its conversation.
const FOLDER_KEPT: Duration = Duration::from_secs(24 * 3_600);
/// Time by which an archive outlasts its term, because the task ends after the archive is written.
const MARGIN: Duration = Duration::from_secs(600);
/// Time that a hold adds to an archive.
const HOLD: Duration = Duration::from_secs(3_600);
/// Most files and directories below `out`.
const OUTPUT_ENTRIES_MAX: usize = 10 * TASK_FILES_MAX;

/// Returns the name of a result's archive. The name tells a sweep how long the archive stays.
pub fn result_name(task: TaskId, revision: u64, keep_seconds: u64) -> String {
    format!("{task}-{revision}.{keep_seconds}")
}

fn refused(path: &str, why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{path:?} {why}"))
}

fn failed(path: &str, error: Errno) -> io::Error {
    if error != Errno::NOENT && is_gone(error) {
        return refused(path, "is a link or a special file; only regular files are allowed");
    }
    io::Error::new(error.kind(), format!("{path:?}: {error}"))
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn entries(
    directory: &OwnedFd,
) -> io::Result<impl Iterator<Item = Result<DirEntry, Errno>> + use<>> {
    let is_dots = |it: &DirEntry| matches!(it.file_name().to_bytes(), b"." | b"..");
    Ok(Dir::read_from(directory)?.filter(move |entry| !entry.as_ref().is_ok_and(is_dots)))
}

/// The folders of tasks in one HOME or copy.
#[derive(Debug)]
pub struct TaskFolders {
    tree: Tree,
    uid: u32,
    gid: u32,
}

impl TaskFolders {
    /// Opens a HOME. New files get the owner of the HOME.
    pub fn open(home: &Path) -> io::Result<Self> {
        let tree: Tree = Tree::new(home)?;
        let about: Stat = fstat(tree.root())?;
        Ok(Self { tree, uid: about.st_uid, gid: about.st_gid })
    }

    fn directory(&self, path: &str) -> io::Result<OwnedFd> {
        self.tree.directory(path.as_bytes()).map_err(|error| failed(path, error))
    }

    fn make_directory(&self, path: &str) -> io::Result<OwnedFd> {
        let directory: OwnedFd = match if_present(self.directory(path))? {
            Some(directory) => directory,
            None if path.is_empty() => return Err(ErrorKind::NotFound.into()),
            None => {
                let (parent, name): (&str, &str) = path.rsplit_once('/').unwrap_or(("", path));
                match mkdirat(self.make_directory(parent)?, name, Mode::RWXU) {
                    Ok(()) | Err(Errno::EXIST) => self.directory(path)?,
                    Err(error) => return Err(failed(path, error)),
                }
            }
        };
        // A directory with content is not new, and must keep its owner.
        if fstat(&directory)?.st_uid != self.uid && entries(&directory)?.next().is_none() {
            fchown(&directory, Some(self.uid), Some(self.gid))?;
        }
        Ok(directory)
    }

    fn regular_file(&self, path: &str, flags: OFlags) -> io::Result<(File, Metadata)> {
        let file: File =
            self.tree.open(path.as_bytes(), flags).map_err(|it| failed(path, it))?.into();
        let about: Metadata = file.metadata()?;
        if about.is_file() { Ok((file, about)) } else { Err(failed(path, Errno::NXIO)) }
    }

    /// Opens a file and returns its size. Refuses a hard link to the file of another user.
    fn own_file(&self, path: &str, flags: OFlags) -> io::Result<(File, u64)> {
        let (file, about): (File, Metadata) = self.regular_file(path, flags)?;
        if about.uid() != self.uid {
            return Err(refused(path, "does not belong to the agent"));
        }
        Ok((file, about.len()))
    }

    fn create(&self, path: &str) -> io::Result<File> {
        self.make_directory(path.rsplit_once('/').map_or("", |(parent, _)| parent))?;
        let file: File = self.regular_file(path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?.0;
        fchown(&file, Some(self.uid), Some(self.gid))?;
        Ok(file)
    }

    fn admit(&self, bytes: u64) -> io::Result<Admitted> {
        Ok(Room::of(self.tree.root()).admit(Purpose::Start, bytes + ENTRY_BYTES)?)
    }

    fn delete(&self, path: &[u8]) -> io::Result<()> {
        let (parent, name): (&[u8], &[u8]) = split(path);
        let mut trash: Trash = Trash::ABSENT;
        match self.tree.directory(parent) {
            Err(error) if is_gone(error) => Ok(()),
            parent => trash.remove(&parent?, name),
        }
    }

    /// Creates a folder with its directory `out`, unless both exist.
    pub fn prepare(&self, folder: &str) -> io::Result<()> {
        // Otherwise one task that leaves a link here would fail all later tasks.
        for path in [DIRECTORY, RESULTS].map(str::as_bytes) {
            if matches!(self.tree.directory(path), Err(Errno::LOOP | Errno::NOTDIR)) {
                self.delete(path)?;
            }
        }
        self.make_directory(&format!("{DIRECTORY}/{folder}/out")).map(drop)
    }

    /// Deletes a folder with its content.
    pub fn remove(&self, folder: &str) -> io::Result<()> {
        self.delete(format!("{DIRECTORY}/{folder}").as_bytes())
    }

    /// Writes bytes into a file of a folder, and creates the file and its directories if needed.
    pub fn write(&self, folder: &str, name: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        let path: String = format!("{DIRECTORY}/{folder}/{name}");
        path.split('/').try_for_each(check_file_name).map_err(|why| refused(name, why))?;
        let _room: Admitted = self.admit(data.len() as u64)?;
        let file: File = match self.own_file(&path, OFlags::WRONLY) {
            Err(error) if error.kind() == ErrorKind::NotFound && offset == 0 => {
                self.create(&path)?
            }
            opened => opened?.0,
        };
        file.write_all_at(data, offset)
    }

    /// Lets the agent execute a file of a folder.
    pub fn make_executable(&self, folder: &str, name: &str) -> io::Result<()> {
        Ok(fchmod(self.read(folder, name)?, Mode::RWXU)?)
    }

    /// Opens a regular file of a folder.
    pub fn read(&self, folder: &str, name: &str) -> io::Result<File> {
        Ok(self.own_file(&format!("{DIRECTORY}/{folder}/{name}"), OFlags::RDONLY)?.0)
    }

    /// Returns the name, the path and the size of each file that the agent hands in.
    ///
    /// The file `result` has the name [`REPLY`], and comes first.
    pub fn outputs(&self, folder: &str) -> io::Result<Vec<Output>> {
        let out: String = format!("{DIRECTORY}/{folder}/out");
        let mut found: Vec<Output> = Vec::new();
        let mut pending: Vec<String> = vec![out.clone()];
        let mut seen: usize = 0;
        while let Some(parent) = pending.pop() {
            let Some(directory) = if_present(self.directory(&parent))? else { continue };
            for entry in entries(&directory)? {
                let entry: DirEntry = entry?;
                let Ok(last) = entry.file_name().to_str() else {
                    return Err(refused(&parent, "has a name that is not UTF-8"));
                };
                let path: String = format!("{parent}/{last}");
                let name: String = path[out.len() + 1..].to_owned();
                check_file_name(&name).map_err(|why| refused(&name, why))?;
                if self.directory(&path).is_ok() {
                    pending.push(path);
                } else {
                    found.push(Output {
                        size: self.own_file(&path, OFlags::RDONLY)?.1,
                        name,
                        path,
                    });
                }
                seen += 1;
                if found.len() > TASK_FILES_MAX || seen > OUTPUT_ENTRIES_MAX {
                    let why: String = format!("has more than {TASK_FILES_MAX} files; pack them");
                    return Err(refused(&out, &why));
                }
            }
        }
        let path: String = format!("{DIRECTORY}/{folder}/result");
        if let Some((_, size)) = if_present(self.own_file(&path, OFlags::RDONLY))? {
            found.push(Output { name: REPLY.into(), path, size });
        }
        found.sort_unstable();
        Ok(found)
    }

    /// Stores the outputs as the archive `name`. `reply` counts unless an output has the reply.
    pub fn store_result(
        &self,
        name: &str,
        cipher: &Cipher,
        reply: &str,
        outputs: &[Output],
    ) -> io::Result<Archive> {
        let reply: Option<&str> = outputs.iter().all(|it| it.name != REPLY).then_some(reply);
        let start: u64 = reply.map_or(0, str::len) as u64;
        let size: u64 = outputs.iter().map(|it| it.size).fold(start, u64::saturating_add);
        if size > TASK_FILES_BYTES_MAX {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                format!(
                    "the reply and its files have {size} bytes, and {TASK_FILES_BYTES_MAX} are allowed"
                ),
            ));
        }
        let _room: Admitted = self.admit(size)?;
        let unfinished: String = format!("{RESULTS}/{UNFINISHED}");
        self.delete(unfinished.as_bytes())?;
        self.create(&unfinished)
            .and_then(|file| self.pack(file, name, cipher, reply, outputs))
            .inspect_err(
                // A partial archive would keep the HOME full. The sweep makes up for a failure.
                |_| drop(self.delete(unfinished.as_bytes())),
            )
    }

    /// Fills the unfinished archive `file`, and renames the archive to `name`.
    fn pack(
        &self,
        file: File,
        name: &str,
        cipher: &Cipher,
        reply: Option<&str>,
        outputs: &[Output],
    ) -> io::Result<Archive> {
        let mut index: Vec<ArchiveEntry> = Vec::new();
        let sink = |entry: usize| {
            let mut file: &File = &file;
            move |number: usize, block: &mut Vec<u8>| {
                cipher.encrypt((entry, number), block);
                file.write_all(block)
            }
        };
        if let Some(reply) = reply {
            index.push(copy_entry(REPLY, reply.as_bytes(), sink(0))?);
        }
        for output in outputs {
            let source: File = self.own_file(&output.path, OFlags::RDONLY)?.0;
            let executable: bool = source.metadata()?.mode() & 0o100 != 0;
            let entry: ArchiveEntry =
                copy_entry(&output.name, source.take(output.size + 1), sink(index.len()))?;
            if entry.size != output.size {
                return Err(refused(&output.path, "was still being written after the reply"));
            }
            index.push(ArchiveEntry { executable, ..entry });
        }
        let archive: Archive = Archive::finish(file, index, cipher.clone())?;
        let results: OwnedFd = self.directory(RESULTS)?;
        renameat(&results, UNFINISHED, &results, name)?;
        Ok(archive)
    }

    /// Opens the archive of a result.
    pub fn result(&self, name: &str, cipher: &Cipher) -> io::Result<Archive> {
        let file: File = self.regular_file(&format!("{RESULTS}/{name}"), OFlags::RDONLY)?.0;
        Archive::open(file, cipher.clone())
    }

    /// Postpones the deletion of a result whose term `keep` is over at `now`.
    ///
    /// The file's time carries the hold, so that the hold outlasts a move and a restart.
    pub fn hold(&self, name: &str, keep: Duration, now: SystemTime) -> io::Result<()> {
        let file: File = self.own_file(&format!("{RESULTS}/{name}"), OFlags::RDONLY)?.0;
        if now.duration_since(file.metadata()?.modified()?).is_ok_and(|age| age > keep) {
            file.set_modified(now - keep.saturating_sub(HOLD))?;
        }
        Ok(())
    }

    /// Deletes the results and the folders whose time is over at `now`, except the folder `in_use`.
    pub fn sweep(&self, now: SystemTime, in_use: &str) -> io::Result<()> {
        self.sweep_directory(RESULTS, now, |name| {
            let seconds: Option<u64> = name.rsplit_once('.').and_then(|(_, it)| it.parse().ok());
            Duration::from_secs(seconds.unwrap_or(0)).saturating_add(MARGIN)
        })?;
        self.sweep_directory(DIRECTORY, now, |name| {
            // An imported HOME may have files of its own here.
            let is_folder: bool = name.parse::<TaskId>().is_ok() || name.starts_with("message-");
            if is_folder && name != in_use { FOLDER_KEPT } else { Duration::MAX }
        })
    }

    fn sweep_directory(
        &self,
        path: &str,
        now: SystemTime,
        kept: impl Fn(&str) -> Duration,
    ) -> io::Result<()> {
        let Some(directory) = if_present(self.directory(path))? else { return Ok(()) };
        let now: Duration = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut trash: Trash = Trash::ABSENT;
        for entry in entries(&directory)? {
            let entry: DirEntry = entry?;
            let name: &CStr = entry.file_name();
            let Ok(about) = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
            let written: Duration = Duration::from_secs(about.st_mtime.try_into().unwrap_or(0));
            if now.saturating_sub(written) > kept(&name.to_string_lossy()) {
                trash.remove(&directory, name.to_bytes())?;
            }
        }
        Ok(())
    }
}

/// A file that an agent hands in.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Output {
    name: String,
    /// Path below HOME.
    path: String,
    size: u64,
}
