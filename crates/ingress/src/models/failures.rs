//! Remembers the routes whose providers keep failing, so that `status` can name them.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use http::StatusCode;
use tokio::time::Instant;

/// Failed calls in a row from which on a route counts as failing.
const FAILURES_MIN: u32 = 3;

/// Time after which a route without further calls no longer counts as failing.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3_600);

/// The latest failed calls of a route.
struct Streak {
    calls: u32,
    last_at: Instant,
    last_status: StatusCode,
}

/// The routes whose latest call has failed, by `fleet/route`.
#[derive(Default)]
pub(super) struct Failures(Mutex<BTreeMap<String, Streak>>);

impl Failures {
    fn streaks(&self) -> MutexGuard<'_, BTreeMap<String, Streak>> {
        self.0.lock().expect("no holder panics")
    }

    /// Notes the status of a call. Statuses that may be the fault of one request change nothing.
    pub(super) fn note(&self, route: String, status: StatusCode) {
        let refusals =
            [StatusCode::UNAUTHORIZED, StatusCode::PAYMENT_REQUIRED, StatusCode::FORBIDDEN];
        let mut streaks = self.streaks();
        if status.is_success() {
            streaks.remove(&route);
        } else if status.is_server_error() || refusals.contains(&status) {
            let calls = streaks.get(&route).map_or(1, |streak| streak.calls.saturating_add(1));
            streaks.insert(route, Streak { calls, last_at: Instant::now(), last_status: status });
        }
    }

    /// Returns the failing routes, each with the reason in words.
    pub(super) fn failing(&self) -> BTreeMap<String, String> {
        let mut streaks = self.streaks();
        streaks.retain(|_, streak| streak.last_at.elapsed() < FORGOTTEN_AFTER);
        let failing = streaks.iter().filter(|(_, streak)| streak.calls >= FAILURES_MIN);
        let why = |it: &Streak| {
            format!("its last {} calls failed, the latest with {}", it.calls, it.last_status)
        };
        failing.map(|(route, streak)| (route.clone(), why(streak))).collect()
    }
}
