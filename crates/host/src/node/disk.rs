//! Checks that the node's disks still accept writes.
//!
//! If a disk hangs, the node can neither write logs nor serve its agents' HOMEs. If the data disk
//! is full, the host cannot record new assignments. In both cases the node stops renewing its
//! lease, so that the leader moves the agents to other nodes.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use fleet_mutants::panic_if_asked;
use fleet_process::disk_room;
use fleet_runtime::clock::boot_ms;

/// Least free space that the data disk must have, in bytes.
const ROOM_BYTES: u64 = 64 << 10;

/// Name of the test file in the directory of HOMEs. No fleet can have this name.
const HOMES_PROBE: &str = ".disk-probe";

/// Name of the test file in the data directory.
const DATA_PROBE: &str = "disk-probe";

/// Returns the content of a test file: the time since boot, and the calendar time after which this
/// daemon renews no lease without another write. Both are in milliseconds.
fn probe_bytes(begun_ms: u64, period: Duration) -> Vec<u8> {
    let until = (SystemTime::now() + 2 * period).duration_since(UNIX_EPOCH).unwrap_or_default();
    let until_ms = u64::try_from(until.as_millis()).unwrap_or(u64::MAX);
    [begun_ms.to_le_bytes(), until_ms.to_le_bytes()].concat()
}

/// Returns the time until which the previous daemon of this data directory may have worked; none
/// if that daemon was of release 0.2.0 or older. Call this before the disk probe starts.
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

/// Handle to the disk probes: one thread for each disk, which writes and syncs a few bytes
/// periodically.
#[derive(Clone)]
pub struct DiskProbe {
    /// Start time of the last successful write to each disk, in milliseconds of `CLOCK_BOOTTIME`.
    written_ms: Vec<Arc<AtomicU64>>,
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
        let mut probe =
            Self { written_ms: Vec::new(), needed: Arc::default(), period, previous_daemon };
        let (room, needed) = (directory.join("disk-room"), probe.needed.clone());
        // Overwriting the test file succeeds on a full disk, too. So check the free space as well.
        probe.watch(directory.join(DATA_PROBE), move |written| {
            written?;
            disk_room(&room, ROOM_BYTES.saturating_add(needed.load(Ordering::Relaxed)))
        })?;
        fs::create_dir_all(homes)?;
        if fs::metadata(homes)?.dev() != fs::metadata(directory)?.dev() {
            // A full disk of HOMEs is no failure: its agents filled it, and a move would not help
            // them.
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
        let written_ms = Arc::new(AtomicU64::new(boot_ms()));
        self.written_ms.push(written_ms.clone());
        std::thread::Builder::new().name("disk-probe".into()).spawn(move || {
            loop {
                let begun = boot_ms();
                path.parent().into_iter().for_each(panic_if_asked);
                match judge(write(&path, &probe_bytes(begun, period))) {
                    Ok(()) => written_ms.store(begun, Ordering::Relaxed),
                    Err(error) => {
                        tracing::error!(path = %path.display(), %error, "the disk takes no writes");
                    }
                }
                std::thread::sleep(period);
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

    /// Returns whether every disk completed a write that began within the last two periods.
    pub fn fresh(&self) -> bool {
        let within_ms = u64::try_from(2 * self.period.as_millis()).unwrap_or(u64::MAX);
        let oldest = boot_ms().saturating_sub(within_ms);
        self.written_ms.iter().all(|at| at.load(Ordering::Relaxed) >= oldest)
    }

    /// Waits until [`DiskProbe::fresh`] holds.
    pub async fn works(&self) {
        while !self.fresh() {
            tokio::time::sleep(self.period).await;
        }
    }
}
