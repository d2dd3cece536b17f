//! Removes secrets from an agent's words, because viewers and notifiers get these words.
//!
//! Programs take secrets apart and cut them off, so [`Masks`] knows each field of a secret
//! (`parts.rs`) and runs of the field's bytes. Its time is linear in the text and in the secrets.
//! A run is too long to hide the shortest pieces, so mask a text before cutting it
//! ([`quote`]), or cut it between words ([`shortened`]).

mod lines;
mod parts;
mod pieces;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fs,
};

use daachorse::DoubleArrayAhoCorasick;
use fleet_proto::{
    convert::{files::digest, host::secrets_file},
    host::Assignment,
};
use fleet_runner::{is_word_gap, whole_words};
use fleet_supervision::{BUILD_FAILED, PARKED, SETUP_FAILED};
use fleet_types::limits::QUOTE_CHARS_MAX;
use serde_json::Value;

pub use self::{lines::Lines, pieces::Pieces};
use self::{
    parts::{Parts, bare, is_in_word, words},
    pieces::is_gap,
};
use crate::{channels::one_line, launch_plan::overlay, models::entry_key};

/// Text that replaces a secret.
const MASK: &str = "***";
/// Text that replaces all words of an agent whose secrets the node does not have.
pub const WITHHELD: &str = "(hidden, because the node lacks the secrets to mask)";
/// Length from which a text is masked also inside a longer word, in bytes.
const SECRET_BYTES_MIN: usize = 6;
/// Length of the shortest field that is masked as a word of its own, in bytes.
const WORD_BYTES_MIN: usize = 2;
/// Length of the shortest piece of a field that is masked as a word of letters and digits, in bytes.
const PIECE_BYTES_MIN: usize = 4;
/// Length of a block of [`Runs::Blocks`]. Eight hexadecimal digits take billions of guesses.
const BLOCK_BYTES: usize = 8;
const BASE64_DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
/// Length from which a word of letters and digits counts as a key, in bytes. The host does not know
/// the keys that an agent has stored by itself.
const KEY_BYTES_MIN: usize = 24;
/// Parts of the names of settings whose values are secret.
const SECRET_NAMES: [&str; 5] = ["key", "token", "secret", "passw", "credential"];

fn is_secret_name(name: &str) -> bool {
    let name: String = name.to_lowercase();
    SECRET_NAMES.iter().any(|part| name.contains(part))
}

fn collect<'a>(name: &str, value: &'a Value, found: &mut Vec<&'a String>) {
    match value {
        Value::Object(entries) => entries.iter().for_each(|(name, it)| collect(name, it, found)),
        Value::Array(items) => items.iter().for_each(|item| collect(name, item, found)),
        Value::String(text) if is_secret_name(name) => found.push(text),
        _ => {}
    }
}

/// Reads the agent's file of secrets, because a host takes the values out of each assignment.
/// Returns none if the agent has secrets, and the file is gone.
fn stored_values(assignment: &Assignment) -> Option<BTreeMap<String, String>> {
    if assignment.secrets.is_none() {
        return Some(BTreeMap::new());
    }
    serde_json::from_slice(&fs::read(secrets_file(assignment.uid)).ok()?).ok()
}

/// Returns the values of the variables and keys of `config` whose names suggest a secret.
fn secret_settings(assignment: &Assignment) -> BTreeSet<String> {
    let config: Value = overlay(assignment);
    let environment = assignment.spec.iter().flat_map(|spec| &spec.environment);
    let mut settings: Vec<&String> =
        environment.filter(|(name, _)| is_secret_name(name)).map(|it| it.1).collect();
    collect("", &config, &mut settings);
    settings.into_iter().cloned().collect()
}

/// The texts that an agent's output must not show.
#[derive(Default)]
pub struct Secrets {
    values: BTreeSet<String>,
    /// Settings are not taken apart, because their names also fit paths and addresses.
    settings: BTreeSet<String>,
}

