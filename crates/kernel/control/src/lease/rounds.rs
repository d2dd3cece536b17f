//! Lets the renewals of a large cluster share the rounds in which a quorum confirms the leader.
//!
//! A renewal joins only a round that has not begun, so the round proves as much as one of its own.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_types::LeaseTiming;
use tokio::{sync::watch, time::sleep};

/// A round waits one millisecond for each this many nodes.
const NODES_PER_MS: u64 = 100;
/// The pause between two renewals of a node is at least this many times as long as that wait.
const PAUSE_PER_WAIT: u64 = 50;

/// Returns for how long a round waits for further renewals.
pub(super) fn gathering_time(nodes: usize, timing: &LeaseTiming) -> Duration {
    Duration::from_millis((nodes as u64 / NODES_PER_MS).min(timing.renew_ms / PAUSE_PER_WAIT))
}

/// The result of the round that has not begun yet.
#[derive(Default)]
pub(super) struct NextRound(Arc<Mutex<Option<watch::Receiver<bool>>>>);

impl NextRound {
    /// Returns whether the next round succeeds. If none is planned, `round` begins after `wait`.
    pub(super) async fn join<F>(
        &self,
        wait: Duration,
        round: impl FnOnce() -> F + Send + 'static,
    ) -> bool
    where
        F: Future<Output = bool> + Send,
    {
        let plan = || {
            let (sender, result) = watch::channel(false);
            let planned = self.0.clone();
            fleet_runtime::spawn(async move {
                sleep(wait).await;
                planned.lock().expect("no holder panics").take();
                sender.send_replace(round().await);
            });
            result
        };
        let mut result = self.0.lock().expect("no holder panics").get_or_insert_with(plan).clone();
        result.wait_for(|is_confirmed| *is_confirmed).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_renewal_never_joins_a_round_that_has_begun() {
        let next = NextRound::default();
        let renew = async |arrival_ms: u64, has_quorum: bool| {
            sleep(Duration::from_millis(arrival_ms)).await;
            let round = move || async move {
                sleep(Duration::from_millis(50)).await;
                has_quorum
            };
            next.join(Duration::from_millis(10), round).await
        };
        let results = tokio::join!(renew(0, true), renew(9, false), renew(11, false));
        assert_eq!(results, (true, true, false));
    }
}
