//! The picture of the whole cluster, for the stream of changes, the metrics and the notifications.
//!
//! One task of the leader surveys all agents, so that the cost does not grow with the readers. Read
//! `board.rs` first, which holds the picture.
//!
//! - `watch.rs` sends a reader what has changed since the reader's last response.
//! - `happenings.rs` groups events by their cause.
//! - `metrics.rs` writes the picture for Prometheus.

mod board;
mod happenings;
mod metrics;
mod watch;

use std::{sync::Arc, time::Duration};

pub use board::Board;
pub(crate) use board::Facts;
use fleet_control::{
    auth::caller::Caller,
    leader::driver::{Next, Rhythm, Topic, whenever_leading},
    network::methods::METRICS,
};
use fleet_proto::v1::{ClusterStatus, watch_service_server::WatchServiceServer};
use fleet_runtime::Timers;
use tokio::time::{Instant, sleep};
use tonic::{codec::CompressionEncoding, service::RoutesBuilder};

use crate::Api;

/// Shortest pause between two surveys while somebody watches.
const WATCHED_PAUSE: Duration = Duration::from_millis(250);

/// Pause between two surveys while nobody watches.
const UNWATCHED_PAUSE: Duration = Duration::from_secs(1);

/// The same while nothing changes. Only a survey finds the problems that come with time.
const QUIET_PAUSE: Duration = Duration::from_secs(10);

/// Fewest surveys within the time for which notifiers wait before they tell of a problem.
const SURVEYS_PER_DELAY: u32 = 6;

const RHYTHM: Rhythm = Rhythm::new(
    "survey of the cluster",
    &[Topic::Nodes, Topic::Agents, Topic::Fleets, Topic::Backups, Topic::Reports, Topic::Raft],
)
.with_pause(UNWATCHED_PAUSE.saturating_sub(WATCHED_PAUSE));

/// A pause is at least this many times as long as a survey, which limits the share of a core that
/// the surveys of a large cluster take.
const PAUSE_PER_SURVEY: u32 = 15;

/// A node is late after this many of its pauses between two renewals.
const LATE_RENEWALS: u64 = 2;

impl Api {
    /// Returns the status without the fields that change all the time, and the facts about agents.
    async fn survey(&self, caller: &Caller) -> (ClusterStatus, board::AllFacts) {
        let mut counts = self.survey_agents(caller.clone()).await;
        let facts = counts.facts.take().unwrap_or_default();
        let (mut status, profile) = self.raft.read(|state| {
            (self.status(state, counts, caller), state.cluster().map(|cluster| cluster.profile))
        });
        let late_ms =
            LATE_RENEWALS * profile.map_or(0, |it| fleet_control::lease::timing(it).renew_ms);
        status.applied_index = 0;
        for node in &mut status.nodes {
            let age = node.lease_age.and_then(|age| Duration::try_from(age).ok());
            let late = age.filter(|age| *age > Duration::from_millis(late_ms));
            node.lease_age =
                late.and_then(|age| Duration::from_secs(age.as_secs()).try_into().ok());
        }
        (status, facts)
    }
}

/// Empties the board when it is dropped.
struct Term<'a>(&'a Board);

impl Drop for Term<'_> {
    fn drop(&mut self) {
        self.0.clear();
    }
}

async fn survey_in_term(api: &Api, timers: Timers) {
    let _term = Term(&api.board);
    let mut duty = api.driver.add(RHYTHM);
    let delay = Duration::from_millis(timers.notify_after_ms);
    let quiet_pause = (delay / SURVEYS_PER_DELAY).clamp(UNWATCHED_PAUSE, QUIET_PAUSE);
    loop {
        let is_confirmed = duty.wait(Box::pin(api.store.linearize())).await.is_ok();
        let began = Instant::now();
        match duty.wait(Box::pin(api.survey(&Caller::Certificate))).await {
            (status, facts) if is_confirmed => api.board.update(status, facts),
            _ => api.board.suspend(),
        }
        let pause = WATCHED_PAUSE.max(began.elapsed() * PAUSE_PER_SURVEY);
        duty.wait_long(pause, sleep(pause)).await;
        let is_quiet = api.board.is_quiet(timers.notify_after_ms);
        let longest = if is_quiet { quiet_pause } else { UNWATCHED_PAUSE };
        duty.rest_or(Next::Poll(longest.saturating_sub(pause)), api.board.watched()).await;
    }
}

/// Keeps the board current while this node leads, and empty otherwise. Never returns.
pub(crate) async fn keep_current(api: Arc<Api>, timers: Timers) {
    whenever_leading(&api.raft, |_| survey_in_term(&api, timers)).await;
}

/// Adds the stream of changes and the metrics to a listener.
pub(crate) fn add_services(routes: &mut RoutesBuilder, api: &Arc<Api>) {
    let watch = WatchServiceServer::new(watch::Service(api.clone()));
    routes.add_service(watch.accept_compressed(CompressionEncoding::Gzip));
    let api = api.clone();
    let scrape = tower::service_fn(move |request: http::Request<_>| {
        metrics::answer(api.clone(), request.uri().query().map(str::to_owned))
    });
    let router = std::mem::take(routes).routes().into_axum_router();
    *routes = router.route_service(METRICS, scrape).into();
}
