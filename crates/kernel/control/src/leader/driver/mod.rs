//! Wakes, paces and watches the loops of the leader.
//!
//! # Problem
//! A loop on a timer visits all agents or nodes although nothing has changed. A loop that hangs or
//! keeps failing leaves its work undone without a sign.
//!
//! # Choice
//! Each loop holds a [`Duty`], and ends each pass with [`Duty::rest`]. The next pass begins after a
//! change in one of the loop's topics (`topics.rs`), or at the deadline that the loop names.
//!
//! # Guarantees
//! - A change during a pass causes a further pass.
//! - A loop without a deadline makes a pass once a minute, in case it has missed a change.
//! - [`Driver::troubles`] names each loop that has hung or failed for a minute.

mod jobs;
#[cfg(test)]
mod tests;
mod topics;

use std::{
    fmt::Display,
    future::pending,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use fleet_raft::Node;
use fleet_runtime::watchdog::{Pulse, Watchdog};
use futures::FutureExt;
pub use jobs::Jobs;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};
pub use topics::Topic;
pub(super) use topics::announce;

use super::GATHER;

/// Longest pause of a loop that waits for a change.
pub const FULL_PASS: Duration = Duration::from_secs(60);
/// Time after which a step counts as hanging. A proposal ends within half of this time.
const STEP_MAX: Duration = Duration::from_secs(60);
/// A loop keeps failing if this many passes in a row have failed, over at least this time.
const FAILURES_MIN: u32 = 3;
const FAILING_MIN: Duration = Duration::from_secs(60);
/// Longest pause after a failed pass of a loop that waits for a change.
const RETRY: Duration = Duration::from_secs(1);

/// Runs `lead` in each term in which this node leads, and drops it when the term ends. Returns only
/// if `lead` returns.
pub async fn whenever_leading<F: Future<Output = ()>>(raft: &Node, lead: impl Fn(u64) -> F) {
    loop {
        let mut status = raft.status();
        while !status.is_leader {
            status = raft.status_after(&status).await;
        }
        let term = status.term;
        let deposed = async {
            while status.is_leader && status.term == term {
                status = raft.status_after(&status).await;
            }
        };
        tokio::select! {
            () = lead(term) => return,
            () = deposed => {}
        }
    }
}

/// The name of a loop, and when the loop runs.
#[derive(Clone, Copy)]
pub struct Rhythm {
    name: &'static str,
    topics: &'static [Topic],
    pause_min: Duration,
    pause_per_pass: u32,
    pause_max: Duration,
}

impl Rhythm {
    /// Describes a loop that follows each change in its `topics` within a few milliseconds.
    pub const fn new(name: &'static str, topics: &'static [Topic]) -> Self {
        Self { name, topics, pause_min: GATHER, pause_per_pass: 0, pause_max: Duration::ZERO }
    }

    /// Sets the shortest pause between a pass and the pass for a change.
    #[must_use]
    pub const fn with_pause(self, pause_min: Duration) -> Self {
        Self { pause_min, ..self }
    }

    /// Stretches the pause to a multiple of the time of a pass, because a pass blocks apply.
    #[must_use]
    pub const fn stretched(self, pause_per_pass: u32, pause_max: Duration) -> Self {
        Self { pause_per_pass, pause_max, ..self }
    }
}

/// The time of the next pass, unless a change comes first.
#[derive(Clone, Copy, Debug)]
pub enum Next {
    /// Nothing is due until the next full pass.
    Change,
    /// After this time, or after the loop's pause if that is longer.
    Poll(Duration),
    /// After exactly this time.
    Deadline(Duration),
}

impl Next {
    /// Polls while the loop waits for something that no topic announces.
    pub fn poll_if(is_waiting: bool, pause: Duration) -> Self {
        if is_waiting { Self::Poll(pause) } else { Self::Change }
    }
}

/// The reason why a loop does not do its work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// A step has not ended in time.
    Hangs,
    /// All recent passes have failed, the last one with this error.
    Fails(String),
}

/// Failures without a good pass between them.
struct Failures {
    first: Instant,
    last: Instant,
    count: u32,
    error: String,
}

struct Progress {
    /// Time from which on the loop hangs.
    overdue: Instant,
    /// Time of the last change in the loop's topics.
    changed: Instant,
    failures: Option<Failures>,
}

/// The part of a loop that the driver shares.
struct Loop {
    rhythm: Rhythm,
    woken: Notify,
    progress: Mutex<Progress>,
}

impl Loop {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no holder panics")
    }

    fn trouble(&self) -> Option<Trouble> {
        let progress = self.progress();
        if Instant::now() > progress.overdue {
            return Some(Trouble::Hangs);
        }
        let Failures { first, last, count, error } = progress.failures.as_ref()?;
        (*count >= FAILURES_MIN && *last - *first >= FAILING_MIN)
            .then(|| Trouble::Fails(error.clone()))
    }
}

/// The loops that run on this node because it leads.
pub struct Driver {
    watchdog: Watchdog,
    loops: Mutex<Vec<Weak<Loop>>>,
}

