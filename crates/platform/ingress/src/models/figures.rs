//! Finds the token counts, the generated content and errors in an answer while the answer passes.
//!
//! All three formats have the counts in an object under the key `usage` or `usageMetadata`, at the
//! top of a JSON text or one level below. A stream is a series of such texts, its events. Later
//! counts of a stream include the earlier ones.

use fleet_core::model::TokenCounts;
use serde_json::{Map, Value};

use super::{
    estimate::{Content, TOKEN_BYTES, is_media},
    scanner::{Path, Text, Visitor},
};

/// The findings in one event, or in an answer that is no stream.
#[derive(Default)]
struct Event {
    output: Content,
    /// True if the event repeats the content of other events, or has a piece of a recording.
    is_uncounted: bool,
    /// True if the event has counts that cover the output so far.
    has_counts: bool,
    /// True for the type `error`. The Responses API puts `code` and `message` beside the type.
    is_error: bool,
    error: Map<String, Value>,
}

/// The findings in an answer so far.
#[derive(Default)]
pub(super) struct Figures {
    event: Event,
    /// The content of all complete events.
    output: Content,
    /// The estimate of `output` when the latest counts came; none before any counts of output.
    counted_output: Option<u64>,
    /// The highest counts so far; none before the first object with counts.
    pub(super) counts: Option<TokenCounts>,
    /// Length of the transcribed recording, if the provider tells it in place of tokens.
    pub(super) seconds: Option<u64>,
    /// The first error.
    pub(super) error: Option<Value>,
    /// True if the model has finished its answer.
    pub(super) has_finished: bool,
    /// True if the answer has ended at the limit of output tokens.
    pub(super) is_cut: bool,
    /// True if the answer has a result without tokens, such as a vector.
    has_result: bool,
}

/// Reads the counts of any format. The formats share no key with two meanings, except that only
/// Anthropic leaves the cached tokens out of `input_tokens`.
fn counts_in(usage: &Value) -> TokenCounts {
    let at = |path: &&str| match path.split_once('/') {
        Some((outer, inner)) => usage[outer][inner].as_u64(),
        None => usage[path].as_u64(),
    };
    let first = |paths: &[&str]| paths.iter().find_map(at);
    let sum = |keys: &[&str]| {
        keys.iter().filter_map(|it| usage[it].as_u64()).fold(0, u64::saturating_add)
    };
    let prompt: Option<u64> =
        first(&["prompt_tokens", "input_tokens", "promptTokenCount", "prompt_n"]);
    let output: u64 = first(&["completion_tokens", "output_tokens", "predicted_n"])
        .unwrap_or_else(|| sum(&["candidatesTokenCount", "thoughtsTokenCount"]));
    let total: u64 = first(&["total_tokens", "totalTokenCount"]).unwrap_or(0);
    let cached: Option<u64> = first(&[
        "prompt_tokens_details/cached_tokens",
        "input_tokens_details/cached_tokens",
        "cachedContentTokenCount",
        "prompt_cache_hit_tokens",
        "cache_read_input_tokens",
        "cache_n",
    ]);
    let written: Option<u64> = first(&[
        "cache_creation_input_tokens",
        "prompt_tokens_details/cache_write_tokens",
        "input_tokens_details/cache_write_tokens",
    ]);
    // A proxy may add the keys of Anthropic to counts that include the cached tokens already.
    let beside: u64 = match usage.get("prompt_tokens").or(usage.get("input_tokens_details")) {
        Some(_) => 0,
        None => sum(&[
            "cache_creation_input_tokens",
            "cache_read_input_tokens",
            "toolUsePromptTokenCount",
            "cache_n",
        ]),
    };
    let prompt: u64 = prompt.unwrap_or(total.saturating_sub(output)).saturating_add(beside);
    let input: u64 = prompt.saturating_sub(cached.unwrap_or(0));
    TokenCounts {
        input,
        cached_input: cached.unwrap_or(0),
        cache_write: written.unwrap_or(0).min(input),
        // xAI counts reasoning in the total, and not in the completion.
        output: output.max(total.saturating_sub(prompt)),
        ..TokenCounts::default()
    }
}

/// Returns whether a string is text that the model has generated.
fn is_generated(path: &Path) -> bool {
    match path.key() {
        // OpenRouter repeats `reasoning` there.
        "text" => path.parent() != "reasoning_details",
        "content" | "delta" | "thinking" | "reasoning" | "reasoning_content" | "refusal"
        | "name" | "arguments" | "partial_json" | "transcript" => true,
        _ => path.is_below("args") || path.is_below("input"),
    }
}

