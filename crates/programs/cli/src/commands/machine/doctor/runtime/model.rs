//! Stands in for a model provider in a trial, in the formats of OpenAI, Anthropic and Gemini.
//!
//! A prompt names its treatment with a cue, because programs also call the model in the background.

use std::{collections::BTreeSet, future::pending};

use anyhow::{Result, anyhow};
use http::{Request, Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::{net::TcpListener, sync::watch};

/// Cue of the first turn.
pub(super) const FIRST: &str = "cue-first";
/// Cue of the second turn.
pub(super) const SECOND: &str = "cue-second";
/// Cue for an error.
pub(super) const FAIL: &str = "cue-fail";
/// Cue of the task.
pub(super) const TASK: &str = "cue-task";
/// Cue for a call that never gets an answer.
pub(super) const HANG: &str = "cue-hang";
/// The cues in the order of their use. The latest cue in a request decides.
const CUES: [&str; 5] = [FIRST, SECOND, FAIL, TASK, HANG];
/// Largest request, in bytes.
const BODY_BYTES_MAX: usize = 16 << 20;

/// The calls so far.
#[derive(Default)]
pub(super) struct Calls {
    /// The cue of each call, with each cue in its request.
    pub(super) cues: BTreeSet<(&'static str, &'static str)>,
    /// Number of open calls with the cue [`HANG`].
    pub(super) hanging: usize,
}

/// Counts an open call until its caller closes the connection.
struct Hanging(watch::Sender<Calls>);

impl Drop for Hanging {
    fn drop(&mut self) {
        self.0.send_modify(|calls| calls.hanging -= 1);
    }
}

/// Returns the model's reply to a cue.
pub(super) fn reply_to(cue: &str) -> String {
    format!("This is the {} reply.", cue.trim_start_matches("cue-"))
}

/// An answer as one object, and as a stream of events.
type Answer = (Value, Vec<Value>);

fn chat(text: &str, [start, end]: [&str; 2]) -> Answer {
    let object = |kind: &str, key: &str, text: &str, finish: Option<&str>| -> Value {
        let message: Value = json!({"role": "assistant", "content": text});
        json!({
            "id": "trial", "object": kind, "created": 0, "model": "trial",
            "choices": [{"index": 0, key: message, "finish_reason": finish}],
            "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2},
        })
    };
    let chunk = |text, finish| object("chat.completion.chunk", "delta", text, finish);
    let events: Vec<Value> =
        vec![chunk(start, None), chunk(end, None), chunk("", Some("stop")), "[DONE]".into()];
    (object("chat.completion", "message", text, Some("stop")), events)
}

fn responses(text: &str, [start, end]: [&str; 2]) -> Answer {
    let part = |text: &str| json!({"type": "output_text", "text": text, "annotations": []});
    let item = |content: Value| -> Value {
        json!({"id": "m", "type": "message", "role": "assistant", "content": content})
    };
    let response = |status: &str, output: Value| -> Value {
        json!({
            "id": "trial", "object": "response", "created_at": 0, "model": "trial",
            "status": status, "output": output,
            "usage": {"input_tokens": 1, "output_tokens": 1, "total_tokens": 2},
        })
    };
    let event = |kind: &str, key: &str, value: Value| -> Value {
        let kind: String = format!("response.{kind}");
        json!({"type": kind, "item_id": "m", "output_index": 0, "content_index": 0, key: value})
    };
    let done: Value = item(json!([part(text)]));
    let whole: Value = response("completed", json!([done]));
    let events: Vec<Value> = vec![
        event("created", "response", response("in_progress", json!([]))),
        event("output_item.added", "item", item(json!([]))),
        event("content_part.added", "part", part("")),
        event("output_text.delta", "delta", start.into()),
        event("output_text.delta", "delta", end.into()),
        event("output_item.done", "item", done),
        event("completed", "response", whole.clone()),
    ];
    (whole, events)
}

fn anthropic(text: &str, [start, end]: [&str; 2]) -> Answer {
    let usage: Value = json!({"input_tokens": 1, "output_tokens": 1});
    let block = |kind: &str, text: &str| json!({"type": kind, "text": text});
    let message = |content: Value, stop: Option<&str>| -> Value {
        json!({
            "id": "trial", "type": "message", "role": "assistant", "model": "trial",
            "content": content, "stop_reason": stop, "usage": usage,
        })
    };
    let events: Vec<Value> = vec![
        json!({"type": "message_start", "message": message(json!([]), None)}),
        json!({"type": "content_block_start", "index": 0, "content_block": block("text", "")}),
        json!({"type": "content_block_delta", "index": 0, "delta": block("text_delta", start)}),
        json!({"type": "content_block_delta", "index": 0, "delta": block("text_delta", end)}),
        json!({"type": "content_block_stop", "index": 0}),
        json!({"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": usage}),
        json!({"type": "message_stop"}),
    ];
    (message(json!([block("text", text)]), Some("end_turn")), events)
}

fn gemini(text: &str, [start, end]: [&str; 2]) -> Answer {
    let object = |text: &str, finish: Option<&str>| -> Value {
        let content: Value = json!({"role": "model", "parts": [{"text": text}]});
        json!({
            "candidates": [{"index": 0, "content": content, "finishReason": finish}],
            "usageMetadata": {"promptTokenCount": 1, "totalTokenCount": 2},
        })
    };
    (object(text, Some("STOP")), vec![object(start, None), object(end, Some("STOP"))])
}

fn event(data: &Value) -> String {
    let name: String = data["type"].as_str().map(|it| format!("event: {it}\n")).unwrap_or_default();
    format!("{name}data: {}\n\n", data.as_str().map_or_else(|| data.to_string(), str::to_owned))
}

fn respond(status: u16, kind: &str, body: String) -> Result<Response<Full<Bytes>>> {
    Ok(Response::builder().status(status).header(CONTENT_TYPE, kind).body(body.into())?)
}

fn refuse(status: u16) -> Result<Response<Full<Bytes>>> {
    let error: Value = json!({"type": "invalid_request_error", "message": "the model refuses"});
    respond(status, "application/json", json!({"type": "error", "error": error}).to_string())
}

async fn answer(
    request: Request<Incoming>,
    calls: watch::Sender<Calls>,
) -> Result<Response<Full<Bytes>>> {
    let method: String = request.uri().path().rsplit(['/', ':']).take(1).collect();
    let body: Limited<Incoming> = Limited::new(request.into_body(), BODY_BYTES_MAX);
    let body: Bytes = body.collect().await.map_err(|error| anyhow!(error))?.to_bytes();
    let body: String = String::from_utf8_lossy(&body).into_owned();
    let format: fn(&str, [&str; 2]) -> Answer = match method.as_str() {
        "completions" => chat,
        "responses" => responses,
        "messages" => anthropic,
        "generateContent" | "streamGenerateContent" => gemini,
        _ => return refuse(404),
    };
    let cues: Vec<&str> = CUES.into_iter().filter(|cue| body.contains(cue)).collect();
    let cue: &str = cues.last().copied().unwrap_or("other");
    calls.send_modify(|calls| calls.cues.extend(cues.iter().map(|other| (cue, *other))));
    if cue == HANG {
        calls.send_modify(|calls| calls.hanging += 1);
        let _open: Hanging = Hanging(calls);
        return pending().await;
    }
    if cue == FAIL {
        return refuse(400);
    }
    let text: String = reply_to(cue);
    let (whole, events): Answer = format(&text, text.split_at(text.len() / 2).into());
    if method.starts_with("stream") || serde_json::from_str::<Value>(&body)?["stream"] == true {
        return respond(200, "text/event-stream", events.iter().map(event).collect());
    }
    respond(200, "application/json", whole.to_string())
}

/// Starts the provider on loopback, and returns its URL and its calls.
pub(super) async fn start() -> Result<(String, watch::Receiver<Calls>)> {
    let listener: TcpListener = TcpListener::bind("127.0.0.1:0").await?;
    let url: String = format!("http://{}", listener.local_addr()?);
    let (calls, seen) = watch::channel(Calls::default());
    fleet_runtime::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let calls: watch::Sender<Calls> = calls.clone();
            let service = service_fn(move |request| answer(request, calls.clone()));
            fleet_runtime::spawn(
                http1::Builder::new().serve_connection(TokioIo::new(stream), service),
            );
        }
    });
    Ok((url, seen))
}
