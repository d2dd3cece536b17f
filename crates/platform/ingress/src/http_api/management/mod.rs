//! Serves each unary call of the public API as JSON, at `POST /fleet.v1.SERVICE/METHOD`.
//!
//! # Guarantees
//! - Routes, messages and the OpenAPI document come from the descriptors, so a new call needs no
//!   code here.
//! - A request becomes one call with its sender's token. So the gate checks the rights and writes
//!   the audit, and no call is repeated behind its sender's back.
//!
//! `fleet_client::json` reads a request and sends it to a voter, `failure.rs` answers
//! with an error, and `openapi.rs` describes all of it. `tfstate.rs` lists the agents for OpenTofu.
//! `download.rs` serves the only stream, which is the archive of a fleet.

mod download;
mod failure;
mod openapi;
mod tfstate;

use fleet_client::json::{call, request, response_json, values};
use fleet_proto::json::pool;
use fleet_runtime::shares::{Turn, in_turn};
use http::{
    HeaderValue, Method, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE},
    request::Parts,
};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use prost_reflect::MethodDescriptor;
use tonic::Status;

use self::failure::Failure;
use super::{Body, HttpApi, body::Arriving, header, refusal::Refusal, senders::Admitted};

/// Largest request, in bytes: the largest message of the API has this size in Base64.
const REQUEST_BYTES_MAX: usize = 22 << 20;
/// Largest message that is converted on the listener's own thread, in bytes.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// Paths at which people look for a call, each with the path of the call.
const OTHER_PATHS: [(&str, &str); 2] = [
    ("/fleet.v1.AgentService/UpdateAgent", "/fleet.v1.ChangeService/UpdateAgent"),
    ("/fleet.v1.FleetService/UpdateFleet", "/fleet.v1.ChangeService/UpdateFleet"),
];

/// Tells this listener how to treat the calls whose requests hold secrets.
#[derive(Clone, Copy)]
pub struct SecretRules {
    /// Returns whether the method at a path takes a secret.
    pub takes_secret: fn(&str) -> bool,
    /// Only voters may read such requests.
    pub is_voter: bool,
}

pub(super) fn has_route(path: &str) -> bool {
    path == openapi::PATH || path == tfstate::PATH || path.starts_with("/fleet.v1.")
}

fn path_of(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

fn is_served(method: &MethodDescriptor) -> bool {
    fleet_client::json::is_served(method) || path_of(method) == download::PATH
}

fn method_at(path: &str) -> Result<MethodDescriptor, Refusal> {
    let name: &str = path.rsplit('/').next().unwrap_or_default();
    let mut services = pool().services().filter(|it| it.package_name() == "fleet.v1");
    let namesake = || services.find_map(|service| service.methods().find(|it| it.name() == name));
    let why: String = match fleet_proto::inspect::method(path).cloned().or_else(namesake) {
        Some(method) if !is_served(&method) => format!(
            "{name} needs gRPC at the API port; to talk to an agent, use POST /v1/chat/completions"
        ),
        Some(method) if path_of(&method) == path => return Ok(method),
        Some(method) => format!("there is no {path:.80}: use {}", path_of(&method)),
        None => format!("there is no {path:.80}: GET {} lists the calls", openapi::PATH),
    };
    Err(Refusal::new(StatusCode::NOT_FOUND, "ROUTE_NOT_FOUND", why))
}

/// Converts large messages one at a time and on another thread, so that they neither delay other
/// requests nor add up their memory.
async fn convert(
    api: &HttpApi,
    sender: &Admitted,
    message: Bytes,
    work: impl FnOnce(Bytes) -> Result<Bytes, Status> + Send + 'static,
) -> Result<Bytes, Status> {
    if message.len() <= SMALL_BYTES_MAX {
        return work(message);
    }
    let turn: Turn = api.parsing.take(&sender.place.fleet).await;
    let converted = in_turn(turn, move || work(message));
    converted.await.map_err(|error| Status::internal(error.to_string()))?
}

async fn carry_out(
    api: &HttpApi,
    secrets: SecretRules,
    sender: &Admitted,
    head: &Parts,
    body: &mut Arriving,
) -> Result<Response<Body>, Failure> {
    let typed: &str = head.uri.path();
    if typed == tfstate::PATH {
        return match head.method {
            Method::GET => Ok(success(Box::pin(tfstate::read(&sender.client)).await?)),
            _ => Err(Failure::MethodNeeded("GET")),
        };
    }
    let path: &str = OTHER_PATHS.iter().find(|it| it.0 == typed).map_or(typed, |it| it.1);
    let method: MethodDescriptor = method_at(path)?;
    if head.method != Method::POST {
        return Err(Failure::MethodNeeded("POST"));
    }
    // An ignored `?validateOnly=true` would carry the call out.
    if head.uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(Refusal::invalid("the URL has a query: send all fields in the body").into());
    }
    let has_secret: bool = (secrets.takes_secret)(path);
    if has_secret && !secrets.is_voter {
        let why = "this node is a worker, and workers must not see the values of secrets: call \
                   the listener of a voter";
        return Err(Refusal::new(StatusCode::CONFLICT, "VOTER_NEEDED", why).into());
    }
    let reader = request::Reader {
        message: method.input(),
        idempotency_key: header(head, "idempotency-key")?.map(str::to_owned),
        has_secret,
    };
    let json: Bytes = body.whole(REQUEST_BYTES_MAX, &sender.place).await?;
    let request: Bytes = convert(api, sender, json, move |json| reader.read(&json)).await?;
    if path == download::PATH {
        return Ok(Box::pin(download::begin(&sender.client, request)).await?);
    }
    let response: Bytes = Box::pin(call::once(&sender.client, path_of(&method), request)).await?;
    let to_json = move |response: Bytes| response_json(&method, response);
    Ok(success(convert(api, sender, response, to_json).await?))
}

/// Returns an answer with JSON.
fn success(json: Bytes) -> Response<Body> {
    let body = Full::new(json).map_err(|never| match never {});
    let mut response: Response<Body> = Response::new(body.boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Answers a request that [`has_route`]. Calls `on_admitted` once the grant is confirmed.
pub(super) async fn answer(
    api: &HttpApi,
    secrets: SecretRules,
    head: &Parts,
    body: &mut Arriving,
    on_admitted: impl FnOnce(),
) -> Response<Body> {
    if head.uri.path() == openapi::PATH {
        return match head.method {
            Method::GET | Method::HEAD => success(openapi::DOCUMENT.clone()),
            _ => Failure::MethodNeeded("GET").into_response(head),
        };
    }
    let sender: Admitted = match api.admit_grant(head).await {
        Ok(sender) => sender,
        Err(refusal) => return Failure::from(refusal).into_response(head),
    };
    on_admitted();
    match carry_out(api, secrets, &sender, head, body).await {
        Ok(response) => {
            // The sender counts towards its limits until the answer is sent.
            let hold = move |error| {
                let _held_by_the_body = &sender;
                error
            };
            response.map(|body| body.map_err(hold).boxed_unsync())
        }
        Err(failure) => failure.into_response(head),
    }
}
