//! Answers `POST /home/sync`, which an agent calls before it acknowledges a message.

use http::{Method, StatusCode, request::Parts};
use serde_json::json;

use super::{Answer, HttpApi, json_response, refusal::Refusal, senders::Place};
use crate::backend::KeyHolder;

pub(super) const PATH: &str = "/home/sync";
/// Most waiting calls of one agent.
const OF_AGENT_MAX: usize = 128;

impl HttpApi {
    /// Answers once a keeper has the agent's files. No voter is involved.
    pub(super) async fn sync_home(&self, head: &Parts, holder: KeyHolder) -> Answer {
        if head.method != Method::POST {
            let why: String = format!("there is no {:.20} {PATH}: use POST", head.method.as_str());
            return Err(Refusal::new(StatusCode::NOT_FOUND, "ROUTE_NOT_FOUND", why));
        }
        // The refusal is no 4xx, because gateways go on after such a status.
        let _place: Place = self
            .place(
                format!("the HOME of agent {}", holder.id),
                Some(holder.id.fleet.as_str()),
                OF_AGENT_MAX,
            )
            .map_err(|refusal| Refusal::unavailable(&refusal.why))?;
        let lost =
            || Refusal::unavailable("the node lost its lease or its disk: acknowledge nothing");
        let is_copied: bool = holder.copied.await.ok_or_else(lost)?;
        Ok(json_response(StatusCode::OK, &json!({"copied": is_copied})))
    }
}
