//! Builds the node's own errors, and the heads of the answers that pass to an agent.

use std::time::Duration;

use http::{
    HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER},
    response::Parts,
};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{Body, formats::response_headers, mask::Masks};

/// The media type of errors.
pub(super) const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Most bytes of a provider's error that pass.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// Longest time in which the text of an error must have arrived.
const ERROR_MAX: Duration = Duration::from_secs(10);

/// A refusal of the entry itself.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    /// A stable word for programs.
    pub(super) code: &'static str,
    pub(super) why: String,
    retry_after: Option<Duration>,
}

pub(super) fn whole(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

impl Refusal {
    pub(super) fn new(status: StatusCode, code: &'static str, why: impl Into<String>) -> Self {
        Self { status, code, why: why.into(), retry_after: None }
    }

    /// Returns the error that replaces a provider's text about the key or the account.
    ///
    /// OpenClaw repeats a call after this status, and after these words inside a stream, without
    /// locking its key. The text names no route, because a name like `expired` would change that.
    pub(super) fn neutral() -> Self {
        let why: &str = "service temporarily unavailable; try again";
        Self::new(StatusCode::BAD_GATEWAY, "provider_failed", why)
    }

    /// Returns the error that ends a turn for which a guest has waited long enough.
    ///
    /// Both gateways repeat a call after a status of 500 or more, and after words like "timeout".
    /// OpenClaw also repeats it after an error of an unknown type.
    pub(super) fn given_up() -> Self {
        let why: &str = "the model has kept a guest waiting, so this turn ends";
        Self::new(StatusCode::BAD_REQUEST, "invalid_request_error", why)
    }

    /// Tells the client when to try again.
    pub(super) fn retry_after(self, pause: Duration) -> Self {
        Self { retry_after: Some(pause), ..self }
    }

    /// Returns an error that the client libraries of all three formats can read.
    pub(super) fn text(&self) -> String {
        let message: String = format!("fleet-cluster: {}", self.why);
        let error: Value = json!({"type": self.code, "code": self.code, "message": message});
        // An error event of OpenAI's responses has the code and the message at the top.
        json!({"type": "error", "error": error, "code": self.code, "message": message}).to_string()
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let mut response: Response<Body> = Response::new(whole(self.text()));
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, JSON);
        if let Some(pause) = self.retry_after {
            let seconds: u64 = pause.as_secs() + u64::from(pause.subsec_nanos() > 0);
            response.headers_mut().insert(RETRY_AFTER, seconds.into());
        }
        response
    }
}

/// Returns the beginning of a provider's error.
pub(super) async fn error_text(mut body: Incoming) -> Vec<u8> {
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

/// Returns the status and the headers for the agent, without the provider's keys.
pub(super) fn head_of(head: &Parts, masks: &Masks) -> Response<()> {
    let mut response: Response<()> = Response::new(());
    *response.status_mut() = head.status;
    *response.headers_mut() = response_headers(&head.headers);
    let mut masks: Masks = masks.clone();
    for value in response.headers_mut().values_mut() {
        let masked: Bytes = masks.pass(Bytes::copy_from_slice(value.as_bytes()), true);
        *value = HeaderValue::from_bytes(&masked).expect("stars keep a header valid");
    }
    response
}
