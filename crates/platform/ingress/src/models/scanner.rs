//! Walks through JSON piece by piece, with a bounded amount of memory.
//!
//! The input is one object, or a stream of objects with any framing between them. The scanner
//! validates nothing, and ignores arrays, so an item of an array has the key of the array.

use std::ops::Range;

/// Bytes that are kept from the beginning of a key or value.
pub(super) const HEAD_BYTES: usize = 512;

/// Number of levels whose keys are kept. Deeper levels share the last key.
const LEVELS_MAX: usize = 16;

/// Largest object that a visitor can ask for, in bytes.
const OBJECT_BYTES_MAX: usize = 16 << 10;

/// Largest value that a visitor can ask for, in bytes.
pub(super) const VALUE_BYTES_MAX: usize = 1 << 20;

/// The keys that lead to a value, the outermost first.
#[derive(Default)]
pub(super) struct Path {
    keys: [String; LEVELS_MAX],
    /// Number of open objects.
    pub(super) depth: usize,
}

impl Path {
    /// Returns the key at a depth, which begins with 1.
    pub(super) fn at(&self, depth: usize) -> &str {
        if depth == 0 { "" } else { &self.keys[depth.min(LEVELS_MAX) - 1] }
    }

    /// Returns the key in the outermost object.
    pub(super) fn top(&self) -> &str {
        &self.keys[0]
    }

    /// Returns the key of the value.
    pub(super) fn key(&self) -> &str {
        self.at(self.depth)
    }

    /// Returns the key of the object that holds the value; empty for the outermost object.
    pub(super) fn parent(&self) -> &str {
        self.at(self.depth.saturating_sub(1))
    }

    /// Returns whether the value lies below a key, at any distance.
    pub(super) fn is_below(&self, key: &str) -> bool {
        (1..self.depth.min(LEVELS_MAX)).any(|depth| self.at(depth) == key)
    }
}

/// A string of JSON.
#[derive(Default)]
pub(super) struct Text {
    /// The beginning, with its escapes decoded.
    pub(super) head: Vec<u8>,
    /// Length in UTF-8.
    pub(super) bytes: u64,
    /// Tokens of the characters that a model does not read as words.
    pub(super) signs: u64,
    /// The last byte and the consonants in a row up to it, because a string comes in pieces.
    tail: (u8, u8),
    /// Place in the input, with the quotes.
    pub(super) span: Range<usize>,
}

/// Returns the tokens of the character that begins with this byte of UTF-8; 0 for a part of a word.
///
/// Small models know words in Latin and Cyrillic letters, and spell rare scripts out in bytes.
fn sign_tokens(first: u8) -> u64 {
    match first {
        // Greek, Hebrew, Arabic, Thai, and the scripts of India and East Asia.
        0xCE..=0xCF | 0xD7..=0xDB | 0xE0 | 0xE2..=0xEF => 1,
        // Armenian, Syriac and Thaana.
        0xD4..=0xD6 | 0xDC..=0xDF => 2,
        // Burmese, Georgian, Ethiopic, Khmer and emoji.
        0xE1 | 0xF0.. => 3,
        _ => u64::from(first.is_ascii_digit() || first.is_ascii_punctuation()),
    }
}

impl Text {
    fn push(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        let (mut last, mut consonants): (u8, u8) = self.tail;
        for byte in bytes.iter().copied() {
            let is_vowel: bool =
                matches!(byte.to_ascii_lowercase(), b'a' | b'e' | b'i' | b'o' | b'u' | b'y');
            let is_consonant: bool = byte.is_ascii_alphabetic() && !is_vowel;
            consonants = if is_consonant { consonants.saturating_add(1) } else { 0 };
            // Words seldom have these patterns, but keys, Base64 and other random letters do.
            let is_random: bool =
                consonants >= 3 || last.is_ascii_lowercase() && byte.is_ascii_uppercase();
            self.signs += sign_tokens(byte) + u64::from(is_random);
            last = byte;
        }
        self.tail = (last, consonants);
        self.head.extend_from_slice(&bytes[..bytes.len().min(HEAD_BYTES - self.head.len())]);
    }
}

