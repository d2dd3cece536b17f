//! Holds the response to a webhook back until a keeper has the agent's files.
//!
//! The agent's node does this, and not the node that listens for webhooks, because only the agent's
//! node knows which generation has answered. A connection carries one request.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    time::{Instant, timeout},
};
use tokio_util::{
    bytes::Bytes,
    io::{InspectWriter, ReaderStream, StreamReader},
};

use crate::homes::demands::Outcome;

pub(super) type FromAgent = Box<dyn AsyncRead + Send + Unpin>;
pub(super) type ToAgent = Box<dyn AsyncWrite + Send + Unpin>;

/// Beginning of a response up to the first digit of its status.
const STATUS_BYTES: usize = "HTTP/1.1 2".len();
/// Takes the place of a response whose copy is too late for its sender.
const REFUSAL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 5\r\nContent-Length: 0\r\n\r\n";
/// Header of a response without a copy.
const UNCOPIED: &[u8] = b"Fleet-Copied: false\r\n";
/// Bytes of a request in which the host looks for the headers of known senders.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// Most bytes in one part of a response.
const PART_BYTES: usize = 64 << 10;
/// Timeout that the host assumes for an unknown sender, in seconds. GitHub has this timeout.
const USUAL_TIMEOUT_S: u64 = 10;
/// Timeout of the listener, which bounds the wait of a sender that has more patience.
const LONGEST_TIMEOUT_S: u64 = 110;
/// Headers that identify senders with another timeout, and that timeout in seconds.
const TIMEOUTS_S: [(&str, u64); 7] = [
    // The cluster's queue sends this header before those of the first sender.
    ("fleet-stored", LONGEST_TIMEOUT_S),
    ("x-line-signature", 2),
    ("x-slack-signature", 3),
    // Discord signs its interactions with this header.
    ("x-signature-ed25519", 3),
    ("x-zm-signature", 3),
    ("x-shopify-hmac-sha256", 5),
    ("x-telegram-bot-api-secret-token", 60),
];

/// Returns how long a response may wait for its copy, after the agent has taken `elapsed`.
fn limit(request: &[u8], elapsed: Duration) -> Duration {
    let text: String = String::from_utf8_lossy(request).to_ascii_lowercase();
    let headers = || text.lines().take_while(|line| !line.is_empty());
    let has = |name: &str| headers().any(|line| line.split(':').next() == Some(name));
    let known: Option<(&str, u64)> = TIMEOUTS_S.into_iter().find(|(name, _)| has(name));
    let timeout: Duration = Duration::from_secs(known.map_or(USUAL_TIMEOUT_S, |it| it.1));
    if elapsed >= timeout {
        // A sender that is still there has a longer timeout than the host assumed.
        return Duration::from_secs(LONGEST_TIMEOUT_S).saturating_sub(elapsed).max(timeout);
    }
    // A sixth of the timeout remains for the network.
    (timeout * 5 / 6).saturating_sub(elapsed).max(timeout / 12)
}

/// Reads a response up to its final status, which may follow interim responses such as 102.
/// Returns the bytes, and whether the response certainly acknowledges nothing.
async fn read_status(from_agent: &mut FromAgent) -> io::Result<(Vec<u8>, bool)> {
    let mut start: Vec<u8> = Vec::with_capacity(HEAD_BYTES_MAX);
    loop {
        match start.get(STATUS_BYTES - 1).copied() {
            Some(b'1') => {
                // The listener would drop an interim response, too.
                if let Some(end) = start.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                    start.drain(..end + 4);
                    continue;
                }
            }
            Some(b'4' | b'5') => return Ok((start, true)),
            Some(_) if start.contains(&b'\n') => return Ok((start, false)),
            _ => {}
        }
        if start.len() > HEAD_BYTES_MAX || from_agent.read_buf(&mut start).await? == 0 {
            let is_cut_short: bool = start.len() < STATUS_BYTES;
            return Ok((start, is_cut_short));
        }
    }
}

