//! Reads the model, the size and the limits from the request of an agent.

use std::ops::Range;

use fleet_core::model::TokenCounts;
use http::{
    HeaderMap, StatusCode,
    header::{CONTENT_ENCODING, CONTENT_TYPE},
};
use hyper::body::Bytes;
use memchr::memmem;

use super::{
    answer::Refusal,
    estimate::{Content, SPOKEN_PER_TEXT_TOKEN, TOKEN_BYTES, is_media},
    scanner::{HEAD_BYTES, Path, Scanner, Text, Visitor},
};

/// Tokens that are reserved for input of unknown size, and at most for an answer without a limit.
const UNKNOWN_TOKENS: u64 = 128_000;

/// Fewest tokens that are reserved for an answer without a stated limit.
const ANSWER_TOKENS_MIN: u64 = 4_096;

/// Multiple of the agent's largest recent answer that is reserved for such an answer.
const ANSWER_GROWTH: u64 = 4;

/// Tokens that are reserved for the instructions that a provider adds to a prompt.
const HIDDEN_TOKENS: u64 = 2_000;

/// Tokens that frame a message of a chat.
const FRAME_TOKENS: u64 = 4;

/// Keys of the outermost object that reach data which the provider stores.
const STORED_KEYS: [&str; 5] =
    ["previous_response_id", "conversation", "cachedContent", "cached_content", "container"];

/// The kinds of calls that are estimated in different ways.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// The model generates text or pictures.
    #[default]
    Generation,
    /// The answer has no tokens, as with embeddings.
    InputOnly,
    Transcription,
    Speech,
}

/// The properties of a request that routes, budgets and estimates need.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// The model that the path or the body names; empty for none.
    pub(super) model: String,
    /// The model in the body, if the path names a model too.
    pub(super) model_in_body: String,
    /// True if a provider might read the name of a further model from the request.
    pub(super) names_other_models: bool,
    pub(super) is_stream: bool,
    /// True if the provider works on after the connection has ended.
    pub(super) is_background: bool,
    /// The first key that reaches data which the provider stores.
    pub(super) stored: Option<&'static str>,
    pub(super) kind: Kind,
    pub(super) input: Content,
    /// True if the provider adds input of unknown size, such as pages or the results of a search.
    has_unknown_input: bool,
    /// The stated limit of one answer, in tokens.
    output_max: Option<u64>,
    /// Tokens of the largest recent answer to the same agent.
    pub(super) largest_answer: u64,
    /// Number of answers that the request asks for; 0 if it does not say.
    answers: u64,
    model_keys: u32,
    /// Place of the model's name in the body.
    model_span: Option<Range<usize>>,
    is_multipart: bool,
}

fn invalid(why: impl Into<String>) -> Refusal {
    Refusal::new(StatusCode::BAD_REQUEST, "invalid_request", why)
}

/// Returns a parameter of a header, such as `boundary` in `multipart/form-data; boundary=b`.
fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = header.split(';').filter_map(|it| it.split_once('='));
    pairs.find(|it| it.0.trim().eq_ignore_ascii_case(name)).map(|it| it.1.trim().trim_matches('"'))
}

/// Returns whether servers may read different values of a parameter from headers.
fn is_doubtful(headers: &str, name: &str) -> bool {
    let keys = headers.split(';').filter_map(|it| it.split_once('=')?.0.split('*').next());
    keys.filter(|it| it.trim().eq_ignore_ascii_case(name)).count() > 1
}

/// Returns the model in a path of Gemini or Azure.
fn model_in(path: &str) -> Option<&str> {
    match path.split_once('/')? {
        ("models", rest) => Some(rest.split_once(':')?.0),
        ("deployments", rest) => Some(rest.split_once('/')?.0),
        _ => None,
    }
}

impl Facts {
    /// Reads a request, whose `path` has no version.
    ///
    /// Refuses a request whose model is in doubt, because prices and allowed models depend on it.
    pub(super) fn of(path: &str, headers: &HeaderMap, body: &[u8]) -> Result<Self, Refusal> {
        if headers.get_all(CONTENT_ENCODING).iter().any(|it| it != "identity") {
            let why: &str = "the node cannot count a compressed request: send no Content-Encoding";
            return Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid_request", why));
        }
        let action: &str = path.rsplit(['/', ':']).next().unwrap_or_default();
        let kind: Kind = match action {
            "embeddings" | "embedContent" | "batchEmbedContents" | "moderations" => Kind::InputOnly,
            "transcriptions" | "translations" => Kind::Transcription,
            "speech" => Kind::Speech,
            _ => Kind::Generation,
        };
        let mut facts: Self = Self { kind, ..Self::default() };
        let format: &str = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or("");
        if format.get(..10).is_some_and(|it| it.eq_ignore_ascii_case("multipart/")) {
            facts.read_form(format, body).ok_or_else(|| {
                invalid("the body is no multipart form with the boundary of its Content-Type")
            })?;
        } else {
            Scanner::default().read(body, &mut facts);
            // The scanner ignores arrays, so the name may be the last item of a list of models.
            let is_item =
                |name: &Range<usize>| !body[..name.start].trim_ascii_end().ends_with(b":");
            facts.names_other_models |= facts.model_span.as_ref().is_some_and(is_item);
        }
        facts.is_stream |= action == "streamGenerateContent";
        if let Some(model) = model_in(path) {
            let in_body: &str = facts.model.trim_start_matches("models/");
            facts.names_other_models |= !in_body.is_empty() && in_body != model;
            facts.model_in_body = std::mem::replace(&mut facts.model, model.to_owned());
        }
        if facts.model_keys > 1 {
            return Err(invalid("the request has `model` more than once: name one model"));
        }
        if facts.model.len().max(facts.model_in_body.len()) >= HEAD_BYTES {
            return Err(invalid(format!("`model` must have fewer than {HEAD_BYTES} bytes")));
        }
        Ok(facts)
    }

