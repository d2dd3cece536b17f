//! Sends a call to one target, judges the answer, and passes a good answer on.
//!
//! The node holds the beginning of an answer back, because providers also report errors inside a
//! 200. Once a byte has left for the agent, no fallback is possible.

use std::{sync::Arc, time::Duration};

use fleet_types::limits::ROUTE_TIMEOUT_S_MAX;
use futures::stream;
use http::{
    Response, StatusCode,
    header::{CONTENT_ENCODING, CONTENT_TYPE},
    response::Parts,
};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    Body, Error,
    answer::{self, Refusal, whole},
    failures::{Failures, Subject},
    faults::{Cause, Fault, error_in, mentions_money},
    mask::Masks,
    meter::Meter,
    overflow::Overflow,
    request::Facts,
    target::Target,
};

/// Longest time for which a provider may send nothing. A model that thinks is silent for minutes.
const SILENCE_MAX: Duration = Duration::from_secs(ROUTE_TIMEOUT_S_MAX as u64);

/// Shortest wait after which a call that the agent gives up counts against the provider.
const ABANDONED_MIN: Duration = Duration::from_millis(500);

/// Longest wait for the end of an answer after an error inside it.
const ERROR_REST_TIMEOUT: Duration = Duration::from_millis(500);

/// Most bytes of an answer that the node holds back. The first events of OpenAI's responses repeat
/// the instructions and the tools.
const HELD_BYTES_MAX: usize = 512 << 10;

/// Marks a response with status 200 that passes an error on.
#[derive(Clone)]
pub(super) struct InnerError;

/// An attempt that has failed before any byte left for the agent.
pub(super) struct Failed {
    pub(super) cause: Cause,
    /// The answer for the agent, unless another target succeeds.
    pub(super) response: Box<Response<Body>>,
    /// None unless the request is too large for the model.
    pub(super) overflow: Option<Overflow>,
}

impl Failed {
    pub(super) fn new(cause: Cause, refusal: Refusal) -> Self {
        Self { cause, response: Box::new(refusal.into_response()), overflow: None }
    }
}

/// Describes a failed connection, in words that follow the provider's name.
pub(super) fn why_unreachable(error: &dyn std::error::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    let mut why: String = format!("does not answer: {cause}");
    if why.contains("UnknownIssuer") {
        why += "; state the root certificate in the route's `ca`, or install it on the node";
    }
    why
}

/// A call to one target. Dropping the value counts the call, and notes its result.
pub(super) struct Attempt {
    meter: Meter,
    masks: Masks,
    subject: Subject,
    /// The address or the agent of the provider.
    provider: String,
    /// Receives the result; none once the result is noted, and for a free call.
    failures: Option<Arc<Failures>>,
    began: Instant,
    /// Time of the latest output, or else of the call.
    output_at: Instant,
    /// Bytes of the answer that have not left yet.
    held: Vec<u8>,
    /// True for an answer of server-sent events.
    has_events: bool,
    has_ended: bool,
    /// True if a refusal has counted already, so that one message does not look like many.
    pub(super) is_repeat: bool,
    /// Longest time without output while a guest waits. A provider's signs of life do not count.
    pub(super) guest_patience: Option<Duration>,
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let Some(failures) = self.failures.take() else { return };
        let waited: Duration = self.began.elapsed();
        if self.has_ended || self.meter.has_output() {
            failures.note_success(&self.subject);
        } else if waited >= ABANDONED_MIN {
            let seconds: f64 = waited.as_secs_f64();
            let why: String = format!("no output until the agent gave up after {seconds:.0} s");
            failures.note_fault(&self.subject, &Fault::new(Cause::Abandoned, why));
        }
    }
}

impl Attempt {
    pub(super) fn new(target: &Target<'_>, meter: Meter, failures: Option<Arc<Failures>>) -> Self {
        Self {
            meter,
            masks: Masks::new(&target.keys()),
            subject: target.subject.clone(),
            provider: format!("{}{}", target.route.url, target.route.target_agent),
            failures,
            began: Instant::now(),
            output_at: Instant::now(),
            held: Vec::new(),
            has_events: false,
            has_ended: false,
            is_repeat: false,
            guest_patience: None,
        }
    }

    fn note(&mut self, fault: &Fault) {
        if let Some(failures) = self.failures.take()
            && !(self.is_repeat && fault.cause == Cause::Request)
        {
            failures.note_fault(&self.subject, fault);
        }
    }

    /// Notes a failure for which the provider has sent no error. `word` is for the log.
    fn fail(&mut self, word: &'static str, why: &str) -> Failed {
        self.meter.fail(word);
        self.note(&Fault::new(Cause::Provider, format!("the provider {why}")));
        let why: String =
            format!("the provider of route {} ({}) {why}", self.subject.route, self.provider);
        Failed::new(Cause::Provider, Refusal::new(StatusCode::BAD_GATEWAY, "provider_failed", why))
    }