/// Wraps a connection, so that a response waits for `copy` unless its status is 4xx or 5xx. A
/// sender that cannot wait so long gets 503.
pub(super) fn hold<F: Future<Output = Outcome> + Send>(
    mut from_agent: FromAgent,
    to_agent: ToAgent,
    copy: impl FnOnce(Duration) -> F + Send + 'static,
) -> (FromAgent, ToAgent) {
    let opened: Instant = Instant::now();
    let request: Arc<Mutex<Vec<u8>>> = Arc::default();
    let recorded: Arc<Mutex<Vec<u8>>> = request.clone();
    let record = move |bytes: &[u8]| {
        let head: &mut Vec<u8> = &mut recorded.lock().expect("no holder panics");
        head.extend_from_slice(&bytes[..bytes.len().min(HEAD_BYTES_MAX - head.len())]);
    };
    let released = async move {
        let (mut start, is_refusal): (Vec<u8>, bool) = read_status(&mut from_agent).await?;
        if !is_refusal {
            let wait: Duration =
                limit(&request.lock().expect("no holder panics"), opened.elapsed());
            // An agent that needs no copy gets a moment to sync its own disk after the wait.
            let Ok(outcome) = timeout(wait + wait / 10, copy(wait)).await else {
                return Ok(stream::iter([Ok(Bytes::from_static(REFUSAL))]).boxed());
            };
            match (outcome, start.iter().position(|byte| *byte == b'\n')) {
                (Outcome::Lost, _) => return Err(io::Error::other("the node has lost the agent")),
                (Outcome::Uncopied, Some(end)) => {
                    start = [&start[..=end], UNCOPIED, &start[end + 1..]].concat();
                }
                _ => {}
            }
        }
        let rest: ReaderStream<FromAgent> = ReaderStream::with_capacity(from_agent, PART_BYTES);
        Ok(stream::iter([Ok::<Bytes, io::Error>(start.into())]).chain(rest).boxed())
    };
    let response: FromAgent =
        Box::new(StreamReader::new(stream::once(released).try_flatten().boxed()));
    (response, Box::new(InspectWriter::new(to_agent, record)))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    const SLACK: &str = "POST /in HTTP/1.1\r\nX-Slack-Signature: v0=1\r\n\r\n";

    /// Returns the bytes that Slack receives if the copy takes as long as it may, and the wait.
    async fn received(response: &'static str, outcome: Outcome) -> (String, u128) {
        received_after(1, response, outcome).await
    }

    async fn received_after(
        limits: u32,
        response: &'static str,
        outcome: Outcome,
    ) -> (String, u128) {
        let (first, rest) = response.as_bytes().split_at(3);
        let copy = move |limit: Duration| async move {
            tokio::time::sleep(limit * limits).await;
            outcome
        };
        let from_agent = Box::new(AsyncReadExt::chain(first, rest));
        let (mut from_agent, mut to_agent) = hold(from_agent, Box::new(tokio::io::sink()), copy);
        let began = Instant::now();
        to_agent.write_all(SLACK.as_bytes()).await.unwrap();
        let mut bytes = Vec::new();
        let _ = from_agent.read_to_end(&mut bytes).await;
        (String::from_utf8(bytes).unwrap(), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_acknowledgement_waits_and_a_lost_node_sends_no_byte() {
        let accepted = "HTTP/1.1 200 OK\r\n\r\nok";
        assert_eq!(received(accepted, Outcome::Copied).await, (accepted.into(), 2_500));
        let marked = "HTTP/1.1 200 OK\r\nFleet-Copied: false\r\n\r\nok";
        assert_eq!(received(accepted, Outcome::Uncopied).await.0, marked);
        assert_eq!(received(accepted, Outcome::Lost).await.0, "");
        let interim = "HTTP/1.1 102 Processing\r\n\r\nHTTP/1.1 500 No";
        assert_eq!(received(interim, Outcome::Lost).await, ("HTTP/1.1 500 No".into(), 0));
        for other in ["HTTP/1.1 401 Unauthorized\r\n\r\n", "HTTP/1.0 503 Later\r\n\r\n", "HTTP"] {
            assert_eq!(received(other, Outcome::Lost).await, (other.into(), 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_sender_that_cannot_wait_for_the_copy_is_refused_in_time() {
        let (bytes, waited_ms) =
            received_after(9, "HTTP/1.1 200 OK\r\n\r\nok", Outcome::Copied).await;
        assert_eq!((bytes.as_bytes(), waited_ms), (REFUSAL, 2_750));
    }

    #[test]
    fn the_limit_suits_the_sender() {
        let ms = |text: &str, ms| limit(text.as_bytes(), Duration::from_millis(ms)).as_millis();
        assert_eq!([1_000, 2_600, 4_000].map(|it| ms(SLACK, it)), [1_500, 250, 106_000]);
        assert_eq!(ms(&SLACK.replace("X-", "fleet-stored: 1\r\nX-"), 0), 91_666);
        assert_eq!(ms("POST /in HTTP/1.1\r\n\r\nx-slack-signature: in the body", 0), 8_333);
        assert_eq!(ms("POST / HTTP/1.1\r\nx-telegram-bot-api-secret-token: s", 9_000), 41_000);
    }
}
