//! Builds the answers for browsers: values, streams and refusals.

use std::{convert::Infallible, time::Duration};

use fleet_client::OUTCOME_WARNING;
use fleet_proto::error::{is_stored, metadata, reason};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Bytes, Frame};
use serde_json::{Value, json};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};
use tonic::{Code, Status};

pub type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;

/// The values of a streamed answer.
pub(crate) type Parts = BoxStream<'static, Result<Value, Status>>;

/// Longest pause in a stream, so that proxies keep the stream and both ends notice its loss.
const QUIET_MAX: Duration = Duration::from_secs(5);

/// The content of a successful answer.
pub(crate) enum Content {
    Whole(Value),
    Streamed(Parts),
}

pub(crate) fn answer(status: StatusCode, kind: &'static str, text: String) -> Answer {
    let mut answer: Answer = Response::new(text.boxed_unsync());
    *answer.status_mut() = status;
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}

pub(crate) fn json_answer(value: &Value) -> Answer {
    answer(StatusCode::OK, "application/json", value.to_string())
}

pub(crate) fn refusal(status: StatusCode, why: &str) -> Answer {
    answer(status, "text/plain; charset=utf-8", why.into())
}

fn http_status(status: &Status) -> StatusCode {
    match status.code() {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Describes an error. The cluster's own message may name nodes, so only some visitors get it.
fn describe(status: &Status, sees_nodes: bool) -> String {
    let plain: &str = match (reason(status).unwrap_or_default().as_str(), status.code()) {
        ("GRANT_REVOKED", _) => "Your access was revoked.",
        ("GRANT_EXPIRED", _) => "Your access has expired.",
        ("GRANT_UNCONFIRMED", _) => "Your access is off until the operator confirms it.",
        ("LOGIN_ENDED", _) => "Your login has ended. Log in again.",
        ("INVITATION_USED", _) => "This invitation was used already. Ask for a new one.",
        ("INVITATION_EXPIRED", _) => "This invitation has expired. Ask for a new one.",
        _ if sees_nodes => return status.message().into(),
        ("AGENT_REFUSED" | "BOT_INVALID" | "EDIT_NOT_ALLOWED" | "EMBEDDING_FAILED", _)
        | ("", Code::InvalidArgument) => status.message(),
        (_, Code::InvalidArgument) if metadata(status, "field").is_some() => status.message(),
        _ if is_stored(status) => "This is saved, but the previous value may still be in use.",
        ("KEY_REFUSED", _) => "The provider refuses this key, so the present one stays.",
        ("KEY_UNTRIED", _) => "This key could not be tried, so the present one stays. Try again.",
        ("AGENT_STOPPED", _) => "The agent is stopped. Start it first.",
        ("FLEET_SUSPENDED", _) => "The operator has suspended this fleet. Ask them to resume it.",
        ("CHANGE_IN_THE_WAY", _) => "The operator is changing this bot. Try again later.",
        ("ETAG_OUTDATED", _) => "Somebody else has changed this meanwhile.",
        ("NOTHING_TO_UNDO", _) => "Only the latest edit can be undone, once.",
        ("UPLOAD_LOST", _) => "The upload was interrupted. Add the file again.",
        ("NOT_TAKEN_OVER", _) => "The bot has this chat. Take the chat over first.",
        ("REPLY_LOST", _) => "The answer was lost. The agent may have acted all the same.",
        ("NOT_SUPPORTED", _) | (_, Code::Unimplemented) => "This agent cannot do that.",
        (_, Code::Unauthenticated) => "This link is not valid.",
        (_, Code::PermissionDenied) => "Your link does not allow this.",
        (_, Code::NotFound) => "This does not exist, or no longer exists.",
        (_, Code::InvalidArgument) => "The request is not valid.",
        (_, Code::ResourceExhausted) => "Too much is open at once. Try again in a minute.",
        (reason, _) if reason.starts_with("AGENT_") => "The agent is not available right now.",
        (_, Code::FailedPrecondition) => "This is not possible right now.",
        _ => "The service does not answer right now.",
    };
    match status.message().ends_with(OUTCOME_WARNING) {
        true => format!("{plain} Your request may still take effect."),
        false => plain.into(),
    }
}

/// Returns the answer for a failed call.
pub(crate) fn failure(status: &Status, sees_nodes: bool) -> Answer {
    let mut answer = refusal(http_status(status), &describe(status, sees_nodes));
    let details = [("fleet-reason", reason(status)), ("fleet-field", metadata(status, "field"))];
    for (name, text) in details {
        if let Some(value) = text.and_then(|it| HeaderValue::from_bytes(it.as_bytes()).ok()) {
            answer.headers_mut().insert(name, value);
        }
    }
    answer
}

/// Returns a line of JSON for each part, and holds the permits until the stream ends.
///
/// An error becomes the last line, with the keys `error` and `status`. Empty lines fill pauses.
pub(crate) fn streamed(
    parts: Parts,
    sees_nodes: bool,
    permits: [OwnedSemaphorePermit; 3],
) -> Answer {
    let lines: BoxStream<'static, String> =
        stream::unfold(Some((parts, permits)), move |open| async move {
            let (mut parts, permits): (Parts, _) = open?;
            let line: String = match timeout(QUIET_MAX, parts.next()).await {
                Err(_) => "\n".into(),
                Ok(None) => return None,
                Ok(Some(Ok(value))) => format!("{value}\n"),
                Ok(Some(Err(status))) => {
                    let error: String = describe(&status, sees_nodes);
                    let last: Value =
                        json!({"error": error, "status": http_status(&status).as_u16()});
                    return Some((format!("{last}\n"), None));
                }
            };
            Some((line, Some((parts, permits))))
        })
        .boxed();
    answer(StatusCode::OK, "application/x-ndjson", String::new()).map(|_| {
        BodyExt::boxed_unsync(StreamBody::new(lines.map(|line| Ok(Frame::data(line.into())))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_learns_that_a_late_change_is_saved() {
        let about = [("outcome", "stored")];
        let late = fleet_proto::error::status(Code::Unavailable, "NODE_UNREACHABLE", "n1", &about);
        assert!(describe(&late, false).starts_with("This is saved"));
    }

    #[test]
    fn no_error_names_a_node_to_a_limited_grant() {
        for code in (1..=16).map(Code::from) {
            for reason in ["AGENT_AWAY", "NO_LEADER", "REPLY_LOST", "OF_A_LATER_RELEASE"] {
                let status = fleet_proto::error::status(code, reason, "n1 is silent", &[]);
                assert!(!describe(&status, false).contains("n1"), "{code} {reason}");
                assert!(describe(&status, true).contains("n1"));
            }
        }
        let unknown = fleet_client::with_unknown_outcome(&Status::unavailable("10.0.0.1:7400"));
        assert!(describe(&unknown, false).ends_with("now. Your request may still take effect."));
    }
}