    fn time_out(&mut self, limit: Duration) -> Failed {
        let mut failed: Failed =
            self.fail("timeout", &format!("sent no output for {} s", limit.as_secs()));
        *failed.response.status_mut() = StatusCode::GATEWAY_TIMEOUT;
        failed
    }

    fn unreachable(&mut self, error: &dyn std::error::Error) -> Failed {
        self.fail("unreachable", &why_unreachable(error))
    }

    /// Judges an answer with the status of an error.
    async fn refused(&mut self, mut head: Parts, body: Incoming) -> Failed {
        let text: Vec<u8> = self.masks.without_pieces(answer::error_text(body).await);
        let error = error_in(&text);
        let fault: Fault = Fault::of(head.status, &error);
        let overflow = Overflow::of(&error).filter(|_| fault.cause == Cause::Request);
        self.note(&fault);
        let text: Vec<u8> = match fault.cause {
            Cause::Account => return Failed::new(fault.cause, Refusal::neutral()),
            Cause::Provider if mentions_money(&text) => {
                head.headers.insert(CONTENT_TYPE, answer::JSON);
                Refusal::neutral().text().into()
            }
            _ => text,
        };
        // A gateway would take these statuses for a refusal of its own key, and lock that key.
        if matches!(head.status.as_u16(), 401..=403) {
            head.status = StatusCode::BAD_REQUEST;
        }
        let response: Response<Body> = answer::head_of(&head, &self.masks).map(|()| whole(text));
        Failed { cause: fault.cause, response: Box::new(response), overflow }
    }

    /// Keeps a 200 with an error about the request, for the case that no fallback answers.
    async fn refused_inside(&mut self, cause: Cause, head: &Parts, body: &mut Incoming) -> Failed {
        let rest = async {
            while !self.has_ended && self.held.len() < HELD_BYTES_MAX {
                self.read(body).await?;
            }
            Ok::<(), Failed>(())
        };
        // The error itself has arrived, so the rest may be missing.
        let _ = timeout(ERROR_REST_TIMEOUT, rest).await;
        let text = self.masks.without_pieces(std::mem::take(&mut self.held));
        let response = answer::head_of(head, &self.masks).map(|()| whole(text));
        Failed { cause, response: Box::new(response), overflow: self.inner_overflow() }
    }

    fn inner_overflow(&self) -> Option<Overflow> {
        Overflow::of(self.meter.error()?)
    }

    /// Reads the next piece of a good answer into `held`.
    async fn read(&mut self, body: &mut Incoming) -> Result<(), Failed> {
        let (since, limit): (Instant, Duration) = match self.guest_patience {
            Some(patience) => (self.output_at, patience),
            None => (Instant::now(), SILENCE_MAX),
        };
        match timeout_at(since + limit, body.frame()).await {
            Err(_) => return Err(self.time_out(limit)),
            Ok(Some(Err(_))) => return Err(self.fail("cut", "has cut its answer")),
            Ok(Some(Ok(frame))) => {
                let piece: Bytes = frame.into_data().unwrap_or_default();
                if self.meter.read(&piece) {
                    self.output_at = Instant::now();
                }
                self.held.extend_from_slice(&piece);
            }
            Ok(None) => {
                self.meter.end();
                self.has_ended = true;
            }
        }
        Ok(())
    }

    /// Notes an error inside a 200. Returns its cause, and whether customers must not read it.
    fn inner_error(&mut self) -> Option<(Cause, bool)> {
        let text: Vec<u8> = self.masks.without_pieces(self.meter.error()?.to_string().into());
        let fault: Fault = Fault::of(StatusCode::OK, &error_in(&text));
        self.note(&fault);
        // Masking a long line again for each of its pieces would take quadratic time.
        if self.ready_bytes() > 0 {
            self.held = self.masks.without_pieces(std::mem::take(&mut self.held));
        }
        let is_private: bool = fault.cause == Cause::Account
            || fault.cause == Cause::Provider && mentions_money(&text);
        Some((fault.cause, is_private))
    }

    /// Returns how many held bytes may leave. Events leave in whole lines, so that the node can
    /// still replace an error that arrives in pieces.
    fn ready_bytes(&self) -> usize {
        if !self.has_events || self.has_ended || self.held.len() >= HELD_BYTES_MAX {
            return self.held.len();
        }
        memchr::memrchr2(b'\n', b'\r', &self.held).map_or(0, |last| last + 1)
    }

