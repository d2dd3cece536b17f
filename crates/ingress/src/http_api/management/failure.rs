//! Turns the error of a call into a status of HTTP and a body with its reason.

use std::error::Error;

use fleet_proto::error::{all_metadata, leader_lost, reason};
use http::{HeaderValue, Response, StatusCode, header::ALLOW};
use serde_json::json;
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

fn of_call(error: &Status) -> Response<Body> {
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
    refusal.into_response().map(|_| json_response(status, &body).into_body())
}

impl Failure {
    pub(super) fn into_response(self) -> Response<Body> {
        match self {
            Self::Refused(refusal) => refusal.into_response(),
            Self::Call(error) => of_call(&error),
            Self::MethodNeeded(method) => {
                let why = format!("this route takes only {method}");
                let refusal = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "ROUTE_NOT_FOUND", why);
                let mut response = refusal.into_response();
                response.headers_mut().insert(ALLOW, HeaderValue::from_static(method));
                response
            }
        }
    }
}
