//! Warns of numbers in a configuration that are read as texts.
//!
//! A word such as `1.10` stays a text, because it may be a version. The author of
//! `temperature: 0.70` expects a number, however, as other readers of YAML would give.

use fleet_text::{Content, Document, Node, Text};

/// Most warnings for one file.
const WARNINGS_MAX: usize = 10;

/// Returns the number that other readers of YAML see in a word with a point or an exponent.
fn fraction(word: &str) -> Option<f64> {
    let is_fraction = word.contains(['.', 'e', 'E']) && !word.starts_with('+');
    word.parse().ok().filter(|number: &f64| is_fraction && number.is_finite())
}

fn search(node: &Node, key: &str, in_config: bool, lines: &[&str], found: &mut Vec<String>) {
    match &node.content {
        Content::Map(entries) => {
            for entry in entries {
                search(&entry.value, &entry.key, in_config || key == "config", lines, found);
            }
        }
        Content::List(items) => {
            items.iter().for_each(|item| search(item, key, in_config, lines, found));
        }
        Content::Scalar { typed, value } if in_config && value.is_string() => {
            let Some(number) = fraction(typed).and_then(serde_json::Number::from_f64) else {
                return;
            };
            let line = lines.get(node.line.saturating_sub(1)).unwrap_or(&"");
            let is_quoted =
                ['"', '\''].iter().any(|quote| line.contains(&format!("{quote}{typed}{quote}")));
            if is_quoted || found.len() >= WARNINGS_MAX {
                return;
            }
            let warning = format!(
                "line {}: {key}: {typed} is read as a text; write {number} for a number, or put {typed} in quotes",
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
    let lines: Vec<&str> = text.text.lines().collect();
    let mut found = Vec::new();
    documents.iter().for_each(|document| search(&document.root, "", false, &lines, &mut found));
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
