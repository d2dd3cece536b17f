//! Ends an agent that does not confirm a cancel: first with SIGTERM, and then with SIGKILL.
//!
//! Both timeouts count only running time. An agent that is stopping or frozen cannot answer, and
//! its other conversations must not pay for that.

use std::time::Duration;

use tokio::time::sleep;

/// Running time in which an agent must confirm a cancel.
pub(super) const CONFIRM_MAX: Duration = Duration::from_secs(15);
/// Running time between SIGTERM and SIGKILL.
const EXIT_MAX: Duration = Duration::from_secs(30);
/// Pause between two looks at the process.
const PAUSE: Duration = Duration::from_millis(200);

/// The main process of an agent.
pub(super) trait Process {
    /// Returns whether the process may still exist.
    fn lives(&self) -> bool;
    /// Returns false while the host freezes or stops the process.
    fn runs_freely(&self) -> bool;
    /// Sends SIGTERM to the process.
    fn terminate(&self);
    /// Kills all processes of the agent.
    fn kill(&self);
}

/// Returns true once the process has run for `time`, and false if the process ends before.
async fn outlives(process: &impl Process, mut time: Duration) -> bool {
    while process.lives() {
        if process.runs_freely() {
            if time.is_zero() {
                return true;
            }
            time = time.saturating_sub(PAUSE);
        }
        sleep(PAUSE).await;
    }
    false
}

/// Returns once the agent has `confirmed` the cancel, or its process has ended.
pub(super) async fn enforce(process: &impl Process, confirmed: impl Future<Output = ()>) {
    let is_deaf: bool = tokio::select! {
        biased;
        () = confirmed => false,
        is_deaf = outlives(process, CONFIRM_MAX) => is_deaf,
    };
    if is_deaf {
        process.terminate();
        while outlives(process, EXIT_MAX).await {
            process.kill();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::pending, ops::Range};

    use tokio::time::Instant;

    use super::*;

    struct Deaf {
        began: Instant,
        hindered: Range<u64>,
        exits_at: u64,
        signals: RefCell<Vec<(&'static str, u64)>>,
    }

    impl Process for Deaf {
        fn lives(&self) -> bool {
            self.began.elapsed().as_secs() < self.exits_at && self.signals.borrow().len() < 2
        }
        fn runs_freely(&self) -> bool {
            !self.hindered.contains(&self.began.elapsed().as_secs())
        }
        fn terminate(&self) {
            self.signals.borrow_mut().push(("TERM", self.began.elapsed().as_secs()));
        }
        fn kill(&self) {
            self.signals.borrow_mut().push(("KILL", self.began.elapsed().as_secs()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_running_time_leads_to_signals() {
        for (hindered, exits_at, expected) in [
            (0..0, 330, &[("TERM", 15), ("KILL", 45)][..]),
            (0..0, 16, &[("TERM", 15)]),
            (5..17, 330, &[("TERM", 27), ("KILL", 57)]),
            (14..330, 330, &[]),
            (20..330, 330, &[("TERM", 15)]),
        ] {
            let deaf = Deaf { began: Instant::now(), hindered, exits_at, signals: vec![].into() };
            enforce(&deaf, pending()).await;
            assert!(!deaf.lives());
            assert_eq!(deaf.signals.take(), expected);
        }
    }
}
