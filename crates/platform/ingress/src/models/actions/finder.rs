//! Finds the calls of tools in a model's answer while the answer passes.
//!
//! The finder only copies bytes. The writer of the log decodes and hashes the arguments, so that
//! the agent does not wait for that.

use serde_json::{Value, json};

use crate::models::scanner::{Path, Text, VALUE_BYTES_MAX, Visitor};

/// Most calls of one answer that the log names. One more entry stands for the others.
const CALLS_MAX: usize = 1_024;

/// Most bytes of arguments that are kept for one answer. A stream of OpenAI's responses has them
/// twice.
const ARGUMENT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

/// Most keys on the way to a field of a call.
const KEYS_MAX: usize = 5;

/// The ways in which the formats send a call.
#[derive(Clone, Copy, Default, PartialEq)]
enum Form {
    /// A whole call of a chat completion, or of Gemini.
    #[default]
    Whole,
    /// A part of a whole answer of Anthropic or of OpenAI's responses. Its type says if it is a call.
    Part,
    /// Such a part in a stream of OpenAI's responses, which sends each part several times.
    RepeatedPart,
    /// The beginning of such a part in a stream of Anthropic.
    Beginning,
    /// A piece of a call in a stream of Anthropic or of a chat completion.
    Piece,
}

/// Returns the form of the object around a value, and the keys from that object to the value.
fn locate<'a, 'b>(keys: &'a [&'b str]) -> Option<(Form, &'a [&'b str])> {
    match keys {
        ["choices", "message", "tool_calls" | "function_call", rest @ ..]
        | ["candidates", "content", "parts", "functionCall", rest @ ..] => {
            Some((Form::Whole, rest))
        }
        ["output" | "content", rest @ ..] | ["message", "content", rest @ ..] => {
            Some((Form::Part, rest))
        }
        ["item", rest @ ..] | ["response", "output", rest @ ..] => Some((Form::RepeatedPart, rest)),
        ["content_block", rest @ ..] => Some((Form::Beginning, rest)),
        ["choices", "delta", "tool_calls" | "function_call", rest @ ..] | ["delta", rest @ ..] => {
            Some((Form::Piece, rest))
        }
        _ => None,
    }
}

/// Calls `visit` with the keys of a path, unless the path is too deep for a field of a call.
fn with_keys<T: Default>(path: &Path, visit: impl FnOnce(&[&str]) -> T) -> T {
    if path.depth > KEYS_MAX {
        return T::default();
    }
    let keys: [&str; KEYS_MAX] = std::array::from_fn(|level| path.at(level + 1));
    visit(&keys[..path.depth])
}

/// A call, or a piece of one. The keys of an object may come in any order.
#[derive(Default)]
struct Call {
    form: Form,
    kind: String,
    id: String,
    namespace: String,
    name: String,
    /// The index of the choice or of the part, and the index of the call within a choice.
    slot: (u64, u64),
    /// An object or an array, or the content of a string with its escapes, which pieces may split.
    arguments: Vec<u8>,
    is_object: bool,
    is_too_large: bool,
}

impl Call {
    fn is_call(&self) -> bool {
        match self.form {
            Form::Whole | Form::Piece => {
                !self.name.is_empty() || !self.arguments.is_empty() || self.is_too_large
            }
            _ => self.kind.ends_with("tool_use") || self.kind.ends_with("_call"),
        }
    }

    /// Returns whether a piece in this call's slot begins another call. Some providers give all
    /// calls the same index, and others repeat the name in each piece.
    fn is_followed_by(&self, piece: &Self) -> bool {
        let has_new_id: bool = !piece.id.is_empty() && !self.id.is_empty() && piece.id != self.id;
        let begins_anew: bool = self.arguments.ends_with(b"}") && piece.arguments.starts_with(b"{");
        !piece.name.is_empty() && !self.name.is_empty() && (has_new_id || begins_anew)
    }

