//! Passes the answer of a provider on to an agent, and counts the call when the answer ends.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fleet_core::model::TokenCounts;
use fleet_types::AgentId;
use futures::stream;
use http::{
    HeaderValue, Response, StatusCode,
    header::{CONTENT_ENCODING, CONTENT_TYPE},
};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use serde_json::json;
use tokio::time::timeout;

use super::{
    Body, Error,
    counters::Counters,
    figures::Figures,
    formats::response_headers,
    mask::{Mask, without_pieces},
};

/// Longest time for which a provider may send nothing. A model that thinks is silent for minutes.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(600);

/// Most bytes of a provider's error that pass.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// Longest time in which the text of an error must have arrived.
const ERROR_MAX: Duration = Duration::from_secs(10);

/// Bytes of text that make about one token.
const TOKEN_BYTES: u64 = 4;

/// A refusal of the entry itself.
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    /// A stable word for programs.
    pub(super) code: &'static str,
    pub(super) why: String,
}

fn whole(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

impl Refusal {
    pub(super) fn new(status: StatusCode, code: &'static str, why: impl Into<String>) -> Self {
        Self { status, code, why: why.into() }
    }

    /// Returns an error that the client libraries of all three formats can read.
    pub(super) fn into_response(self) -> Response<Body> {
        let Self { status, code, why } = self;
        let error = json!({"type": code, "code": code, "message": format!("fleet-cluster: {why}")});
        let mut response =
            Response::new(whole(json!({"type": "error", "error": error}).to_string()));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

/// Counts one call when it is dropped, so that a call counts however it ends.
pub(super) struct Meter {
    counters: Arc<Counters>,
    agent: AgentId,
    /// False for a call that costs no tokens, and is not counted.
    uses_tokens: bool,
    /// Bytes of the request that went to the provider.
    pub(super) sent: Arc<AtomicU64>,
    received: u64,
    figures: Figures,
    pub(super) has_failed: bool,
}

impl Meter {
    pub(super) fn new(counters: Arc<Counters>, agent: AgentId, uses_tokens: bool) -> Self {
        let figures = Figures::default();
        Self {
            counters,
            agent,
            uses_tokens,
            sent: Arc::default(),
            received: 0,
            figures,
            has_failed: false,
        }
    }

    /// Estimates a call without figures. Otherwise an agent could escape its budget by asking for
    /// no figures, or by hanging up before they arrive.
    fn estimate(&self) -> TokenCounts {
        // Each event of a stream has about one token, and much JSON around it.
        let output =
            if self.figures.texts > 1 { self.figures.texts } else { self.received / TOKEN_BYTES };
        let estimated = self.sent.load(Ordering::Relaxed) / TOKEN_BYTES + output;
        TokenCounts { estimated, calls_without_figures: 1, ..TokenCounts::default() }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        let counts = match self.has_failed {
            true => TokenCounts { failed_calls: 1, ..TokenCounts::default() },
            false => self.figures.counts.unwrap_or_else(|| self.estimate()),
        };
        if self.uses_tokens {
            self.counters.add(&self.agent, TokenCounts { calls: 1, ..counts });
        }
    }
}

/// A good answer on its way.
struct Passing {
    body: Incoming,
    mask: Mask,
    meter: Meter,
}

impl Passing {
    /// Returns the next bytes, and the rest of the answer unless it has ended. An error breaks the
    /// agent's connection, so that the agent does not take a part for the whole.
    async fn next(mut self) -> Result<(Bytes, Option<Self>), Error> {
        let Some(frame) = timeout(SILENCE_MAX, self.body.frame()).await?.transpose()? else {
            return Ok((self.mask.rest(), None));
        };
        let piece = frame.into_data().unwrap_or_default();
        self.meter.received += piece.len() as u64;
        self.meter.figures.read(&piece);
        Ok((self.mask.pass(piece), Some(self)))
    }

    fn into_body(self) -> Body {
        let frames = stream::try_unfold(Some(self), |passing| async {
            let Some(passing) = passing else { return Ok::<_, Error>(None) };
            let (bytes, rest) = passing.next().await?;
            Ok(Some((Frame::data(bytes), rest)))
        });
        StreamBody::new(frames).boxed_unsync()
    }
}

/// Returns the beginning of a provider's error.
async fn error_text(mut body: Incoming) -> Vec<u8> {
    let mut text = Vec::new();
    let reading = async {
        while let Some(Ok(frame)) = body.frame().await
            && text.len() < ERROR_BYTES_MAX
        {
            text.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    };
    // The status says enough if the text is late.
    let _ = timeout(ERROR_MAX, reading).await;
    text.truncate(ERROR_BYTES_MAX);
    text
}

/// Returns the answer for the agent. The error says why the provider's answer must not pass.
pub(super) async fn pass(
    answer: Response<Incoming>,
    key: &str,
    mut meter: Meter,
) -> Result<Response<Body>, String> {
    let (head, body) = answer.into_parts();
    meter.has_failed = !head.status.is_success();
    if head.status.is_redirection() {
        let status = head.status.as_u16();
        return Err(format!(
            "redirects ({status}), and the key follows no redirect: put the final address into `url`"
        ));
    }
    if head.headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err("compresses its answer although it was asked not to".into());
    }
    let body = match meter.has_failed {
        true => whole(without_pieces(&error_text(body).await, key)),
        false => Passing { body, mask: Mask::new(key), meter }.into_body(),
    };
    let mut response = Response::new(body);
    *response.status_mut() = head.status;
    *response.headers_mut() = response_headers(&head.headers);
    for value in response.headers_mut().values_mut() {
        let mut mask = Mask::new(key);
        let masked = [mask.pass(Bytes::copy_from_slice(value.as_bytes())), mask.rest()].concat();
        *value = HeaderValue::from_bytes(&masked).map_err(|error| error.to_string())?;
    }
    Ok(response)
}