    /// Reads a multipart form. Returns none if the form is malformed.
    fn read_form(&mut self, format: &str, body: &[u8]) -> Option<()> {
        self.is_multipart = true;
        let delimiter: Vec<u8> = format!("\r\n--{}", parameter(format, "boundary")?).into_bytes();
        let mut rest: &[u8] = body.trim_ascii_start().strip_prefix(&delimiter[2..])?;
        // Lenient servers also find parts after a bare line feed, or after the last delimiter.
        let mut unread: usize = memmem::find_iter(rest, &delimiter[1..]).count();
        while !rest.starts_with(b"--") {
            unread = unread.saturating_sub(1);
            let end: usize = memmem::find(rest, &delimiter)?;
            let start: usize = memmem::find(&rest[..end], b"\r\n\r\n")? + 4;
            let head: String = String::from_utf8_lossy(&rest[..start]).to_ascii_lowercase();
            let field: &str = head.lines().find(|it| it.starts_with("content-disposition:"))?;
            let value: &[u8] = &rest[start..end];
            let name: &str = parameter(field, "name")?;
            self.names_other_models |= is_doubtful(&head, "name")
                || name.contains(['\\', '%'])
                || ["models", "model[", "fallbacks"].iter().any(|it| name.starts_with(it));
            match name {
                "model" => {
                    let offset: usize = body.len() - rest.len();
                    self.model_keys += 1;
                    self.model = String::from_utf8_lossy(value).into_owned();
                    self.model_span = Some(offset + start..offset + end);
                }
                _ if field.contains("filename") => self.input.media += 1,
                "prompt" => self.input.text_bytes += value.len() as u64,
                name => self.read_option(name, value),
            }
            rest = &rest[end + delimiter.len()..];
        }
        self.names_other_models |= unread > 0 || is_doubtful(format, "boundary");
        Some(())
    }

    fn read_option(&mut self, name: &str, value: &[u8]) {
        // Some servers take 0 and -1 for no limit.
        let number = || str::from_utf8(value).ok()?.parse::<u64>().ok().filter(|it| *it > 0);
        match name {
            "stream" => self.is_stream = value == b"true",
            "background" => self.is_background |= value == b"true",
            "max_tokens" | "max_completion_tokens" | "max_output_tokens" | "maxOutputTokens" => {
                self.output_max = self.output_max.max(number());
            }
            "n" | "best_of" | "candidateCount" | "candidate_count" => {
                self.answers = self.answers.max(number().unwrap_or(0));
            }
            _ => {}
        }
    }

    /// Returns the body with another model. All other bytes stay as they are.
    pub(super) fn body_with_model(&self, body: &Bytes, model: &str) -> Bytes {
        let Some(span) = self.model_span.as_ref().filter(|_| model != self.model) else {
            return body.clone();
        };
        let name: String = match self.is_multipart {
            true => model.to_owned(),
            false => serde_json::Value::from(model).to_string(),
        };
        [&body[..span.start], name.as_bytes(), &body[span.end..]].concat().into()
    }

    /// Takes the worst case for an answer without a stated limit.
    pub(super) fn expect_longest_answer(&mut self) {
        self.largest_answer = UNKNOWN_TOKENS;
    }

    /// Returns the most tokens that the call is expected to use.
    pub(super) fn ceiling(&self) -> TokenCounts {
        // An estimate may be too low by half.
        let visible: u64 = self.input.tokens() * 2;
        let is_unknown: bool = self.has_unknown_input || self.stored.is_some();
        let answer: u64 = match self.kind {
            Kind::InputOnly => 0,
            Kind::Speech => visible * SPOKEN_PER_TEXT_TOKEN,
            Kind::Generation | Kind::Transcription => self.output_max.unwrap_or_else(|| {
                let grown = self.largest_answer.saturating_mul(ANSWER_GROWTH);
                grown.clamp(ANSWER_TOKENS_MIN, UNKNOWN_TOKENS)
            }),
        };
        TokenCounts {
            input: visible + if is_unknown { UNKNOWN_TOKENS } else { HIDDEN_TOKENS },
            output: answer.saturating_mul(self.answers.max(1)),
            calls: 1,
            ..TokenCounts::default()
        }
    }
}

