//! Counts one call to a provider, and writes its line of the log.

use std::sync::Arc;

use fleet_core::model::TokenCounts;
use fleet_types::AgentId;
use http::{HeaderMap, StatusCode, header::CONTENT_TYPE};
use serde_json::Value;
use tokio::time::Instant;

use super::{
    actions::{Finder, Recorder},
    budgets::Permit,
    estimate::{HEARD_PER_TEXT_TOKEN, SPOKEN_PER_TEXT_TOKEN, TOKEN_BYTES, TOKENS_PER_SECOND},
    figures::Figures,
    request::{Facts, Kind},
    scanner::Scanner,
};

/// Most letters of a model's name in the log.
const LOGGED_NAME_MAX: usize = 100;

/// Counts one call when it is dropped, so that a call counts however it ends.
pub(super) struct Meter {
    /// None for a call that costs no tokens.
    permit: Option<Arc<Permit>>,
    agent: AgentId,
    route: String,
    model: String,
    began: Instant,
    status: Option<StatusCode>,
    /// None if the answer is no JSON, but a recording or a bare transcript.
    scanner: Option<Box<Scanner>>,
    /// Size of an answer that is no JSON.
    raw_bytes: u64,
    figures: Box<Figures>,
    failure: Option<&'static str>,
    /// The tools that the answer asks for, and their log; none unless the call is a conversation.
    tools: Option<Box<(Finder, Recorder)>>,
    /// True once the answer is on its way to the agent, so that no fallback replaces it.
    is_passed_on: bool,
}

impl Meter {
    /// Begins to count a call. Each fallback has a meter of its own.
    pub(super) fn new(permit: Arc<Permit>, route: &str, model: &str) -> Self {
        let mut meter: Self = Self::free(&permit.agent, route);
        meter.model = model.to_owned();
        meter.permit = Some(permit);
        meter
    }

    /// Returns a meter that only logs, for a call that costs no tokens.
    pub(super) fn free(agent: &AgentId, route: &str) -> Self {
        Self {
            permit: None,
            agent: agent.clone(),
            route: route.to_owned(),
            model: String::new(),
            began: Instant::now(),
            status: None,
            scanner: Some(Box::default()),
            raw_bytes: 0,
            figures: Box::default(),
            failure: None,
            tools: None,
            is_passed_on: false,
        }
    }

    /// Lets the tools that the answer asks for enter the log of actions.
    pub(super) fn log_tools(&mut self, recorder: Recorder) {
        self.tools = Some(Box::new((Finder::default(), recorder)));
    }

    /// Notes that the agent gets this answer.
    pub(super) fn pass_on(&mut self) {
        self.is_passed_on = true;
    }

    /// Notes the head of the answer.
    pub(super) fn head(&mut self, status: StatusCode, headers: &HeaderMap) {
        self.status = Some(status);
        let format: &str = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or("");
        let kind: Option<Kind> = self.permit.as_ref().map(|it| it.facts.kind);
        let is_json: bool = format.contains("json") || format.contains("event-stream");
        if !is_json && matches!(kind, Some(Kind::Speech | Kind::Transcription)) {
            self.scanner = None;
        }
    }

    /// Reads the next piece of a successful answer, and returns whether the piece has output.
    pub(super) fn read(&mut self, piece: &[u8]) -> bool {
        let before: u64 = self.figures.output_tokens();
        match (&mut self.scanner, self.tools.as_deref_mut()) {
            (Some(scanner), Some((finder, _))) => {
                scanner.read(piece, &mut (&mut *self.figures, finder));
            }
            (Some(scanner), None) => scanner.read(piece, &mut *self.figures),
            (None, _) => self.raw_bytes += piece.len() as u64,
        }
        let is_output: bool = self.raw_bytes > 0 || self.figures.output_tokens() > before;
        if is_output && let Some(permit) = &self.permit {
            permit.note_output();
        }
        is_output
    }

    /// Notes the regular end of the answer.
    pub(super) fn end(&mut self) {
        self.figures.has_finished |= self.figures.error.is_none();
    }

