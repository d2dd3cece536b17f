//! Calls of models: the answers of providers, and the requests of agents.

#[path = "../../../crates/platform/ingress/src/models/answer.rs"]
mod answer;
#[path = "../../../crates/platform/ingress/src/models/estimate.rs"]
mod estimate;
#[path = "../../../crates/platform/ingress/src/models/faults.rs"]
mod faults;
#[path = "../../../crates/platform/ingress/src/models/figures.rs"]
mod figures;
#[path = "../../../crates/platform/ingress/src/models/actions/finder.rs"]
mod finder;
#[path = "../../../crates/platform/ingress/src/models/formats.rs"]
mod formats;
#[path = "../../../crates/platform/ingress/src/models/history.rs"]
mod history;
#[path = "../../../crates/platform/ingress/src/models/mask.rs"]
mod mask;
#[path = "../../../crates/platform/ingress/src/models/tools/outcome.rs"]
mod outcome;
#[path = "../../../crates/platform/ingress/src/models/overflow.rs"]
mod overflow;
#[path = "../../../crates/platform/ingress/src/models/request.rs"]
mod request;
#[path = "../../../crates/platform/ingress/src/models/scanner.rs"]
mod scanner;

use std::collections::BTreeMap;

use fleet_proto::v1::model_route::Api;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header::CONTENT_TYPE, request::Parts};
use hyper::body::Bytes;
use memchr::memmem;
use serde_json::{Value, json};

use self::{
    faults::Fault, figures::Figures, finder::Finder, formats::Call, mask::Masks, request::Facts,
    scanner::Scanner,
};
use crate::{Check, Input};

type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, std::io::Error>;

pub const CHECKS: &[Check] = &[
    figures_ignore_pieces,
    keys_never_pass,
    model_agrees_with_serde,
    form_changes_only_its_model,
    call_stays_below_its_base,
    history_keeps_its_last_message,
    calls_ignore_pieces,
    arguments_arrive_whole,
    result_of_tool_is_one_short_text,
    quotes_state_no_context,
    fitting_comes_to_an_end,
];

// These items replace their namesakes in modules that open connections or files.
const TOOL_LETTERS_MAX: usize = 128;

mod plain {
    pub const REPEAT_PAUSES_MS: [u64; 0] = [];

    pub fn is_cut(_: http::StatusCode) -> bool {
        false
    }
}

fn text_result(text: &str, is_error: bool) -> Value {
    json!({"content": [{"type": "text", "text": text}], "isError": is_error})
}

/// The second key overlaps itself and the first key.
const KEYS: [&str; 2] = ["sk-0123456789abab", "abababababababab"];

/// Describes all findings in an answer.
fn findings(answer: &[u8], piece_bytes: usize) -> String {
    let mut scanner: Scanner = Scanner::default();
    let mut found: Figures = Figures::default();
    answer.chunks(piece_bytes).for_each(|piece| scanner.read(piece, &mut found));
    assert!(found.counts.is_none_or(|it| it.cache_write <= it.input));
    let flags: [bool; 4] =
        [found.has_finished, found.is_cut, found.are_final(), found.has_output()];
    let tokens: [u64; 2] = [found.output_tokens(), found.uncounted_output()];
    format!("{:?}", (found.counts, found.seconds, found.error, flags, tokens))
}

fn figures_ignore_pieces(input: &Input) -> Option<()> {
    assert_eq!(findings(&input.bytes, usize::MAX), findings(&input.bytes, input.piece_bytes()));
    Some(())
}

fn keys_never_pass(input: &Input) -> Option<()> {
    let mut masks: Masks = Masks::new(&KEYS);
    let mut passed: Vec<u8> = Vec::new();
    for piece in input.bytes.chunks(input.piece_bytes()) {
        passed.extend_from_slice(&masks.pass(Bytes::copy_from_slice(piece), false));
    }
    passed.extend_from_slice(&masks.pass(Bytes::new(), true));
    assert_eq!(passed, masks.pass(input.bytes.clone().into(), true));
    let error: Vec<u8> = masks.without_pieces(input.bytes.clone());
    for masked in [&passed, &error] {
        assert_eq!(masked.len(), input.bytes.len());
        assert!(KEYS.iter().all(|key| memmem::find(masked, key.as_bytes()).is_none()));
    }
    let status: StatusCode =
        StatusCode::from_u16([200, 400, 403, 404, 429][input.variant % 5]).ok()?;
    let why: String = Fault::of(status, &faults::error_in(&error)).why;
    assert!(why.len() < 250 && !why.contains(char::is_control), "{why:?}");
    Some(())
}

