//! Spaces the attempts of work that keeps failing.

use std::time::Duration;

/// Pauses that double after each failure, up to a limit.
pub struct Backoff {
    next: Duration,
    longest: Duration,
}

impl Backoff {
    /// Creates pauses that grow from `first` to `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { next: first, longest }
    }

    /// Counts a failure, and returns the pause before the next attempt.
    pub fn next_pause(&mut self) -> Duration {
        let pause: Duration = self.next;
        self.next = self.longest.min(2 * pause);
        pause
    }
}
