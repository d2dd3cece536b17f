//! Answers the calls with which an agent secures the changes of its HOME.
//!
//! An agent calls `POST /home/sync` before it acknowledges a message. A bot also reports the
//! decisions of its guests that no older HOME may undo.

use std::time::Duration;

use fleet_proto::host::guest_protection::Kind;
use fleet_types::AgentId;
use http::{StatusCode, request::Parts};
use serde_json::json;

use super::{Answer, HttpApi, json_response, refusal::Refusal, senders::Place};
use crate::backend::KeyHolder;

pub(super) const PREFIX: &str = "/home/";
/// Longest key by which a gateway names a guest who has opted out.
const KEY_BYTES_MAX: usize = 64;
/// Pause before each report of a bot, because a report writes to the log.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

impl HttpApi {
    /// Answers a request below [`PREFIX`].
    pub(super) async fn answer_home(&self, head: &Parts, holder: KeyHolder) -> Answer {
        let path: &str = head.uri.path().strip_prefix(PREFIX).unwrap_or_default();
        let is_key = |key: &str| (1..=KEY_BYTES_MAX).contains(&key.len());
        match (head.method.as_str(), path.split_once('/').unwrap_or((path, ""))) {
            ("POST", ("sync", "")) => self.sync_home(holder).await,
            ("PUT", ("unlinked", "")) => self.report(&holder.id, Kind::Unlink, "", false).await,
            (method @ ("PUT" | "DELETE"), ("opt-outs", key)) if is_key(key) => {
                self.report(&holder.id, Kind::OptOut, key, method == "DELETE").await
            }
            (method, _) => {
                let why = format!("there is no {method:.20} /home/{path:.80}: use POST /home/sync");
                Err(Refusal::new(StatusCode::NOT_FOUND, "ROUTE_NOT_FOUND", why))
            }
        }
    }

    /// Answers once the log has a guest's decision. A bot makes one report at a time.
    async fn report(&self, bot: &AgentId, kind: Kind, guest: &str, is_lifted: bool) -> Answer {
        let sender: String = format!("the reporting bot {bot}");
        let _place: Place =
            self.place(&self.open.of_reporters, sender, Some(bot.fleet.as_str()))?;
        tokio::time::sleep(REPORT_PAUSE).await;
        let recorded = self.backend.record_protection(bot, kind, guest, is_lifted).await;
        recorded.map_err(|status| Refusal::unavailable(status.message()))?;
        Ok(json_response(StatusCode::OK, &json!({})))
    }

    /// Answers once a keeper has the agent's files. No voter is involved.
    async fn sync_home(&self, holder: KeyHolder) -> Answer {
        let sender: String = format!("the HOME of agent {}", holder.id);
        // The refusal is no 4xx, because gateways go on after such a status.
        let _place: Place = self
            .place(&self.open.of_homes, sender, Some(holder.id.fleet.as_str()))
            .map_err(|refusal| Refusal::unavailable(&refusal.why))?;
        let lost =
            || Refusal::unavailable("the node lost its lease or its disk: acknowledge nothing");
        let is_copied: bool = holder.copied.await.ok_or_else(lost)?;
        Ok(json_response(StatusCode::OK, &json!({"copied": is_copied})))
    }
}
