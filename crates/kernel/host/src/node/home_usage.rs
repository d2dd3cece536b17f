//! Decides when to measure the size of an agent's HOME.
//!
//! Problem: not every file system has quotas, and counting a HOME with many files takes long.
//!
//! Choice: a HOME is scanned once the whole disk has grown by half of what this HOME may still
//! grow. A HOME cannot have reached its limit earlier, whoever wrote the data.
//!
//! When the disk is nearly full, an agent whose HOME keeps growing is stopped before it blocks the
//! others.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use fleet_home::room::Room;
use fleet_process::{DiskUse, disk_usage, disk_use};
use fleet_runtime::shares::{Queue, Turn, apart};
use fleet_types::FleetName;
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep_until, timeout_at},
};

/// Pause between polls of the disk's free space.
const POLL_PAUSE: Duration = Duration::from_secs(1);
/// Report disk growth in steps of this many bytes, because each report wakes every agent's task.
const GROWTH_STEP: u64 = 16 << 20;
/// Longest pauses between scans of a HOME that is within two steps of its limit. The shorter one
/// applies when the HOME is more than half full.
const PAUSE: Duration = Duration::from_secs(10);
const PAUSE_FULL: Duration = Duration::from_secs(1);
/// Longest pauses before the first scan of any other HOME, and between later scans. They catch a
/// HOME that grows while other files are deleted. Each pause varies by a quarter, so that the scans
/// do not coincide.
const PAUSE_FIRST: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// Scans of one HOME may take 1/20 of the time, unless that would require a longer pause than
/// `SHARE_PAUSE_MAX`.
const SCAN_SHARE: u32 = 20;
const SHARE_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The scans of all HOMEs. The long scans of one fleet must not let another fleet fill the disk.
static SCANS: Queue = Queue::new(4, 2);

/// A disk is nearly full when it has less than `LOW` bytes free, or less than 1/[`LOW_PART`] of its
/// size if that is smaller. Until that changes, a HOME may grow by 1/[`SPARE_PART`] of this
/// threshold.
const LOW: u64 = 4 << 30;
const LOW_PART: u64 = 16;
const SPARE_PART: u64 = 8;

/// State of the disk that holds the HOMEs.
#[derive(Clone, Copy, Debug, Default)]
struct Disk {
    /// Bytes written since the daemon started. Deleted files do not reduce this number.
    growth: u64,
    /// Bytes by which each HOME may still grow; none while the disk has enough space.
    spare: Option<u64>,
}

/// Returns by how many bytes each HOME may still grow if the disk is nearly full. The disk counts
/// as nearly full until it has clearly more space again, so that the state does not flap.
fn spare(DiskUse { all, free, .. }: DiskUse, was_low: bool) -> Option<u64> {
    let low = LOW.min(all / LOW_PART);
    let spare = low / SPARE_PART;
    (free < low + if was_low { spare } else { 0 }).then_some(spare)
}

/// Handle to the watcher of the disk that holds the HOMEs.
#[derive(Clone)]
pub(crate) struct DiskGrowth {
    disk: watch::Receiver<Disk>,
}

impl DiskGrowth {
    /// Starts to poll the disk of `path`. `low` receives whether the disk is short of room, which
    /// begins before the disk is nearly full.
    pub(crate) fn start(path: &'static Path, low: watch::Sender<bool>) -> Self {
        let (told, disk) = watch::channel(Disk::default());
        fleet_runtime::spawn(async move {
            let (mut used, mut growth) = (u64::MAX, 0);
            while !told.is_closed() {
                tokio::time::sleep(POLL_PAUSE).await;
                // A file system that hangs blocks this one thread, but no agent.
                let Ok((now, room)) =
                    spawn_blocking(move || (disk_use(path), Room::at(path))).await
                else {
                    return;
                };
                let Some(now) = now else { continue };
                growth += now.used.saturating_sub(used);
                used = now.used;
                let before = *told.borrow();
                let spare = spare(now, before.spare.is_some());
                let was_short: bool = *low.borrow();
                let is_short: bool = room.is_short(was_short);
                if is_short && !was_short {
                    let free_mib = now.free >> 20;
                    tracing::warn!(path = %path.display(), free_mib, "little is left on the disk of HOMEs");
                }
                low.send_if_modified(|was| std::mem::replace(was, is_short) != is_short);
                let step = spare.map_or(GROWTH_STEP, |spare| GROWTH_STEP.min(spare / 2));
                if growth - before.growth >= step || before.spare != spare {
                    told.send_replace(Disk { growth, spare });
                }
            }
        });
        Self { disk }
    }

