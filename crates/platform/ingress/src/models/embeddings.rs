//! Asks a bot's model for the vectors of some texts, within the bot's routes and budgets.

use std::{future::ready, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_runtime::shares::on_thread;
use fleet_types::AgentId;
use http::{Request, StatusCode, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;
use tonic::Status;

use super::{
    Body, Entry,
    answer::JSON,
    faults::{Cause, Fault, error_in},
};
use crate::backend::BookUsage;

const ANSWER_BYTES_MAX: usize = 16 << 20;
const DIMENSIONS_MAX: usize = 8_192;

/// Marks the requests of this file.
#[derive(Clone)]
pub(super) struct ForSearch;

#[derive(Deserialize)]
struct Answer {
    data: Vec<Vector>,
}

#[derive(Deserialize)]
struct Vector {
    /// Gemini leaves the index 0 out.
    #[serde(default)]
    index: usize,
    embedding: Vec<f32>,
}

/// Returns a vector as Base64, with one signed byte for each dimension; none without a direction.
fn packed(vector: &[f32]) -> Option<String> {
    let largest = vector.iter().fold(0.0, |most, it| it.abs().max(most));
    #[allow(clippy::cast_possible_truncation, reason = "the value lies between -127 and 127")]
    let byte = |it: &f32| ((it / largest * 127.0).round() as i8).cast_unsigned();
    (largest.is_normal() && vector.len() <= DIMENSIONS_MAX)
        .then(|| BASE64_STANDARD.encode(Vec::from_iter(vector.iter().map(byte))))
}

/// Returns the vectors in the order of the texts; none unless each text has one of the same length.
fn vectors_in(body: &[u8], count: usize) -> Option<Vec<String>> {
    let Answer { mut data } = serde_json::from_slice(body).ok()?;
    data.sort_by_key(|it| it.index);
    let dimensions = data.first()?.embedding.len();
    let is_whole = data.len() == count && data.iter().all(|it| it.embedding.len() == dimensions);
    is_whole.then(|| data.iter().map(|it| packed(&it.embedding)).collect())?
}

async fn bytes_of(mut body: Body) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame.ok()?.into_data().unwrap_or_default());
        if bytes.len() > ANSWER_BYTES_MAX {
            return None;
        }
    }
    Some(bytes)
}

/// Marks a limit of the rate as an error that passes.
fn failure(status: StatusCode, why: String) -> Status {
    match status {
        StatusCode::TOO_MANY_REQUESTS => Status::unavailable(why),
        _ => Status::failed_precondition(why),
    }
}

impl Entry {
    /// Returns a vector for each text, from the model `route/model`.
    ///
    /// # Errors
    /// Says why there are no vectors, without the provider's address or words. The code is
    /// `OUT_OF_RANGE` if the model may take fewer or shorter texts.
    pub async fn embed(
        &self,
        agent: &AgentId,
        stated: &str,
        texts: &[&str],
        book_usage: &BookUsage,
        limit: Duration,
    ) -> Result<Vec<String>, Status> {
        let failed = |why: &str| Status::failed_precondition(format!("{stated} {why}"));
        let (route, model) = stated.split_once('/').unwrap_or_default();
        let request = Request::post(format!("/models/{route}/embeddings"));
        let request = request.header(CONTENT_TYPE, JSON).extension(ForSearch).body(());
        let (head, ()) = request.map_err(|_| failed("names no route"))?.into_parts();
        let body = json!({"model": model, "input": texts}).to_string();
        let asking = async {
            let answer =
                self.call_model(agent, &head, Box::pin(ready(Ok(body.into()))), book_usage);
            let answer = answer.await.map_err(|it| failure(it.status, it.why))?;
            let status = answer.status();
            let body = bytes_of(answer.into_body()).await;
            let body = body.ok_or_else(|| failed("gives a broken or overlong answer"))?;
            if !status.is_success() {
                let fault: Fault = Fault::of(status, &error_in(&body));
                let why: String = format!("{stated} fails with {}", fault.why);
                // llama.cpp refuses a long text with the status 500.
                let is_long = memchr::memmem::find(&body, b"too large to process").is_some();
                if is_long || fault.cause == Cause::Request {
                    return Err(Status::out_of_range(why));
                }
                return Err(failure(status, why));
            }
            Ok(body)
        };
        let body = timeout(limit, Box::pin(asking)).await;
        let body = body.map_err(|_| failed(&format!("is silent for {} s", limit.as_secs())))??;
        let count = texts.len();
        let vectors =
            on_thread(&agent.fleet, move || vectors_in(&body, count)).await.ok().flatten();
        vectors.ok_or_else(|| failed("gives no vector for each text: name a model for embeddings"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_usable_vector_for_each_text_counts() {
        let read = |data: &str| vectors_in(format!(r#"{{"data": [{data}]}}"#).as_bytes(), 2);
        let second = r#"{"index": 1, "embedding": [0.5, -1]}"#;
        let expected = [[0, 127], [64, 129]].map(|it| BASE64_STANDARD.encode(it));
        assert_eq!(read(&format!(r#"{second}, {{"embedding": [0, 0.1]}}"#)).unwrap(), expected);
        assert_eq!(read(second), None);
        for bad in ["[0, 0]", "[1]", "[]", "[1, null]", "[1, 1e99]", "\"AAAA\""] {
            assert_eq!(read(&format!(r#"{second}, {{"embedding": {bad}}}"#)), None, "{bad}");
        }
    }
}
