//! Checks that the node's disks still accept writes.
//!
//! If a disk hangs, the node can neither write logs nor serve its agents' HOMEs. If the data disk
//! is full, the host cannot record new assignments. In both cases the node stops renewing its
//! lease, so that the leader moves the agents to other nodes.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use fleet_mutants::panic_if_asked;
use fleet_process::disk_room;
use fleet_runtime::clock::boot_ms;

/// Least free space that the data disk must have, in bytes.
const ROOM_BYTES: u64 = 64 << 10;

/// Time for which a write may take longer than the period. A slow disk must not cost the lease,
/// because all nodes may have such disks.
const SLOW_WRITE: Duration = Duration::from_millis(2_500);

/// Number of writes of which the median duration counts.
const WRITES_TIMED: usize = 5;

/// Name of the test file in the directory of HOMEs. No fleet can have this name.
const HOMES_PROBE: &str = ".disk-probe";

/// Name of the test file in the data directory.
const DATA_PROBE: &str = "disk-probe";

/// Returns the content of a test file: the time since boot, and the calendar time after which this
/// daemon renews no lease without another write. Both are in milliseconds.
fn probe_bytes(begun_ms: u64, period: Duration) -> Vec<u8> {
    let until =
        (SystemTime::now() + period + SLOW_WRITE).duration_since(UNIX_EPOCH).unwrap_or_default();
    let until_ms = u64::try_from(until.as_millis()).unwrap_or(u64::MAX);
    [begun_ms.to_le_bytes(), until_ms.to_le_bytes()].concat()
}

/// Returns the time until which the previous daemon of this data directory may have worked; none
/// if no daemon has noted such a time. Call this before the disk probe starts.
pub fn previous_daemon(directory: &Path) -> Option<SystemTime> {
    let bytes = fs::read(directory.join(DATA_PROBE)).ok()?;
    let until_ms = u64::from_le_bytes(bytes.get(8..16)?.try_into().ok()?);
    let until = UNIX_EPOCH.checked_add(Duration::from_millis(until_ms))?;
    Some(until.min(SystemTime::now()))
}

/// Writes `bytes` to the start of a file and waits until they are on disk.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The latest writes to one disk. Times are in milliseconds of `CLOCK_BOOTTIME`.
#[derive(Default)]
struct Writes {
    directory: PathBuf,
    /// Start time of the last successful write.
    written_ms: u64,
    /// Error of the latest write, in words.
    error: Option<String>,
    durations_ms: VecDeque<u64>,
}

impl Writes {
    fn note(&mut self, begun_ms: u64, took_ms: u64, result: io::Result<()>) {
        self.error = result.err().map(|error| error.to_string());
        if self.error.is_none() {
            self.written_ms = begun_ms;
            self.durations_ms.push_front(took_ms);
            self.durations_ms.truncate(WRITES_TIMED);
        }
    }

    /// Returns why the disk counts as failed. A single error is harmless.
    fn fault(&self, now_ms: u64, period: Duration) -> Option<String> {
        let limit = period
            + if self.error.is_some() { (period * 3 / 2).min(SLOW_WRITE) } else { SLOW_WRITE };
        (now_ms.saturating_sub(self.written_ms) > millis(limit)).then(|| {
            let why = self.error.as_deref().unwrap_or("a write hangs");
            format!("{}: {why}", self.directory.display())
        })
    }

    fn median_ms(&self) -> Option<u64> {
        let mut sorted = Vec::from(self.durations_ms.clone());
        sorted.sort_unstable();
        (sorted.len() == WRITES_TIMED).then(|| sorted[WRITES_TIMED / 2])
    }
}

/// Handle to the disk probes: one thread for each disk, which writes and syncs a few bytes
/// periodically.
#[derive(Clone)]
pub struct DiskProbe {
    /// The writes to each disk. The disk of the data directory comes first.
    disks: Vec<Arc<Mutex<Writes>>>,
    /// Size of the ledger entry that last failed for lack of space, in bytes; 0 if none did.
    needed: Arc<AtomicU64>,
    period: Duration,
    previous_daemon: Option<SystemTime>,
}

impl DiskProbe {
    /// Starts to probe the disk of `directory` every `period`, and the disk of `homes` if that is
    /// another one.
    ///
    /// # Errors
    /// If the directory of HOMEs or a thread cannot be created.
    pub fn start(directory: &Path, homes: &Path, period: Duration) -> io::Result<Self> {
        let previous_daemon = previous_daemon(directory);
        let mut probe = Self { disks: Vec::new(), needed: Arc::default(), period, previous_daemon };
        let (room, needed) = (directory.join("disk-room"), probe.needed.clone());
        // Overwriting the test file succeeds on a full disk, too. So check the free space as well.
        probe.watch(directory.join(DATA_PROBE), move |written| {
            written?;
            disk_room(&room, ROOM_BYTES.saturating_add(needed.load(Ordering::Relaxed)))
        })?;
        fs::create_dir_all(homes)?;
        if fs::metadata(homes)?.dev() != fs::metadata(directory)?.dev() {
            // A full disk of HOMEs is no failure: the node needs its lease to hand HOMEs over.
            // `foreign_files.rs` finds out whether a move would help.
            probe.watch(homes.join(HOMES_PROBE), |written| match written {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
                _ => written,
            })?;
        }
        Ok(probe)
    }

