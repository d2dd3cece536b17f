//! Admits the cluster's own writes to a disk, by their size.
//!
//! Each disk has a *reserve*, which belongs to the agents. Copies, journals, earlier states,
//! mirrors, restores, imports and logs ask here before they write, and fail instead of using the
//! reserve. Writes that are admitted but not complete count as written, so that two writers cannot
//! both get the last free room.

use std::{
    collections::BTreeMap,
    io,
    os::fd::AsFd,
    path::Path,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use rustix::fs::{StatVfs, fstat, fstatvfs, stat, statvfs};

/// The reserve is 1/`RESERVE_PART` of a disk, but at most `RESERVE_BYTES_MAX`.
const RESERVE_PART: u64 = 10;
const RESERVE_BYTES_MAX: u64 = 6 << 30;
/// A disk counts as full with less than 1/`INODES_PART` of its inodes, or `INODES_MAX` if that is
/// less.
const INODES_PART: u64 = 50;
const INODES_MAX: u64 = 100_000;
/// Room that a file or a directory takes besides its content, in bytes.
pub(crate) const ENTRY_BYTES: u64 = 4_096;
/// Bytes that an operation may write for its own records without admission. A copy on a full disk
/// could otherwise not even follow a deletion.
pub(crate) const SMALL_BYTES: u64 = 1 << 20;

/// The purpose of a write, which decides how much room must stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// An earlier state that can wait. Leaves room for the updates of copies.
    History,
    /// Any other write of the cluster.
    Cluster,
    /// The HOME of an agent that is about to start here. These files are the agent's own, so they
    /// may use half of the reserve.
    Start,
}

/// A write does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the disk has no room for {} MiB more: {} MiB are free, and {} MiB must stay free for agents; \
     remove files there, or enlarge the disk",
    .bytes.div_ceil(1 << 20).max(1), .free >> 20, .floor >> 20
)]
pub struct NoRoom {
    bytes: u64,
    free: u64,
    floor: u64,
}

impl From<NoRoom> for io::Error {
    fn from(error: NoRoom) -> Self {
        Self::new(io::ErrorKind::StorageFull, error)
    }
}

/// The writes of this process to one disk.
#[derive(Default)]
struct Account {
    /// Bytes that are admitted, and may not be written yet.
    pending: u64,
    /// Time of the last refusal of a write that cannot wait.
    refused: Option<Instant>,
}

/// Returns the accounts of all disks, by device number.
fn accounts() -> MutexGuard<'static, BTreeMap<u64, Account>> {
    static ACCOUNTS: Mutex<BTreeMap<u64, Account>> = Mutex::new(BTreeMap::new());
    ACCOUNTS.lock().expect("no holder panics")
}

/// Room for one write. Drop this value when the write has ended.
#[derive(Debug)]
#[must_use]
pub struct Admitted {
    device: u64,
    bytes: u64,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        accounts().entry(self.device).or_default().pending -= self.bytes;
    }
}

/// The room on a disk at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    device: u64,
    /// Bytes that agents can still write.
    pub free: u64,
    /// Size of the reserve, in bytes.
    pub reserve: u64,
    /// Bytes that all files take.
    pub used: u64,
}

impl Room {
    /// Stands for a file system that tells no size. The writes themselves report a failure there.
    const UNKNOWN: Self = Self { device: 0, free: u64::MAX, reserve: 0, used: 0 };

    /// Measures the disk that has `path`, or will have `path` once the path exists.
    pub fn at(path: &Path) -> Self {
        let measure = |path: &Path| Some(Self::new(stat(path).ok()?.st_dev, &statvfs(path).ok()?));
        path.ancestors().find_map(measure).unwrap_or(Self::UNKNOWN)
    }

    /// Measures the disk of an open file.
    pub(crate) fn of(file: impl AsFd) -> Self {
        match (fstat(&file), fstatvfs(&file)) {
            (Ok(about), Ok(disk)) => Self::new(about.st_dev, &disk),
            _ => Self::UNKNOWN,
        }
    }