    fn extend(&mut self, piece: Self) {
        if piece.name != self.name {
            self.name.push_str(&piece.name);
            self.name = self.name.chars().take(super::TOOL_LETTERS_MAX).collect();
        }
        // Anthropic begins with an empty object, which the pieces replace.
        if self.is_object && !piece.arguments.is_empty() {
            self.arguments.clear();
        }
        if !piece.arguments.is_empty() {
            self.is_object = piece.is_object;
        }
        self.arguments.extend(piece.arguments);
        self.is_too_large |= piece.is_too_large;
    }

    fn tool(&self) -> String {
        match (self.namespace.as_str(), self.name.as_str()) {
            // The tools that OpenAI defines have only a type, such as `web_search_call`.
            (_, "") => self.kind.strip_suffix("_call").unwrap_or_default().to_owned(),
            ("", name) => name.to_owned(),
            (namespace, name) => format!("{namespace}/{name}"),
        }
    }

    /// Returns the arguments; none if some of them may be missing.
    fn decode(&self, has_finished: bool) -> Option<Value> {
        let is_placeholder: bool = self.form == Form::Beginning && self.is_object;
        if self.is_too_large || is_placeholder && !has_finished {
            return None;
        }
        if self.is_object {
            return serde_json::from_slice(&self.arguments).ok();
        }
        let quoted: Vec<u8> = [b"\"", &self.arguments[..], b"\""].concat();
        let text: String = serde_json::from_slice(&quoted).ok()?;
        match serde_json::from_str(&text) {
            Ok(value) => Some(value),
            Err(_) if !has_finished => None,
            Err(_) if text.is_empty() => Some(json!({})),
            // Some tools take a free text, such as a patch.
            Err(_) => Some(Value::String(text)),
        }
    }
}

/// The calls in an answer so far.
#[derive(Default)]
pub(in crate::models) struct Finder {
    /// The object that is being read.
    open: Call,
    /// The objects that wait for the index of their choice or event, which may follow them.
    closed: Vec<Call>,
    outer_index: u64,
    calls: Vec<Call>,
    argument_bytes: usize,
    /// Number of calls, or of their repetitions, beyond the limit.
    surplus: usize,
}

impl Finder {
    fn close_call(&mut self) {
        let call: Call = std::mem::take(&mut self.open);
        if call.is_call() && self.closed.len() < CALLS_MAX {
            self.closed.push(call);
        } else if call.is_call() {
            self.surplus += 1;
        }
    }

    fn add(&mut self, new: Call) {
        let mut earlier = self.calls.iter_mut().rev();
        let known: Option<&mut Call> = match new.form {
            Form::Piece => earlier
                .find(|it| it.slot == new.slot && it.form != Form::Whole)
                .filter(|it| !it.is_followed_by(&new)),
            Form::RepeatedPart => earlier.find(|it| it.id == new.id && it.name == new.name),
            Form::Whole | Form::Part | Form::Beginning => None,
        };
        match known {
            Some(known) if new.form == Form::Piece => known.extend(new),
            Some(known) => *known = new,
            None => self.push(new),
        }
    }

    fn push(&mut self, new: Call) {
        if self.calls.len() < CALLS_MAX {
            self.calls.push(new);
        } else if !new.tool().is_empty() {
            self.surplus += 1;
        }
    }

    fn add_closed(&mut self) {
        let outer_index: u64 = std::mem::take(&mut self.outer_index);
        for mut call in std::mem::take(&mut self.closed) {
            call.slot.0 = outer_index;
            self.add(call);
        }
    }

    /// Adds a call that broke off. Returns the memory that the calls take; none if there are none.
    pub(super) fn end_answer(&mut self) -> Option<usize> {
        self.close_call();
        self.add_closed();
        let bytes: usize = self.calls.iter().map(|it| size_of::<Call>() + it.arguments.len()).sum();
        (bytes > 0).then_some(bytes)
    }

