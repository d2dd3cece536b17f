//! Finds the files that processes can change without an event.
//!
//! A write through a shared memory mapping causes no event. It changes the file's times only if the
//! page was clean. So a file that is mapped for writing has to be read in every round. A file that
//! is open for writing may have been mapped for a moment, which its times show.

use std::{collections::BTreeMap, fs, os::unix::ffi::OsStrExt, path::Path};

use rustix::fs::{AtFlags, Dir, Mode, OFlags, makedev, open, statat};

use crate::marks::Mark;

/// The files in one HOME that processes have open for writing or mapped.
pub(crate) struct OpenFiles<'a> {
    /// Path of HOME without symbolic links, and the device of its file system.
    home: &'a Path,
    device: u64,
    /// The files by their inodes, because a file may have lost the name by which it was opened.
    pub(crate) inodes: BTreeMap<u64, Mark>,
}

impl<'a> OpenFiles<'a> {
    /// Looks at `processes`. A process that has ended meanwhile has closed its files, which events
    /// report.
    pub(crate) fn find(home: &'a Path, device: u64, processes: &[u32]) -> Self {
        let mut found = Self { home, device, inodes: BTreeMap::new() };
        for process in processes {
            let maps = fs::read(format!("/proc/{process}/maps")).unwrap_or_default();
            for line in maps.split(|byte| *byte == b'\n') {
                found.add_mapping(line);
            }
            found.add_descriptors(*process);
        }
        found
    }

    /// Adds a line such as `7f00-7f01 rw-s 00000000 fe:01 1234   /path`.
    fn add_mapping(&mut self, line: &[u8]) -> Option<()> {
        let mut fields = line.splitn(6, |byte| *byte == b' ');
        let access = fields.nth(1).filter(|access| access.ends_with(b"s"))?;
        let (major, minor) = str::from_utf8(fields.nth(1)?).ok()?.split_once(':')?;
        let number = |hex| u32::from_str_radix(hex, 16).ok();
        let inode = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
        let path = fields.next()?.trim_ascii_start();
        // On Btrfs, this list names another device than `stat` does.
        let is_inside = makedev(number(major)?, number(minor)?) == self.device
            || path.starts_with(self.home.as_os_str().as_bytes());
        if is_inside {
            self.inodes.entry(inode).or_default().is_written |= access.contains(&b'w');
        }
        Some(())
    }

    fn add_descriptors(&mut self, process: u32) -> Option<()> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = open(format!("/proc/{process}/fd"), flags, Mode::empty()).ok()?;
        for entry in Dir::read_from(&directory).ok()?.map_while(Result::ok) {
            let name = entry.file_name();
            // The permissions of the link are those with which the file was opened.
            let link = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW);
            if link.is_ok_and(|link| Mode::from_raw_mode(link.st_mode).contains(Mode::WUSR))
                && let Ok(file) = statat(&directory, name, AtFlags::empty())
                && file.st_dev == self.device
            {
                self.inodes.entry(file.st_ino).or_default();
            }
        }
        Some(())
    }
}