fn model_agrees_with_serde(input: &Input) -> Option<()> {
    let path: &str = ["chat/completions", "embeddings", "audio/speech"][input.variant % 3];
    let facts: Facts = Facts::of(path, &HeaderMap::new(), &input.bytes).ok()?;
    assert!(facts.ceiling().input >= facts.input.tokens());
    let changed: Bytes = facts.body_with_model(&input.bytes.clone().into(), "other");
    let mut request: Value = serde_json::from_slice(&input.bytes).ok().filter(Value::is_object)?;
    let Some(model) = request["model"].as_str() else {
        assert!(facts.model.is_empty() || facts.names_other_models, "{request} names no model");
        return None;
    };
    // The scanner does not tell escaped control characters or surrogates apart.
    if faults::is_word(model) || faults::is_word(&facts.model) {
        assert_eq!(facts.model, model);
    }
    request["model"] = "other".into();
    assert_eq!(serde_json::from_slice(&changed).ok(), Some(request));
    Some(())
}

fn form_changes_only_its_model(input: &Input) -> Option<()> {
    let format: HeaderValue = HeaderValue::from_static("multipart/form-data; boundary=b");
    let headers: HeaderMap = HeaderMap::from_iter([(CONTENT_TYPE, format)]);
    let read = |body: &[u8]| -> Option<Facts> { Facts::of("images/edits", &headers, body).ok() };
    let body: Bytes = input.with_crlf().into();
    let facts: Facts = read(&body).filter(|it| !it.model.is_empty())?;
    let changed: Facts = read(&facts.body_with_model(&body, "other")).expect("a valid form");
    assert_eq!((changed.model.as_str(), changed.ceiling()), ("other", facts.ceiling()));
    Some(())
}

fn call_stays_below_its_base(input: &Input) -> Option<()> {
    const BASE: &str = "https://provider.invalid/base/";
    let head: Parts = input.head()?;
    let api: Api = [Api::Openai, Api::Anthropic, Api::Gemini][input.variant % 3];
    let method: &Method = &[Method::POST, Method::GET][input.variant % 2];
    let call: Call<'_> = Call::of(api, method, head.uri.path().strip_prefix('/')?)?;
    let address: String = call.at(api, BASE, None);
    let decoded: String = percent_encoding::percent_decode_str(&address).decode_utf8_lossy().into();
    let below: &str = decoded.strip_prefix(BASE).expect("the base stays");
    assert!(!below.contains(['?', '#', '\\', '%']), "{address}");
    assert!(below.split('/').all(|it| !["", ".", ".."].contains(&it)), "{address}");
    let uri: Uri = (address + &formats::query(&head.uri, &BTreeMap::new())).parse().expect("a URL");
    assert_eq!(formats::shown_keys(&formats::request_headers(&head), &uri).next(), None);
    Some(())
}

fn history_keeps_its_last_message(input: &Input) -> Option<()> {
    let mut history = history::History::read(&input.bytes)?;
    let last = |history: &history::History| {
        let request: Value = serde_json::from_slice(&history.body()).expect("JSON");
        ["messages", "input", "contents"].map(|key| request[key].as_array()?.last().cloned())
    };
    let before = last(&history);
    history.limit(1 + 20 * input.variant as u64);
    assert!((0..5).any(|_| !history.shorten()), "the repeats have no end");
    assert_eq!(last(&history), before);
    Some(())
}

/// Returns the tool and the arguments of each call in an answer.
fn calls(answer: &[u8], piece_bytes: usize, has_finished: bool) -> Vec<(String, Option<Value>)> {
    let mut scanner: Scanner = Scanner::default();
    let mut figures: Figures = Figures::default();
    let mut finder: Finder = Finder::default();
    for piece in answer.chunks(piece_bytes) {
        scanner.read(piece, &mut (&mut figures, &mut finder));
    }
    finder.end_answer();
    finder.into_calls(has_finished)
}

