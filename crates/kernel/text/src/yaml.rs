//! Reads YAML, with anchors, merge keys (`<<`) and several documents in one file.
//!
//! `saphyr-parser` reads the syntax, and this file builds the tree. A deserializer such as
//! `serde-saphyr` would turn `1.10` and `+491701234567` in an agent's configuration into numbers.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
};

use fleet_types::limits::NESTING_MAX;
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Span, Tag};
use serde_json::Value;

use crate::{
    build::{Budget, check_depth, check_keys, too_deep, weight},
    error::{Fault, TextError},
    node::{Content, Document, Entry, Node},
    scalar,
    source::Text,
};

/// The key that adds the keys of another map.
const MERGE: &str = "<<";

/// A list or map that is not complete yet.
struct Open {
    line: usize,
    /// Number of the anchor; 0 if the value has none.
    anchor: usize,
    /// Number of values read before this one began.
    before: usize,
    inside: Inside,
}

enum Inside {
    List(Vec<Node>),
    Map { entries: Vec<Entry>, key: Option<Key>, merged: Vec<Node> },
}

/// A key whose value has not been read yet.
struct Key {
    text: String,
    line: usize,
    /// True if the key is `<<` without quotes.
    merge: bool,
}

#[derive(Default)]
struct Builder {
    /// True if each decimal without quotes is a number, such as `0.70`.
    reads_decimals: bool,
    budget: Budget,
    open: Vec<Open>,
    /// Values with an anchor, each with the number of values it contains.
    anchors: HashMap<usize, (Node, usize)>,
    /// Anchors that an alias uses. Copies for nested, unused anchors would multiply the memory.
    used: HashSet<usize>,
    /// Counts the values in `anchors`.
    copied: Budget,
    documents: Vec<Node>,
}

/// Removes the spaces after each line or paragraph separator of Unicode.
///
/// YAML 1.1 treats these separators as line breaks and indents the text after them. Exports of
/// earlier versions of this product contain such texts. YAML 1.2 reads the spaces as part of the
/// text.
fn without_indent(typed: &str, style: ScalarStyle) -> Cow<'_, str> {
    const SEPARATORS: [char; 2] = ['\u{2028}', '\u{2029}'];
    if style == ScalarStyle::DoubleQuoted || !typed.contains(SEPARATORS) {
        return typed.into();
    }
    let parts = typed.split_inclusive(SEPARATORS).enumerate();
    parts.map(|(n, part)| if n == 0 { part } else { part.trim_start_matches(' ') }).collect()
}

/// Returns the error for a tag that is not supported.
fn unknown_tag(tag: &Tag, line: usize) -> Fault {
    let handle = if tag.is_yaml_core_schema() { "!!" } else { &tag.handle };
    let why = format!("the tag {handle}{} has no meaning here: write the value itself", tag.suffix);
    Fault::new(why).at_line(line)
}

/// Interprets a single value of YAML.
fn read_scalar(
    typed: &str,
    style: ScalarStyle,
    tag: Option<&Tag>,
    line: usize,
) -> Result<Value, Fault> {
    let text = || Value::String(typed.to_owned());
    let Some(tag) = tag else {
        return Ok(if style == ScalarStyle::Plain { scalar::yaml(typed) } else { text() });
    };
    let core = if tag.is_yaml_core_schema() { tag.suffix.as_str() } else { "" };
    match core {
        "str" => Ok(text()),
        "int" | "float" => match scalar::json_number(typed) {
            Some(number) => Ok(Value::Number(number)),
            None => Err(Fault::new(format!("{typed:?} is not a number")).at_line(line)),
        },
        "bool" | "null" => Ok(scalar::yaml(typed)),
        // A lone `!` marks the value as a text.
        _ if tag.handle.is_empty() && tag.suffix == "!" => Ok(text()),
        _ => Err(unknown_tag(tag, line)),
    }
}

/// Refuses a list or map with a tag other than the standard tag of its kind.
fn check_tag(tag: Option<&Tag>, usual: &str, line: usize) -> Result<(), Fault> {
    match tag {
        Some(tag) if !(tag.is_yaml_core_schema() && tag.suffix == usual) => {
            Err(unknown_tag(tag, line))
        }
        _ => Ok(()),
    }
}