    /// Returns the tool and the arguments of each call.
    pub(super) fn into_calls(self, has_finished: bool) -> Vec<(String, Option<Value>)> {
        // A chunk of a stream may have one call both in `delta` and in `message`.
        let is_repeated = |call: &Call| {
            let is_same = |it: &Call| it.form == Form::Piece && it.id == call.id;
            call.form == Form::Whole && !call.id.is_empty() && self.calls.iter().any(is_same)
        };
        let calls = self.calls.iter().filter(|it| !is_repeated(it));
        let named = calls.map(|it| (it.tool(), it.decode(has_finished)));
        let others = (self.surplus > 0).then(|| ("...".to_owned(), None));
        named.filter(|(tool, _)| !tool.is_empty()).chain(others).collect()
    }
}

impl Visitor for Finder {
    fn key(&mut self, _: &Path) {}

    fn text(&mut self, path: &Path, text: &Text) {
        if !matches!(path.key(), "type" | "id" | "call_id" | "namespace" | "name") {
            return;
        }
        with_keys(path, |keys| {
            let Some((form, rest)) = locate(keys) else { return };
            let field: &mut String = match rest {
                ["type"] => &mut self.open.kind,
                // Some proxies change `id` between the events of one call, but never `call_id`.
                ["call_id"] => &mut self.open.id,
                ["id"] if self.open.id.is_empty() => &mut self.open.id,
                ["namespace"] => &mut self.open.namespace,
                ["name"] | ["function" | "custom", "name"] => &mut self.open.name,
                _ => return,
            };
            *field = String::from_utf8_lossy(&text.head).into_owned();
            self.open.form = form;
        });
    }

    fn literal(&mut self, path: &Path, literal: &[u8]) {
        if path.key() != "index" {
            return;
        }
        let index: u64 = str::from_utf8(literal).ok().and_then(|it| it.parse().ok()).unwrap_or(0);
        with_keys(path, |keys| match keys {
            ["index"] | ["choices", "index"] => self.outer_index = index,
            ["choices", "delta", "tool_calls", "index"] => self.open.slot.1 = index,
            _ => {}
        });
    }

    fn wants_value(&self, path: &Path) -> bool {
        const KEYS: [&str; 6] =
            ["arguments", "args", "input", "partial_json", "action", "operation"];
        // OpenAI's tools for a computer, for code and for files have keys of their own.
        let is_of_part: bool = matches!(path.key(), "actions" | "code" | "queries");
        (is_of_part || KEYS.contains(&path.key()))
            && with_keys(path, |keys| match locate(keys) {
                Some((Form::Part | Form::RepeatedPart, [_])) => true,
                Some((_, [_] | ["function" | "custom", _])) => !is_of_part,
                _ => false,
            })
    }

    fn value(&mut self, path: &Path, json: &[u8]) {
        self.open.form = with_keys(path, |keys| locate(keys).map(|it| it.0)).unwrap_or_default();
        self.open.is_object = !json.starts_with(b"\"");
        let content: &[u8] =
            if self.open.is_object { json } else { json.get(1..json.len() - 1).unwrap_or(&[]) };
        self.argument_bytes = self.argument_bytes.saturating_add(content.len());
        if json.len() >= VALUE_BYTES_MAX || self.argument_bytes > ARGUMENT_BYTES_MAX {
            self.open.is_too_large = true;
        } else {
            self.open.arguments = content.to_vec();
        }
    }