fn calls_ignore_pieces(input: &Input) -> Option<()> {
    let [whole, in_pieces] = [usize::MAX, input.piece_bytes()]
        .map(|piece_bytes| calls(&input.bytes, piece_bytes, input.variant % 2 == 1));
    assert_eq!(whole, in_pieces);
    Some(())
}

/// The input is the arguments of one call, which a provider sends whole or as a stream.
fn arguments_arrive_whole(input: &Input) -> Option<()> {
    let text: &str = input.text()?;
    let arguments: Value = serde_json::from_str(text).ok().filter(Value::is_object)?;
    let event = |function: Value| -> String {
        let call: Value = json!({"function": function});
        format!("data: {}\n\n", json!({"choices": [{"delta": {"tool_calls": [call]}}]}))
    };
    let mut stream: String = event(json!({"name": "t"}));
    for piece in Vec::from_iter(text.chars()).chunks(input.piece_bytes()) {
        let piece: String = piece.iter().collect();
        stream.push_str(&event(json!({"arguments": piece})));
    }
    let whole: String =
        [r#"{"content":[{"type":"tool_use","name":"t","input":"#, text, "}]}"].concat();
    let expected: Vec<(String, Option<Value>)> = vec![("t".into(), Some(arguments))];
    for answer in [stream, whole] {
        assert_eq!(calls(answer.as_bytes(), usize::MAX, true), expected, "{answer}");
    }
    Some(())
}

fn result_of_tool_is_one_short_text(input: &Input) -> Option<()> {
    let mut head: http::response::Parts = http::Response::new(()).into_parts().0;
    head.status = StatusCode::from_u16([400, 401, 404, 502][input.variant % 4]).ok()?;
    let rejected: outcome::Rejected = outcome::Rejected::read(&head, &input.bytes, true);
    let last = outcome::Progress { is_sent: true, rejected: Some(rejected), ..Default::default() };
    let refusal: String = outcome::Attempts::new(false).failure(last).for_model();
    assert!(refusal.chars().count() < 600, "{refusal}");
    // The words of a proxy or of a failed login must not reach the model.
    if matches!(head.status.as_u16(), 401 | 502) {
        assert!(refusal.ends_with(&format!("{}.", head.status)), "{refusal}");
    }
    let result: Value = outcome::as_text(&serde_json::from_slice(&input.bytes).ok()?, "");
    let text: &str = result["content"][0]["text"].as_str().expect("a text");
    assert!((1..12_100).contains(&text.chars().count()));
    assert_eq!(outcome::as_text(&result, ""), result);
    Some(())
}

/// The input has a line with the words of a server, and then those of a guest that it quotes.
fn quotes_state_no_context(input: &Input) -> Option<()> {
    let (own, quoted): (&str, &str) = input.text()?.split_once('\n')?;
    let read = |message: &str| overflow::Overflow::of(&json!({"message": message}));
    assert_eq!(read(&format!("{own}\"{quoted}\"")), read(own));
    let found: overflow::Overflow = read(own)?;
    assert!(found.context.is_none_or(|it| it >= overflow::CONTEXT_TOKENS_MIN), "{found:?}");
    assert!(found.needed.is_none() || found.needed > found.context, "{found:?}");
    Some(())
}

fn fitting_comes_to_an_end(input: &Input) -> Option<()> {
    let mut history = history::History::read(&input.bytes)?;
    let last = |history: &history::History| {
        let request: Value = serde_json::from_slice(&history.body()).expect("JSON");
        ["messages", "input", "contents"].map(|key| request[key].as_array()?.last().cloned())
    };
    let before = last(&history);
    let context: u64 = overflow::CONTEXT_TOKENS_MIN * (1 + input.variant as u64);
    history.fit(context);
    // Each repeat is a call of the provider.
    assert!((0..5).any(|_| !history.fit_again(context)), "the repeats have no end");
    assert_eq!(last(&history), before);
    Some(())
}
