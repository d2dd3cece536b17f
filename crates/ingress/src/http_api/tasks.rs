//! Answers the requests below `/v1/tasks`.

use std::time::Duration;

use fleet_client::Client;
use fleet_mcp::tasks::{self, parse_group, parse_task};
use fleet_proto::{
    resource::shortened,
    v1::{
        SubmitTaskRequest, Task,
        task::{Reason, State},
    },
};
use http::{StatusCode, request::Parts};
use hyper::body::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Code;

use super::{Answer, header, json_response, refusal::Refusal, senders::Admitted};

/// Longest time for which a request waits for its task, in seconds.
const WAIT_SECONDS_MAX: u64 = 300;

/// The body of `POST /v1/tasks`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Submission {
    agent: String,
    text: String,
    session: Option<String>,
    after: Option<Vec<String>>,
    even_if_failed: Option<bool>,
    attempts_max: Option<u32>,
    attempt_timeout_seconds: Option<u32>,
    ttl_seconds: Option<u32>,
}

/// Returns the time that the query `wait=SECONDS` names; zero without a query.
fn wait_of(head: &Parts) -> Result<Duration, Refusal> {
    let Some(query) = head.uri.query().filter(|query| !query.is_empty()) else {
        return Ok(Duration::ZERO);
    };
    let seconds = query.strip_prefix("wait=").and_then(|text| text.parse().ok());
    seconds.filter(|it| *it <= WAIT_SECONDS_MAX).map(Duration::from_secs).ok_or_else(|| {
        let why = format!("write wait=SECONDS, from 0 to {WAIT_SECONDS_MAX}, and not {query:.60}");
        Refusal::invalid_field("wait", &why)
    })
}

fn to_json(task: &Task) -> Value {
    let time = |time: Option<prost_types::Timestamp>| time.map(|it| it.to_string());
    let reason = Some(task.reason()).filter(|it| *it != Reason::Unspecified);
    let has_result = task.state() == State::Succeeded && !task.result_gone && !task.texts_hidden;
    json!({
        "id": shortened(&task.name),
        "agent": shortened(&task.agent),
        "state": tasks::state(task),
        "reason": reason.map(|it| it.as_str_name().trim_start_matches("REASON_")),
        "state_message": task.state_message,
        "result": (has_result || !task.result.is_empty()).then_some(&task.result),
        "result_cut": task.result_cut,
        "copied": task.copied,
        "attempts": task.attempts,
        "create_time": time(task.create_time),
        "end_time": time(task.end_time),
    })
}

pub(super) async fn submit(sender: &Admitted, head: &Parts, body: Bytes) -> Answer {
    let wait = wait_of(head)?;
    let key = header(head, "idempotency-key")?.filter(|key| !key.is_empty());
    let stated: Submission = serde_json::from_slice(&body).map_err(|error| {
        let example = r#"{"agent": "shop/support", "text": "..."}"#;
        Refusal::invalid(format!("the body is no task like {example}: {:.300}", error.to_string()))
    })?;
    drop(body);
    let to = parse_group("agent", &stated.agent)?;
    let after = stated.after.iter().flatten().map(|name| parse_task("after", name));
    let seconds = |seconds: u32| prost_types::Duration { seconds: seconds.into(), nanos: 0 };
    let rest = SubmitTaskRequest {
        text: stated.text,
        request_id: key.map_or_else(|| sender.audience.default_key(), str::to_owned),
        session: stated.session.unwrap_or_default(),
        after: after.collect::<Result<_, _>>()?,
        even_if_failed: stated.even_if_failed.unwrap_or_default(),
        attempts_max: stated.attempts_max.unwrap_or_default(),
        attempt_timeout: stated.attempt_timeout_seconds.map(seconds),
        ttl: stated.ttl_seconds.map(seconds),
        ..Default::default()
    };
    let stored = tasks::submit(&sender.client, &to, rest).await.map_err(|error| {
        // Without a key, a repetition could store a second task.
        let is_safe = key.is_some() || error.code() == Code::ResourceExhausted;
        let refusal = Refusal::from(error);
        if is_safe { refusal } else { refusal.without_repetition() }
    })?;
    let task = match tasks::wait(&sender.client, &stored.name, wait).await {
        Ok(task) => to_json(&task),
        // The task is stored, so the caller must learn its id in any case.
        Err(_) => json!({"id": shortened(&stored.name), "state": "unknown"}),
    };
    Ok(json_response(if stored.repeated { StatusCode::OK } else { StatusCode::CREATED }, &task))
}

pub(super) async fn get(client: &Client, head: &Parts, fleet: &str, id: &str) -> Answer {
    let name = parse_task("path", &format!("{fleet}/{id}"))?;
    let task = tasks::wait(client, &name, wait_of(head)?).await?;
    Ok(json_response(StatusCode::OK, &to_json(&task)))
}

pub(super) async fn cancel(client: &Client, fleet: &str, id: &str) -> Answer {
    let task = tasks::cancel(client, &parse_task("path", &format!("{fleet}/{id}"))?).await?;
    Ok(json_response(StatusCode::OK, &to_json(&task)))
}
