//! Errors of the API: a gRPC status with a stable reason.
//!
//! Every status carries a `google.rpc.ErrorInfo` with the domain [`DOMAIN`] and an upper-case
//! reason that never changes once it is released. If a field of the request caused the error, the
//! metadata names the field and its value.

use std::collections::HashMap;

use fleet_core::{FleetRejection, Kind, Rejection, State};
use fleet_types::NodeId;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// Value of `ErrorInfo.domain` in every error of this API.
pub const DOMAIN: &str = "fleet-cluster";

/// Longest message and longest value in a status, in bytes.
///
/// A status travels in HTTP headers, and most clients accept at most 16 KiB of headers. The headers
/// contain the message twice, and encoding can triple each byte. A client that receives more closes
/// the whole connection and never learns the reason.
const MESSAGE_BYTES_MAX: usize = 2 * 1_024;
const VALUE_BYTES_MAX: usize = 512;

/// Returns a text, shortened if it is longer than `bytes`.
fn cut(text: impl Into<String>, bytes: usize) -> String {
    let mut text: String = text.into();
    if text.len() > bytes {
        text.truncate(text.floor_char_boundary(bytes - '…'.len_utf8()));
        text.push('…');
    }
    text
}

/// Returns a status with a reason and metadata. Shortens a message or value that is too long for
/// clients.
pub fn status(
    code: Code,
    reason: &str,
    message: impl Into<String>,
    metadata: &[(&str, &str)],
) -> Status {
    let metadata: HashMap<String, String> =
        metadata.iter().map(|(k, v)| ((*k).to_owned(), cut(*v, VALUE_BYTES_MAX))).collect();
    let details = ErrorDetails::with_error_info(reason, DOMAIN, metadata);
    Status::with_error_details(code, cut(message, MESSAGE_BYTES_MAX), details)
}

/// Returns the status for a call that lost its leader when it may have taken effect already.
pub fn leader_lost(reason: &str, message: impl Into<String>) -> Status {
    status(Code::Unavailable, reason, message, &[("outcome", "unknown")])
}

/// Returns whether a status comes from [`leader_lost`].
pub fn is_outcome_unknown(status: &Status) -> bool {
    metadata(status, "outcome").is_some_and(|outcome| outcome == "unknown")
}

/// Returns whether a failed call has stored its change, which only a node still lacks.
pub fn is_stored(status: &Status) -> bool {
    metadata(status, "outcome").is_some_and(|outcome| outcome == "stored")
}

/// Returns the error for an invalid field of a request.
pub fn invalid_field(
    reason: &str,
    field: &str,
    value: &str,
    why: impl std::fmt::Display,
) -> Status {
    let value: String = value.chars().take(120).collect();
    let message = format!("{field}: {why}");
    status(Code::InvalidArgument, reason, message, &[("field", field), ("value", &value)])
}

/// One part of a request, such as one agent of a batch.
pub struct Part<'a> {
    /// Kind of record that the part creates: `agent` or `fleet`. Field paths within the part begin
    /// with this word.
    pub kind: &'a str,
    /// Name of the record, as people write it.
    pub subject: &'a str,
    /// Path of the part within the request, such as `requests[17]`. Empty if the part is the whole
    /// request.
    pub path: &'a str,
}

impl Part<'_> {
    /// Converts an error about this part into an error about the whole request that names the part.
    pub fn refused(&self, refusal: &Status) -> Status {
        let message = format!("{} {}: {}", self.kind, self.subject, refusal.message());
        let Some(info) = refusal.get_details_error_info() else {
            return Status::new(refusal.code(), message);
        };
        let mut metadata: HashMap<String, String> = info.metadata;
        metadata.insert("subject".into(), self.subject.into());
        let field = metadata.get_mut("field").filter(|field| field.starts_with(self.kind));
        if let Some(field) = field
            && !self.path.is_empty()
        {
            *field = format!("{}.{field}", self.path);
        }
        let metadata: Vec<(&str, &str)> =
            metadata.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        status(refusal.code(), &info.reason, message, &metadata)
    }
}

/// Returns the request field that a rejection by the state machine concerns, if it is a single one.
fn field(rejection: &Rejection) -> Option<&'static str> {
    match rejection {
        Rejection::RequestIdReused(_) => Some("request_id"),
        Rejection::NoAgents | Rejection::AgentNamedTwice(_) => Some("requests"),
        Rejection::HoldLength(_) => Some("lease"),
        Rejection::LostPercent(_) => Some("move_policy.lost_percent_max"),
        Rejection::RebalanceMoves(_) => Some("placement_policy.moves_at_once"),
        Rejection::VoterCount(_) => Some("placement_policy.voters"),
        _ => None,
    }
}

/// Returns the status for a rejection by the state machine.
pub fn from_rejection(rejection: &Rejection) -> Status {
    with_message(rejection, rejection.to_string())
}

/// As [`from_rejection`], but the message also has the name of the node that it is about, because
/// operators know nodes by name.
pub fn from_rejection_in(state: &State, rejection: &Rejection) -> Status {
    let message = rejection.to_string();
    let number = rejection.subject();
    let Some(node) = number.parse().ok().and_then(|id| state.nodes().get(&NodeId(id))) else {
        return with_message(rejection, message);
    };
    let named = format!("node {number} ({})", node.name);
    with_message(rejection, message.replacen(&format!("node {number}"), &named, 1))
}