    /// Reads a good answer until its first bytes may leave.
    async fn hold(
        &mut self,
        head: &Parts,
        body: &mut Incoming,
        facts: &Facts,
        has_fallback: bool,
    ) -> Result<(), Failed> {
        let media: &[u8] = head.headers.get(CONTENT_TYPE).map_or(&[], |it| it.as_bytes());
        let is_json: bool = media.starts_with(b"application/json");
        self.has_events = media.starts_with(b"text/event-stream");
        loop {
            self.read(body).await?;
            match self.inner_error() {
                Some((cause, _))
                    if cause.is_in_request()
                        && (has_fallback || self.inner_overflow().is_some()) =>
                {
                    return Err(self.refused_inside(cause, head, body).await);
                }
                Some((cause, _)) if cause.is_in_request() => return Ok(()),
                Some((cause, _)) => return Err(Failed::new(cause, Refusal::neutral())),
                None => {}
            }
            let text: &[u8] = self.held.trim_ascii_start();
            if media.starts_with(b"text/html") && text.starts_with(b"<") {
                return Err(self.fail("html", "answers with a web page: correct `url`"));
            }
            if self.has_ended && (is_json || self.has_events) && !text.contains(&b'{') {
                return Err(self.fail("empty", "has sent an empty answer"));
            }
            let may_leave: bool = match (has_fallback, is_json) {
                (true, true) if !facts.is_stream => false,
                (true, _) if is_json || self.has_events => self.meter.has_output(),
                (false, true) => self.meter.has_output(),
                _ => self.ready_bytes() > 0,
            };
            if may_leave || self.has_ended || self.held.len() >= HELD_BYTES_MAX {
                return Ok(());
            }
        }
    }

    /// Returns the next bytes for the agent. An error breaks the agent's connection, so that the
    /// agent does not take a part for the whole.
    async fn next(&mut self, body: &mut Incoming) -> Result<Bytes, Error> {
        while self.ready_bytes() == 0 && !self.has_ended {
            let error: Refusal = match self.read(body).await {
                // After a broken connection, a gateway would let its guest wait once more.
                Err(_) if self.guest_patience.is_some_and(|it| self.output_at.elapsed() >= it) => {
                    Refusal::given_up()
                }
                Err(_) => return Err("the provider's answer broke off".into()),
                Ok(()) if matches!(self.inner_error(), Some((_, true))) => Refusal::neutral(),
                Ok(()) => continue,
            };
            if !self.has_events {
                return Err("the provider's answer ends with an error".into());
            }
            self.held = format!("event: error\ndata: {}\n\n", error.text()).into();
            self.has_ended = true;
        }
        let rest: Vec<u8> = self.held.split_off(self.ready_bytes());
        Ok(self.masks.pass(std::mem::replace(&mut self.held, rest).into(), self.has_ended))
    }

    fn into_body(self, body: Incoming) -> Body {
        let frames = stream::try_unfold(Some((Box::new(self), body)), |rest| async {
            let Some((mut attempt, mut body)) = rest else { return Ok::<_, Error>(None) };
            let bytes: Bytes = attempt.next(&mut body).await?;
            Ok(Some((Frame::data(bytes), (!attempt.has_ended).then_some((attempt, body)))))
        });
        StreamBody::new(frames).boxed_unsync()
    }

    /// Returns the answer for the agent. `fallback_after` is the longest wait for output, and none
    /// if no further target remains.
    pub(super) async fn run(
        mut self,
        sending: impl Future<Output = Result<Response<Incoming>, super::Error>>,
        facts: &Facts,
        fallback_after: Option<Duration>,
    ) -> Result<Response<Body>, Failed> {
        let limit: Duration = fallback_after.or(self.guest_patience).unwrap_or(SILENCE_MAX);
        let deadline: Instant = self.began + limit;
        let (head, mut body): (Parts, Incoming) = match timeout_at(deadline, sending).await {
            Ok(Ok(answer)) => answer.into_parts(),
            Ok(Err(error)) => return Err(self.unreachable(&*error)),
            Err(_) => return Err(self.time_out(limit)),
        };
        self.meter.head(head.status, &head.headers);
        if head.status.is_redirection() {
            let why: String = format!(
                "redirects ({}), and the key follows no redirect: put the final address into `url`",
                head.status.as_u16()
            );
            return Err(self.fail("redirect", &why));
        }
        if head.headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
            return Err(
                self.fail("compressed", "compresses its answer although it was asked not to")
            );
        }
        if !head.status.is_success() {
            return Err(self.refused(head, body).await);
        }
        let holding = self.hold(&head, &mut body, facts, fallback_after.is_some());
        match fallback_after {
            Some(_) => timeout_at(deadline, holding).await.map_err(|_| self.time_out(limit))??,
            None => holding.await?,
        }
        let mut response: Response<()> = answer::head_of(&head, &self.masks);
        if self.meter.error().is_some() {
            response.extensions_mut().insert(InnerError);
        }
        self.meter.pass_on();
        Ok(response.map(|()| self.into_body(body)))
    }
}
