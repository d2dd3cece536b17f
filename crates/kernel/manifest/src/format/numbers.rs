//! Warns of numbers in a configuration that are read as texts.
//!
//! A word such as `1.10` stays a text, because it may be a version. The author of
//! `temperature: 0.70` expects a number, however, as other readers of YAML would give.

use std::{cell::OnceCell, collections::HashSet};

use fleet_text::{Content, Document, Node, Text};

/// Most warnings for one file.
const WARNINGS_MAX: usize = 10;

/// Returns the number that other readers of YAML see in a word with a point or an exponent.
fn fraction(word: &str) -> Option<f64> {
    let is_fraction = word.contains(['.', 'e', 'E']) && !word.starts_with('+');
    word.parse().ok().filter(|number: &f64| is_fraction && number.is_finite())
}

/// The fractions that stand in quotes, with their lines. A search for each value would take
/// quadratic time, because a program may write a whole manifest in one line.
struct Quoted<'a> {
    text: &'a str,
    words: OnceCell<HashSet<(usize, &'a str)>>,
}

impl Quoted<'_> {
    fn has(&self, line: usize, word: &str) -> bool {
        let words: &HashSet<(usize, &str)> = self.words.get_or_init(|| {
            let mut words: HashSet<(usize, &str)> = HashSet::new();
            for (number, line) in (1..).zip(self.text.lines()) {
                let pieces = line.split('"').skip(1).chain(line.split('\'').skip(1));
                words.extend(pieces.filter(|it| fraction(it).is_some()).map(|it| (number, it)));
            }
            words
        });
        words.contains(&(line, word))
    }
}

fn search(node: &Node, key: &str, in_config: bool, quoted: &Quoted<'_>, found: &mut Vec<String>) {
    match &node.content {
        Content::Map(entries) => {
            for entry in entries {
                search(&entry.value, &entry.key, in_config || key == "config", quoted, found);
            }
        }
        Content::List(items) => {
            items.iter().for_each(|item| search(item, key, in_config, quoted, found));
        }
        Content::Scalar { typed, value } if in_config && value.is_string() => {
            let Some(number) = fraction(typed).and_then(serde_json::Number::from_f64) else {
                return;
            };
            if quoted.has(node.line, typed) || found.len() >= WARNINGS_MAX {
                return;
            }
            let warning = format!(
                "line {}: {key}: {typed} is read as a text; write {number} for a number, or put \
                 {typed} in quotes",
                node.line
            );
            // An anchor repeats its values.
            if !found.contains(&warning) {
                found.push(warning);
            }
        }
        Content::Scalar { .. } => {}
    }
}

/// Returns a warning for each fraction without quotes that a configuration has as a text.
pub(super) fn warnings(text: &Text, documents: &[Document]) -> Vec<String> {
    let quoted: Quoted<'_> = Quoted { text: &text.text, words: OnceCell::new() };
    let mut found = Vec::new();
    documents.iter().for_each(|document| search(&document.root, "", false, &quoted, &mut found));
    found.into_iter().map(|warning| format!("{}, {warning}", text.name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fractions_without_quotes_in_a_configuration_are_named() {
        let text = "environment: {V: 1.10}\nconfig:\n  a: [0.70, .5, 1e3]\n  b: ['1.10', 0.7, +49170, 0755]";
        let text = Text::from_bytes("f".into(), text.into()).unwrap();
        let found = warnings(&text, &fleet_text::yaml::documents(&text).unwrap());
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(found[0].starts_with("f, line 3: a: 0.70 is read as a text; write 0.7 for"));
    }
}
