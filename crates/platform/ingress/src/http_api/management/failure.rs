//! Turns the error of a call into a status of HTTP and a body with its reason.

use std::error::Error;

use fleet_proto::error::{all_metadata, leader_lost, reason};
use http::{HeaderValue, Response, StatusCode, header::ALLOW, request::Parts};
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::http_api::{Body, json_response, refusal::Refusal};

/// The reason why a request has no response.
pub(super) enum Failure {
    /// The listener refuses the request.
    Refused(Refusal),
    /// The route takes only this method of HTTP.
    MethodNeeded(&'static str),
    /// The call has failed.
    Call(Status),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Status> for Failure {
    fn from(error: Status) -> Self {
        // Only the error of a broken connection has a source.
        if error.source().is_none() {
            return Self::Call(error);
        }
        let why = "the connection to a voter broke during the call: repeat the call with the same \
                   request_id";
        Self::Call(leader_lost("OUTCOME_UNKNOWN", why))
    }
}

/// Returns the status of an error, and the reason to name if the error has none.
fn classify(code: Code, reason: Option<&str>) -> (StatusCode, &'static str) {
    match code {
        Code::InvalidArgument => (StatusCode::BAD_REQUEST, "INVALID_REQUEST"),
        Code::Unauthenticated => (StatusCode::UNAUTHORIZED, "NOT_ALLOWED"),
        Code::PermissionDenied => (StatusCode::FORBIDDEN, "NOT_ALLOWED"),
        Code::NotFound => (StatusCode::NOT_FOUND, "INVALID_REQUEST"),
        // Clients repeat after 429 by themselves, which does not help against a bound or a limit.
        Code::ResourceExhausted if matches!(reason, Some("QUEUE_FULL" | "OVERLOADED")) => {
            (StatusCode::TOO_MANY_REQUESTS, "OVERLOADED")
        }
        Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::ResourceExhausted => (StatusCode::CONFLICT, "INVALID_REQUEST"),
        Code::DataLoss => (StatusCode::GONE, "RESULT_ALTERED"),
        Code::OutOfRange => (StatusCode::PAYLOAD_TOO_LARGE, "TOO_LONG"),
        Code::Internal | Code::Ok => (StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL"),
        Code::Unimplemented => (StatusCode::NOT_IMPLEMENTED, "BUILD_TOO_OLD"),
        Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE"),
        Code::Unknown | Code::Cancelled => (StatusCode::SERVICE_UNAVAILABLE, "OUTCOME_UNKNOWN"),
        Code::DeadlineExceeded => (StatusCode::GATEWAY_TIMEOUT, "DEADLINE_EXCEEDED"),
    }
}

/// Returns the refusal for the error of a call, and the body of the answer.
fn of_call(error: &Status) -> (Refusal, Value) {
    let reason: Option<String> = reason(error);
    let (status, usual_reason) = classify(error.code(), reason.as_deref());
    let why: &str = match error.code() {
        Code::Unimplemented => "the voters run an older version of fleet-cluster: upgrade them",
        _ => error.message(),
    };
    let refusal = Refusal::new(status, reason.as_deref().unwrap_or(usual_reason), why);
    let metadata = all_metadata(error);
    let mut body = refusal.to_json();
    body["error"]["param"] = json!(metadata.get("field"));
    body["error"]["metadata"] = json!(metadata);
    (refusal, body)
}

/// Returns the name that the protocol Connect has for an error. A refusal of the listener has no
/// code of gRPC, so its status decides.
fn connect_code(code: Option<Code>, status: StatusCode) -> &'static str {
    match (code, status.as_u16()) {
        (Some(Code::NotFound), _) => "not_found",
        (Some(Code::AlreadyExists), _) => "already_exists",
        (Some(Code::Aborted), _) => "aborted",
        (Some(Code::DataLoss), _) => "data_loss",
        (Some(Code::Unknown | Code::Cancelled), _) => "unknown",
        (Some(Code::ResourceExhausted), _) | (_, 413 | 429) => "resource_exhausted",
        (_, 400) => "invalid_argument",
        (_, 401) => "unauthenticated",
        (_, 403) => "permission_denied",
        (_, 404 | 405 | 501) => "unimplemented",
        (_, 408 | 504) => "deadline_exceeded",
        (_, 409) => "failed_precondition",
        (_, 500) => "internal",
        _ => "unavailable",
    }
}

impl Failure {
    /// Returns the answer to the request with this `head`.
    pub(super) fn into_response(self, head: &Parts) -> Response<Body> {
        let with_body = |refusal: Refusal| {
            let body: Value = refusal.to_json();
            (refusal, body)
        };
        let (refusal, mut body) = match &self {
            Self::Refused(refusal) => with_body(refusal.clone()),
            Self::Call(error) => of_call(error),
            Self::MethodNeeded(method) => {
                let why = format!("this route takes only {method}");
                with_body(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "ROUTE_NOT_FOUND", why))
            }
        };
        let mut response: Response<Body> = refusal.into_response();
        let status: StatusCode = response.status();
        if let Self::MethodNeeded(method) = self {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(method));
        }
        // A client of Connect reads only these two keys and the headers.
        if head.headers.contains_key("connect-protocol-version") {
            let code = if let Self::Call(error) = &self { Some(error.code()) } else { None };
            body["code"] = json!(connect_code(code, status));
            body["message"] = body["error"]["message"].clone();
            if let Some(Ok(reason)) = body["error"]["code"].as_str().map(HeaderValue::from_str) {
                response.headers_mut().insert("fleet-reason", reason);
            }
        }
        response.map(|_| json_response(status, &body).into_body())
    }
}
