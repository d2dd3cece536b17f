//! Tells load balancers whether this node can answer requests that show a token.
//!
//! Anybody may ask, so the answer names no node, and all callers share one probe a second.

use std::time::Duration;

use fleet_client::{GrantToken, Sender};
use fleet_proto::{
    error::reason,
    v1::{GetCallerRequest, grant_service_client::GrantServiceClient},
};
use http::{HeaderValue, Response, StatusCode, header::CACHE_CONTROL};
use serde_json::json;
use tokio::{sync::Mutex, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::{Body, HttpApi, json_response};

pub(super) const PATH: &str = "/health";
/// Time for which the result of a probe is used.
const RESULT_AGE_MAX: Duration = Duration::from_secs(1);
/// Longest wait for one voter. Load balancers wait only some seconds themselves.
const VOTER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Health {
    stopping: CancellationToken,
    /// The time and the result of the last probe.
    probed: Mutex<Option<(Instant, bool)>>,
}

/// Takes the way of a real request, with a token that no grant has. A voter refuses such a token
/// only after a leader with a majority has answered.
async fn probe(api: &HttpApi) -> bool {
    let token = GrantToken {
        cluster: api.identity.cluster.clone(),
        name: "health".parse().expect("a valid name"),
        secret: [0; 32],
    };
    let Ok(client) = api.client(Sender::Grant(&token)) else { return false };
    let ask = |link| async { GrantServiceClient::new(link).get_caller(GetCallerRequest {}).await };
    let answer = client.without_patience().with_attempt(VOTER_TIMEOUT).call(ask).await;
    // Strangers with wrong tokens can cause OVERLOADED, and must not take a node out of service.
    answer.is_err_and(|refusal| {
        refusal.code() == Code::Unauthenticated || reason(&refusal).as_deref() == Some("OVERLOADED")
    })
}

impl Health {
    pub(super) fn new(stopping: CancellationToken) -> Self {
        Self { stopping, probed: Mutex::default() }
    }

    async fn reaches_leader(&self, api: &HttpApi) -> bool {
        let mut probed = self.probed.lock().await;
        if let Some((_, result)) = probed.filter(|(at, _)| at.elapsed() < RESULT_AGE_MAX) {
            return result;
        }
        let result: bool = probe(api).await;
        *probed = Some((Instant::now(), result));
        result
    }

    pub(super) async fn answer(&self, api: &HttpApi) -> Response<Body> {
        let (status, word) = if self.stopping.is_cancelled() {
            (StatusCode::SERVICE_UNAVAILABLE, "STOPPING")
        } else if self.reaches_leader(api).await {
            (StatusCode::OK, "SERVING")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "NO_LEADER")
        };
        let mut response = json_response(status, &json!({"status": word}));
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }
}
