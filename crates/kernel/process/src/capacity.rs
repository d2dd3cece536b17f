//! Measures the memory, processors and disk space of this machine.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use fleet_types::Resources;
use procfs::{Current, Meminfo};
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

use crate::usage::FILE_BYTES;

/// Returns the memory and processor time of this machine. A value that cannot be read is 0.
pub fn capacity() -> Resources {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    Resources {
        memory_bytes: Meminfo::current().map_or(0, |memory| memory.mem_total),
        cpu_millis: cores as u64 * 1_000,
        resting_memory_bytes: 0,
    }
}

/// Use of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskUse {
    /// Size of the file system.
    pub all: u64,
    /// Space in use, plus 4 KiB for each file.
    pub used: u64,
    /// Space that users other than root can still fill.
    pub free: u64,
}

impl DiskUse {
    /// Returns the share of the disk that programs can still use, from 0 to 1; none for a disk
    /// without a size.
    pub fn free_share(&self) -> Option<f64> {
        let thousandths = (u128::from(self.free) * 1_000).checked_div(self.all.into())?;
        Some(f64::from(u32::try_from(thousandths).ok()?) / 1_000.0)
    }
}

/// Returns the use of the file system that contains `path`, or `None` if it cannot be read.
pub fn disk_use(path: &Path) -> Option<DiskUse> {
    let held = rustix::fs::statvfs(path).ok()?;
    let blocks = held.f_blocks.saturating_sub(held.f_bfree);
    let files = held.f_files.saturating_sub(held.f_ffree);
    Some(DiskUse {
        all: held.f_blocks * held.f_frsize,
        used: (blocks * held.f_frsize).saturating_add(files.saturating_mul(FILE_BYTES)),
        free: held.f_bavail * held.f_frsize,
    })
}

/// Checks that the disk has room for a file of `bytes` by creating such a file at `path` and
/// removing it.
///
/// The free space that a file system reports is not reliable: ext4 includes blocks that only root
/// may use, and some file systems report nothing at all.
///
/// # Errors
/// When the disk has no room.
pub fn disk_room(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::create(path)?;
    let room = match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        // This file system cannot reserve space. Use the free space that it reports.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
            let full = rustix::fs::fstatvfs(&file)
                .is_ok_and(|held| held.f_blocks > 0 && held.f_bfree * held.f_frsize < bytes);
            if full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        }
        room => room.map_err(io::Error::from),
    };
    fs::remove_file(path).and(room)
}

/// Returns the size in bytes of the file system that `path` is on, or would be on once it exists.
/// Returns 0 if the size cannot be read.
pub fn disk_bytes(path: &Path) -> u64 {
    let mut held = path.ancestors().map(rustix::fs::statvfs);
    let held = held.find(|held| !matches!(held, Err(Errno::NOENT)));
    held.and_then(Result::ok).map_or(0, |held| held.f_blocks * held.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_has_room_or_says_that_it_has_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("room");
        assert!(disk_room(&path, 1).is_ok());
        assert!(disk_room(&path, 1 << 50).is_err());
        assert!(!path.exists());
        assert!(disk_room(&dir.path().join("none/room"), 1).is_err());
    }

    #[test]
    fn a_directory_that_is_yet_to_be_made_is_on_the_disk_of_those_above() {
        let dir = tempfile::tempdir().unwrap();
        let bytes = disk_bytes(dir.path());
        assert!(bytes > 0);
        assert_eq!(disk_bytes(&dir.path().join("none/yet")), bytes);
    }
}