/// Adds the keys of `merged` that `entries` lacks. The first map that has a key gives its value.
fn merge(entries: &mut Vec<Entry>, merged: Vec<Node>) -> Result<(), Fault> {
    let mut known: HashSet<String> = entries.iter().map(|entry| entry.key.clone()).collect();
    for node in merged {
        let line = node.line;
        let maps = match node.content {
            Content::List(maps) => maps,
            _ => vec![node],
        };
        for map in maps {
            let Content::Map(others) = map.content else {
                let why = "<< takes an anchor of keys with values, like <<: *name";
                return Err(Fault::new(why).at_line(line));
            };
            entries.extend(others.into_iter().filter(|entry| known.insert(entry.key.clone())));
        }
    }
    Ok(())
}

impl Builder {
    fn begin(&mut self, line: usize, anchor: usize, inside: Inside) -> Result<(), Fault> {
        check_depth(self.open.len() + 1, line)?;
        let before = self.budget.values;
        self.budget.take(1, line)?;
        self.open.push(Open { line, anchor, before, inside });
        Ok(())
    }

    fn end(&mut self) -> Result<(), Fault> {
        let Some(Open { line, anchor, before, inside }) = self.open.pop() else { return Ok(()) };
        let content = match inside {
            Inside::List(items) => Content::List(items),
            Inside::Map { mut entries, merged, .. } => {
                check_keys(&entries)?;
                merge(&mut entries, merged)?;
                Content::Map(entries)
            }
        };
        self.add(Node { line, content }, anchor, before, false)
    }

    /// Adds a value to the list or map that contains it. `plain` means that the value is a word
    /// without quotes.
    fn add(&mut self, node: Node, anchor: usize, before: usize, plain: bool) -> Result<(), Fault> {
        if self.used.contains(&anchor) {
            self.copied.share(self.budget.values - before, node.line)?;
            self.anchors.insert(anchor, (node.clone(), self.budget.values - before));
        }
        let Some(open) = self.open.last_mut() else {
            self.documents.push(node);
            return Ok(());
        };
        match &mut open.inside {
            Inside::List(items) => items.push(node),
            Inside::Map { entries, key, merged } => match key.take() {
                None => {
                    let line = node.line;
                    let Content::Scalar { typed, .. } = node.content else {
                        let why = "a list or map cannot be a key: put quotes around the key";
                        return Err(Fault::new(why).at_line(line));
                    };
                    let merge = plain && typed == MERGE;
                    *key = Some(Key { text: typed, line, merge });
                }
                Some(Key { merge: true, line, .. }) => {
                    if !merged.is_empty() {
                        let why = "<< is there twice: write <<: [*first, *second]";
                        return Err(Fault::new(why).at_line(line));
                    }
                    merged.push(node);
                }
                Some(Key { text, line, .. }) => {
                    entries.push(Entry { key: text, line, value: node });
                }
            },
        }
        Ok(())
    }

    fn take(&mut self, event: Event<'_>, span: Span) -> Result<(), Fault> {
        let line = span.start.line();
        let before = self.budget.values;
        match event {
            Event::Alias(anchor) => {
                let Some((node, values)) = self.anchors.get(&anchor) else {
                    return Err(Fault::new("an anchor cannot hold itself").at_line(line));
                };
                // Count the values before copying them, because a few lines could produce more than
                // fits into memory.
                self.budget.share(*values, line)?;
                check_depth(self.open.len() + node.depth(), line)?;
                let node = node.clone();
                self.add(node, 0, before, false)
            }
            Event::Scalar(typed, style, anchor, tag) => {
                // The parser reports a missing value as `~`.
                let missing = span.is_empty() && style == ScalarStyle::Plain;
                let typed = if missing { "".into() } else { without_indent(&typed, style) };
                let typed: &str = &typed;
                self.budget.take(weight(typed), line)?;
                let is_word: bool = style == ScalarStyle::Plain && tag.is_none();
                let decimal: Option<Value> =
                    if self.reads_decimals && is_word { scalar::decimal(typed) } else { None };
                let value: Value =
                    decimal.map_or_else(|| read_scalar(typed, style, tag.as_deref(), line), Ok)?;
                let content = Content::Scalar { typed: typed.to_owned(), value };
                self.add(Node { line, content }, anchor, before, style == ScalarStyle::Plain)
            }
            Event::SequenceStart(anchor, tag) => {
                check_tag(tag.as_deref(), "seq", line)?;
                self.begin(line, anchor, Inside::List(Vec::new()))
            }
            Event::MappingStart(anchor, tag) => {
                check_tag(tag.as_deref(), "map", line)?;
                let inside = Inside::Map { entries: Vec::new(), key: None, merged: Vec::new() };
                self.begin(line, anchor, inside)
            }
            Event::SequenceEnd | Event::MappingEnd => self.end(),
            _ => Ok(()),
        }
    }
}

