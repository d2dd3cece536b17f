//! Reads JSON, also with the extensions that people use: comments, trailing commas and JSON5.

use fleet_types::limits::VALUES_MAX;
use jsonc_parser::{
    CollectOptions, ParseOptions, ast, common::Ranged, errors::ParseError, parse_to_ast,
};
use serde_json::Value;

use crate::{
    build::{Budget, Lines, check_depth, check_keys, weight},
    error::{Fault, TextError},
    node::{Content, Document, Entry, Node},
    scalar,
    source::Text,
};

/// The extensions of JSON that a text may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// JSON with comments and trailing commas.
    Comments,
    /// JSON5, which also allows keys without quotes, texts in single quotes and hexadecimal
    /// numbers.
    Json5,
}

/// Returns whether a text begins like JSON: with a brace or a JSON comment.
pub fn looks_like(text: &str) -> bool {
    let text = text.trim_start();
    text.starts_with('{') || text.starts_with("//") || text.starts_with("/*")
}

/// Reads a number of JSON5, which may have a plus sign or be hexadecimal.
fn number(typed: &str) -> Option<Value> {
    let (negative, digits) = match typed.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, typed.strip_prefix('+').unwrap_or(typed)),
    };
    let sign = if negative { "-" } else { "" };
    let decimal = match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        Some(digits) => format!("{sign}{}", u64::from_str_radix(digits, 16).ok()?),
        None => format!("{sign}{digits}"),
    };
    scalar::json_number(&decimal).map(Value::Number)
}

struct Builder {
    lines: Lines,
    budget: Budget,
}

impl Builder {
    fn node(&mut self, value: ast::Value<'_>, depth: usize) -> Result<Node, Fault> {
        let line = self.lines.of(value.start());
        check_depth(depth, line)?;
        let scalar = |typed: &str, value| Content::Scalar { typed: typed.to_owned(), value };
        let content = match value {
            ast::Value::StringLit(text) => {
                self.budget.take(weight(&text.value), line)?;
                scalar(&text.value, Value::String(text.value.to_string()))
            }
            ast::Value::NumberLit(literal) => {
                self.budget.take(1, line)?;
                let why = || Fault::new(format!("{} is too large", literal.value)).at_line(line);
                scalar(literal.value, number(literal.value).ok_or_else(why)?)
            }
            ast::Value::BooleanLit(literal) => {
                self.budget.take(1, line)?;
                scalar(if literal.value { "true" } else { "false" }, literal.value.into())
            }
            ast::Value::NullKeyword(_) => {
                return self.budget.take(1, line).map(|()| Node::null(line));
            }
            ast::Value::Array(array) => {
                self.budget.take(1, line)?;
                let items = array.elements.into_iter().map(|item| self.node(item, depth + 1));
                Content::List(items.collect::<Result<_, _>>()?)
            }
            ast::Value::Object(object) => {
                self.budget.take(1, line)?;
                let mut entries = Vec::with_capacity(object.properties.len());
                for property in object.properties {
                    let line = self.lines.of(property.start());
                    let key = property.name.into_string();
                    entries.push(Entry { key, line, value: self.node(property.value, depth + 1)? });
                }
                check_keys(&entries)?;
                Content::Map(entries)
            }
        };
        Ok(Node { line, content })
    }
}

fn syntax(error: &ParseError) -> Fault {
    let why = error.kind().to_string().to_lowercase();
    Fault::new(format!("this is not JSON: {why}")).at_line(error.line_display())
}

/// Reads a text into a tree.
///
/// # Errors
/// When the text is not of this dialect, or empty.
pub fn document(text: &Text, dialect: Dialect) -> Result<Document, TextError> {
    document_within(text, dialect, VALUES_MAX)
}

/// Reads a text that may have `values_max` values.
///
/// # Errors
/// As [`document`].
pub fn document_within(
    text: &Text,
    dialect: Dialect,
    values_max: usize,
) -> Result<Document, TextError> {
    let json5 = dialect == Dialect::Json5;
    let options = ParseOptions {
        allow_comments: true,
        allow_trailing_commas: true,
        allow_missing_commas: false,
        allow_loose_object_property_names: json5,
        allow_single_quoted_strings: json5,
        allow_hexadecimal_numbers: json5,
        allow_unary_plus_numbers: json5,
        allow_bare_decimal_point_numbers: json5,
        allow_extended_string_escapes: json5,
        // The result is stored as JSON, which cannot express them.
        allow_non_finite_numbers: false,
    };
    let name = &text.name;
    let parsed = parse_to_ast(&text.text, &CollectOptions::default(), &options);
    let value = parsed.map_err(|error| syntax(&error).of(name))?.value;
    let value = value.ok_or_else(|| TextError::Empty { name: name.clone() })?;
    let mut builder = Builder { lines: Lines::new(&text.text), budget: Budget::new(values_max) };
    let root = builder.node(value, 0).map_err(|fault| fault.of(name))?;
    Ok(Document { name: name.clone(), root })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(text: &str, dialect: Dialect) -> Result<Value, String> {
        let text = Text { name: "f".into(), text: text.into() };
        let read = document(&text, dialect).map_err(|error| error.to_string())?;
        Ok(read.root.into_json())
    }

    #[test]
    fn json_is_read_as_json() {
        let text =
            r#"{"a": "\ud83e\udd9e \u00e9\/", "b": [1.10, 1e3, -5, 123456789012345678, null]}"#;
        let value =
            json!({"a": "🦞 é/", "b": [1.1, 1000.0, -5, 123_456_789_012_345_678_u64, null]});
        assert_eq!(read(text, Dialect::Comments), Ok(value));
    }

    #[test]
    fn people_write_comments_and_commas_at_the_end() {
        let text = "// ours\n{\n  /* one */ \"a\": [1, 2,], // two\n}\n";
        assert_eq!(read(text, Dialect::Comments), Ok(json!({"a": [1, 2]})));
        let text = "{a: 'it \"is\"', $b: 0x1F, c: +5, d: .5, e: 'two \\\nlines'}";
        let value = json!({"a": "it \"is\"", "$b": 31, "c": 5, "d": 0.5, "e": "two lines"});
        assert_eq!(read(text, Dialect::Json5), Ok(value));
        assert!(read(text, Dialect::Comments).is_err());
    }

    #[test]
    fn faults_name_their_line() {
        for (text, line) in [
            ("{\"a\": 1,\n\"a\": 2}", 2),
            ("{\n\"b\": {\"a\": 1,\n\n\"a\": 2}}", 4),
            ("{\"a\": 1\n\"b\": 2}", 1),
            ("{\"a\": 1e999}", 1),
            ("{\"a\": 1}\n{\"a\": 1}", 2),
        ] {
            let said = read(text, Dialect::Json5).unwrap_err();
            assert!(said.starts_with(&format!("f, line {line}: ")), "{text:?}: {said}");
        }
        assert!(read(" // nothing\n", Dialect::Json5).unwrap_err().starts_with("f is empty"));
        let deep = format!("{}1{}", "[".repeat(200), "]".repeat(200));
        assert!(read(&deep, Dialect::Json5).unwrap_err().contains("deep"));
        assert!(read(&"[".repeat(1_000_000), Dialect::Json5).is_err());
    }
}