fn is_error(path: &Path) -> bool {
    path.key() == "error" && path.depth <= 2 && matches!(path.parent(), "" | "response" | "choices")
}

impl Figures {
    /// Returns the estimated tokens of all output so far.
    pub(super) fn output_tokens(&self) -> u64 {
        self.output.tokens() + if self.event.is_uncounted { 0 } else { self.event.output.tokens() }
    }

    /// Returns the estimated tokens of the output that the provider's counts lack.
    pub(super) fn uncounted_output(&self) -> u64 {
        let told: u64 = self.counts.map_or(0, |it| it.output);
        self.output_tokens().saturating_sub(self.counted_output.unwrap_or(told))
    }

    /// Returns whether the counts are the provider's last word.
    pub(super) fn are_final(&self) -> bool {
        self.has_finished && self.counted_output == Some(self.output_tokens())
    }

    /// Returns whether the answer has more than its preamble.
    pub(super) fn has_output(&self) -> bool {
        self.has_result || self.output_tokens() > 0 || (self.are_final() && self.error.is_none())
    }

    fn note_usage(&mut self, path: &Path, usage: &Value) {
        let seconds = usage["seconds"].as_f64().map(std::time::Duration::try_from_secs_f64);
        self.seconds = seconds.and_then(Result::ok).map(|it| it.as_secs().max(1));
        // Anthropic leaves the tokens of a compaction out of the counts at the top.
        let steps = usage["iterations"].as_array().into_iter().flatten();
        let compactions = steps.filter(|it| it["type"] == "compaction").map(counts_in);
        let new: TokenCounts = compactions.fold(counts_in(usage), TokenCounts::plus);
        // Some servers send zeros in place of figures.
        if new.tokens() == 0 {
            return;
        }
        // Anthropic's `message_start` has counts, which come before all output.
        self.event.has_counts = path.parent() != "message";
        let known: &mut TokenCounts = self.counts.get_or_insert_default();
        let output: u64 = known.output.max(new.output);
        // Gemini may name the cached share only in the last piece, which lowers the other share.
        if new.input.saturating_add(new.cached_input)
            >= known.input.saturating_add(known.cached_input)
        {
            *known = new;
        }
        known.output = output;
    }

    fn note_type(&mut self, name: &[u8]) {
        let is_series: bool = name.starts_with(b"response.") || name.starts_with(b"transcript.");
        let is_piece: bool = name.ends_with(b"audio.delta") || name.ends_with(b".partial_image");
        self.has_result |= is_piece;
        self.event.is_uncounted = is_piece || (is_series && !name.ends_with(b".delta"));
        self.event.is_error = name == b"error";
    }
}

impl Visitor for Figures {
    fn key(&mut self, path: &Path) {
        self.has_result |= path.depth <= 2 && matches!(path.key(), "embedding" | "embeddings");
    }

    fn text(&mut self, path: &Path, text: &Text) {
        let value = || Value::from(String::from_utf8_lossy(&text.head));
        match (path.top(), path.key()) {
            _ if text.bytes == 0 => {}
            _ if is_error(path) => self.error = self.error.take().or_else(|| Some(value())),
            ("type", "type") => self.note_type(&text.head),
            ("code" | "message", key) if path.depth == 1 => {
                self.event.error.insert(key.to_owned(), value());
            }
            (_, "finish_reason" | "finishReason" | "stop_reason") => {
                self.has_finished = true;
                self.is_cut |= matches!(&text.head[..], b"length" | b"max_tokens" | b"MAX_TOKENS");
            }
            (_, "reason") if path.parent() == "incomplete_details" => {
                self.is_cut |= text.head == b"max_output_tokens";
            }
            // These parts repeat the request, or other parts of the answer.
            ("response" | "tools" | "instructions" | "segments" | "error", _) => {}
            // A stream has one recording in many pieces.
            (_, "data") if path.parent() == "audio" => self.output.media = 1,
            _ if is_media(path, text) => self.event.output.media += 1,
            _ if is_generated(path) => self.event.output.text_bytes += text.bytes,
            _ => {}
        }
    }