/// Returns the advice for a line with an invisible character that YAML does not accept.
fn invisible(line: &str) -> Option<&'static str> {
    let indent = line.len() - line.trim_start_matches([' ', '\t']).len();
    if line[..indent].contains('\t') {
        return Some("the line begins with a tab, and YAML takes only spaces there");
    }
    let why = "a no-break space is in the line, as in text copied from a web page: type a space";
    line.contains('\u{A0}').then_some(why)
}

/// Describes a syntax error, with its usual cause if there is one.
fn syntax(text: &str, error: &ScanError) -> Fault {
    let (line, info) = (error.marker().line(), error.info());
    // The parser limits the depth of lists in brackets itself.
    if info.contains("recursion limit") {
        return too_deep(line);
    }
    // The parser may report the line before or after the mistake.
    let mut near = text.lines().enumerate().skip(line.saturating_sub(2)).take(3);
    if let Some((before, why)) = near.find_map(|(n, line)| Some((n, invisible(line)?))) {
        return Fault::new(why).at_line(before + 1);
    }
    let why = if text.lines().nth(line.saturating_sub(1)).is_some_and(|it| it.starts_with("```")) {
        "the line ``` belongs to the page that the text was copied from: take it out"
    } else if info.contains("mapping values are not allowed") {
        "a text with a colon and a space in it needs quotes, or the line is indented too far"
    } else {
        info
    };
    Fault::new(format!("this is not YAML: {why}")).at_line(line)
}

/// Returns the anchors that aliases use, up to the first mistake in the syntax or the first limit.
fn used_anchors(text: &str, values_max: usize) -> HashSet<usize> {
    let mut used = HashSet::new();
    if !(text.contains('&') && text.contains('*')) {
        return used;
    }
    let mut depth = 0;
    let mut values = 0;
    for (event, _) in Parser::new_from_str(text).map_while(Result::ok) {
        match event {
            Event::Alias(anchor) => drop(used.insert(anchor)),
            Event::Scalar(..) => values += 1,
            Event::SequenceStart(..) | Event::MappingStart(..) => depth += 1,
            Event::SequenceEnd | Event::MappingEnd => depth -= 1,
            _ => {}
        }
        if depth > NESTING_MAX || values > values_max {
            break;
        }
    }
    used
}

fn build(text: &str, mut builder: Builder) -> Result<Vec<Node>, Fault> {
    builder.used = used_anchors(text, builder.budget.values_max);
    let mut parser = Parser::new_from_str(text);
    while let Some(event) = parser.next_event() {
        let (event, span) = event.map_err(|error| syntax(text, &error))?;
        builder.take(event, span)?;
    }
    // A comment after `---` is a document without a value.
    Ok(builder.documents.into_iter().filter(|node| !node.is_null()).collect())
}

/// Reads all documents of a text, except those without a value.
///
/// # Errors
/// When the text is not YAML, or empty.
pub fn documents(text: &Text) -> Result<Vec<Document>, TextError> {
    read_with(text, Builder::default())
}

/// Reads all documents of a text that may have `values_max` values.
///
/// # Errors
/// As [`documents`].
pub fn documents_within(text: &Text, values_max: usize) -> Result<Vec<Document>, TextError> {
    read_with(text, Builder { budget: Budget::new(values_max), ..Builder::default() })
}

/// Reads the documents of another program, for which `0.70` and `1.0e-05` are numbers.
///
/// # Errors
/// When the text is not YAML, or empty.
pub fn documents_of_program(text: &Text) -> Result<Vec<Document>, TextError> {
    read_with(text, Builder { reads_decimals: true, ..Builder::default() })
}

