//! Counts the calls that a planned stop of an agent must not cut, and admits no new ones then.
//!
//! One lock covers both, so a call is either counted before the stop looks, or refused before its
//! first byte. The caller's node repeats a refused call until the next process takes it.

use std::time::Duration;

use tokio::{sync::watch, time::timeout};

/// Longest wait for answers on connections whose protocol the node does not know. The client may
/// expect no answer, so this wait is short.
const ANSWERS_WAIT: Duration = Duration::from_secs(5);

/// The node's knowledge about the end of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// A request whose end the node sees.
    Request,
    /// Bytes on any connection that the agent has not answered yet.
    Bytes,
}

#[derive(Default)]
struct Counts {
    is_closed: bool,
    /// Open calls, by [`CallKind`].
    open: [usize; 2],
}

/// The open calls of one agent.
#[derive(Clone, Default)]
pub(crate) struct Calls(watch::Sender<Counts>);

/// A call for which a planned stop waits, until this value is dropped.
pub(crate) struct OpenCall {
    calls: Calls,
    kind: CallKind,
}

impl Calls {
    /// Counts a call to the agent. Returns none while the agent is being stopped.
    pub(crate) fn admit(&self, kind: CallKind) -> Option<OpenCall> {
        let mut is_admitted: bool = false;
        self.0.send_if_modified(|counts| {
            is_admitted = !counts.is_closed;
            counts.open[kind as usize] += usize::from(is_admitted);
            false
        });
        is_admitted.then(|| OpenCall { calls: self.clone(), kind })
    }

    /// Counts a call that the agent itself makes, which it may do during a stop, too.
    pub(crate) fn begin_own(&self) -> OpenCall {
        self.0.send_modify(|counts| counts.open[CallKind::Request as usize] += 1);
        OpenCall { calls: self.clone(), kind: CallKind::Request }
    }

    /// Admits no further call, or admits calls again.
    pub(crate) fn set_closed(&self, is_closed: bool) {
        self.0.send_modify(|counts| counts.is_closed = is_closed);
    }

    pub(crate) fn count(&self, kind: CallKind) -> usize {
        self.0.borrow().open[kind as usize]
    }

    /// Waits for the end of the open calls. Close first.
    pub(crate) async fn ended(self) {
        let mut counts: watch::Receiver<Counts> = self.0.subscribe();
        let mut none_of = async |kind: CallKind| {
            // The wait fails only without a sender, and this value has one.
            let _ = counts.wait_for(|counts| counts.open[kind as usize] == 0).await;
        };
        // Unanswered bytes do not delay the stop any further.
        let _ = timeout(ANSWERS_WAIT, none_of(CallKind::Bytes)).await;
        none_of(CallKind::Request).await;
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.calls.0.send_if_modified(|counts| {
            counts.open[self.kind as usize] -= 1;
            counts.is_closed
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_for_a_request_but_only_briefly_for_unanswered_bytes() {
        for (kind, seconds) in [(CallKind::Request, 20), (CallKind::Bytes, 5)] {
            let calls = Calls::default();
            let open: OpenCall = calls.admit(kind).unwrap();
            calls.set_closed(true);
            assert!(calls.admit(kind).is_none());
            fleet_runtime::spawn(async move {
                sleep(Duration::from_secs(20)).await;
                drop(open);
            });
            let began = Instant::now();
            calls.clone().ended().await;
            assert_eq!(began.elapsed().as_secs(), seconds);
            calls.set_closed(false);
            assert!(calls.admit(kind).is_some());
        }
    }
}