impl Secrets {
    /// Returns the present secrets of an agent; none if the node lacks their values.
    pub fn of(assignment: &Assignment) -> Option<Self> {
        let key: String = entry_key(assignment);
        // The key begins with the names of the fleet and the agent, which are no secrets.
        let own = [assignment.token.as_str(), key.rsplit('.').next().unwrap_or_default()];
        let values =
            stored_values(assignment)?.into_values().chain(own.map(String::from)).collect();
        let mut settings: BTreeSet<String> = secret_settings(assignment);
        settings.insert(key);
        Some(Self { values, settings })
    }

    /// Returns the secrets of a build, which gets its `values` with its order.
    pub fn of_build(values: impl IntoIterator<Item = String>, assignment: &Assignment) -> Self {
        Self { values: values.into_iter().collect(), settings: secret_settings(assignment) }
    }

    /// Returns a text that changes with the secrets of an agent. It may lie on a disk, because
    /// only the numbers of stored values enter it.
    pub fn digest(assignment: &Assignment) -> String {
        let versions = assignment.secrets.as_ref().map(|it| &it.versions);
        let stated: String = serde_json::json!([versions, secret_settings(assignment)]).to_string();
        digest([assignment.token.as_bytes(), stated.as_bytes()])
    }

    /// Adds other secrets, and returns whether any of them is new.
    pub fn add(&mut self, other: Self) -> bool {
        let before: usize = self.values.len() + self.settings.len();
        self.values.extend(other.values);
        self.settings.extend(other.settings);
        self.values.len() + self.settings.len() > before
    }
}

/// Returns the Base64 digits that depend only on `secret`, if a digit begins at `first_bit`.
fn base64_from(secret: &[u8], first_bit: usize) -> String {
    let digit = |bit: usize| -> char {
        let pair = [secret[bit / 8], secret.get(bit / 8 + 1).copied().unwrap_or(0)];
        BASE64_DIGITS[usize::from(u16::from_be_bytes(pair) >> (10 - bit % 8)) % 64].into()
    };
    (first_bit..(secret.len() * 8).saturating_sub(5)).step_by(6).map(digit).collect()
}

/// Returns `text` as it may stand in any part of a URL.
pub(crate) fn percent_encoded(text: &str) -> String {
    let in_url = |byte: u8| -> String {
        let is_plain: bool = byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        if is_plain { char::from(byte).into() } else { format!("%{byte:02X}") }
    };
    text.bytes().map(in_url).collect()
}

/// Returns `secret` as programs print it: plain, in a string literal, in a URL and in Base64.
fn spellings(secret: &str) -> Vec<String> {
    let json: String = Value::from(secret).to_string();
    let json: &str = &json[1..json.len() - 1];
    let literal: String = json.replace("\\\"", "\"");
    let url: String = percent_encoded(secret);
    let in_ascii = |unit: u16| -> String {
        let plain: Option<u8> = u8::try_from(unit).ok().filter(u8::is_ascii);
        plain.map_or_else(|| format!("\\u{unit:04x}"), |byte| char::from(byte).into())
    };
    let mut all: Vec<String> = vec![secret.into(), json.into(), json.replace('/', "\\/")];
    all.extend([
        json.encode_utf16().map(in_ascii).collect(),
        literal.replace('\'', "\\'"),
        secret.as_bytes().escape_ascii().to_string(),
        url.replace("%2F", "/"),
        url.replace("%20", "+"),
        url,
    ]);
    // Other bytes may precede the secret, as the user does in HTTP's basic authentication.
    for digits in [0, 2, 4].map(|bit| base64_from(secret.as_bytes(), bit)) {
        all.extend([digits.replace('+', "-").replace('/', "_"), digits]);
    }
    all.dedup();
    all
}

/// Returns `secret`, its lines and its long words, because a quote may hold only one of these.
fn lines_and_keys(secret: &str) -> impl Iterator<Item = &str> {
    let words = secret.split(is_word_gap).filter(|word| word.len() >= KEY_BYTES_MIN);
    secret.lines().chain(words).chain([secret]).map(str::trim)
}

