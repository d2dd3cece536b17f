//! Finds the files that processes can change without an event.
//!
//! A write through a shared memory mapping changes the file's times only if the page was clean. An
//! asynchronous write (`io_submit`) changes them when it begins, and may reach the disk much later.
//! Neither causes an event. So the times of such files do not prove that a round has their content.
//!
//! The lists in `/proc` are exact only while the processes stand still. A look at running processes
//! therefore only adds to the findings.
//!
//! Limits: tmpfs has no clean pages, so its times can miss a write through a mapping that is not
//! writable at any look. Processes outside the agent are not examined.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fs, io,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::Path,
};

use rustix::{
    fs::{AtFlags, Dir, FileType, Mode, OFlags, makedev, open, statat},
    io::Errno,
};

use crate::{FileError, error::At, finding::Subject};

/// End of the line with which `/proc/PID/maps` lists a ring for asynchronous writes.
const ASYNCHRONOUS_RING: &[u8] = b"/[aio] (deleted)";
/// Maximum number of descriptors that one freeze examines. They take about 50 ms.
const DESCRIPTORS_MAX: usize = 20_000;

/// Positions in `/proc/PID/stat`, after the name: the minor and major page faults of a process, its
/// start, which tells two processes with one id apart, and the size of all its mappings.
const COUNTED_FIELDS: [usize; 4] = [7, 9, 19, 20];

type Counts = [u64; COUNTED_FIELDS.len()];

/// Returns none for a process whose main thread has exited, because it states no size.
fn counts_of(process: u32) -> Option<Counts> {
    let text: Vec<u8> = fs::read(format!("/proc/{process}/stat")).ok()?;
    // The process chooses its name, which may have brackets and spaces.
    let after_name: &[u8] = text.rsplit(|byte| *byte == b')').next()?;
    let fields: Vec<&str> = str::from_utf8(after_name).ok()?.split_ascii_whitespace().collect();
    let mut counts: Counts = Counts::default();
    for (count, position) in counts.iter_mut().zip(COUNTED_FIELDS) {
        *count = fields.get(position)?.parse().ok()?;
    }
    Some(counts).filter(|[.., size]| *size > 0)
}

/// The mappings of each process at the last freeze.
///
/// A list takes some 300 microseconds, and a database has dozens of idle processes. A new mapping
/// changes the size of a process, and its first write causes a page fault. So equal counts spare the
/// list. They never spare a comparison of files.
#[derive(Debug, Default)]
pub(crate) struct Listed(BTreeMap<u32, (Counts, Mappings)>);

impl Listed {
    /// Returns the mappings of `processes`.
    pub(crate) fn find(
        &mut self,
        subject: &Subject,
        processes: &[u32],
        is_frozen: bool,
    ) -> Result<Mappings, FileError> {
        let (mut all, mut listed) = (Mappings::default(), BTreeMap::new());
        for process in processes.iter().copied() {
            let counts: Option<Counts> = counts_of(process);
            let mut found = Mappings::default();
            match self.0.get(&process).filter(|(known, _)| Some(*known) == counts) {
                Some((_, known)) => found.add(known),
                None => found
                    .add_process(subject, process)
                    .at(Path::new(&format!("/proc/{process}")))?,
            }
            all.add(&found);
            listed.extend(counts.map(|counts| (process, (counts, found))));
        }
        if is_frozen {
            self.0 = listed;
        }
        Ok(all)
    }
}

/// Replaces the failure for a process, thread or descriptor that has ended by an empty result.
fn unless_ended<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::NOENT | Errno::SRCH) => Ok(T::default()),
        _ => result,
    }
}

fn threads_of(process: u32) -> io::Result<Vec<u32>> {
    let list = || -> io::Result<Vec<u32>> {
        let mut threads: Vec<u32> = Vec::new();
        for entry in fs::read_dir(format!("/proc/{process}/task"))? {
            threads.extend(entry?.file_name().to_str().and_then(|it| it.parse::<u32>().ok()));
        }
        Ok(threads)
    };
    unless_ended(list())
}

/// The shared mappings of an agent. Files appear as inodes, because a file may have lost the name
/// by which it was opened.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Mappings {
    /// Files that every pass has to read.
    pub(crate) writable: BTreeSet<u64>,
    /// Files that are mapped for reading, but that `mprotect` can make writable at any time.
    pub(crate) protected: BTreeSet<u64>,
    /// True if a process can have asynchronous writes in flight. The kernel does not say to which
    /// files, and such a write outlasts its descriptor.
    pub(crate) has_ring: bool,
}

