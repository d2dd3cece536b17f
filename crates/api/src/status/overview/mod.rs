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
use fleet_control::{auth::caller::Caller, network::methods::METRICS};
use fleet_proto::v1::{ClusterStatus, watch_service_server::WatchServiceServer};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, codec::CompressionEncoding, service::RoutesBuilder};

use crate::Api;

/// Shortest pause between two surveys while somebody watches.
const WATCHED_PAUSE: Duration = Duration::from_millis(250);

/// Pause between two surveys while nobody watches.
const UNWATCHED_PAUSE: Duration = Duration::from_secs(1);

/// A pause is at least this many times as long as a survey, which limits the share of a core that
/// the surveys of a large cluster take.
const PAUSE_PER_SURVEY: u32 = 15;

/// A node is late after this many of its pauses between two renewals.
const LATE_RENEWALS: u64 = 2;

impl Api {
    /// Returns the status without the fields that change all the time, and the facts about agents.
    async fn survey(&self, caller: &Caller) -> Result<(ClusterStatus, board::AllFacts), Status> {
        let mut counts = self.survey_agents(caller.clone()).await?;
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
        Ok((status, facts))
    }
}

/// Keeps the board current while this node leads, and empty otherwise. Never returns.
pub(crate) async fn keep_current(api: Arc<Api>) {
    loop {
        let mut raft = api.raft.status();
        while !raft.is_leader {
            api.board.clear();
            raft = api.raft.status_after(&raft).await;
        }
        let is_confirmed = api.linearize().await.is_ok();
        let began = Instant::now();
        match api.survey(&Caller::Certificate).await {
            Ok((status, facts)) if is_confirmed => api.board.update(status, facts),
            _ => api.board.suspend(),
        }
        let pause = WATCHED_PAUSE.max(began.elapsed() * PAUSE_PER_SURVEY);
        sleep(pause).await;
        // Both the first reader and the end of the pause are reasons to go on.
        let _ = timeout(UNWATCHED_PAUSE.saturating_sub(pause), api.board.watched()).await;
    }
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
