//! Finds the token counts in an answer while the answer passes, without keeping the answer.
//!
//! All three formats have the counts in an object under the key `usage` or `usageMetadata`, at the
//! top of a JSON text or one level below. A stream is a series of such texts. Later counts of a
//! stream include the earlier ones.

use fleet_core::model::TokenCounts;
use serde_json::Value;

/// Keys of the objects with counts.
const KEYS: [&[u8]; 2] = [b"usage", b"usageMetadata"];

/// Longest text that is kept to compare it with [`KEYS`], in bytes.
const KEY_BYTES_MAX: usize = 16;

/// Most objects around an object with counts. The arguments of a tool lie deeper.
const DEPTH_MAX: usize = 2;

/// Largest object with counts, in bytes.
const OBJECT_BYTES_MAX: usize = 8 << 10;

/// Reads an answer piece by piece.
#[derive(Default)]
pub(super) struct Figures {
    /// Number of open objects.
    depth: usize,
    is_in_text: bool,
    is_escaped: bool,
    /// Beginning of the latest text, which is the key of an object that follows.
    text: Vec<u8>,
    /// The object with counts that is being read, and the depth outside of it.
    object: Option<(Vec<u8>, usize)>,
    /// Number of complete JSON texts.
    pub(super) texts: u64,
    /// The highest counts so far; none before the first object with counts.
    pub(super) counts: Option<TokenCounts>,
}

/// Reads the counts of any format. The formats share no key with two meanings, except that only
/// Anthropic leaves the cached tokens out of `input_tokens`.
fn counts_in(usage: &Value) -> Option<TokenCounts> {
    let sum = |pointers: &[&str]| {
        pointers.iter().filter_map(|it| usage.pointer(it)?.as_u64()).reduce(u64::saturating_add)
    };
    let first = |pointers: &[&str]| pointers.iter().find_map(|it| sum(&[it]));
    let prompt = first(&["/prompt_tokens", "/input_tokens", "/promptTokenCount"]);
    let output = first(&["/completion_tokens", "/output_tokens"]);
    let output = output.or_else(|| sum(&["/candidatesTokenCount", "/thoughtsTokenCount"]));
    prompt.or(output)?;
    let cached_within = first(&[
        "/prompt_tokens_details/cached_tokens",
        "/input_tokens_details/cached_tokens",
        "/cachedContentTokenCount",
    ]);
    // A proxy may add the keys of Anthropic to counts that include the cached tokens already.
    let beside = |pointer| sum(&[pointer]).filter(|_| usage.get("prompt_tokens").is_none());
    let further = beside("/cache_creation_input_tokens").or(beside("/toolUsePromptTokenCount"));
    let uncached = prompt.unwrap_or(0).saturating_sub(cached_within.unwrap_or(0));
    Some(TokenCounts {
        input: uncached.saturating_add(further.unwrap_or(0)),
        cached_input: cached_within.or(beside("/cache_read_input_tokens")).unwrap_or(0),
        output: output.unwrap_or(0),
        ..TokenCounts::default()
    })
}

impl Figures {
    /// Reads the next piece of the answer.
    pub(super) fn read(&mut self, piece: &[u8]) {
        for &byte in piece {
            self.object.take_if(|(object, _)| object.len() >= OBJECT_BYTES_MAX);
            if let Some((object, _)) = &mut self.object {
                object.push(byte);
            }
            if self.is_in_text { self.read_text(byte) } else { self.read_structure(byte) }
        }
    }

    fn read_text(&mut self, byte: u8) {
        let was_escaped = std::mem::take(&mut self.is_escaped);
        match byte {
            // No text of JSON has a line end, but a comment in a stream may have a single quote.
            b'\n' => self.is_in_text = false,
            b'"' if !was_escaped => self.is_in_text = false,
            b'\\' if !was_escaped => self.is_escaped = true,
            _ if self.text.len() < KEY_BYTES_MAX => self.text.push(byte),
            _ => {}
        }
    }

    fn read_structure(&mut self, byte: u8) {
        match byte {
            b'"' => {
                self.is_in_text = true;
                self.text.clear();
            }
            b',' => self.text.clear(),
            b'{' => {
                let is_near_top = (1..=DEPTH_MAX).contains(&self.depth);
                if is_near_top && self.object.is_none() && KEYS.contains(&&self.text[..]) {
                    self.object = Some((vec![byte], self.depth));
                }
                self.depth += 1;
            }
            b'}' => {
                self.depth = self.depth.saturating_sub(1);
                self.texts += u64::from(self.depth == 0);
                if let Some((object, _)) = self.object.take_if(|(_, depth)| *depth == self.depth) {
                    self.note(&object);
                }
            }
            _ => {}
        }
    }

    fn note(&mut self, object: &[u8]) {
        let usage = serde_json::from_slice::<Value>(object).ok();
        // Some servers send zeros in place of figures.
        let Some(new) = usage.as_ref().and_then(counts_in).filter(|it| it.tokens() > 0) else {
            return;
        };
        let known = self.counts.get_or_insert_default();
        // Gemini may name the cached share only in the last piece, which lowers the other share.
        if new.input.saturating_add(new.cached_input)
            >= known.input.saturating_add(known.cached_input)
        {
            (known.input, known.cached_input) = (new.input, new.cached_input);
        }
        known.output = known.output.max(new.output);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns input, cached input and output, which must not depend on the size of the pieces.
    fn counted(answer: &str) -> Option<[u64; 3]> {
        let [one, whole] = [1, answer.len()].map(|size| {
            let mut figures = Figures::default();
            answer.as_bytes().chunks(size).for_each(|piece| figures.read(piece));
            figures.counts.map(|it| [it.input, it.cached_input, it.output])
        });
        assert_eq!(one, whole);
        one
    }

    #[test]
    fn each_format_is_counted() {
        let chat = r#": it"s alive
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