    fn now(&self) -> Disk {
        *self.disk.borrow()
    }

    /// Waits until the disk has grown to `bytes`, or until it becomes nearly full after it was not
    /// in `before`.
    async fn reached(&mut self, bytes: u64, before: Disk) {
        let is_low = |now: &Disk| now.spare.is_some() && before.spare.is_none();
        if self.disk.wait_for(|now| now.growth >= bytes || is_low(now)).await.is_err() {
            std::future::pending().await
        }
    }
}

/// Result of the last scan of a HOME.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HomeSize {
    /// Size in bytes; none if some directories are nested too deeply to be counted.
    pub(crate) bytes: Option<u64>,
    /// True if a scan has taken place.
    is_known: bool,
    /// Start of the scan, and its duration.
    began: Instant,
    took: Duration,
    /// State of the disk at the start of the scan.
    disk: Disk,
    /// Size of the HOME at the first scan after the disk became nearly full.
    low: Option<u64>,
}

impl HomeSize {
    /// Returns the state before the first scan.
    pub(crate) fn unknown(disk: &DiskGrowth) -> Self {
        let (began, disk) = (Instant::now(), Disk { spare: None, ..disk.now() });
        Self { bytes: Some(0), is_known: false, began, took: Duration::ZERO, disk, low: None }
    }

    /// Returns by how many bytes the HOME has grown since the disk became nearly full, if that is
    /// more than allowed.
    pub(crate) fn overgrown(&self) -> Option<u64> {
        let growth = self.bytes?.saturating_sub(self.low?);
        (growth > self.disk.spare?).then_some(growth)
    }
}

/// Time of the next scan, relative to the start of the last one.
#[derive(Debug, PartialEq, Eq)]
struct Due {
    soonest: Duration,
    /// Scan once the disk has grown by this many bytes.
    growth: u64,
    latest: Duration,
}

impl Due {
    /// Returns when to scan a HOME that may hold `most` bytes.
    fn of(most: u64, last: &HomeSize) -> Self {
        let bytes = last.bytes.unwrap_or(0);
        let growth = most.saturating_sub(bytes).min(last.disk.spare.unwrap_or(u64::MAX)) / 2;
        let soonest = PAUSE_FULL.max(SHARE_PAUSE_MAX.min(last.took * SCAN_SHARE));
        let latest = match growth {
            0..GROWTH_STEP if bytes > most / 2 => PAUSE_FULL,
            0..GROWTH_STEP => PAUSE,
            _ if !last.is_known => PAUSE_FIRST,
            _ => PAUSE_MAX,
        };
        Self { soonest, growth, latest: latest.max(soonest) }
    }
}

