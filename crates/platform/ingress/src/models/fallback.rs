//! Tries the targets of a call in order, until a target answers.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use http::{Request, Response, StatusCode, request::Parts};
use hyper::body::Bytes;
use tokio::time::Instant;

use super::{
    Body, Entry,
    answer::{Refusal, whole},
    attempt::{Attempt, Failed, InnerError},
    budgets::Permit,
    faults::{Cause, Fault},
    formats::{Call, Kind},
    gateway_trial::is_second_turn,
    history::History,
    meter::Meter,
    request::Facts,
    target::Target,
    upstream::LastTarget,
};

/// Default wait for the first output of a stream. OpenClaw gives up after 120 s or more.
const STREAM_TIMEOUT: Duration = Duration::from_secs(60);

/// Default wait for an answer that is no stream. The official libraries give up after 600 s.
const WHOLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Time without output after which a guest gets the apology, unless a route allows longer.
const GUEST_PATIENCE: Duration = Duration::from_secs(120);

/// A gateway may repeat a guest's turn that has failed sooner than this. The loss of the node's
/// uplink shows after 30 s, and the repeats then last until the bot has left that node.
const REPEATABLE_FOR: Duration = Duration::from_secs(60);

/// A call that has passed all checks.
pub(super) struct Admitted<'a> {
    pub(super) head: &'a Parts,
    pub(super) call: Call<'a>,
    pub(super) facts: Facts,
    pub(super) body: Bytes,
    /// The call's share of the budgets; none for a call that costs no tokens.
    pub(super) permit: Option<Arc<Permit>>,
    /// True if the targets have refused a longer form of the request.
    pub(super) is_repeat: bool,
    /// True for a turn of a bot with guests.
    pub(super) is_for_guest: bool,
}

