//! Makes any unary call of the public API for `POST /call/SERVICE/METHOD`.

use std::time::Duration;

use fleet_client::{
    json::{call, is_served, request::Reader, response_json},
    request_id,
};
use fleet_proto::inspect;
use fleet_types::limits::BOT_TESTS_SECONDS_MAX;
use serde_json::Value;
use tonic::Status;

use crate::{actions::WAKING_MAX, visitors::Visitor};

/// Beginnings of the names of the methods that only read.
const READING: [&str; 7] = ["Search", "Get", "List", "Explain", "Export", "Plan", "Wait"];

/// Calls the method `SERVICE/METHOD` with the visitor's credential, and returns the response.
///
/// A call that is safe to repeat goes on at the next voter when a voter fails.
pub(crate) async fn run(visitor: &Visitor, name: &str, json: &[u8]) -> Result<String, Status> {
    let path = format!("/fleet.v1.{name}");
    let method = inspect::method(&path).filter(|it| is_served(it));
    let method = method.ok_or_else(|| Status::not_found("there is no such call"))?;
    let fields: Value = serde_json::from_slice(json).unwrap_or_default();
    let has_id = fields["requestId"].as_str().is_some_and(|id| !id.is_empty());
    let idempotency_key = (!has_id).then(request_id);
    let reader = Reader { message: method.input(), idempotency_key, has_secret: true };
    let request = reader.read(json)?;
    let tests =
        Duration::from_secs(if method.name() == "TestBot" { BOT_TESTS_SECONDS_MAX } else { 0 });
    let client = visitor.client.with_attempt(WAKING_MAX + tests);
    let send = |link| call::send(link, path.clone(), request.clone());
    let response = if READING.iter().any(|start| method.name().starts_with(start)) {
        client.call(send).await?
    } else if method.input().get_field_by_name("request_id").is_some() {
        client.change(send).await?
    } else {
        // This finds a voter that answers.
        visitor.identify().await?;
        call::once(&client, path, request).await?
    };
    Ok(String::from_utf8_lossy(&response_json(method, response)?).into_owned())
}
