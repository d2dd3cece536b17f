//! Turns errors into answers that the clients of OpenAI understand.
//!
//! These clients repeat a request by themselves after the statuses 408, 409, 429 and 5xx, unless
//! the header `x-should-retry` says otherwise. So each refusal says whether a repetition is safe.

use fleet_proto::error::{metadata, reason};
use http::{
    HeaderValue, Response, StatusCode,
    header::{RETRY_AFTER, WWW_AUTHENTICATE},
};
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::{Body, json_response};

/// The answer to a request that has failed.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    status: StatusCode,
    /// A stable word for programs, as the public API has them.
    reason: String,
    pub(super) why: String,
    field: Option<String>,
    may_repeat: bool,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, reason: &str, why: impl Into<String>) -> Self {
        let may_repeat = matches!(status.as_u16(), 408 | 429 | 503);
        Self { status, reason: reason.into(), why: why.into(), field: None, may_repeat }
    }

    pub(super) fn invalid(why: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "INVALID_REQUEST", why)
    }

    pub(super) fn invalid_field(field: &str, why: &str) -> Self {
        Self { field: Some(field.into()), ..Self::invalid(format!("{field}: {why}")) }
    }

    pub(super) fn unavailable(why: &str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE", why)
    }

    /// Tells clients not to repeat the request, because it may have taken effect.
    pub(super) fn without_repetition(self) -> Self {
        Self { may_repeat: false, ..self }
    }

    /// Returns whether a repeat is forbidden, but a client that reads only the status may send one.
    pub(super) fn invites_forbidden_repeat(&self) -> bool {
        !self.may_repeat && matches!(self.status.as_u16(), 408 | 409 | 429 | 500..)
    }

    /// Forbids a repeat by the status. Only 400 suits all clients, because Vercel's AI SDK repeats
    /// after 409, and LangChain for JavaScript after 422 and 424.
    pub(super) fn with_final_status(self) -> Self {
        let invites = self.invites_forbidden_repeat();
        Self { status: if invites { StatusCode::BAD_REQUEST } else { self.status }, ..self }
    }

    /// Forbids a repeat by 409, because LangChain for JavaScript repeats after each server error.
    pub(super) fn with_langchain_status(self) -> Self {
        let invites_repeat: bool = self.status.is_server_error() && !self.may_repeat;
        Self { status: if invites_repeat { StatusCode::CONFLICT } else { self.status }, ..self }
    }

    pub(super) fn to_json(&self) -> Value {
        let kind = match self.status.as_u16() {
            401 => "authentication_error",
            403 => "permission_error",
            429 => "rate_limit_error",
            500.. => "server_error",
            _ => "invalid_request_error",
        };
        let Self { reason, why, field, .. } = self;
        json!({"error": {"message": why, "type": kind, "param": field, "code": reason}})
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let mut response = json_response(self.status, &self.to_json());
        let headers = response.headers_mut();
        let advice = if self.may_repeat { "true" } else { "false" };
        headers.insert("x-should-retry", HeaderValue::from_static(advice));
        if self.may_repeat {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("5"));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

impl From<Status> for Refusal {
    fn from(error: Status) -> Self {
        let reason = reason(&error).unwrap_or_else(|| "UNAVAILABLE".into());
        let status = match error.code() {
            _ if matches!(reason.as_str(), "AGENT_REFUSED" | "REPLY_LOST") => {
                StatusCode::BAD_GATEWAY
            }
            _ if reason == "TASK_FILES_TOO_LARGE" => StatusCode::PAYLOAD_TOO_LARGE,
            _ if reason == "RESULT_GONE" => StatusCode::GONE,
            Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            Code::Unimplemented => {
                let why = "the voters run an older version of fleet-cluster: upgrade them";
                return Self::new(StatusCode::NOT_IMPLEMENTED, "BUILD_TOO_OLD", why);
            }
            _ => StatusCode::BAD_GATEWAY,
        };
        let refusal = Self::new(status, &reason, error.message());
        let may_repeat = refusal.may_repeat && reason != "DELEGATION_LIMIT";
        Self { field: metadata(&error, "field"), may_repeat, ..refusal }
    }
}
