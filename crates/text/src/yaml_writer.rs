//! Writes YAML that every reader understands the same way.
//!
//! YAML 1.1 readers, such as `PyYAML` and with it Ansible, read the plain text `no` as a boolean,
//! `12:30` as the number 750 and `2026-01-02` as a date. This writer therefore quotes every text
//! that is not plainly a word, while the library's own writer only quotes what YAML 1.2 requires.

use std::fmt::Write as _;

use fleet_types::letters::steers_terminal;
use serde::Serialize;
use serde_yaml_ng::{Mapping, Number, Value};

/// Words that some readers take for a boolean or for null, in upper or lower case.
const RESERVED: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

/// The longest quoted key that readers find without a `?` before it.
const KEY_BYTES_MAX: usize = 1_000;

/// Returns the YAML of a value, with a line break at its end.
///
/// # Errors
/// When the value cannot be represented, such as a map whose keys are maps.
pub fn to_string(value: &impl Serialize) -> Result<String, serde_yaml_ng::Error> {
    let mut out = String::new();
    match serde_yaml_ng::to_value(value)? {
        Value::Mapping(map) if !map.is_empty() => mapping(&mut out, &map, 0),
        Value::Sequence(items) if !items.is_empty() => sequence(&mut out, &items, 0),
        scalar => {
            out.push_str(&inline(&scalar));
            out.push('\n');
        }
    }
    Ok(out)
}

fn pad(out: &mut String, indent: usize) {
    out.extend(std::iter::repeat_n(' ', indent));
}

/// Writes the entries of a map. The caller has written the indentation of the first entry.
fn mapping(out: &mut String, map: &Mapping, indent: usize) {
    for (number, (key, value)) in map.iter().enumerate() {
        if number > 0 {
            pad(out, indent);
        }
        let key = inline(key);
        if key.len() > KEY_BYTES_MAX {
            let _ = writeln!(out, "? {key}");
            pad(out, indent);
        } else {
            out.push_str(&key);
        }
        out.push(':');
        match value {
            Value::Mapping(map) if !map.is_empty() => {
                out.push('\n');
                pad(out, indent + 2);
                mapping(out, map, indent + 2);
            }
            Value::Sequence(items) if !items.is_empty() => {
                out.push('\n');
                pad(out, indent);
                sequence(out, items, indent);
            }
            scalar => last(out, scalar, indent),
        }
    }
}

/// Writes the items of a list. The caller has written the indentation of the first item.
fn sequence(out: &mut String, items: &[Value], indent: usize) {
    for (number, item) in items.iter().enumerate() {
        if number > 0 {
            pad(out, indent);
        }
        out.push('-');
        match item {
            Value::Mapping(map) if !map.is_empty() => {
                out.push(' ');
                mapping(out, map, indent + 2);
            }
            Value::Sequence(items) if !items.is_empty() => {
                out.push(' ');
                sequence(out, items, indent + 2);
            }
            scalar => last(out, scalar, indent),
        }
    }
}

/// Writes a value behind a key or a dash, and ends the line.
fn last(out: &mut String, value: &Value, indent: usize) {
    match value {
        Value::String(text) if is_readable_as_lines(text) => {
            out.push_str(if text.ends_with('\n') { " |\n" } else { " |-\n" });
            for line in text.strip_suffix('\n').unwrap_or(text).split('\n') {
                if !line.is_empty() {
                    pad(out, indent + 2);
                    out.push_str(line);
                }
                out.push('\n');
            }
        }
        value => {
            out.push(' ');
            out.push_str(&inline(value));
            out.push('\n');
        }
    }
}

/// Returns the YAML of a value that takes one line.
fn inline(value: &Value) -> String {
    match value {
        Value::Null => "null".into(),
        Value::Bool(value) => value.to_string(),
        Value::Number(value) => number(value),
        Value::String(text) if is_plain(text) => text.clone(),
        Value::String(text) => quoted(text),
        Value::Sequence(_) => "[]".into(),
        Value::Mapping(_) => "{}".into(),
        Value::Tagged(tagged) => inline(&tagged.value),
    }
}

/// Returns a number that YAML 1.1 readers understand, too. They take `1e30` for a text, so a number
/// with an exponent gets a point and a sign.
fn number(value: &Number) -> String {
    let Some(float) = value.as_f64().filter(|_| value.is_f64()) else { return value.to_string() };
    // Our reader takes only JSON's notation for a number, which is `0.00001` and not `1e-5`.
    let text: String = serde_json::Value::from(float).to_string();
    match text.split_once('e') {
        Some((digits, exponent)) => {
            let point = if digits.contains('.') { "" } else { ".0" };
            let sign = if exponent.starts_with(['-', '+']) { "" } else { "+" };
            format!("{digits}{point}e{sign}{exponent}")
        }
        None if float.is_finite() => text,
        None => value.to_string(),
    }
}