impl Driver {
    /// Creates a driver without loops. The `watchdog` learns of each loop.
    pub fn new(watchdog: Watchdog) -> Self {
        Self { watchdog, loops: Mutex::default() }
    }

    fn loops(&self) -> MutexGuard<'_, Vec<Weak<Loop>>> {
        self.loops.lock().expect("no holder panics")
    }

    /// Adds a loop, whose first pass begins now. The loop counts until its duty is dropped.
    pub fn add(&self, rhythm: Rhythm) -> Duty {
        let now = Instant::now();
        let progress = Progress { overdue: now + STEP_MAX, changed: now, failures: None };
        let shared = Arc::new(Loop { rhythm, woken: Notify::new(), progress: progress.into() });
        let mut loops = self.loops();
        loops.retain(|it| it.strong_count() > 0);
        loops.push(Arc::downgrade(&shared));
        let pulse = self.watchdog.watch(rhythm.name);
        Duty { shared, pulse, began: now, has_failed: false }
    }

    /// Wakes the loops that follow one of the `changed` topics.
    pub fn wake(&self, changed: &[Topic]) {
        let now = Instant::now();
        for shared in self.loops().iter().filter_map(Weak::upgrade) {
            if changed.iter().any(|it| shared.rhythm.topics.iter().any(|own| it.covers(*own))) {
                shared.progress().changed = now;
                shared.woken.notify_one();
            }
        }
    }

    /// Returns the loops that hang or keep failing, by name.
    pub fn troubles(&self) -> Vec<(&'static str, Trouble)> {
        let loops = self.loops();
        let running = loops.iter().filter_map(Weak::upgrade);
        running.filter_map(|it| Some((it.rhythm.name, it.trouble()?))).collect()
    }
}

/// The handle of one loop.
pub struct Duty {
    shared: Arc<Loop>,
    pulse: Pulse,
    /// Start of the pass, plus the time for which the pass has waited.
    began: Instant,
    has_failed: bool,
}

impl Duty {
    /// Awaits a step that depends on other nodes. If the step hangs, `status` says so, but the
    /// watchdog does not restart the daemon.
    pub async fn wait<T>(&mut self, step: impl Future<Output = T>) -> T {
        self.wait_long(Duration::ZERO, step).await
    }

    /// Like [`Duty::wait`], for a step that may take `extra` time.
    pub async fn wait_long<T>(&mut self, extra: Duration, step: impl Future<Output = T>) -> T {
        let start = Instant::now();
        self.shared.progress().overdue = start + extra + STEP_MAX;
        let result = self.pulse.wait(step).await;
        self.began += start.elapsed();
        self.shared.progress().overdue = Instant::now() + STEP_MAX;
        result
    }

    /// Notes that the present pass has left work undone.
    pub fn fail(&mut self, error: impl Display) {
        let last = Instant::now();
        let failures = &mut self.shared.progress().failures;
        let (first, count) = failures.as_ref().map_or((last, 0), |it| (it.first, it.count));
        *failures = Some(Failures {
            first,
            last,
            count: count.saturating_add(1),
            error: error.to_string(),
        });
        self.has_failed = true;
    }

    /// Returns the time since the last change in the loop's topics.
    pub fn quiet_for(&self) -> Duration {
        self.shared.progress().changed.elapsed()
    }

    /// Returns the pause that follows from the present pass.
    pub fn pause(&self) -> Duration {
        let Rhythm { pause_min, pause_per_pass, pause_max, .. } = self.shared.rhythm;
        (self.began.elapsed() * pause_per_pass).min(pause_max).max(pause_min)
    }

    /// Ends a pass, and returns when the next pass is due.
    pub async fn rest(&mut self, next: Next) {
        self.rest_or(next, pending::<()>()).await;
    }

    /// Like [`Duty::rest`], but returns the result of `signal` at once if that comes first.
    pub async fn rest_or<T>(&mut self, next: Next, signal: impl Future<Output = T>) -> Option<T> {
        let has_failed = std::mem::take(&mut self.has_failed);
        self.shared.progress().failures.take_if(|_| !has_failed);
        let pause = self.pause();
        let longest = match next {
            Next::Change if has_failed => RETRY.max(pause),
            Next::Change => FULL_PASS,
            Next::Poll(time) => time.max(pause),
            Next::Deadline(time) => time,
        };
        let earliest = Instant::now() + pause;
        let shared = self.shared.clone();
        let change = async {
            shared.woken.notified().await;
            let start = earliest.max(Instant::now() + GATHER.min(shared.rhythm.pause_min));
            // A timer would round a shorter pause up.
            if start >= Instant::now() + Duration::from_millis(1) {
                sleep_until(start).await;
            }
        };
        let resting = async {
            tokio::select! {
                result = signal => Some(result),
                () = change => None,
                () = sleep(longest) => None,
            }
        };
        let result = self.wait_long(longest, Box::pin(resting)).await;
        // The next pass sees all changes up to now.
        shared.woken.notified().now_or_never();
        self.began = Instant::now();
        result
    }
}