impl Mappings {
    pub(crate) fn add(&mut self, found: &Self) {
        self.writable.extend(&found.writable);
        self.protected.extend(&found.protected);
        self.has_ring |= found.has_ring;
    }

    fn add_process(&mut self, subject: &Subject, process: u32) -> io::Result<()> {
        // All threads have the same mappings, but a main thread that has exited lists none.
        if !self.add_thread(subject, process)? {
            for thread in threads_of(process)? {
                if self.add_thread(subject, thread)? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns false if the thread has exited.
    fn add_thread(&mut self, subject: &Subject, thread: u32) -> io::Result<bool> {
        let maps: Vec<u8> = unless_ended(fs::read(format!("/proc/{thread}/maps")))?;
        for line in maps.split(|byte| *byte == b'\n') {
            self.has_ring |= line.ends_with(ASYNCHRONOUS_RING);
            self.add_line(subject, thread, line);
        }
        Ok(!maps.is_empty())
    }

    /// Adds a line such as `7f00-7f01 rw-s 00000000 fe:01 1234   /path`.
    fn add_line(&mut self, subject: &Subject, thread: u32, line: &[u8]) -> Option<()> {
        let mut fields = line.splitn(6, |byte| *byte == b' ');
        let range: &[u8] = fields.next()?;
        let access = fields.next().filter(|access| access.ends_with(b"s"))?;
        let (major, minor) = str::from_utf8(fields.nth(1)?).ok()?.split_once(':')?;
        let number = |hex| u32::from_str_radix(hex, 16).ok();
        let inode = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
        let path = fields.next()?.trim_ascii_start();
        // On Btrfs, this list names another device than `stat` does.
        let is_inside = makedev(number(major)?, number(minor)?) == subject.device
            || path.starts_with(subject.home.as_os_str().as_bytes());
        let is_open_for_writing = || {
            // The permissions of the link are those with which the file was opened.
            let link = format!("/proc/{thread}/map_files/{}", range.escape_ascii());
            fs::symlink_metadata(link).map_or(true, |it| it.mode() & Mode::WUSR.bits() != 0)
        };
        if is_inside && access.contains(&b'w') {
            self.writable.insert(inode);
        } else if is_inside && is_open_for_writing() {
            self.protected.insert(inode);
        }
        Some(())
    }
}

/// Returns the inodes on `device` for which frozen `processes` have a descriptor that can write;
/// none if the list would be incomplete.
pub(crate) fn open_for_writing(device: u64, processes: &[u32]) -> Option<BTreeSet<u64>> {
    let mut search = Descriptors { device, ..Descriptors::default() };
    for process in processes {
        // Each thread may have a table of its own.
        for thread in threads_of(*process).ok()? {
            unless_ended(search.add_table(&format!("/proc/{process}/task/{thread}"))).ok()?;
        }
    }
    Some(search.inodes)
}

#[derive(Default)]
struct Descriptors {
    device: u64,
    inodes: BTreeSet<u64>,
    sockets: HashSet<u64>,
    count: usize,
}

impl Descriptors {
    /// Adds the descriptors of the thread with this directory in `/proc`.
    fn add_table(&mut self, thread: &str) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = open(format!("{thread}/fd"), flags, Mode::empty())?;
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            let name = entry.file_name();
            self.count += 1;
            if self.count > DESCRIPTORS_MAX {
                return Err(io::Error::other("too many descriptors"));
            }
            // The permissions of the link are those with which the file was opened.
            let link = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
            if !Mode::from_raw_mode(link.st_mode).contains(Mode::WUSR) {
                continue;
            }
            // The failure for one descriptor must not count as the end of the thread.
            let file = statat(&directory, name, AtFlags::empty()).map_err(io::Error::other)?;
            let is_socket: bool = FileType::from_raw_mode(file.st_mode) == FileType::Socket;
            if file.st_dev == self.device {
                self.inodes.insert(file.st_ino);
            } else if is_socket && self.sockets.insert(file.st_ino) {
                let about =
                    fs::read_to_string(format!("{thread}/fdinfo/{}", name.to_string_lossy()))?;
                // The kernel counts the descriptors that wait in a socket, but does not name them.
                if about.lines().any(|line| line.starts_with("scm_fds:") && line != "scm_fds: 0") {
                    return Err(io::Error::other("descriptors are in flight"));
                }
            }
        }
        Ok(())
    }
}