/// Receives the parts of the input.
pub(super) trait Visitor {
    /// Receives a key, which is the last key of the path.
    fn key(&mut self, path: &Path);
    /// Receives a string that is no key.
    fn text(&mut self, path: &Path, text: &Text);
    /// Receives a number, `true`, `false` or `null`.
    fn literal(&mut self, _path: &Path, _literal: &[u8]) {}
    /// Returns whether [`Self::object`] must get the object that begins here.
    fn wants_object(&self, _path: &Path) -> bool {
        false
    }
    /// Receives a wanted object, which is cut off if it is too large.
    fn object(&mut self, _path: &Path, _json: &[u8]) {}
    /// Returns whether [`Self::value`] must get the object, array or string that begins here.
    fn wants_value(&self, _path: &Path) -> bool {
        false
    }
    /// Receives a wanted value as it is written, cut off at [`VALUE_BYTES_MAX`].
    fn value(&mut self, _path: &Path, _json: &[u8]) {}
    /// Learns that the object at a path has ended.
    fn close(&mut self, _path: &Path) {}
    /// Learns that an outermost object has ended.
    fn end(&mut self) {}
}

/// Lets two visitors share one pass. Only the first may want objects, and only the second values.
impl<A: Visitor, B: Visitor> Visitor for (&mut A, &mut B) {
    fn key(&mut self, path: &Path) {
        self.0.key(path);
        self.1.key(path);
    }

    fn text(&mut self, path: &Path, text: &Text) {
        self.0.text(path, text);
        self.1.text(path, text);
    }

    fn literal(&mut self, path: &Path, literal: &[u8]) {
        self.0.literal(path, literal);
        self.1.literal(path, literal);
    }

    fn wants_object(&self, path: &Path) -> bool {
        self.0.wants_object(path)
    }

    fn object(&mut self, path: &Path, json: &[u8]) {
        self.0.object(path, json);
    }

    fn wants_value(&self, path: &Path) -> bool {
        self.1.wants_value(path)
    }

    fn value(&mut self, path: &Path, json: &[u8]) {
        self.1.value(path, json);
    }

    fn close(&mut self, path: &Path) {
        self.0.close(path);
        self.1.close(path);
    }

    fn end(&mut self) {
        self.0.end();
        self.1.end();
    }
}

#[derive(Clone, Copy, Default)]
enum State {
    /// At the beginning of a line outside of all objects.
    #[default]
    NewLine,
    Outside,
    /// In a comment of a stream of events, which may have braces.
    Comment,
    Structure,
    Literal,
    Text,
    Escape,
    /// In `\uXXXX`, with the number of digits so far and their value.
    Unicode(u8, u32),
    /// After a string. The next mark shows whether the string is a key.
    AfterText,
}

/// The position in the input.
#[derive(Default)]
pub(super) struct Scanner {
    state: State,
    path: Path,
    text: Text,
    /// Number of bytes read.
    offset: usize,
    /// The wanted object that is being read, and the depth outside of the object.
    object: Option<(Vec<u8>, usize)>,
    /// The wanted value that is being read, and the depth outside of the value.
    value: Option<(Vec<u8>, usize)>,
    /// Number of open arrays, if the wanted value is an array.
    value_arrays: usize,
}

impl Scanner {
    /// Reads the next piece of the input.
    pub(super) fn read(&mut self, mut piece: &[u8], visitor: &mut impl Visitor) {
        while let [byte, ..] = *piece {
            // Most bytes are inside strings, so those bytes are taken in runs.
            let run: usize = match self.state {
                State::Text => memchr::memchr2(b'"', b'\\', piece).unwrap_or(piece.len()),
                _ => 0,
            };
            let (taken, rest): (&[u8], &[u8]) = piece.split_at(run.max(1));
            if let Some((json, _)) = &mut self.object {
                json.extend_from_slice(&taken[..taken.len().min(OBJECT_BYTES_MAX - json.len())]);
            }
            if let Some((json, _)) = &mut self.value {
                json.extend_from_slice(&taken[..taken.len().min(VALUE_BYTES_MAX - json.len())]);
            }
            if run > 0 {
                self.text.push(taken);
            } else {
                self.state = self.step(byte, visitor);
            }
            self.offset += taken.len();
            piece = rest;
        }
    }