    fn wants_object(&self, path: &Path) -> bool {
        match (path.depth, path.key()) {
            // The arguments of a tool lie deeper.
            (1 | 2, "usage" | "usageMetadata") => true,
            // llama.cpp has its counts there, also in a stream that did not ask for them.
            (1, "timings") => !self.event.has_counts,
            _ => is_error(path),
        }
    }

    fn object(&mut self, path: &Path, json: &[u8]) {
        let value: Value = serde_json::from_slice(json)
            .unwrap_or_else(|_| Value::from(String::from_utf8_lossy(json)));
        if !is_error(path) {
            self.note_usage(path, &value);
        } else if !value.as_object().is_some_and(Map::is_empty) {
            self.error.get_or_insert(value);
        }
    }

    fn end(&mut self) {
        let event: Event = std::mem::take(&mut self.event);
        let has_content: bool = !event.is_uncounted && event.output.tokens() > 0;
        if has_content {
            // An event has at least one token.
            self.output.text_bytes += event.output.text_bytes.max(TOKEN_BYTES);
            self.output.media += event.output.media;
        }
        // The early events of Gemini have text, and count only the prompt.
        let counts_output: bool = self.counts.is_some_and(|it| it.output > 0);
        if event.has_counts && (counts_output || self.output.tokens() == 0) {
            self.counted_output = Some(self.output.tokens());
            self.has_finished |= counts_output && !has_content;
        }
        if event.is_error {
            self.error.get_or_insert(Value::Object(event.error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::scanner::Scanner, *};

    /// Returns input, cached input and output, which must not depend on the size of the pieces.
    fn counted(answer: &str) -> Option<[u64; 3]> {
        let [one, whole] = [1, answer.len()].map(|size| {
            let mut figures = Figures::default();
            let mut scanner = Scanner::default();
            answer.as_bytes().chunks(size).for_each(|piece| scanner.read(piece, &mut figures));
            figures.counts.map(|it| [it.input, it.cached_input, it.output])
        });
        assert_eq!(one, whole);
        one
    }

    #[test]
    fn each_format_is_counted() {
        let chat = r#": it"s {alive
data: {"choices":[{"delta":{"content":"\\"}}],"usage":null}
data: {"usage": {"prompt_tokens":30,"completion_tokens":7,"prompt_tokens_details":{"cached_tokens":20},"cache_read_input_tokens":20}}
data: [DONE]"#;
        let responses = r#"data: {"response":{"usage":{"input_tokens":30,"input_tokens_details":{"cached_tokens":20},"output_tokens":7}}}"#;
        let anthropic = r#"data: {"message":{"usage":{"input_tokens":4,"cache_creation_input_tokens":6,"cache_read_input_tokens":20,"output_tokens":1}}}
data: {"usage":{"output_tokens":7}}"#;
        let gemini = r#"[{"usageMetadata":{"promptTokenCount":30}},
{"usageMetadata" : {"promptTokenCount":30,"cachedContentTokenCount":20,"candidatesTokenCount":5,"thoughtsTokenCount":2}}]"#;
        for answer in [chat, responses, anthropic, gemini] {
            assert_eq!(counted(answer), Some([10, 20, 7]), "{answer}");
        }
    }

    #[test]
    fn each_format_shows_the_limit_of_output_tokens() {
        for (answer, is_cut) in [
            (r#"{"choices":[{"finish_reason":"length"}]}"#, true),
            (r#"{"delta":{"stop_reason":"max_tokens"}}"#, true),
            (r#"{"candidates":[{"finishReason":"MAX_TOKENS"}]}"#, true),
            (r#"{"response":{"incomplete_details":{"reason":"max_output_tokens"}}}"#, true),
            (r#"{"choices":[{"delta":{"content":"length"},"finish_reason":"stop"}]}"#, false),
        ] {
            let mut figures = Figures::default();
            Scanner::default().read(answer.as_bytes(), &mut figures);
            assert_eq!(figures.is_cut, is_cut, "{answer}");
        }
    }

    #[test]
    fn the_words_of_a_model_are_no_figures() {
        for answer in [
            r#"{"text":"{\"usage\":{\"output_tokens\":9}}"}"#,
            r#"{"content":[{"input":{"usage":{"output_tokens":9}}}]}"#,
            r#"{"list":["usage",{"output_tokens":9}],"usage":{"prompt_tokens":0}}"#,
        ] {
            assert_eq!(counted(answer), None, "{answer}");
        }
    }
}