    fn new(device: u64, disk: &StatVfs) -> Self {
        if disk.f_blocks == 0 {
            return Self::UNKNOWN;
        }
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        let has_inodes: bool = disk.f_favail >= INODES_MAX.min(disk.f_files / INODES_PART);
        Self {
            device,
            free: if has_inodes { bytes(disk.f_bavail) } else { 0 },
            reserve: RESERVE_BYTES_MAX.min(bytes(disk.f_blocks) / RESERVE_PART),
            used: bytes(disk.f_blocks.saturating_sub(disk.f_bfree)),
        }
    }

    /// Returns whether both values describe the same disk.
    pub fn is_same_disk(&self, other: &Self) -> bool {
        self.device == other.device
    }

    /// Returns the bytes that must be free after a write.
    fn floor(&self, purpose: Purpose) -> u64 {
        match purpose {
            Purpose::History => 2 * self.reserve,
            // The margin covers labels and the records of the file system.
            Purpose::Cluster => self.reserve + self.reserve / 8,
            Purpose::Start => self.reserve / 2,
        }
    }

    /// Returns the size of the largest write that fits, in bytes.
    pub fn available(&self, purpose: Purpose) -> u64 {
        let pending: u64 = accounts().get(&self.device).map_or(0, |account| account.pending);
        self.free.saturating_sub(pending).saturating_sub(self.floor(purpose))
    }

    /// Returns whether the reserve is in use. A disk that `was_short` stays so until the cluster
    /// can write again, so that the answer does not flap.
    pub fn is_short(&self, was_short: bool) -> bool {
        self.free < if was_short { self.floor(Purpose::Cluster) } else { self.reserve }
    }

    /// Returns whether a write that cannot wait was refused within the last `period`.
    pub fn has_refused(&self, period: Duration) -> bool {
        let refused: Option<Instant> = accounts().get(&self.device).and_then(|it| it.refused);
        refused.is_some_and(|at| at.elapsed() < period)
    }

    /// Admits a write of `bytes`, or fails if the write does not fit.
    pub fn admit(self, purpose: Purpose, bytes: u64) -> Result<Admitted, NoRoom> {
        let mut accounts: MutexGuard<'_, BTreeMap<u64, Account>> = accounts();
        let account: &mut Account = accounts.entry(self.device).or_default();
        let free: u64 = self.free.saturating_sub(account.pending);
        let floor: u64 = self.floor(purpose);
        if free.checked_sub(bytes).is_none_or(|left| left < floor) {
            if purpose != Purpose::History {
                account.refused = Some(Instant::now());
            }
            return Err(NoRoom { bytes, free, floor });
        }
        account.pending += bytes;
        Ok(Admitted { device: self.device, bytes })
    }
}

/// Admits a write of the cluster with `bytes` at `path`, which need not exist yet.
pub fn admit(path: &Path, bytes: u64) -> Result<Admitted, NoRoom> {
    Room::at(path).admit(Purpose::Cluster, bytes)
}

/// Returns the most bytes that [`admit`] would admit now.
pub fn available(path: &Path) -> u64 {
    Room::at(path).available(Purpose::Cluster)
}

/// Returns the room that `entries` files and directories with `bytes` of content take at most.
pub fn on_disk(bytes: u64, entries: u64) -> u64 {
    bytes.saturating_add(entries.saturating_mul(ENTRY_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_writers_cannot_both_get_the_last_room() {
        let room = Room { device: u64::MAX, free: 1_000, reserve: 80, used: 0 };
        let first = room.admit(Purpose::Cluster, 900).unwrap();
        assert_eq!(room.available(Purpose::Cluster), 10);
        assert!(room.admit(Purpose::History, 0).is_err() && !room.has_refused(Duration::MAX));
        assert!(room.admit(Purpose::Cluster, 11).is_err() && room.has_refused(Duration::MAX));
        assert!(room.admit(Purpose::Start, 60).is_ok());
        drop(first);
        assert!(room.admit(Purpose::Cluster, 910).is_ok());
        assert!(room.admit(Purpose::Cluster, u64::MAX).is_err());
    }
}