/// Returns the key by which a string reaches stored data. Arguments of tools may have any key.
fn stored_key(path: &Path) -> Option<&'static str> {
    match (path.parent(), path.key()) {
        ("prompt", "id") if path.depth == 2 => Some("prompt"),
        ("tools", "vector_store_ids") => Some("vector_store_ids"),
        ("content" | "file" | "source" | "output" | "images" | "mask", "file_id")
        | ("container", "file_ids") => Some("file_id"),
        _ => STORED_KEYS.into_iter().find(|it| *it == path.top()),
    }
}

impl Visitor for Facts {
    fn key(&mut self, path: &Path) {
        match (path.depth, path.key()) {
            (1, "model") => self.model_keys += 1,
            (1, "models" | "fallbacks") => self.names_other_models = true,
            (1, "web_search_options" | "mcp_servers") => self.has_unknown_input = true,
            (1, key) => self.names_other_models |= key.eq_ignore_ascii_case("model"),
            (_, "file_data" | "file_url" | "fileData" | "input_audio" | "urlContext") => {
                self.has_unknown_input = true;
            }
            // The model reads the schemas of tools with their keys.
            (_, key) if path.top() == "tools" => self.input.text_bytes += key.len() as u64,
            _ => {}
        }
    }

    fn text(&mut self, path: &Path, text: &Text) {
        self.stored = self.stored.or_else(|| stored_key(path));
        match path.key() {
            "model" if path.depth == 1 => {
                self.model = String::from_utf8_lossy(&text.head).into_owned();
                self.model_span = Some(text.span.clone());
            }
            "role" if path.top() == "messages" => {
                self.input.text_bytes += FRAME_TOKENS * TOKEN_BYTES;
            }
            "type" if path.parent() == "tools" => {
                self.has_unknown_input |= !matches!(&text.head[..], b"function" | b"custom");
            }
            "media_type" | "mimeType" | "mime_type" => {
                self.has_unknown_input |= !text.head.starts_with(b"image/");
            }
            "model" | "role" | "type" | "taskType" | "encoding_format" | "response_format"
            | "voice" | "signature" | "thoughtSignature" | "thought_signature"
            | "encrypted_content" => {}
            _ if is_media(path, text) => self.input.media += 1,
            _ => {
                self.input.text_bytes += text.bytes;
                self.input.signs += text.signs;
            }
        }
    }

    fn literal(&mut self, path: &Path, literal: &[u8]) {
        match (path.depth, path.top()) {
            // A prompt may be a list of the numbers of its tokens.
            (1, "input" | "prompt") => self.input.text_bytes += TOKEN_BYTES,
            (1, _) | (2, "generationConfig" | "generation_config") => {
                self.read_option(path.key(), literal);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(body: &str) -> Option<Facts> {
        Facts::of("chat/completions", &HeaderMap::new(), body.as_bytes()).ok()
    }

    #[test]
    fn another_model_changes_no_other_byte() {
        let json = r#"{"a": {"model": "x"}, "mod\u0065l" : "old" , "b": 1.0}"#;
        let form = "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=model\r\n\r\n\
            x\r\n--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nold\r\n--b--\r\n";
        for (format, body) in [("text/json", json), ("multipart/form-data; boundary=b", form)] {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, format.parse().unwrap())]);
            let facts = Facts::of("p", &headers, body.as_bytes()).ok().unwrap();
            assert_eq!(facts.model, "old");
            assert_eq!(facts.body_with_model(&body.into(), "newer"), body.replace("old", "newer"));
            // No part of a request makes the reader panic.
            for cut in 0..body.len() {
                let _ = Facts::of("p", &headers, &body.as_bytes()[..cut]);
                let _ = Facts::of("p", &headers, &body.as_bytes()[cut..]);
            }
        }
    }

    #[test]
    fn a_doubtful_model_is_noticed() {
        assert!(facts(r#"{"model":"a","model":"b"}"#).is_none());
        assert!(facts(&format!(r#"{{"model":"{}"}}"#, "m".repeat(600))).is_none());
        assert!(facts(r#"{"model":"a","Model":"b"}"#).unwrap().names_other_models);
        assert!(facts(r#"{"model":["b","a"]}"#).unwrap().names_other_models);
        assert!(!facts(r#"{"model" : "a"}"#).unwrap().names_other_models);
        let deep = format!(r#"{}1{},"model":"a"}}"#, r#"{"k":"#.repeat(99), "}".repeat(98));
        assert_eq!(facts(&deep).unwrap().model, "a");
    }

    #[test]
    fn the_ceiling_follows_the_limits_of_the_request() {
        for (body, output) in [
            (r#"{"max_tokens":10,"n":3}"#, 30),
            (r#"{"generationConfig":{"maxOutputTokens":7}}"#, 7),
            (r#"{"max_tokens":-1,"metadata":{"max_tokens":1}}"#, ANSWER_TOKENS_MIN),
            (r#"{"max_tokens":18446744073709551615,"n":2}"#, u64::MAX),
        ] {
            assert_eq!(facts(body).unwrap().ceiling().output, output, "{body}");
        }
    }
}