fn read_with(text: &Text, builder: Builder) -> Result<Vec<Document>, TextError> {
    let nodes = build(&text.text, builder).map_err(|fault| fault.of(&text.name))?;
    if nodes.is_empty() {
        return Err(TextError::Empty { name: text.name.clone() });
    }
    Ok(nodes.into_iter().map(|root| Document { name: text.name.clone(), root }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(text: &str) -> Result<Vec<Value>, String> {
        let text = Text { name: "f".into(), text: text.into() };
        let read = documents(&text).map_err(|error| error.to_string())?;
        Ok(read.into_iter().map(|document| document.root.into_json()).collect())
    }

    #[test]
    fn anchors_and_merge_keys_share_parts() {
        let text = "
base: &base {a: 1, b: 1}
more: &more {b: 2, c: 2}
one: {<<: *base, b: 3}
two: {b: 4, <<: [*more, *base]}
same: *base
";
        let read = &read(text).unwrap()[0];
        assert_eq!(read["one"], json!({"a": 1, "b": 3}));
        assert_eq!(read["two"], json!({"a": 1, "b": 4, "c": 2}));
        assert_eq!(read["same"], json!({"a": 1, "b": 1}));
        assert_eq!(super::tests::read("{'<<': 1}").unwrap(), [json!({"<<": 1})]);
    }

    #[test]
    fn documents_that_say_nothing_do_not_count() {
        assert_eq!(read("# note\n---\na: 1\n---\nb: 2\n---\n# end\n").unwrap().len(), 2);
        for empty in ["", "\n", "# a: 1\n", "---\n", "---\n---\n# b\n", "null", "~"] {
            assert!(read(empty).unwrap_err().starts_with("f is empty"), "{empty:?}");
        }
    }

    #[test]
    fn words_keep_their_characters() {
        let text = "[+491701234567, 1.10, no, 0755, 12:30:45, '5', !!str 5, 5, |-\n  a\n  b\n]";
        let text = text.replace(", |-\n  a\n  b\n]", "]");
        let values = json!(["+491701234567", "1.10", "no", "0755", "12:30:45", "5", "5", 5]);
        assert_eq!(read(&text).unwrap(), [values]);
        assert_eq!(read("a: |\n  x\n\n  y\n").unwrap(), [json!({"a": "x\n\ny\n"})]);
    }

    #[test]
    fn exports_of_earlier_versions_are_read() {
        let old = "a: 'one\u{2028}  two'\nb: \"one\u{2028}  two\"\n";
        let values = json!({"a": "one\u{2028}two", "b": "one\u{2028}  two"});
        assert_eq!(read(old).unwrap(), [values]);
    }

    #[test]
    fn faults_name_their_line() {
        for (text, line, why) in [
            ("a: 1\nb:\n  c: 1\n  c: 2\n", 4, "\"c\" is there twice, first in line 3"),
            ("a:\n\tb: 1\n", 2, "tab"),
            ("a:\n  b: 1\n\tc: 1\n", 3, "tab"),
            ("a: 1\nb: {<<: 5}\n", 2, "<<"),
            ("a: &a {b: 1}\nc:\n  <<: *a\n  <<: *a\n", 4, "twice"),
            ("a: !vault x\n", 1, "!vault"),
            ("a: 1\n[b]: 2\n", 2, "key"),
            ("a: &a [*a]\n", 1, "anchor"),
            ("a: 1\nb: c: d\n", 2, "needs quotes"),
            ("a:\u{A0}1\nb: 2\n", 1, "no-break space"),
            ("```yaml\na: 1\n```\n", 1, "take it out"),
        ] {
            let said = read(text).unwrap_err();
            assert!(said.starts_with(&format!("f, line {line}: ")), "{text:?}: {said}");
            assert!(said.contains(why), "{text:?}: {said}");
        }
    }

    #[test]
    fn a_small_file_cannot_stand_for_a_huge_one() {
        let line = |n: u32| {
            let uses = vec![format!("*a{}", n - 1); 10].join(", ");
            format!("a{n}: &a{n} [{uses}]\n")
        };
        let bomb: String = (1..12).map(line).collect();
        let said = read(&format!("a0: &a0 [1, 2, 3]\n{bomb}")).unwrap_err();
        assert!(said.contains("more than 1000000 values"), "{said}");
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), vec!["*a"; 1 << 10].join(","));
        assert!(read(&long).unwrap_err().contains("values"));
        assert!(read(&"[".repeat(100_000)).unwrap_err().contains("deep"));
        assert!(read(&"- ".repeat(10_000)).unwrap_err().contains("deep"));
    }

    #[test]
    fn an_alias_counts_towards_the_depth() {
        let nested = |depth, value| format!("{}{value}{}", "[".repeat(depth), "]".repeat(depth));
        let text = |depth| format!("a: &a {}\nb: {}", nested(50, "1"), nested(depth, "*a"));
        assert!(read(&text(49)).is_ok());
        assert!(read(&text(50)).unwrap_err().starts_with("f, line 2: lists and keys are nested"));
    }

    #[test]
    fn nested_anchors_do_not_multiply_the_memory() {
        let anchors: String = (0..90).map(|n| format!("&a{n} [")).collect();
        let text = format!("a: {anchors}{}{}\n", "x".repeat(800_000), "]".repeat(90));
        assert!(read(&format!("{text}b: *a7")).is_ok());
        let aliases: String = (0..90).map(|n| format!("*a{n}, ")).collect();
        let said = read(&format!("{text}b: [{aliases}]")).unwrap_err();
        assert!(said.starts_with("f, line 1: the anchors used"), "{said}");
    }
}