/// Returns whether every reader takes a text without quotes for the same text.
fn is_plain(text: &str) -> bool {
    let is_word = |c: char| c.is_ascii_alphanumeric() || " _-./@%+,=:".contains(c);
    let first = text.trim_start_matches('-').chars().next();
    first.is_some_and(|c| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(is_word)
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !RESERVED.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Returns whether readers leave a character unchanged when it is not escaped.
fn is_printable(c: char) -> bool {
    // The last four are line breaks and the byte order mark, which readers change or refuse.
    !steers_terminal(c)
        && !matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Returns whether a text of several lines can be written as these lines.
fn is_readable_as_lines(text: &str) -> bool {
    let mut lines = text.strip_suffix('\n').unwrap_or(text).split('\n');
    // Readers find the indentation by the first line, and ignore how many empty lines end the text.
    let begins =
        lines.next().is_some_and(|line| !line.is_empty() && !line.starts_with([' ', '\t']));
    begins
        && lines.next_back().is_some_and(|line| !line.trim().is_empty())
        && text.chars().all(|c| c == '\n' || c == '\t' || is_printable(c))
}

fn quoted(text: &str) -> String {
    if text.chars().all(is_printable) {
        return format!("'{}'", text.replace('\'', "''"));
    }
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            c if is_printable(c) => out.push(c),
            c => {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            }
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn texts_that_look_like_something_else_are_quoted() {
        for text in [
            "",
            "~",
            "null",
            "Null",
            "y",
            "N",
            "no",
            "On",
            "OFF",
            "true",
            "=",
            "<<",
            "1_000",
            "0755",
            "0x1F",
            "0b1",
            "1e3",
            "+1",
            "-.5",
            ".inf",
            ".nan",
            "12:30",
            "1:30:45",
            "2026-01-02",
            "2026-01-02 03:04:05",
            "a: b",
            "a #b",
            "- a",
            "? a",
            "a:",
            " a",
            "a ",
            "#a",
            "*a",
            "&a",
            "!a",
            "|",
            ">",
            "%a",
            "@a",
            "`a",
            "'a'",
            "\"a\"",
            "[a]",
            "{a}",
            "---",
            "...",
            "é",
        ] {
            assert_eq!(to_string(&text).unwrap(), format!("'{}'\n", text.replace('\'', "''")));
        }
        for text in ["a", "sh", "yes-man", "/bin/sh", "http://a:1/b", "a b", "-c", "--all"] {
            assert_eq!(to_string(&text).unwrap(), format!("{text}\n"));
        }
    }

    #[test]
    fn lines_and_characters_that_readers_change_are_kept() {
        let written = |text: &str| to_string(&json!({ "a": text })).unwrap();
        assert_eq!(written("one\n  two\n\nthree"), "a: |-\n  one\n    two\n\n  three\n");
        assert_eq!(written("one\ntwo\n"), "a: |\n  one\n  two\n");
        assert_eq!(written("one\n"), "a: \"one\\n\"\n");
        assert_eq!(written(" one\ntwo"), "a: \" one\\ntwo\"\n");
        assert_eq!(written("one\ntwo\n\n"), "a: \"one\\ntwo\\n\\n\"\n");
        assert_eq!(
            written("\u{7f}\u{85}\u{2028}\u{feff}"),
            "a: \"\\u007f\\u0085\\u2028\\ufeff\"\n"
        );
    }

    #[test]
    fn numbers_are_numbers_for_all_readers() {
        let written = |value: serde_json::Value| to_string(&value).unwrap();
        assert_eq!(written(json!(1e30)), "1.0e+30\n");
        assert_eq!(written(json!(1.5e-9)), "1.5e-9\n");
        assert_eq!(
            written(json!([0.1, -3, 18_446_744_073_709_551_615_u64])),
            "- 0.1\n- -3\n- 18446744073709551615\n"
        );
    }

    #[test]
    fn written_text_reads_as_the_same() {
        let long = "k".repeat(2_000);
        let value = json!({
            "fleets": {"no": {"labels": {"on": "1:30", "<<": "=", "": "~"}, "agents": {}}},
            "deep": [[1, [], {}], [{"a": [{"b": null}], "c": {"d": [true, "x\ny\n"]}}], "a\nb"],
            long: {"a": "b"},
        });
        let written = to_string(&value).unwrap();
        let read: serde_json::Value = serde_yaml_ng::from_str(&written).unwrap();
        assert_eq!(read, value, "{written}");
    }

    #[test]
    fn fractions_of_every_size_are_read_as_numbers() {
        let numbers = (-30..30).flat_map(|power| [format!("1e{power}"), format!("-2.5e{power}")]);
        let value: serde_json::Value = numbers.map(|it| it.parse::<f64>().unwrap()).collect();
        let text = crate::Text { name: "f".into(), text: to_string(&value).unwrap() };
        assert_eq!(crate::yaml::documents(&text).unwrap().remove(0).root.into_json(), value);
    }
}
