//! Writes YAML that every reader understands the same way.
//!
//! YAML 1.1 readers, such as `PyYAML` and with it Ansible, read the plain text `no` as a boolean,
//! `12:30` as the number 750 and `2026-01-02` as a date. This writer therefore quotes every text
//! that is not plainly a word.
//!
//! It also escapes the marks of direction in Hebrew and Arabic texts. `serde-saphyr` and libyaml
//! write them as they are, and [`crate::escape`] would then change the text of an export.

use std::fmt::Write as _;

use fleet_types::letters::steers_terminal;
use jsonc_parser::{
    CollectOptions, ParseOptions,
    ast::{ObjectProp, StringLit, Value},
    parse_to_ast,
};
use serde::{Serialize, ser::Error as _};

/// Words that some readers take for a boolean or for null, in upper or lower case.
const RESERVED: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

/// The longest quoted key that readers find without a `?` before it.
const KEY_BYTES_MAX: usize = 1_000;

/// Returns the YAML of a value, with a line break at its end.
///
/// # Errors
/// When the value cannot be represented, such as a map whose keys are maps.
pub fn to_string(value: &impl Serialize) -> serde_json::Result<String> {
    from_json(&serde_json::to_string(value)?)
}

fn from_json(json: &str) -> serde_json::Result<String> {
    // Unlike `serde_json::Value`, this tree keeps the order of a struct's fields.
    let tree = parse_to_ast(json, &CollectOptions::default(), &ParseOptions::default());
    let mut out = String::new();
    match tree.map_err(serde_json::Error::custom)?.value.expect("JSON has a value") {
        Value::Object(map) if !map.properties.is_empty() => mapping(&mut out, &map.properties, 0),
        Value::Array(list) if !list.elements.is_empty() => sequence(&mut out, &list.elements, 0),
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
fn mapping(out: &mut String, entries: &[ObjectProp<'_>], indent: usize) {
    for (number, ObjectProp { name, value, .. }) in entries.iter().enumerate() {
        if number > 0 {
            pad(out, indent);
        }
        let key = inline_text(name.as_str());
        if key.len() > KEY_BYTES_MAX {
            let _ = writeln!(out, "? {key}");
            pad(out, indent);
        } else {
            out.push_str(&key);
        }
        out.push(':');
        match value {
            Value::Object(map) if !map.properties.is_empty() => {
                out.push('\n');
                pad(out, indent + 2);
                mapping(out, &map.properties, indent + 2);
            }
            Value::Array(list) if !list.elements.is_empty() => {
                out.push('\n');
                pad(out, indent);
                sequence(out, &list.elements, indent);
            }
            scalar => last(out, scalar, indent),
        }
    }
}

/// Writes the items of a list. The caller has written the indentation of the first item.
fn sequence(out: &mut String, items: &[Value<'_>], indent: usize) {
    for (number, item) in items.iter().enumerate() {
        if number > 0 {
            pad(out, indent);
        }
        out.push('-');
        match item {
            Value::Object(map) if !map.properties.is_empty() => {
                out.push(' ');
                mapping(out, &map.properties, indent + 2);
            }
            Value::Array(list) if !list.elements.is_empty() => {
                out.push(' ');
                sequence(out, &list.elements, indent + 2);
            }
            scalar => last(out, scalar, indent),
        }
    }
}

/// Writes a value behind a key or a dash, and ends the line.
fn last(out: &mut String, value: &Value<'_>, indent: usize) {
    match value {
        Value::StringLit(StringLit { value: text, .. }) if is_readable_as_lines(text) => {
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
fn inline(value: &Value<'_>) -> String {
    match value {
        Value::NullKeyword(_) => "null".into(),
        Value::BooleanLit(literal) => literal.value.to_string(),
        Value::NumberLit(literal) => number(literal.value),
        Value::StringLit(literal) => inline_text(&literal.value),
        Value::Array(_) => "[]".into(),
        Value::Object(_) => "{}".into(),
    }
}

fn inline_text(text: &str) -> String {
    if is_plain(text) { text.into() } else { quoted(text) }
}

/// Returns a number that YAML 1.1 readers understand, too. They take `1e30` for a text, so a number
/// with an exponent gets a point and a sign.
fn number(json: &str) -> String {
    let Some((digits, exponent)) = json.split_once('e') else { return json.into() };
    let point = if digits.contains('.') { "" } else { ".0" };
    let sign = if exponent.starts_with(['-', '+']) { "" } else { "+" };
    format!("{digits}{point}e{sign}{exponent}")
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
    fn marks_of_direction_survive_the_filter_of_the_command_line() {
        let value = json!({"שלום\u{200f}": ["\u{202a}+49 170\u{202c}", "one\u{61c}\ntwo\n"]});
        let printed = crate::escape::visible(&to_string(&value).unwrap());
        assert_eq!(serde_yaml_ng::from_str::<serde_json::Value>(&printed).unwrap(), value);
    }

    #[test]
    fn the_fields_of_a_struct_keep_their_order() {
        #[derive(Serialize)]
        struct Entry {
            runtime: u8,
            count: u8,
        }
        assert_eq!(to_string(&Entry { runtime: 1, count: 2 }).unwrap(), "runtime: 1\ncount: 2\n");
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
