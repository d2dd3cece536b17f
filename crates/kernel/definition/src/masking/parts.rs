//! Takes a secret apart as programs do, and splits a program's output into words.

use std::{collections::BTreeSet, ops::Range};

use serde_json::Value;

use super::{BASE64_DIGITS, KEY_BYTES_MIN, is_secret_name};

/// Most layers of encodings, such as a URL in JSON in Base64.
const LAYERS_MAX: usize = 4;
/// Characters that belong to a word only in its middle. No encoding of a URL changes them.
const JOINERS: [char; 4] = ['-', '.', '_', '~'];
/// Characters at which URLs, connection strings and lists are split, besides white space.
const SEPARATORS: &str = "\"',;:=@/?&|<>";

/// The parts of one secret.
#[derive(Default)]
pub(super) struct Parts {
    /// The secret, and each text that decoding yields.
    pub(super) values: Vec<String>,
    /// The pieces of these values between separators, such as the user and the password of a URL.
    pub(super) fields: Vec<String>,
}

/// Returns whether a text can be the name of a setting. Errors would be unreadable without names.
fn is_name(text: &str) -> bool {
    text.len() < KEY_BYTES_MIN && text.chars().all(|it| it.is_ascii_alphabetic() || it == '_')
}

/// Returns the place of the `?` with which the query begins, if `value` is one URL.
fn query_start(value: &str) -> Option<usize> {
    let at: usize = value.find('?')?;
    // A password may contain a `?`, but then the `@` before the host follows.
    let is_last_part: bool = !value[at..].trim_end().contains(|it| it == '@' || it <= ' ');
    (value[..at].contains("://") && is_last_part).then_some(at)
}

fn percent_decoded(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut bytes: Vec<u8> = pieces.next()?.into();
    for piece in pieces {
        match piece.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(piece.bytes().skip(2))),
            None => bytes.extend(b"%".iter().copied().chain(piece.bytes())),
        }
    }
    String::from_utf8(bytes).ok().filter(|decoded| decoded != text)
}

/// Returns the text that Base64 digits stand for; none if they stand for other bytes.
fn base64_decoded(text: &str) -> Option<String> {
    let mut bytes: Vec<u8> = Vec::new();
    let (mut bits, mut count): (usize, u32) = (0, 0);
    for digit in text.bytes().filter(|it| !it.is_ascii_whitespace() && *it != b'=') {
        let for_urls = || b"-_".iter().position(|it| *it == digit).map(|at| at + 62);
        let number: usize = BASE64_DIGITS.iter().position(|it| *it == digit).or_else(for_urls)?;
        (bits, count) = ((bits << 6) | number, count + 6);
        if count >= 8 {
            count -= 8;
            bytes.push(u8::try_from(bits >> count).ok()?);
            bits &= (1 << count) - 1;
        }
    }
    // Short words often decode to text by chance.
    let decoded: String = String::from_utf8(bytes).ok().filter(|it| it.len() >= 6)?;
    decoded.chars().all(|it| !it.is_control() || it.is_whitespace()).then_some(decoded)
}

impl Parts {
    pub(super) fn of(secret: &str) -> Self {
        let mut parts = Self::default();
        parts.add(secret, 0);
        parts
    }

    fn add(&mut self, value: &str, layer: usize) {
        if layer > LAYERS_MAX {
            return;
        }
        self.values.push(value.into());
        if let Ok(json @ (Value::Object(_) | Value::Array(_))) = serde_json::from_str(value) {
            return self.add_json(&json, layer + 1);
        }
        let is_separator = |it: char| it.is_whitespace() || SEPARATORS.contains(it);
        // Base64 may fill the whole value, in several lines, or only a piece, as after `Basic`.
        let pieces = value.split(|it: char| it != '/' && is_separator(it));
        let decoded: BTreeSet<String> = pieces.chain([value]).filter_map(base64_decoded).collect();
        decoded.iter().for_each(|text| self.add(text, layer + 1));
        let query: usize = query_start(value).unwrap_or(value.len());
        let mut end: usize = 0;
        for piece in value.split_inclusive(is_separator) {
            let field: &str = piece.trim_end_matches(is_separator);
            let rest: &str = &value[end + field.len()..];
            let is_option: bool = end > query && value[..end].ends_with(['?', '&']);
            end += piece.len();
            let is_label: bool =
                rest.starts_with('=') && is_name(field) && (is_option || is_secret_name(field));
            if field.is_empty() || is_label || rest.starts_with("://") {
                continue;
            }
            self.fields.push(field.into());
            if let Some(decoded) = percent_decoded(field) {
                self.add(&decoded, layer + 1);
            }
        }
    }

    fn add_json(&mut self, json: &Value, layer: usize) {
        match json {
            Value::Object(entries) => {
                for (key, value) in entries {
                    if !is_name(key) {
                        self.add(key, layer);
                    }
                    self.add_json(value, layer);
                }
            }
            Value::Array(items) => items.iter().for_each(|item| self.add_json(item, layer)),
            Value::String(text) => self.add(text, layer),
            Value::Number(number) => self.add(&number.to_string(), layer),
            Value::Bool(_) | Value::Null => {}
        }
    }
}

pub(super) fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || JOINERS.contains(&character)
}

/// Returns `word` without the punctuation at its ends.
pub(super) fn bare(word: &str) -> &str {
    word.trim_matches(JOINERS)
}

/// Returns the length of the escape sequence at the start of `text`, if there is one.
fn escape_length(text: &str) -> Option<usize> {
    match text.as_bytes() {
        [b'%', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => Some(3),
        [b'\\', b'n' | b'r' | b't', ..] => Some(2),
        [0x1b, b'[', colour @ ..] => {
            colour.iter().take(16).position(u8::is_ascii_alphabetic).map(|at| at + 3)
        }
        _ => None,
    }
}

/// Returns the places of the [`bare`] words of a text. An escape sequence separates two words.
pub(super) fn words(text: &str) -> impl Iterator<Item = Range<usize>> {
    let mut at: usize = 0;
    std::iter::from_fn(move || {
        loop {
            let rest: &str = &text[at..];
            let first: char = rest.chars().next()?;
            if first.is_alphanumeric() {
                let word: &str = &rest[..rest.find(|it| !is_in_word(it)).unwrap_or(rest.len())];
                let place: Range<usize> = at..at + bare(word).len();
                at += word.len();
                return Some(place);
            }
            at += escape_length(rest).unwrap_or(first.len_utf8());
        }
    })
}