impl Admitted<'_> {
    fn timeout_of(&self, target: &Target<'_>) -> Duration {
        match target.route.timeout_seconds {
            0 if self.facts.is_stream => STREAM_TIMEOUT,
            0 if self.is_for_guest => GUEST_PATIENCE,
            0 => WHOLE_TIMEOUT,
            seconds => Duration::from_secs(seconds.into()),
        }
    }

    async fn attempt(
        &mut self,
        entry: &Entry,
        target: &Target<'_>,
        is_last: bool,
    ) -> Result<Response<Body>, Failed> {
        let (route, model): (&str, &str) = target.names();
        let overflow = entry.contexts.would_cut(target, self.facts.input.dense_tokens());
        if let Some(overflow) = overflow.filter(|_| target.subject.is_conversation) {
            if !self.is_repeat {
                let fault: Fault = Fault::new(Cause::Request, overflow.to_string());
                entry.failures.note_fault(&target.subject, &fault);
            }
            let failed: Failed = Failed::new(Cause::Request, overflow.refusal(self.is_for_guest));
            return Err(Failed { overflow: Some(overflow), ..failed });
        }
        let other_model: Option<&str> = Some(model).filter(|it| *it != self.facts.model);
        let mut request: Request<()> =
            target.request(self.head, &self.call, other_model).map_err(|why| {
                entry.failures.note_fault(&target.subject, &Fault::new(Cause::Provider, &why));
                let status: StatusCode = StatusCode::SERVICE_UNAVAILABLE;
                Failed::new(Cause::Provider, Refusal::new(status, "route_unavailable", why))
            })?;
        let body: Bytes = match other_model {
            Some(model) => self.facts.body_with_model(&self.body, model),
            // The memory is free as soon as the last target has the request.
            None if is_last => std::mem::take(&mut self.body),
            None => self.body.clone(),
        };
        let mut meter: Meter = match &self.permit {
            Some(permit) => Meter::new(permit.clone(), route, model),
            None => Meter::free(&target.subject.agent, route),
        };
        // Other answers, such as a compacted history, only repeat earlier calls of tools.
        if self.call.kind == Kind::Conversation
            && let Some(recorder) = entry.recorder(&target.subject.agent)
        {
            meter.log_tools(recorder);
        }
        // Free calls say nothing about health, because they also succeed with an empty account.
        let mut attempt: Attempt =
            Attempt::new(target, meter, self.permit.is_some().then(|| entry.failures.clone()));
        attempt.is_repeat = self.is_repeat;
        attempt.guest_patience =
            self.is_for_guest.then(|| self.timeout_of(target).max(GUEST_PATIENCE));
        if is_last {
            request.extensions_mut().insert(LastTarget);
        }
        let sending = entry.upstream.send(request.map(|()| whole(body)), target.connection());
        attempt.run(sending, &self.facts, (!is_last).then(|| self.timeout_of(target))).await
    }

    /// Returns the first good answer, or else the error of the target that the agent has called.
    ///
    /// Every refusal leads to the next target, because proxies answer a wrong key or an unknown
    /// model like an invalid request. The key `refusals_skip_fallbacks` turns that off, on the
    /// called route or on the route that refuses.
    pub(super) async fn pass(
        &mut self,
        entry: &Entry,
        targets: &[Target<'_>],
    ) -> Result<Response<Body>, Failed> {
        let mut queue: VecDeque<(&Target<'_>, bool)> =
            targets.iter().map(|it| (it, false)).collect();
        let mut error: Option<Failed> = None;
        let ends_at_refusal = |target: &Target<'_>| {
            [&targets[0], target].iter().any(|it| it.route.refusals_skip_fallbacks)
        };
        let mut refusing: Vec<&Target<'_>> = Vec::new();
        while let Some((target, is_deferred)) = queue.pop_front() {
            // A paused target comes last, so that a pause never refuses a call.
            if !is_deferred
                && self.permit.is_some()
                && !entry.failures.take_turn(&target.subject, self.timeout_of(target))
            {
                queue.push_back((target, true));
                continue;
            }
            let mut failed = match self.attempt(entry, target, queue.is_empty()).await {
                Ok(response) => {
                    // An error inside the last target's answer proves nothing about the others.
                    if self.permit.is_some() && response.extensions().get::<InnerError>().is_none()
                    {
                        for target in refusing {
                            entry.failures.blame_route(&target.subject);
                        }
                    }
                    entry.causes.forget(&target.subject.agent);
                    entry.ask_again(target).await;
                    return Ok(response);
                }
                Err(failed) => failed,
            };
            let note = |it| entry.contexts.note(&target.subject, it, self.facts.input.tokens());
            failed.overflow = failed.overflow.map(note);
            match failed.overflow {
                _ if target.subject.is_fallback => {}
                Some(overflow) => entry.causes.note(&target.subject.agent, overflow.to_string()),
                None => entry.causes.forget(&target.subject.agent),
            }
            match failed.cause {
                // The agent needs this error to repeat the call without the reference. A fallback
                // would keep the conversation for good, or ignore the reference and its history.
                Cause::Reference => return Err(failed),
                Cause::Request if ends_at_refusal(target) => return Err(failed),
                Cause::Request => refusing.push(target),
                _ => {}
            }
            if !target.subject.is_fallback {
                error = Some(failed);
            }
        }
        Err(error.unwrap_or_else(|| Failed::new(Cause::Provider, Refusal::neutral())))
    }

    /// Puts a shorter form of the request in its place, and returns whether that form is valid.
    fn replace(&mut self, body: Bytes) -> bool {
        let Ok(facts) = Facts::of(self.call.path, &self.head.headers, &body) else { return false };
        self.facts = facts;
        self.body = body;
        true
    }

    /// Returns the answer for a turn that has failed for good.
    fn end(&self, failed: Failed) -> Response<Body> {
        match failed.overflow {
            Some(overflow) => overflow.refusal(self.is_for_guest).into_response(),
            None => *failed.response,
        }
    }

    /// Passes the turn of a bot on, and repeats a refused turn with less of its history.
    pub(super) async fn pass_turn(
        &mut self,
        entry: &Entry,
        targets: &[Target<'_>],
    ) -> Response<Body> {
        let began: Instant = Instant::now();
        if let Some(context) = entry.context_for(&targets[0]).await
            && let Some(mut history) = History::read(&self.body)
            && history.fit(context)
        {
            self.replace(history.body());
        }
        let first = self.body.clone();
        let mut history = None;
        loop {
            let failed = match self.pass(entry, targets).await {
                Ok(response) => {
                    entry.shutdowns.watch(&targets[0]);
                    // The owner must hear of this end also if no guest sends a voice note.
                    if let Some(transcriber) = targets[0].transcriber() {
                        entry.shutdowns.watch(&transcriber);
                    }
                    return response;
                }
                Err(failed)
                    if self.is_for_guest
                        && began.elapsed() >= REPEATABLE_FOR
                        && failed.cause != Cause::Reference
                        && failed.overflow.is_none() =>
                {
                    return Refusal::given_up().into_response();
                }
                Err(failed) if is_second_turn(&first) => return self.end(failed),
                // OpenRouter refuses a photo as if the model were missing, and llama.cpp with 500.
                Err(failed) if failed.cause == Cause::Request || self.may_refuse_media(&failed) => {
                    failed
                }
                Err(failed) => return *failed.response,
            };
            let history = history.get_or_insert_with(|| History::read(&first)).as_mut();
            if let Some(Err(refusal)) = history.as_ref().map(|it| it.require_whole()) {
                return refusal.into_response();
            }
            let context: Option<u64> = failed.overflow.and_then(|it| it.context);
            let shorter = history.and_then(|it| {
                let has_changed: bool = context.is_some_and(|tokens| it.fit_again(tokens));
                (has_changed || it.shorten()).then(|| it.body())
            });
            if !shorter.is_some_and(|body| self.replace(body)) {
                return self.end(failed);
            }
            self.is_repeat = true;
        }
    }

    fn may_refuse_media(&self, failed: &Failed) -> bool {
        let is_vague = failed.cause == Cause::Model
            || failed.response.status() == StatusCode::INTERNAL_SERVER_ERROR;
        is_vague && self.facts.input.media > 0 && !self.is_repeat
    }
}