/// Returns whether a text is so rare that it may be masked inside a longer word.
fn is_distinct(text: &str) -> bool {
    let is_mixed = || text.contains(char::is_alphanumeric) && !text.chars().all(is_in_word);
    text.len() >= SECRET_BYTES_MIN || text.len() > WORD_BYTES_MIN && is_mixed()
}

fn packed(run: &[u8]) -> u64 {
    run.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

/// The runs of a field's bytes that are masked.
#[derive(Clone, Copy)]
enum Runs {
    /// Every run of [`SECRET_BYTES_MIN`] bytes.
    All,
    /// Only consecutive blocks, and the field's end. A caller whose message a program repeats could
    /// otherwise extend a known run letter by letter, and see which guess is masked.
    Blocks,
}

impl Runs {
    fn length(self) -> usize {
        match self {
            Self::All => SECRET_BYTES_MIN,
            Self::Blocks => BLOCK_BYTES,
        }
    }

    fn of(self, field: &str) -> impl Iterator<Item = u64> {
        let step: usize = if matches!(self, Self::All) { 1 } else { BLOCK_BYTES };
        let all = field.as_bytes().windows(self.length());
        // A short password may be a piece of a field, as in `-pH7k2`.
        let short = (PIECE_BYTES_MIN..SECRET_BYTES_MIN).filter(move |_| matches!(self, Self::All));
        let short = short.flat_map(move |length| field.as_bytes().windows(length));
        all.clone().step_by(step).chain(all.rev().take(1)).chain(short).map(packed)
    }
}

/// Everything by which the secrets of one agent can be recognized.
pub struct Masks {
    /// Finds whole values, lines and fields, in all spellings. The crate `aho-corasick` would need
    /// more than linear time and memory for secrets that contain each other.
    finder: DoubleArrayAhoCorasick<usize>,
    /// Fields that are too short for the finder.
    words: HashSet<String>,
    runs: HashSet<u64>,
    run_bytes: usize,
    /// Length of the longest text that is masked as a whole.
    needle_bytes_max: usize,
    /// The same length among the texts that may reach over a gap between words.
    gapped_bytes_max: usize,
    /// True if the node does not have the values of the agent's secrets.
    is_blind: bool,
}

impl Masks {
    /// Returns the masks for many texts that may repeat the message of a caller or a guest.
    pub fn for_answers(assignment: &Assignment) -> Self {
        Self::new(assignment, Runs::Blocks, usize::MAX)
    }

    /// Returns the masks for a log, which may repeat the message of a caller or a guest, too.
    pub fn for_logs(secrets: &Secrets) -> Self {
        Self::of(secrets, Runs::Blocks, usize::MAX)
    }

    fn new(assignment: &Assignment, runs: Runs, text_bytes_max: usize) -> Self {
        let secrets: Option<Secrets> = Secrets::of(assignment);
        let is_blind: bool = secrets.is_none();
        Self { is_blind, ..Self::of(&secrets.unwrap_or_default(), runs, text_bytes_max) }
    }

    fn of(secrets: &Secrets, runs: Runs, text_bytes_max: usize) -> Self {
        let parts: Vec<Parts> = secrets.values.iter().map(|it| Parts::of(it)).collect();
        let fields = || parts.iter().flat_map(|it| &it.fields).map(String::as_str);

        let mut wholes: BTreeSet<&str> =
            secrets.settings.iter().flat_map(|it| lines_and_keys(it)).collect();
        wholes.retain(|it| it.len() >= SECRET_BYTES_MIN);

        wholes.extend(parts.iter().flat_map(|it| &it.values).flat_map(|it| lines_and_keys(it)));
        wholes.extend(fields());
        wholes.retain(|it| (WORD_BYTES_MIN..=text_bytes_max).contains(&it.len()));
        let needles: Vec<String> =
            wholes.into_iter().flat_map(spellings).filter(|it| is_distinct(it)).collect();
        let gapped = needles.iter().filter(|it| it.contains(is_gap));
        let short = fields().filter(|it| !is_distinct(it)).map(bare);
        Self {
            finder: DoubleArrayAhoCorasick::new(&needles).expect("secrets have a limited size"),
            words: short.filter(|it| it.len() >= WORD_BYTES_MIN).map(String::from).collect(),
            runs: fields().flat_map(|field| runs.of(field)).collect(),
            run_bytes: runs.length(),
            needle_bytes_max: needles.iter().map(String::len).fold(BLOCK_BYTES, usize::max),
            gapped_bytes_max: gapped.map(String::len).fold(BLOCK_BYTES, usize::max),
            is_blind: false,
        }
    }

    /// Returns whether a word is a short field, or a short piece that is no plain word or number.
    fn is_short_secret(&self, word: &str) -> bool {
        let is_piece: bool = word.len() < SECRET_BYTES_MIN
            && word.contains(char::is_alphabetic)
            && word.contains(char::is_numeric)
            && self.runs.contains(&packed(word.as_bytes()));
        is_piece || self.words.contains(word)
    }

    /// Returns for each byte of `text` whether the byte must be masked.
    fn hidden_bytes(&self, text: &str) -> Vec<bool> {
        // Each byte gets the length of the longest secret text that ends there.
        let mut lengths: Vec<usize> = vec![0; text.len()];
        for found in self.finder.find_overlapping_no_suffix_iter(text) {
            lengths[found.end() - 1] = found.end() - found.start();
        }
        let ends = lengths.iter_mut().skip(self.run_bytes - 1);
        for (length, run) in ends.zip(text.as_bytes().windows(self.run_bytes)) {
            if *length < self.run_bytes && self.runs.contains(&packed(run)) {
                *length = self.run_bytes;
            }
        }
        let mut hidden: Vec<bool> = vec![false; text.len()];
        let mut left: usize = 0;
        for (is_hidden, length) in hidden.iter_mut().zip(lengths).rev() {
            left = left.saturating_sub(1).max(length);
            *is_hidden = left > 0;
        }
        // The rest of a word may be the rest of a field that a program has cut off.
        for word in words(text) {
            if hidden[word.clone()].contains(&true) || self.is_short_secret(&text[word.clone()]) {
                hidden[word].fill(true);
            }
        }
        hidden
    }

    /// Returns `text` without the secrets.
    pub fn apply(&self, text: &str) -> String {
        if self.is_blind && !text.is_empty() {
            return WITHHELD.into();
        }
        with_masks(text, &self.hidden_bytes(text))
    }

    /// Returns at most `bytes_max` bytes of the masked `text`, and whether a rest is left out.
    pub fn beginning(&self, text: &str, bytes_max: usize) -> (String, bool) {
        let end: usize = text.floor_char_boundary(bytes_max);
        let mut shown: String = if self.is_blind || end == 0 {
            self.apply(&text[..end])
        } else {
            // The search looks beyond the cut, because the cut may divide a secret.
            let searched: &str = &text[..text.ceil_char_boundary(end + self.needle_bytes_max)];
            with_masks(&text[..end], &self.hidden_bytes(searched))
        };
        let is_cut: bool = end < text.len() || shown.len() > bytes_max;
        shown.truncate(shown.floor_char_boundary(bytes_max));
        (shown, is_cut)
    }
}

/// Returns `text` with a mask in place of each row of hidden bytes.
fn with_masks(text: &str, hidden: &[bool]) -> String {
    let mut shown: String = String::new();
    let mut was_hidden: bool = false;
    for (at, character) in text.char_indices() {
        let is_hidden: bool = hidden[at..at + character.len_utf8()].contains(&true);
        match (is_hidden, was_hidden) {
            (false, _) => shown.push(character),
            (true, false) => shown.push_str(MASK),
            (true, true) => {}
        }
        was_hidden = is_hidden;
    }
    shown
}

fn without(runs: Runs, text: &str, assignment: &Assignment) -> String {
    if text.is_empty() {
        return String::new();
    }
    Masks::new(assignment, runs, text.len()).apply(text)
}

/// Returns `text` without the agent's known secrets. Long names and request ids stay.
pub fn without_secrets(text: &str, assignment: &Assignment) -> String {
    without(Runs::All, text, assignment)
}

/// Like [`without_secrets`], for a text that may repeat the message of a caller or a guest.
pub fn answer_without_secrets(text: &str, assignment: &Assignment) -> String {
    without(Runs::Blocks, text, assignment)
}

/// Returns the beginning of an agent's words on one line, without the agent's known secrets.
pub fn quote(text: &str, assignment: &Assignment) -> String {
    one_line(&without_secrets(text, assignment), QUOTE_CHARS_MAX)
}

/// Like [`quote`], for a text that may repeat the message of a caller or a guest.
pub fn quote_answer(text: &str, assignment: &Assignment) -> String {
    one_line(&answer_without_secrets(text, assignment), QUOTE_CHARS_MAX)
}

/// Returns the beginning of an agent's words on one line, for a text that is masked later.
pub fn shortened(text: &str) -> String {
    one_line(whole_words(text, QUOTE_CHARS_MAX), QUOTE_CHARS_MAX)
}

/// Ends the message of an agent's state before the output of a failed setup or build.
///
/// A setup concerns the agent's deployer, and its output may name private servers and code.
pub fn without_setup_output(message: &str) -> &str {
    let start = [SETUP_FAILED, BUILD_FAILED].into_iter().filter_map(|it| message.find(it)).min();
    let end = start.and_then(|at| Some(at + message[at..].find(": ")?));
    &message[..end.unwrap_or(message.len())]
}

/// Returns the message of an agent's state without the advice to restart a parked agent.
pub fn without_restart_advice(message: &str) -> &str {
    message.strip_suffix(PARKED).unwrap_or(message)
}

/// Returns `text` without the agent's secrets, and without words that look like keys.
pub fn masked(text: &str, assignment: &Assignment) -> String {
    without_keys(&without_secrets(text, assignment))
}

/// Returns `text` without words that look like keys.
pub fn without_keys(text: &str) -> String {
    let is_gap = |c: char| -> bool { !c.is_ascii_alphanumeric() && !"_-".contains(c) };
    let without_key = |piece: &str| -> String {
        let word: &str = piece.trim_end_matches(is_gap);
        let is_mixed: bool = word.contains(char::is_numeric)
            || word.contains(char::is_uppercase) && word.contains(char::is_lowercase);
        let is_key: bool = word.len() >= KEY_BYTES_MIN && is_mixed && !word.ends_with("Error");
        if is_key { piece.replace(word, MASK) } else { piece.into() }
    };
    text.split_inclusive(is_gap).map(without_key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_token(token: &str) -> Assignment {
        Assignment { token: token.into(), ..Assignment::default() }
    }

    #[test]
    fn encoded_secrets_and_single_lines_are_masked() {
        let assignment = with_token("a/b \"c\"?>\nsecond");
        for (text, expected) in [
            ("bad: second", "bad: ***"),
            (r#"a\/b \"c\"?>\nsecond"#, "***"),
            (r#"'a/b "c"?>\nsecond'"#, "'***'"),
            ("?k=a%2Fb+%22c%22%3F%3E%0Asecond", "?k=***"),
            ("c2Vjb25k OnNlY29uZA== dTpzZWNvbmQ=", "*** ***== ***="),
            (entry_key(&assignment).as_str(), "***"),
            ("a guess: secon", "a guess: secon"),
        ] {
            assert_eq!(without_secrets(text, &assignment), expected);
        }
    }

    #[test]
    fn the_parts_that_programs_take_out_of_a_secret_are_masked() {
        let url: &str = "postgres://app:Hunter2pass@db.example/x";
        let json: &str = r#"{"password": "a\u00e4\"b", "pin": 4711, "url": "s://u:p%21w@h"}"#;
        let mut wrong: Vec<String> = Vec::new();
        for (secret, text, expected) in [
            (url, "['--password', 'Hunter2pass'] failed", "['--password', '***'] failed"),
            (url, "postgres: no role ‘app’ in the apps", "postgres: no role ‘***’ in the apps"),
            (url, "Basic YXBwOkh1bnRlcjJwYXNz", "Basic ***"),
            (url, "Hunter... or ...r2pass or unter2p", "***... or ...*** or ***"),
            ("redis://:pw1@h/0", "bad pw1. \x1b[31mpw1 u%3Apw1", "bad ***. \x1b[31m*** u%3A***"),
            ("amqp://u:p%40s%2Fw@h", "p@s/w or p%40s%2Fw", "*** or ***"),
            ("host=h password=x7!K", "wrong password x7!K", "wrong password ***"),
            (json, "password aä\"b, pin 4711, p!w", "password ***, pin ***, ***"),
            (r#"{"auth": "Ym9iOnNlc2FtZQ=="}"#, "bob has sesame", "*** has ***"),
            ("Basic Ym9iOnNlc2FtZQ==", "bob has sesame", "*** has ***"),
            ("//r.example/:_auth=Ym9iOnNlc2FtZQ==\nfund=0", "bad sesame", "bad ***"),
            ("s://u:pw@h/d?connect_timeout=10", "connection timeout", "connection timeout"),
            ("s://u:?sesame=1@h/d", "bad sesame", "bad ***"),
            ("UID=sa;PWD={k9Xw2}; -pH7k2", "bad k9Xw2 or H7k2", "bad *** or ***"),
            ("s://u:Käß9@h", r"b'K\xc3\xa4\xc3\x9f9'", "b'***'"),
            ("pässwörter", r"p\u00e4ssw\u00f6rter", "***"),
            ("abc", "abc is not abcd", "*** is not abcd"),
        ] {
            let shown: String = without_secrets(text, &with_token(secret));
            wrong.extend((shown != expected).then_some(shown));
        }
        assert_eq!(wrong, Vec::<String>::new());
    }

    #[test]
    fn an_answer_hides_parts_and_confirms_no_single_letter() {
        const KEY: &str = "Zq3mV8xLp0TfK6wRb2NcY5hJ";
        let assignment: Assignment = with_token(&format!("https://bob:{KEY}@h"));
        let shown = |text: &str| -> String { answer_without_secrets(text, &assignment) };
        for part in ["bob", KEY, &KEY[..8], &KEY[16..], &KEY[1..16]] {
            assert_eq!(shown(&format!("no {part}!")), "no ***!");
        }
        for known in 1..BLOCK_BYTES - 1 {
            let guess: &str = &KEY[..=known];
            assert_eq!(shown(guess), guess);
        }
        assert_eq!(shown(&KEY[1..9]), KEY[1..9]);
        assert_eq!(shown(&KEY[..9]), shown(&format!("{}x", &KEY[..8])));
    }

    #[test]
    fn many_nested_secrets_in_a_long_text_become_one_mask() {
        let lines: Vec<String> = (1..150).map(|length| "a".repeat(length)).collect();
        let text: String = "a".repeat(200_000);
        assert_eq!(without_secrets(&text, &with_token(&lines.join("\n"))), MASK);
    }

    #[test]
    fn nothing_is_quoted_once_the_values_of_the_secrets_are_gone() {
        let assignment = Assignment { secrets: Some(Default::default()), ..Assignment::default() };
        assert!(!quote("denied swordfish", &assignment).contains("swordfish"));
    }

    #[test]
    fn a_cut_leaves_no_half_of_a_secret() {
        let start: String = " ".repeat(QUOTE_CHARS_MAX - 5);
        let text: String = format!("{start}swordfish");
        assert_eq!(quote(&text, &with_token("swordfish")), format!("{start}***"));
        assert_eq!(shortened(&text), start);
    }

    #[test]
    fn known_values_and_long_keys_are_masked() {
        let mut assignment = with_token("12:abc\n");
        let spec = assignment.spec.get_or_insert_default();
        spec.config_json = r#"{"a": [{"botToken": "12:abcdef", "mode": "polling"}]}"#.into();
        spec.environment.insert("MAIL_PASSWORD".into(), "open sesame".into());
        let text =
            "polling: `12:abc`, 12:abcdef, open sesame, /bot7:AAHdqTcvCH1vGWJxfSeofSAs0K5/ 401";
        assert_eq!(masked(text, &assignment), "polling: `***`, ***, ***, /bot7:***/ 401");
    }
}
