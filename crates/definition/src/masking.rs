//! Removes secrets from an agent's words, because viewers and notifiers get these words.

use std::cmp::Reverse;

use fleet_proto::host::Assignment;
use serde_json::Value;

use crate::launch_plan::overlay;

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

/// Returns `text` without the agent's known secrets. Long names and request ids stay.
pub fn without_secrets(text: &str, assignment: &Assignment) -> String {
    if text.is_empty() {
        return String::new();
    }
    let config: Value = overlay(assignment);
    let mut secrets: Vec<&String> = vec![&assignment.token];
    secrets.extend(assignment.secrets.iter().flat_map(|it| it.values.values()));
    let environment = assignment.spec.iter().flat_map(|spec| &spec.environment);
    secrets.extend(environment.filter(|(name, _)| is_secret_name(name)).map(|it| it.1));
    collect("", &config, &mut secrets);
    let mut secrets: Vec<&str> = secrets.into_iter().map(|it| it.trim()).collect();
    secrets.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
    // A short secret may be a part of a longer secret.
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    secrets.iter().fold(text.into(), |text: String, it| text.replace(it, MASK))
}

/// Returns `text` without the agent's secrets, and without words that look like keys.
pub(crate) fn masked(text: &str, assignment: &Assignment) -> String {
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

    #[test]
    fn known_values_and_long_keys_are_masked() {
        let mut assignment = Assignment::default();
        assignment.secrets.get_or_insert_default().values.insert("a".into(), "12:abc\n".into());
        let spec = assignment.spec.get_or_insert_default();
        spec.config_json = r#"{"a": [{"botToken": "12:abcdef", "mode": "polling"}]}"#.into();
        spec.environment.insert("MAIL_PASSWORD".into(), "open sesame".into());
        let text =
            "polling: `12:abc`, 12:abcdef, open sesame, /bot7:AAHdqTcvCH1vGWJxfSeofSAs0K5/ 401";
        assert_eq!(masked(text, &assignment), "polling: `***`, ***, ***, /bot7:***/ 401");
    }
}
