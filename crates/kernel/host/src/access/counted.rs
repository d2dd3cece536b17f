//! Finds out when a connection to an agent carries a call, so that a planned stop can wait for it.
//!
//! - A connection for one HTTP request carries a call until it ends. A subscription to events and
//!   a WebSocket never end, so they count only until the agent's first bytes.
//! - Any other connection carries a call while the client has spoken last. Bytes that arrive after
//!   the beginning of a stop pass, but do not count, because a busy client would never pause.

use std::sync::{Arc, Mutex, MutexGuard};

use tokio_util::io::{InspectReader, InspectWriter};

use super::held_response::{FromAgent, ToAgent};
use crate::node::calls::{CallKind, Calls, OpenCall};

/// Bytes at the beginning of a response in which the host looks for the type of its body.
const HEAD_BYTES_MAX: usize = 8 << 10;

/// The call that a connection carries.
pub(super) enum Counted {
    Request {
        call: Option<OpenCall>,
        /// Says whether the request has the method GET; none until its first bytes.
        is_get: Option<bool>,
    },
    Bytes(Calls, Option<OpenCall>),
}

fn begins_endless_response(bytes: &[u8]) -> bool {
    let head = String::from_utf8_lossy(&bytes[..bytes.len().min(HEAD_BYTES_MAX)]).to_lowercase();
    let mut lines = head.lines().take_while(|line| !line.is_empty());
    head.starts_with("http/1.1 101")
        || lines.any(|it| it.starts_with("content-type:") && it.contains("text/event-stream"))
}

impl Counted {
    /// Returns none while the agent is being stopped.
    pub(super) fn admit(calls: Calls, kind: CallKind) -> Option<Self> {
        let call: OpenCall = calls.admit(kind)?;
        Some(match kind {
            CallKind::Request => Self::Request { call: Some(call), is_get: None },
            CallKind::Bytes => Self::Bytes(calls, None),
        })
    }

    fn sent(&mut self, bytes: &[u8]) {
        match self {
            Self::Request { is_get, .. } => *is_get = is_get.or(Some(bytes.starts_with(b"GET "))),
            Self::Bytes(calls, call @ None) => *call = calls.admit(CallKind::Bytes),
            Self::Bytes(..) => {}
        }
    }

    /// Takes the agent's next bytes, which are empty at the end.
    fn received(&mut self, bytes: &[u8]) {
        match self {
            Self::Request { call, is_get } => {
                let may_be_endless: bool = is_get.replace(false) == Some(true);
                if bytes.is_empty() || may_be_endless && begins_endless_response(bytes) {
                    *call = None;
                }
            }
            Self::Bytes(_, call) => *call = None,
        }
    }

    /// Follows both directions of a connection. The call ends at the latest with the reader.
    pub(super) fn watch(self, from_agent: FromAgent, to_agent: ToAgent) -> (FromAgent, ToAgent) {
        fn lock(counted: &Mutex<Counted>) -> MutexGuard<'_, Counted> {
            counted.lock().expect("no holder panics")
        }
        let counted: Arc<Mutex<Self>> = Arc::new(Mutex::new(self));
        let weak = Arc::downgrade(&counted);
        let received = move |bytes: &[u8]| lock(&counted).received(bytes);
        let sent = move |bytes: &[u8]| weak.upgrade().iter().for_each(|it| lock(it).sent(bytes));
        let from_agent: FromAgent = Box::new(InspectReader::new(from_agent, received));
        (from_agent, Box::new(InspectWriter::new(to_agent, sent)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_counts_until_its_end_unless_it_has_none() {
        let events = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n";
        for (request, response, count) in [
            ("POST /mcp", events, 1),
            ("GET /file", "HTTP/1.1 200 OK\r\n\r\ncontent-type: text/event-stream", 1),
            ("GET /news", events, 0),
            ("GET /socket", "HTTP/1.1 101 Switching Protocols\r\n", 0),
        ] {
            let calls = Calls::default();
            let mut counted = Counted::admit(calls.clone(), CallKind::Request).unwrap();
            counted.sent(request.as_bytes());
            counted.received(response.as_bytes());
            counted.received(events.as_bytes());
            assert_eq!(calls.count(CallKind::Request), count, "{request}");
            counted.received(b"");
            assert_eq!(calls.count(CallKind::Request), 0);
        }
    }

    #[test]
    fn only_bytes_from_before_the_stop_wait_for_their_answer() {
        let calls = Calls::default();
        let mut counted = Counted::admit(calls.clone(), CallKind::Bytes).unwrap();
        assert_eq!(calls.count(CallKind::Bytes), 0);
        counted.sent(b"COMMIT");
        calls.set_closed(true);
        counted.sent(b";");
        assert_eq!(calls.count(CallKind::Bytes), 1);
        counted.received(b"OK");
        counted.sent(b"BEGIN");
        assert_eq!(calls.count(CallKind::Bytes), 0);
        assert!(Counted::admit(calls, CallKind::Bytes).is_none());
    }
}
