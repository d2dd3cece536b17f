//! The service manager's watchdog, which starts the daemon again when a loop of it hangs.
//!
//! Each important loop has a [`Pulse`] and marks the start of each iteration with it. The watchdog
//! gets its sign of life as long as every loop makes progress, or waits for something outside the
//! daemon.

use std::{
    io,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::clock::raw_ms;

/// Marks a loop that is waiting, in place of the time of its last iteration.
const WAITS: u64 = u64::MAX;

/// Number of checks within the time that the service manager allows.
const LOOKS: u32 = 4;

#[derive(Debug)]
struct Turns {
    name: &'static str,
    /// Start of the last iteration, in milliseconds of [`raw_ms`], or [`WAITS`].
    last_ms: AtomicU64,
}

/// The loops that must not hang. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Watchdog {
    loops: Arc<Mutex<Vec<Weak<Turns>>>>,
}

/// Sign of life of one loop. The loop is watched until this value is dropped.
#[derive(Debug)]
pub struct Pulse(Arc<Turns>);

impl Pulse {
    /// Marks the start of an iteration.
    pub fn beat(&self) {
        self.0.last_ms.store(raw_ms(), Ordering::Relaxed);
    }

    /// Awaits `other` without a time limit, for example a quorum that is missing, or a long pause.
    pub async fn wait<T>(&self, other: impl Future<Output = T>) -> T {
        self.0.last_ms.store(WAITS, Ordering::Relaxed);
        let answer = other.await;
        self.beat();
        answer
    }

    /// Marks an iteration every `period`, as long as the thread that polls this future is not
    /// blocked. Never returns.
    pub async fn beat_every(self, period: Duration) {
        loop {
            self.beat();
            tokio::time::sleep(period).await;
        }
    }
}

impl Watchdog {
    /// Starts watching a loop, whose first iteration begins now.
    pub fn watch(&self, name: &'static str) -> Pulse {
        let turns = Arc::new(Turns { name, last_ms: AtomicU64::new(raw_ms()) });
        self.loops.lock().expect("no holder panics").push(Arc::downgrade(&turns));
        Pulse(turns)
    }

    /// Names the loops whose last iteration began more than `limit_ms` before `now_ms`.
    fn hanging(&self, now_ms: u64, limit_ms: u64) -> Vec<&'static str> {
        let mut loops = self.loops.lock().expect("no holder panics");
        loops.retain(|turns| turns.strong_count() > 0);
        let all = loops.iter().filter_map(Weak::upgrade);
        let late = |turns: &Arc<Turns>| {
            now_ms.saturating_sub(turns.last_ms.load(Ordering::Relaxed)) > limit_ms
        };
        all.filter(late).map(|turns| turns.name).collect()
    }

    /// Starts a thread that calls `feed` several times within `patience`, the time that the service
    /// manager allows, as long as no loop has hung for half of it.
    ///
    /// # Errors
    /// When no thread can be made.
    pub fn start(&self, patience: Duration, feed: impl Fn() + Send + 'static) -> io::Result<()> {
        let limit_ms = u64::try_from(patience.as_millis() / 2).unwrap_or(u64::MAX);
        let watchdog = self.clone();
        let watch = move || {
            let mut known = Vec::new();
            loop {
                let hanging = watchdog.hanging(raw_ms(), limit_ms);
                if hanging.is_empty() {
                    feed();
                } else if hanging != known {
                    tracing::error!(
                        loops = hanging.join(", "),
                        "part of the daemon hangs; the service manager starts it again soon"
                    );
                }
                known = hanging;
                std::thread::sleep(patience / LOOKS);
            }
        };
        std::thread::Builder::new().name("watchdog".into()).spawn(watch)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loop_that_hangs_is_named() {
        let watchdog = Watchdog::default();
        let (renewal, fence, ended) =
            (watchdog.watch("renewal"), watchdog.watch("fence"), watchdog.watch("ended"));
        drop(ended);
        let began_ms = renewal.0.last_ms.load(Ordering::Relaxed);
        let named = |after_ms| watchdog.hanging(began_ms + after_ms, 1_000);
        fence.0.last_ms.store(began_ms + 5_000, Ordering::Relaxed);
        assert_eq!(named(1_000), [""; 0]);
        assert_eq!(named(1_001), ["renewal"]);
        assert_eq!(named(6_001), ["renewal", "fence"]);
    }

    #[test]
    fn a_loop_that_waits_is_not_named_until_it_goes_on() {
        let watchdog = Watchdog::default();
        let pulse = watchdog.watch("fence");
        let late = || !watchdog.hanging(raw_ms() + 10_000, 1_000).is_empty();
        assert!(late());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(pulse.wait(async { assert!(!late()) }));
        assert!(late());
    }
}