    fn close(&mut self, path: &Path) {
        with_keys(path, |keys| match (keys, locate(keys)) {
            ([] | ["choices"], _) => self.add_closed(),
            (_, Some((_, []))) => self.close_call(),
            _ => {}
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::models::scanner::Scanner;

    /// Returns the calls as one text, which must not depend on the size of the pieces.
    fn found(answer: &str, has_finished: bool) -> String {
        let [small, whole] = [1 + answer.len() / 10_000, answer.len()].map(|size| {
            let mut finder = Finder::default();
            let mut scanner = Scanner::default();
            answer.as_bytes().chunks(size).for_each(|piece| scanner.read(piece, &mut finder));
            let show = |(tool, arguments): (String, Option<Value>)| {
                tool + &arguments.map_or_else(|| "?".into(), |it| it.to_string())
            };
            finder.end_answer();
            finder.into_calls(has_finished).into_iter().map(show).collect::<Vec<_>>().join(" ")
        });
        assert_eq!(small, whole);
        whole
    }

    fn chat_stream(pieces: &[&str]) -> String {
        let event =
            |it| format!("data: {{\"choices\":[{{\"delta\":{{\"tool_calls\":[{it}]}}}}]}}\n\n");
        pieces.iter().map(event).collect()
    }

    #[test]
    fn each_format_has_the_same_calls_whole_and_as_a_stream() {
        let chat = r#"{"choices":[{"message":{"content":null,"tool_calls":[
            {"function":{"arguments":"{\"name\": \"😀\"}" ,"name":"book"},"id":"1"},
            {"id":"2","type":"function","function":{"name":"list","arguments":"{}"}}]}}]}"#;
        let chat_pieces = chat_stream(&[
            r#"{"index":0,"id":"1","function":{"name":"book","arguments":""}}"#,
            r#"{"function":{"name":"list","arguments":""},"id":"2","index":1}"#,
            r#"{"index":0,"function":{"arguments":"{\"name\": \"\ud83d"}}"#,
            r#"{"index":0,"id":null,"function":{"name":null,"arguments":"\ude00\"}"}}"#,
        ]);
        let book = r#"{"arguments":"{\"name\":\"😀\"}","call_id":"1","id":"x","name":"book","type":"function_call"}"#;
        let list =
            r#"{"type":"function_call","id":"y","call_id":"2","name":"list","arguments":"{}"}"#;
        let responses = format!(
            r#"{{"tools":[{{"type":"function","name":"offered"}}],
            "output":[{{"type":"reasoning","id":"r"}},{book},{list}]}}"#
        );
        let response_events = format!(
            r#"data: {{"item":{{"type":"function_call","id":"z","call_id":"1","name":"book","arguments":""}}}}
data: {{"type":"response.function_call_arguments.delta","delta":"{{"}}
data: {{"item":{book}}}
data: {{"item":{list}}}
data: {{"response":{responses}}}"#
        );
        let anthropic = r#"{"content":[{"type":"text","text":"Sure"},
            {"input":{"name":"😀"},"name":"book","type":"tool_use"},
            {"type":"tool_use","name":"list","input":{}}]}"#;
        let anthropic_events = r#"data: {"index":0,"content_block":{"type":"text","text":""}}
