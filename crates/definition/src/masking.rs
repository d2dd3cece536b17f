//! Removes secrets from an agent's words, because viewers and notifiers get these words.
//!
//! Arbitrary pieces of a secret do not match, because a caller whose message a program repeats
//! could then guess the secret letter by letter. So mask a text before cutting it ([`quote`]), or
//! cut it between words ([`shortened`]).

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fs,
};

use fleet_proto::{convert::host::secrets_file, host::Assignment};
use fleet_runner::{is_word_gap, whole_words};
use fleet_supervision::SETUP_FAILED;
use fleet_types::limits::QUOTE_CHARS_MAX;
use serde_json::Value;

use crate::{channels::one_line, launch_plan::overlay, models::entry_key};

/// Text that replaces a secret.
const MASK: &str = "***";
/// Length of the shortest value that counts as a secret, in bytes.
const SECRET_BYTES_MIN: usize = 6;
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
fn stored_values(assignment: &Assignment) -> Option<BTreeMap<String, String>> {
    assignment.secrets.as_ref()?;
    serde_json::from_slice(&fs::read(secrets_file(assignment.uid)).ok()?).ok()
}

/// Returns the Base64 digits that depend only on `secret`, if a digit begins at `first_bit`.
fn base64_from(secret: &[u8], first_bit: usize) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let digit = |bit: usize| -> char {
        let pair = [secret[bit / 8], secret.get(bit / 8 + 1).copied().unwrap_or(0)];
        DIGITS[usize::from(u16::from_be_bytes(pair) >> (10 - bit % 8)) % 64].into()
    };
    (first_bit..(secret.len() * 8).saturating_sub(5)).step_by(6).map(digit).collect()
}

/// Returns `secret` as programs print it: plain, in a string literal, in a URL and in Base64.
fn spellings(secret: &str) -> Vec<String> {
    let json: String = Value::from(secret).to_string();
    let json: &str = &json[1..json.len() - 1];
    let literal: String = json.replace("\\\"", "\"");
    let in_url = |byte: u8| -> String {
        let is_plain: bool = byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        if is_plain { char::from(byte).into() } else { format!("%{byte:02X}") }
    };
    let url: String = secret.bytes().map(in_url).collect();
    let mut all: Vec<String> = vec![secret.into(), json.into(), json.replace('/', "\\/")];
    all.extend([
        literal.replace('\'', "\\'"),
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
fn parts(secret: &str) -> impl Iterator<Item = &str> {
    let words = secret.split(is_word_gap).filter(|word| word.len() >= KEY_BYTES_MIN);
    secret.lines().chain(words).chain([secret]).map(str::trim)
}

/// Returns `text` without the agent's known secrets. Long names and request ids stay.
pub fn without_secrets(text: &str, assignment: &Assignment) -> String {
    if text.is_empty() {
        return String::new();
    }
    let (config, key) = (overlay(assignment), entry_key(assignment));
    let stored: BTreeMap<String, String> = stored_values(assignment).unwrap_or_default();
    let mut secrets: Vec<&String> = stored.values().chain([&assignment.token, &key]).collect();
    let environment = assignment.spec.iter().flat_map(|spec| &spec.environment);
    secrets.extend(environment.filter(|(name, _)| is_secret_name(name)).map(|it| it.1));
    collect("", &config, &mut secrets);
    let mut secrets: BTreeSet<&str> = secrets.into_iter().flat_map(|it| parts(it)).collect();
    secrets.retain(|secret| (SECRET_BYTES_MIN..=text.len()).contains(&secret.len()));
    let mut secrets: Vec<String> = secrets.into_iter().flat_map(spellings).collect();
    // A short secret may be a part of a longer secret.
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    secrets.iter().fold(text.into(), |text: String, it| text.replace(it.as_str(), MASK))
}

/// Returns the beginning of an agent's words on one line, without the agent's known secrets.
pub fn quote(text: &str, assignment: &Assignment) -> String {
    one_line(&without_secrets(text, assignment), QUOTE_CHARS_MAX)
}

/// Returns the beginning of an agent's words on one line, for a text that is masked later.
pub fn shortened(text: &str) -> String {
    one_line(whole_words(text, QUOTE_CHARS_MAX), QUOTE_CHARS_MAX)
}

/// Ends the message of an agent's state before the output of a failed setup.
///
/// A setup concerns the agent's deployer, and its output may name private servers and code.
pub fn without_setup_output(message: &str) -> &str {
    let end = message.find(SETUP_FAILED).and_then(|at| Some(at + message[at..].find(": ")?));
    &message[..end.unwrap_or(message.len())]
}

/// Returns `text` without the agent's secrets, and without words that look like keys.
pub fn masked(text: &str, assignment: &Assignment) -> String {
    let text: String = without_secrets(text, assignment);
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
            ("c2Vjb25k OnNlY29uZA== dTpzZWNvbmQ=", "*** On***A== dTp***Q="),
            (entry_key(&assignment).as_str(), "***"),
            ("a guess: secon", "a guess: secon"),
        ] {
            assert_eq!(without_secrets(text, &assignment), expected);
        }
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
