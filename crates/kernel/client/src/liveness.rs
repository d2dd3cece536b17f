//! Remembers which endpoints answer, so that only the first calls wait for a dead node.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use http::{Request, header::CONTENT_TYPE};
use tokio::time::timeout;
use tonic::body::Body;
use tower::ServiceExt;

use crate::grant::Link;

/// The call that probes an endpoint. Any answer counts, even a refusal.
const PROBE: &str = "/grpc.health.v1.Health/Check";
/// An empty message of gRPC, which has only the flag for compression and the length.
const EMPTY_MESSAGE: &str = "\0\0\0\0\0";
/// Longest time for a probe.
const PROBE_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Positions {
    answered_last: usize,
    silent: BTreeSet<usize>,
    probing: BTreeSet<usize>,
}

/// The state of a list of endpoints, by position. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Liveness(Arc<Mutex<Positions>>);

impl Liveness {
    fn lock(&self) -> MutexGuard<'_, Positions> {
        self.0.lock().expect("no holder panics")
    }

    pub(crate) fn answered_last(&self) -> usize {
        self.lock().answered_last
    }

    /// Lets the next call begin with this endpoint.
    pub(crate) fn prefer(&self, position: usize) {
        self.lock().answered_last = position;
    }

    pub(crate) fn is_silent(&self, position: usize) -> bool {
        self.lock().silent.contains(&position)
    }

    pub(crate) fn set_silent(&self, position: usize, is_silent: bool) {
        if is_silent {
            self.lock().silent.insert(position);
        } else {
            self.lock().silent.remove(&position);
        }
    }

    /// Returns the order in which a call tries `count` endpoints. Silent endpoints come last.
    pub(crate) fn order(&self, count: usize) -> Vec<usize> {
        let known: &Positions = &self.lock();
        let mut order: Vec<usize> = (0..count).collect();
        order.sort_by_key(|it| (known.silent.contains(it), *it < known.answered_last));
        order
    }

    /// Checks in the background whether a silent endpoint is back, unless a probe runs already.
    pub(crate) fn probe(&self, position: usize, link: Link) {
        if !self.lock().probing.insert(position) {
            return;
        }
        let request: Request<Body> = Request::post(PROBE)
            .header(CONTENT_TYPE, "application/grpc")
            .body(Body::new(EMPTY_MESSAGE.to_owned()))
            .expect("the path and the header are valid");
        let liveness: Self = self.clone();
        tokio::spawn(async move {
            if let Ok(Ok(_)) = timeout(PROBE_MAX, link.oneshot(request)).await {
                liveness.set_silent(position, false);
            }
            liveness.lock().probing.remove(&position);
        });
    }
}
