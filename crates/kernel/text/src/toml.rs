//! Reads TOML.

use std::thread;

use serde_json::Value;
use toml::{
    Spanned,
    de::{DeTable, DeValue, Error},
};

use crate::{
    build::{Lines, check_depth},
    error::{Fault, TextError},
    node::{Content, Document, Entry, Node},
    scalar,
    source::Text,
};

/// Most dots of a text that is read on the caller's stack. Each dot in a key can add a level.
const DOTS_MAX: usize = 1_000;
/// Stack for other texts, in bytes. The library builds up to 6,500 levels, and drops them by
/// recursion.
const STACK_BYTES: usize = 32 << 20;

fn node(lines: &Lines, item: Spanned<DeValue<'_>>, depth: usize) -> Result<Node, Fault> {
    let line = lines.of(item.span().start);
    check_depth(depth, line)?;
    let scalar = |typed: String, value| Content::Scalar { typed, value };
    let content = match item.into_inner() {
        DeValue::String(text) => scalar(text.to_string(), Value::String(text.into_owned())),
        DeValue::Integer(number) => {
            let typed = number.to_string();
            let whole = i64::from_str_radix(number.as_str(), number.radix());
            let value = whole.map_or_else(|_| Value::String(typed.clone()), Value::from);
            scalar(typed, value)
        }
        DeValue::Float(number) => {
            let typed = number.as_str().to_owned();
            let value = scalar::json_number(&typed).map(Value::Number);
            scalar(typed.clone(), value.unwrap_or(Value::String(typed)))
        }
        DeValue::Boolean(value) => scalar(value.to_string(), value.into()),
        DeValue::Datetime(time) => scalar(time.to_string(), Value::String(time.to_string())),
        DeValue::Array(items) => {
            let items = items.into_iter().map(|item| node(lines, item, depth + 1));
            Content::List(items.collect::<Result<_, _>>()?)
        }
        DeValue::Table(table) => Content::Map(entries(lines, table, depth + 1)?),
    };
    Ok(Node { line, content })
}

fn entries(lines: &Lines, table: DeTable<'_>, depth: usize) -> Result<Vec<Entry>, Fault> {
    let entries = table.into_iter().map(|(key, item)| {
        let line = lines.of(key.span().start);
        Ok(Entry { key: key.into_inner().into_owned(), line, value: node(lines, item, depth)? })
    });
    entries.collect()
}

fn syntax(lines: &Lines, error: &Error) -> Fault {
    let fault = Fault::new(format!("this is not TOML: {}", error.message()));
    match error.span() {
        Some(span) => fault.at_line(lines.of(span.start)),
        None => fault,
    }
}

/// Returns the keys of the outermost table.
fn parse(text: &str) -> Result<Vec<Entry>, Fault> {
    let read = || -> Result<Vec<Entry>, Fault> {
        let lines: Lines = Lines::new(text);
        let table: Spanned<DeTable<'_>> = DeTable::parse(text).map_err(|it| syntax(&lines, &it))?;
        entries(&lines, table.into_inner(), 1)
    };
    if text.matches('.').count() <= DOTS_MAX {
        return read();
    }
    thread::scope(|scope| {
        thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, read)
            .map_err(|error| Fault::new(format!("no thread can start to read the file: {error}")))?
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Reads a text into a tree. An empty text is a table without keys.
///
/// # Errors
/// When the text is not TOML. A duplicate key is an error, too.
pub fn document(text: &Text) -> Result<Document, TextError> {
    let Text { name, text } = text;
    let root = Node { line: 1, content: Content::Map(parse(text).map_err(|it| it.of(name))?) };
    Ok(Document { name: name.clone(), root })
}

/// Returns whether a text is TOML with at least one key.
pub fn looks_like(text: &str) -> bool {
    parse(text).is_ok_and(|entries| !entries.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(text: &str) -> Result<Value, String> {
        let text = Text { name: "f".into(), text: text.into() };
        let read = document(&text).map_err(|error| error.to_string())?;
        Ok(read.root.into_json())
    }

    #[test]
    fn values_are_read() {
        let text =
            "a = 1_000\nb = 0x1F\nc = 1.5\nd = true\ne = 2026-01-02\n[f]\ng = ['h', {i = 1}]\n";
        let value = json!({
            "a": 1000, "b": 31, "c": 1.5, "d": true, "e": "2026-01-02", "f": {"g": ["h", {"i": 1}]}
        });
        assert_eq!(read(text), Ok(value));
    }

    #[test]
    fn faults_name_their_line() {
        for (text, line) in [("a = 1\nb = \n", 2), ("a = 1\n\na = 2\n", 3), ("a = 1\nb c\n", 2)] {
            let said = read(text).unwrap_err();
            assert!(said.starts_with(&format!("f, line {line}: this is not TOML")), "{said}");
        }
    }

    #[test]
    fn dotted_keys_count_towards_the_depth() {
        let table = format!("{{{}a = ", "a.".repeat(78));
        let text = |tables| format!("x = {}1{}\n", table.repeat(tables), "}".repeat(tables));
        assert!(read(&text(1)).is_ok());
        for tables in [2, 12, 79] {
            assert!(read(&text(tables)).unwrap_err().contains("more than 100 deep"));
            assert!(read(&text(tables).repeat(2)).unwrap_err().contains("duplicate"));
        }
    }
}
