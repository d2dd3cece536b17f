//! The paused clock.
//!
//! Problem: tokio advances a paused clock whenever no task is ready, even while another thread or
//! the kernel is about to wake a task. Timeouts would then fire by chance.
//!
//! Choice: all nodes run on one thread, with Raft and its syncs. Before that thread rests,
//! `sockets.rs` asks the kernel whether bytes are on their way. Tokio itself holds the clock during
//! `spawn_blocking`.
//!
//! Guarantee: computing, the disk and the network take no time, however busy the machine is.

mod lockstep;
mod sockets;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use fleet_runtime::clock;
use nix::time::ClockId;
use tokio::{
    runtime::{Builder, Runtime},
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};

pub(crate) use self::lockstep::{Lockstep, Stepped};
use self::sockets::Sockets;

/// Calendar time at which each test begins: 2030-01-01 12:00:00 UTC.
const START_MS: u64 = 1_893_499_200_000;
/// Pause between two checks of [`within`].
const POLL: Duration = Duration::from_millis(50);

/// Lets the tests of one process take turns, because they share clocks and file descriptors.
static TURN: Mutex<()> = Mutex::new(());
/// Time at which the current test began.
static START: Mutex<Option<Instant>> = Mutex::new(None);
/// Time that only the calendar has skipped in the current test.
static SKIPPED: Mutex<Duration> = Mutex::new(Duration::ZERO);

fn now_ms(clock: ClockId) -> u64 {
    let start: Instant = START.lock().expect("no holder panics").expect("a test has begun");
    let mut passed: Duration = start.elapsed();
    if clock == ClockId::CLOCK_REALTIME {
        passed += *SKIPPED.lock().expect("no holder panics");
    }
    START_MS + u64::try_from(passed.as_millis()).expect("a short test")
}

/// Lets only the calendar jump ahead on all nodes. Leases, sessions and timers go on undisturbed.
pub fn skip_calendar(by: Duration) {
    *SKIPPED.lock().expect("no holder panics") += by;
    clock::set_agreed(None);
}

/// Takes all of [`skip_calendar`] back.
pub fn reset_calendar() {
    *SKIPPED.lock().expect("no holder panics") = Duration::ZERO;
    clock::set_agreed(None);
}

/// Lets the clocks of the product jump ahead, while tokio's timers stay. The jump ends all leases.
pub fn jump(by: Duration) {
    *START.lock().expect("no holder panics").as_mut().expect("a test has begun") -= by;
}

/// Runs `test` on the paused clock, which all clocks of the product follow.
pub(crate) fn run_paused(test: impl Future<Output = ()>) {
    let _turn: MutexGuard<'_, ()> = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let sockets: Sockets = Sockets::default();
    let busy: Arc<Notify> = Arc::default();
    let woken: Arc<Notify> = busy.clone();
    let runtime: Runtime = Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .on_thread_park(move || {
            if !sockets.are_quiet() {
                busy.notify_one();
            }
        })
        .build()
        .expect("a runtime");
    // While a task is ready, tokio polls the sockets and leaves the clock alone.
    runtime.spawn(async move {
        loop {
            woken.notified().await;
        }
    });
    runtime.block_on(async {
        *START.lock().expect("no holder panics") = Some(Instant::now());
        *SKIPPED.lock().expect("no holder panics") = Duration::ZERO;
        #[expect(clippy::disallowed_methods, reason = "no real agent runs in this process")]
        clock::replace_for_tests(now_ms);
        clock::set_agreed(None);
        test.await;
    });
}

/// Repeats `check` until it returns a value. Panics after exactly `seconds` on the paused clock.
pub async fn within<T>(seconds: u64, what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let end: Instant = Instant::now() + Duration::from_secs(seconds);
    loop {
        // The further millisecond lets a check finish that begins at the very end.
        if let Ok(Some(found)) = timeout_at(end + Duration::from_millis(1), check()).await {
            return found;
        }
        assert!(Instant::now() < end, "waited {seconds} s for {what}");
        sleep_until(end.min(Instant::now() + POLL)).await;
    }
}
