//! Reads the bodies of requests within limits of size and time.

use std::time::Duration;

use http::{StatusCode, header::EXPECT, request::Parts};
use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Incoming};
use tokio::time::{Instant, timeout, timeout_at};

use super::{refusal::Refusal, senders::Place};

/// Largest request without files, in bytes. JSON can take several bytes for one byte of a prompt.
pub(super) const PLAIN_BYTES_MAX: usize = 1 << 20;
/// Largest request of a chat, in bytes. Clients send all images of a history again, in Base64.
pub(super) const CHAT_BYTES_MAX: usize = 32 << 20;
/// Longest time in which a caller must send each further [`STEP_BYTES`].
const STEP_TIME: Duration = Duration::from_secs(30);
const STEP_BYTES: usize = 1 << 20;
/// Longest time to read the rest of a refused request.
const DISCARDING_MAX: Duration = Duration::from_secs(2);

/// The body of a request.
pub(super) struct Arriving {
    body: Incoming,
    /// False while the caller waits for `100 Continue`, which the first read sends.
    is_sending: bool,
    bytes_of_step: usize,
    /// Time for which the node will still wait for the caller in this step.
    time_left: Duration,
}

pub(super) fn too_large(why: String) -> Refusal {
    Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "TOO_LONG", why)
}

impl Arriving {
    pub(super) fn new(head: &Parts, body: Incoming) -> Self {
        let is_sending: bool = !head.headers.contains_key(EXPECT);
        Self { body, is_sending, bytes_of_step: 0, time_left: STEP_TIME }
    }

    /// Returns the number of unread bytes that the caller has announced; 0 for a chunked body.
    pub(super) fn announced(&self) -> u64 {
        self.body.size_hint().lower()
    }

    /// Returns the next bytes; none at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        self.is_sending = true;
        let end: Instant = Instant::now() + self.time_left;
        let data: Bytes = match timeout_at(end, self.body.frame()).await {
            Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
            Ok(Some(Err(_))) => return Err(Refusal::invalid("the request is incomplete")),
            Ok(None) => return Ok(None),
            Err(_) => {
                let why: String = format!(
                    "the request arrives too slowly: send each MiB within {} s",
                    STEP_TIME.as_secs()
                );
                return Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "TOO_SLOW", why));
            }
        };
        self.time_left = end.saturating_duration_since(Instant::now());
        self.bytes_of_step += data.len();
        if self.bytes_of_step >= STEP_BYTES {
            self.bytes_of_step = 0;
            self.time_left = STEP_TIME;
        }
        Ok(Some(data))
    }

    /// Reads the whole body. Bytes beyond [`PLAIN_BYTES_MAX`] count towards the sender's memory.
    pub(super) async fn whole(&mut self, max: usize, place: &Place) -> Result<Bytes, Refusal> {
        let mut whole: Vec<u8> = Vec::new();
        while self.announced().saturating_add(whole.len() as u64) <= max as u64 {
            let Some(data) = self.next().await? else { return Ok(whole.into()) };
            if whole.len() + data.len() > PLAIN_BYTES_MAX {
                place.reserve(data.len())?;
            }
            whole.extend_from_slice(&data);
        }
        Err(too_large(format!("this request may have {} MiB: send less", max >> 20)))
    }

    /// Reads the rest, because a client that is still sending would see only a broken connection.
    pub(super) async fn discard(mut self) {
        if !self.is_sending {
            return;
        }
        let discarding = async { while let Some(Ok(_)) = self.body.frame().await {} };
        let _ = timeout(DISCARDING_MAX, discarding).await;
    }
}