data: {"index":0,"delta":{"type":"text_delta","text":"Sure"}}
data: {"content_block":{"type":"tool_use","id":"1","name":"book","input":{}},"index":1}
data: {"index":1,"delta":{"type":"input_json_delta","partial_json":"{\"name\""}}
data: {"delta":{"partial_json":": \"😀\"}"},"index":1}
data: {"index":2,"content_block":{"type":"tool_use","id":"2","name":"list","input":{}}}
data: {"index":2,"delta":{"type":"input_json_delta","partial_json":""}}
data: {"delta":{"stop_reason":"tool_use"}}"#;
        let gemini = r#"[{"candidates":[{"content":{"parts":[{"text":"Sure"},
            {"functionCall":{"args":{"name":"😀"},"name":"book"}}]}}]},
            {"candidates":[{"content":{"parts":[{"functionCall":{"name":"list"}}]}}]}]"#;
        for answer in
            [chat, &chat_pieces, &responses, &response_events, anthropic, anthropic_events, gemini]
        {
            assert_eq!(found(answer, true), r#"book{"name":"😀"} list{}"#, "{answer}");
        }
    }

    #[test]
    fn the_habits_of_providers_neither_merge_nor_split_calls() {
        let piece = |id: &str, name: &str, arguments: &str| {
            json!({"id": id, "function": {"name": name, "arguments": arguments}}).to_string()
        };
        for (first, second, expected) in [
            (piece("1", "a", ""), piece("2", "a", ""), "a{} a{}"),
            (piece("", "a", "{}"), piece("", "b", "{}"), "a{} b{}"),
            (piece("1", "a", "{"), piece("1", "a", "}"), "a{}"),
            (piece("1", "a", "{"), piece("2", "", "}"), "a{}"),
            (piece("1", "a", ""), piece("", "b", "{}"), "ab{}"),
        ] {
            assert_eq!(found(&chat_stream(&[&first, &second]), true), expected, "{second}");
        }
        let choices = r#"{"choices":[{"delta":{"function_call":{"name":"a"}},"index":0},
            {"delta":{"function_call":{"name":"b","arguments":{"x":1}}},"index":1}]}"#;
        assert_eq!(found(choices, true), r#"a{} b{"x":1}"#);
        let others = r#"{"output":[{"type":"web_search_call","action":{"type":"search"}},
            {"type":"custom_tool_call","namespace":"git","name":"patch","input":"+ a"}]}"#;
        assert_eq!(found(others, true), r#"web_search{"type":"search"} git/patch"+ a""#);
    }

    #[test]
    fn the_tools_of_openai_keep_their_arguments() {
        let answer = r#"{"output":[
            {"actions":[{"path":[[1],[2]],"type":"drag"},{"type":"wait"}],"type":"computer_call"},
            {"type":"code_interpreter_call","code":"print(1)"},
            {"queries":["tea","]"],"type":"file_search_call"}]}"#;
        let expected = r#"computer[{"path":[[1],[2]],"type":"drag"},{"type":"wait"}]"#.to_owned()
            + r#" code_interpreter"print(1)" file_search["tea","]"]"#;
        assert_eq!(found(answer, true), expected);
    }

    #[test]
    fn a_call_in_both_delta_and_message_counts_once() {
        let calls = r#"{"tool_calls":[{"id":"1","function":{"name":"a","arguments":"{}"}}]}"#;
        for (first, second) in [("delta", "message"), ("message", "delta")] {
            let chunk = format!(r#"{{"choices":[{{"{first}":{calls},"{second}":{calls}}}]}}"#);
            assert_eq!(found(&chunk, true), "a{}");
        }
    }

    #[test]
    fn words_and_arguments_are_no_calls() {
        let quoted =
            r#"{"choices":[{"message":{"content":"{\"tool_calls\":[{\"name\":\"a\"}]}"}}]}"#;
        assert_eq!(found(quoted, true), "");
        let inner = r#"{"content":[{"name":"b","type":"tool_use"}]}"#;
        let nested = format!(r#"{{"content":[{{"type":"tool_use","name":"a","input":{inner}}}]}}"#);
        assert_eq!(found(&nested, true), format!("a{inner}"));
    }

    #[test]
    fn a_call_keeps_its_name_if_its_arguments_are_cut_or_huge() {
        let cut = chat_stream(&[r#"{"function":{"name":"a","arguments":"{\"x"}}"#]);
        assert_eq!(found(&cut, false), "a?");
        assert_eq!(
            found(r#"{"content_block":{"type":"tool_use","name":"a","input":{}}}"#, false),
            "a?"
        );
        assert_eq!(found(r#"{"content":[{"type":"tool_use","name":"a","input":{"x"#, false), "a?");
        let call = |text: &str| json!({"type": "tool_use", "name": "a", "input": {"x": text}});
        let huge = json!({"content": [call(&"x".repeat(VALUE_BYTES_MAX)), call("")]});
        assert_eq!(found(&huge.to_string(), true), r#"a? a{"x":""}"#);
        let many = found(&json!({"content": vec![call(""); CALLS_MAX + 1]}).to_string(), true);
        assert!(many.ends_with(" ...?") && many.matches("a{").count() == CALLS_MAX);
    }
}
