//! The clocks of the product and their purposes.
//!
//! A lease holder uses [`boot_ms`], which keeps counting while the machine sleeps. If the machine
//! wakes up late, the holder finds that its lease is over. A lease waiter uses [`raw_ms`], which no
//! time service adjusts and which stops during sleep, so the waiter can wait too long but never too
//! short. Voters date and expire records by [`cluster_now`], which one wrong calendar cannot move.
//! Each node expires files by [`expiry_time`].

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, SystemTime},
};

use fleet_types::Timestamp;
use nix::time::{ClockId, clock_gettime};

/// Largest difference between two calendars that counts as none, in milliseconds.
pub const TOLERANCE_MS: u64 = 5_000;

/// The clocks of a test program. The cell stays empty in the product's programs.
static REPLACEMENT: OnceLock<fn(ClockId) -> u64> = OnceLock::new();

/// The cluster's time minus [`boot_ms`], so that a step of this machine's calendar leaves it alone.
static CLUSTER_OFFSET_MS: AtomicI64 = AtomicI64::new(NO_OFFSET);
/// The same for the time that the leader has last told this node, which need not be a voter.
static TOLD_OFFSET_MS: AtomicI64 = AtomicI64::new(NO_OFFSET);
const NO_OFFSET: i64 = i64::MIN;

/// Lets each clock of this process return `now_ms(clock)`, for good. Only the first call counts.
///
/// Clippy forbids this call outside the testbed, because leases are safe only on the kernel's
/// clocks. No feature of cargo could draw that line, because one build unifies the features of all
/// programs.
pub fn replace_for_tests(now_ms: fn(ClockId) -> u64) {
    REPLACEMENT.get_or_init(|| now_ms);
}

fn milliseconds(clock: ClockId) -> u64 {
    if let Some(now_ms) = REPLACEMENT.get() {
        return now_ms(clock);
    }
    let now = clock_gettime(clock).expect("Linux has this clock");
    let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
    seconds * 1_000 + u64::try_from(now.tv_nsec()).unwrap_or(0) / 1_000_000
}

/// Returns the milliseconds since boot, including sleep (`CLOCK_BOOTTIME`). For lease holders.
pub fn boot_ms() -> u64 {
    milliseconds(ClockId::CLOCK_BOOTTIME)
}

/// Returns the milliseconds since an arbitrary moment, never adjusted (`CLOCK_MONOTONIC_RAW`). For
/// lease waiters.
pub fn raw_ms() -> u64 {
    milliseconds(ClockId::CLOCK_MONOTONIC_RAW)
}

/// Returns the current calendar time, which can jump.
pub fn now() -> Timestamp {
    Timestamp(milliseconds(ClockId::CLOCK_REALTIME))
}

/// Notes the present time on which most voters agree, or forgets it.
pub fn set_agreed(time: Option<Timestamp>) {
    set_offset(&CLUSTER_OFFSET_MS, time);
}

/// Notes the cluster's present time, as the leader has told it. Only [`file_time`] uses that time.
pub fn set_told(time: Timestamp) {
    set_offset(&TOLD_OFFSET_MS, Some(time));
}

fn set_offset(offset: &AtomicI64, time: Option<Timestamp>) {
    let offset_ms: Option<i64> = time.and_then(|time| time.0.checked_signed_diff(boot_ms()));
    offset.store(offset_ms.unwrap_or(NO_OFFSET), Ordering::Relaxed);
}

fn time_at(offset: &AtomicI64) -> Option<Timestamp> {
    let offset_ms: i64 = offset.load(Ordering::Relaxed);
    (offset_ms != NO_OFFSET).then(|| Timestamp(boot_ms().saturating_add_signed(offset_ms)))
}

/// Returns the time of [`set_agreed`], plus the time that has passed since that call.
pub fn agreed() -> Option<Timestamp> {
    time_at(&CLUSTER_OFFSET_MS)
}

/// Returns the cluster's time: [`now`], unless that differs from the [`agreed`] time.
pub fn cluster_now() -> Timestamp {
    let own: Timestamp = now();
    agreed().filter(|time| time.0.abs_diff(own.0) > TOLERANCE_MS).unwrap_or(own)
}

/// Returns the cluster's time as the time of a file; none until this node has learnt that time.
pub fn file_time() -> Option<SystemTime> {
    let cluster_ms: u64 = agreed().or_else(|| time_at(&TOLD_OFFSET_MS))?.0;
    let own_ms: u64 = now().0;
    let difference: Duration = Duration::from_millis(cluster_ms.abs_diff(own_ms));
    Some(if cluster_ms < own_ms {
        SystemTime::now() - difference
    } else {
        SystemTime::now() + difference
    })
}

/// Returns the time by which a node deletes old files: the earlier one of [`file_time`] and its own
/// calendar, so that neither deletes a file early. With none, the node must delete nothing.
pub fn expiry_time() -> Option<SystemTime> {
    file_time().map(|time| time.min(SystemTime::now()))
}