    /// Starts a thread that writes the file at `path`. `judge` turns the result of each write into
    /// the state of the disk.
    fn watch(
        &mut self,
        path: PathBuf,
        judge: impl Fn(io::Result<()>) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let period = self.period;
        let directory = path.parent().unwrap_or(&path).to_owned();
        let writes = Writes { directory, written_ms: boot_ms(), ..Writes::default() };
        let writes = Arc::new(Mutex::new(writes));
        self.disks.push(writes.clone());
        std::thread::Builder::new().name("disk-probe".into()).spawn(move || {
            loop {
                let begun = boot_ms();
                path.parent().into_iter().for_each(panic_if_asked);
                let written = write(&path, &probe_bytes(begun, period));
                let took_ms = boot_ms().saturating_sub(begun);
                let result = judge(written).inspect_err(|error| {
                    tracing::error!(path = %path.display(), %error, "the disk takes no writes");
                });
                writes.lock().expect("no holder panics").note(begun, took_ms, result);
                std::thread::sleep(period.saturating_sub(Duration::from_millis(took_ms)));
            }
        })?;
        Ok(())
    }

    /// Returns the result of [`previous_daemon`] from before the first write.
    pub(crate) fn previous_daemon(&self) -> Option<SystemTime> {
        self.previous_daemon
    }

    /// Sets how many bytes the data disk must have free in addition to [`ROOM_BYTES`], because a
    /// write of that size failed. 0 resets this.
    pub(crate) fn needs(&self, bytes: usize) {
        self.needed.store(u64::try_from(bytes).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the disk that fails or hangs, with its error.
    pub(crate) fn fault(&self) -> Option<String> {
        let now_ms = boot_ms();
        self.disks
            .iter()
            .find_map(|it| it.lock().expect("no holder panics").fault(now_ms, self.period))
    }

    /// Returns the median duration of the latest syncs on the slowest disk, in milliseconds, and
    /// whether that disk has only the HOMEs.
    pub(crate) fn slowest_sync(&self) -> Option<(u64, bool)> {
        let median = |(index, disk): (usize, &Arc<Mutex<Writes>>)| {
            Some((disk.lock().expect("no holder panics").median_ms()?, index > 0))
        };
        self.disks.iter().enumerate().filter_map(median).max()
    }

    /// Waits until all disks accept writes.
    pub async fn works(&self) {
        while self.fault().is_some() {
            tokio::time::sleep(self.period).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_of_a_second_are_slow_but_no_fault_in_any_profile() {
        for period_ms in [250, 750, 1_500] {
            let mut writes = Writes::default();
            for begun_ms in (0..5).map(|number| number * period_ms.max(1_000)) {
                assert_eq!(writes.fault(begun_ms + 1_000, Duration::from_millis(period_ms)), None);
                writes.note(begun_ms, 1_000, Ok(()));
            }
            writes.note(9_000, 1, Ok(()));
            assert_eq!(writes.median_ms(), Some(1_000));
        }
    }

    #[test]
    fn the_slower_of_both_disks_counts() {
        let slowest = |syncs_ms: [u64; 2]| {
            let disk = |ms| Writes { durations_ms: [ms; WRITES_TIMED].into(), ..Writes::default() };
            let disks = syncs_ms.map(|ms| Arc::new(Mutex::new(disk(ms)))).into();
            let (needed, period) = (Arc::default(), Duration::ZERO);
            DiskProbe { disks, needed, period, previous_daemon: None }.slowest_sync()
        };
        assert_eq!([slowest([2, 700]), slowest([300, 2])], [Some((700, true)), Some((300, false))]);
    }

    #[test]
    fn a_fault_names_the_directory_and_ends_with_a_write() {
        let period = Duration::from_millis(1_500);
        let mut writes = Writes { directory: "/data".into(), ..Writes::default() };
        assert_eq!(writes.fault(4_001, period).unwrap(), "/data: a write hangs");
        writes.note(1_500, 0, Err(io::Error::other("read-only")));
        assert_eq!(writes.fault(3_001, period), None);
        assert_eq!(writes.fault(4_001, period).unwrap(), "/data: read-only");
        writes.note(4_500, 0, Ok(()));
        assert_eq!(writes.fault(4_501, period), None);
    }
}