    /// Notes a failure, with a word for the log. Earlier output still counts.
    pub(super) fn fail(&mut self, why: &'static str) {
        self.failure.get_or_insert(why);
    }

    /// Returns the error inside an answer with a successful status.
    pub(super) fn error(&self) -> Option<&Value> {
        self.figures.error.as_ref()
    }

    /// Returns whether the answer has more than its preamble.
    pub(super) fn has_output(&self) -> bool {
        self.raw_bytes > 0 || self.figures.has_output()
    }

    /// Returns the reason why the call has failed, as a word.
    fn failure(&self) -> Option<&'static str> {
        match self.status {
            _ if self.error().is_some() => Some("error_in_answer"),
            Some(status) if status.is_success() => self.failure,
            Some(_) => Some("error_status"),
            None => self.failure.or(Some("unanswered")),
        }
    }

    /// Returns the estimated input and output that the provider's counts lack.
    fn estimate(&self, facts: &Facts) -> (u64, u64) {
        let input: u64 = facts.input.tokens();
        let output: u64 = self.figures.uncounted_output() + self.raw_bytes.div_ceil(TOKEN_BYTES);
        match (facts.kind, self.figures.seconds) {
            (Kind::InputOnly, _) => (input, 0),
            (Kind::Speech, _) => (input, input * SPOKEN_PER_TEXT_TOKEN),
            (Kind::Transcription, Some(time)) => (time.saturating_mul(TOKENS_PER_SECOND), output),
            (Kind::Transcription, None) if output > 0 => (output * HEARD_PER_TEXT_TOKEN, output),
            // The provider works on, and its figures will never pass this node.
            _ if facts.is_background => (input, output.max(facts.ceiling().output)),
            _ => (input, output),
        }
    }

    /// Returns the provider's figures, with an estimate for the missing ones. Otherwise an agent
    /// could escape its budget by asking for no figures, or by hanging up before they arrive.
    fn counts(&self, facts: &Facts) -> TokenCounts {
        let has_failed: bool = self.failure().is_some();
        let call: TokenCounts =
            TokenCounts { calls: 1, failed_calls: has_failed.into(), ..TokenCounts::default() };
        let told: TokenCounts = self.figures.counts.unwrap_or_default();
        let has_input: bool = told.input > 0 || told.cached_input > 0;
        if self.figures.are_final() && has_input {
            return call.plus(told);
        }
        // Without a stream, a provider is silent while it works, and charges if the agent leaves.
        let was_working: bool = self.status.is_none() && self.failure.is_none() && !facts.is_stream;
        if has_failed && !self.has_output() && !was_working {
            return call;
        }
        let (input, output): (u64, u64) = self.estimate(facts);
        TokenCounts {
            estimated: output.saturating_add(if has_input { 0 } else { input }),
            estimated_output: output,
            calls_without_figures: 1,
            ..call.plus(told)
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if let Some(tools) = self.tools.take().filter(|_| self.is_passed_on) {
            let (finder, recorder): (Finder, Recorder) = *tools;
            recorder.note_answer(finder, self.figures.has_finished && !self.figures.is_cut);
        }
        let counts: TokenCounts = self.permit.as_ref().map_or_else(TokenCounts::default, |it| {
            // Programs stream their replies, but not their side calls, such as those for titles.
            let is_cut: Option<bool> =
                (it.facts.is_stream && self.failure().is_none()).then_some(self.figures.is_cut);
            it.charge(&self.route, &self.model, self.counts(&it.facts), is_cut)
        });
        let ending: &str = if self.figures.has_finished { "ok" } else { "agent_left" };
        // The agent chooses the name.
        let model: String =
            self.model.chars().filter(char::is_ascii_graphic).take(LOGGED_NAME_MAX).collect();
        tracing::info!(
            agent = %self.agent,
            route = self.route,
            model,
            status = self.status.map(|it| it.as_u16()),
            outcome = self.failure().unwrap_or(ending),
            duration_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX),
            input = counts.input,
            cached_input = counts.cached_input,
            cache_write = counts.cache_write,
            output = counts.output,
            estimated = counts.estimated,
            cost_nanos = counts.cost,
            "model call"
        );
    }
}