/// Waits until the next scan of `home` is due, and scans it.
#[expect(
    clippy::manual_async_fn,
    reason = "an async fn has room for its arguments twice, for as long as each agent runs"
)]
pub(crate) fn next(
    mut disk: DiskGrowth,
    fleet: FleetName,
    home: PathBuf,
    most: u64,
    last: HomeSize,
) -> impl Future<Output = HomeSize> + Send {
    async move {
        let Due { soonest, growth, latest } = Due::of(most, &last);
        let latest =
            if latest > PAUSE { latest.mul_f64(rand::random_range(0.75..1.25)) } else { latest };
        sleep_until((last.began + soonest).into()).await;
        let reached = disk.reached(last.disk.growth + growth, last.disk);
        let _ = timeout_at((last.began + latest).into(), reached).await;
        // The scan owns the turn, because it continues when its caller no longer waits.
        let turn: Turn = Box::pin(SCANS.take(&fleet)).await;
        let (began, disk) = (Instant::now(), disk.now());
        let look = move || {
            let bytes = disk_usage(&home);
            drop(turn);
            let low = disk.spare.and_then(|_| last.low.or(bytes));
            HomeSize { bytes, is_known: true, began, took: began.elapsed(), disk, low }
        };
        apart(look).await.unwrap_or(HomeSize { began, disk, ..last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn size(bytes: u64, took_ms: u64) -> HomeSize {
        let took = Duration::from_millis(took_ms);
        let (began, disk) = (Instant::now(), Disk::default());
        HomeSize { bytes: Some(bytes), is_known: true, began, took, disk, low: None }
    }

    #[test]
    fn a_home_that_grows_on_a_nearly_full_disk_is_overgrown() {
        let of = |all, free| spare(DiskUse { all, used: 0, free }, false);
        assert_eq!((of(100 * GIB, 4 * GIB), of(100 * GIB, 4 * GIB - 1)), (None, Some(GIB / 2)));
        assert_eq!((of(16 * GIB, GIB), of(16 * GIB, GIB - 1)), (None, Some(GIB / 8)));
        let still = |free| spare(DiskUse { all: 100 * GIB, used: 0, free }, true);
        assert_eq!((still(9 * GIB / 2 - 1), still(9 * GIB / 2)), (Some(GIB / 2), None));
        let disk = Disk { growth: 0, spare: Some(GIB / 2) };
        let low = HomeSize { disk, low: Some(8 * GIB), ..size(8 * GIB, 0) };
        let grown = |bytes| HomeSize { bytes: Some(bytes), ..low }.overgrown();
        assert_eq!((grown(8 * GIB + GIB / 2), grown(9 * GIB)), (None, Some(GIB)));
        assert_eq!(HomeSize { disk: Disk::default(), ..low }.overgrown(), None);
        assert_eq!(Due::of(16 * GIB, &low).growth, GIB / 4, "it is looked at as it grows");
    }

    #[test]
    fn a_large_home_is_scanned_as_its_disk_fills() {
        let due = |growth, soonest_s, latest_s| Due {
            soonest: Duration::from_secs(soonest_s),
            growth,
            latest: Duration::from_secs(latest_s),
        };
        let unknown = HomeSize { is_known: false, ..size(0, 0) };
        let of = |last| Due::of(16 * GIB, &last);
        assert_eq!(of(unknown), due(8 * GIB, 1, 60));
        assert_eq!(of(size(GIB, 2)), due(15 * GIB / 2, 1, 300));
        assert_eq!(of(size(15 * GIB, 500)), due(GIB / 2, 10, 300));
        assert_eq!(of(size(16 * GIB, 2)), due(0, 1, 1));
        assert_eq!(of(size(17 * GIB, 30_000)), due(0, 60, 60));
    }

    #[test]
    fn a_small_home_is_scanned_more_often_when_half_full() {
        let most = 20 << 20;
        let latest = |mib: u64| Due::of(most, &size(mib << 20, 0)).latest;
        assert_eq!((latest(0), latest(10), latest(11)), (PAUSE, PAUSE, PAUSE_FULL));
    }

    /// An agent that restarts often keeps the time of its last scan, so that its HOME is still
    /// scanned.
    #[tokio::test]
    async fn a_due_scan_starts_at_once_beside_the_scans_of_another_fleet() {
        let [slow, fleet]: [FleetName; 2] = ["slow", "f"].map(|it| it.parse().unwrap());
        let _long_scans: Vec<Turn> =
            std::iter::from_fn(|| futures::FutureExt::now_or_never(SCANS.take(&slow))).collect();
        let home = tempfile::tempdir().unwrap();
        let (told, disk) = watch::channel(Disk::default());
        let disk = DiskGrowth { disk };
        let last = HomeSize { began: Instant::now() - PAUSE_FULL, ..HomeSize::unknown(&disk) };
        told.send_replace(Disk { growth: GIB / 2, spare: None });
        let next = next(disk, fleet, home.path().into(), GIB, last);
        let looked = tokio::time::timeout(Duration::from_secs(20), next).await.unwrap();
        assert!(looked.is_known && looked.disk.growth == GIB / 2);
    }
}