fn with_message(rejection: &Rejection, message: String) -> Status {
    let code = match rejection.kind() {
        Kind::InvalidArgument => Code::InvalidArgument,
        Kind::NotFound => Code::NotFound,
        Kind::AlreadyExists => Code::AlreadyExists,
        Kind::FailedPrecondition => Code::FailedPrecondition,
        Kind::ResourceExhausted => Code::ResourceExhausted,
        Kind::Unavailable => Code::Unavailable,
        Kind::Aborted => Code::Aborted,
        Kind::PermissionDenied => Code::PermissionDenied,
    };
    let subject = rejection.subject();
    let mut metadata = vec![("subject", subject.as_str())];
    if let Some(field) = field(rejection) {
        metadata.extend([("field", field), ("value", subject.as_str())]);
    }
    if let Rejection::Fleet(_, FleetRejection::Exceeded { bound, .. }) = rejection {
        metadata.push(("bound", *bound));
    }
    status(code, rejection.reason(), message, &metadata)
}

/// Returns the metadata value of a status for `key`, if there is one.
pub fn metadata(status: &Status, key: &str) -> Option<String> {
    status.get_details_error_info()?.metadata.remove(key)
}

/// Returns whether an agent is away because it is parked, so that waiting does not help.
pub fn is_parked(status: &Status) -> bool {
    metadata(status, "parked").is_some()
}

/// Marks a refusal as that of an agent which restarts, starts or moves, and so will be back.
pub const RETURNING: (&str, &str) = ("returning", "true");

/// Returns whether a refusal has the mark [`RETURNING`].
pub fn is_returning(status: &Status) -> bool {
    metadata(status, RETURNING.0).is_some()
}

/// Returns all metadata of a status.
pub fn all_metadata(status: &Status) -> HashMap<String, String> {
    status.get_details_error_info().map(|info| info.metadata).unwrap_or_default()
}

/// Returns the reason of a status, if there is one.
pub fn reason(status: &Status) -> Option<String> {
    status.get_details_error_info().map(|info| info.reason)
}

/// Returns the error with which calls report that the backup target cannot be used.
pub fn target_failed(why: impl ToString) -> Status {
    status(Code::FailedPrecondition, "BACKUP_TARGET_FAILED", why.to_string(), &[])
}

#[cfg(test)]
mod tests {
    use tonic_types::pb;

    use super::*;

    #[test]
    fn a_status_fits_into_the_headers_that_clients_take() {
        for long in ["k".repeat(9_000), "ß ".repeat(9_000), "\u{1F680}\n".repeat(9_000)] {
            let values = ["field", "value", "subject", "leader"].map(|key| (key, long.as_str()));
            let status = status(Code::InvalidArgument, "INVALID_NAME", long.as_str(), &values);
            assert!(status.message().ends_with('…') && status.message().len() <= MESSAGE_BYTES_MAX);
            assert!(metadata(&status, "value").is_some_and(|value| value.ends_with('…')));
            let mut headers = tonic::codegen::http::HeaderMap::new();
            status.add_header(&mut headers).expect("headers");
            let size = |(name, value): (
                &tonic::codegen::http::HeaderName,
                &tonic::codegen::http::HeaderValue,
            )| { name.as_str().len() + value.len() + 32 };
            let size: usize = headers.iter().map(size).sum();
            assert!(size < 15_000, "{size} bytes");
        }
    }

    #[test]
    fn a_short_status_is_whole() {
        let why = "a name has up to 63 characters";
        let status = invalid_field("INVALID_NAME", "name", "Ä", why);
        assert_eq!(status.message(), format!("name: {why}"));
        assert_eq!(metadata(&status, "value").as_deref(), Some("Ä"));
    }

    /// Asserts the condition that Python's `grpc_status.rpc_status.from_call` checks: the details
    /// repeat the code and the message.
    fn assert_details_agree(status: &Status) {
        let details = <pb::Status as prost::Message>::decode(status.details()).unwrap();
        assert_eq!((details.code, &*details.message), (status.code() as i32, status.message()));
    }

    #[test]
    fn the_refusal_of_a_part_names_the_part_in_message_and_details() {
        let refusal = invalid_field("PORT_BLOCK_SIZE_INVALID", "agent.spec.ports", "3", "is odd");
        assert_details_agree(&refusal);
        let part = Part { kind: "agent", subject: "f/x9", path: "requests[17]" };
        let whole = part.refused(&refusal);
        assert_details_agree(&whole);
        assert_eq!(whole.message(), "agent f/x9: agent.spec.ports: is odd");
        assert_eq!(reason(&whole).as_deref(), Some("PORT_BLOCK_SIZE_INVALID"));
        let metadata = |key| metadata(&whole, key).unwrap();
        assert_eq!(metadata("field"), "requests[17].agent.spec.ports");
        assert_eq!((&*metadata("value"), &*metadata("subject")), ("3", "f/x9"));
    }

    #[test]
    fn a_refusal_by_the_state_names_the_field_if_there_is_one() {
        let reused = from_rejection(&Rejection::RequestIdReused("k1".parse().unwrap()));
        assert_details_agree(&reused);
        let fields = ["field", "value"].map(|key| metadata(&reused, key).unwrap());
        assert_eq!(fields, ["request_id", "k1"]);
        let unknown = from_rejection(&Rejection::FleetUnknown("shop".parse().unwrap()));
        assert_eq!(
            (metadata(&unknown, "field"), metadata(&unknown, "subject").unwrap()),
            (None, "shop".into())
        );
    }
}