    fn step(&mut self, byte: u8, visitor: &mut impl Visitor) -> State {
        match (self.state, byte) {
            (State::NewLine | State::Outside | State::Comment, b'\n' | b'\r') => State::NewLine,
            (State::NewLine, b':') | (State::Comment, _) => State::Comment,
            (State::NewLine | State::Outside, b'{') | (State::Structure, _) => {
                self.structure(byte, visitor)
            }
            (State::NewLine | State::Outside, _) => State::Outside,
            (State::Literal, b',' | b'}' | b']' | ..=b' ') => {
                visitor.literal(&self.path, &self.text.head);
                self.structure(byte, visitor)
            }
            (State::Literal, _) => {
                self.text.push(&[byte]);
                State::Literal
            }
            (State::Text, b'"') => {
                self.text.span.end = self.offset + 1;
                State::AfterText
            }
            (State::Text, _) => State::Escape,
            (State::Escape, b'u') => State::Unicode(0, 0),
            (State::Escape, _) => {
                // Visitors need not tell the control characters apart.
                self.text.push(&[if byte.is_ascii_alphabetic() { b'\n' } else { byte }]);
                State::Text
            }
            (State::Unicode(digits, value), _) => {
                let value: u32 = value * 16 + char::from(byte).to_digit(16).unwrap_or(0);
                if digits < 3 {
                    return State::Unicode(digits + 1, value);
                }
                let letter: char = char::from_u32(value).unwrap_or(char::REPLACEMENT_CHARACTER);
                self.text.push(letter.encode_utf8(&mut [0; 4]).as_bytes());
                State::Text
            }
            (State::AfterText, ..=b' ') => State::AfterText,
            (State::AfterText, b':') => {
                // A key looks like a value until its colon.
                self.end_value();
                let key: &mut String = &mut self.path.keys[self.path.depth.min(LEVELS_MAX) - 1];
                key.clear();
                key.push_str(str::from_utf8(&self.text.head).unwrap_or_default());
                visitor.key(&self.path);
                State::Structure
            }
            (State::AfterText, _) => {
                visitor.text(&self.path, &self.text);
                if let Some(json) = self.end_value() {
                    visitor.value(&self.path, &json[..json.len().min(self.text.span.len())]);
                }
                self.structure(byte, visitor)
            }
        }
    }

    /// Returns the wanted value, unless one of its objects or arrays is still open.
    fn end_value(&mut self) -> Option<Vec<u8>> {
        self.value.take_if(|it| it.1 == self.path.depth && self.value_arrays == 0).map(|it| it.0)
    }

    fn structure(&mut self, byte: u8, visitor: &mut impl Visitor) -> State {
        let begins_value: bool = matches!(byte, b'{' | b'[' | b'"') && self.value.is_none();
        if begins_value && visitor.wants_value(&self.path) {
            self.value = Some((vec![byte], self.path.depth));
        }
        let is_at_value: bool = self.value.as_ref().is_some_and(|it| it.1 == self.path.depth);
        match byte {
            b'[' if is_at_value => self.value_arrays += 1,
            b']' if is_at_value && self.value_arrays > 0 => {
                self.value_arrays -= 1;
                if let Some(json) = self.end_value() {
                    visitor.value(&self.path, &json);
                }
            }
            b'{' => {
                if self.object.is_none() && visitor.wants_object(&self.path) {
                    self.object = Some((vec![byte], self.path.depth));
                }
                self.path.depth += 1;
            }
            b'}' => {
                self.path.depth -= 1;
                if let Some((json, _)) = self.object.take_if(|it| it.1 == self.path.depth) {
                    visitor.object(&self.path, &json);
                }
                if let Some(json) = self.end_value() {
                    visitor.value(&self.path, &json);
                }
                visitor.close(&self.path);
                if self.path.depth == 0 {
                    visitor.end();
                    return State::Outside;
                }
            }
            b',' | b':' | b'[' | b']' | ..=b' ' => {}
            _ => {
                self.text.head.clear();
                self.text.bytes = 0;
                self.text.signs = 0;
                self.text.tail = (0, 0);
                self.text.span.start = self.offset;
                if byte == b'"' {
                    return State::Text;
                }
                self.text.push(&[byte]);
                return State::Literal;
            }
        }
        State::Structure
    }
}
