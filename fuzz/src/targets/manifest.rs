//! Manifests, `.env` files, and the configuration files that agents can edit.

#[path = "../../../crates/kernel/manifest/src/format/documents.rs"]
mod documents;
#[path = "../../../crates/kernel/manifest/src/format/numbers.rs"]
mod numbers;
#[path = "../../../crates/kernel/manifest/src/format/parts.rs"]
mod parts;

use std::collections::BTreeMap;

use fleet_text::{Content, Document, Node, Text, amount, dotenv, json, toml, yaml, yaml_writer};
use fleet_types::{
    Money,
    limits::{NESTING_MAX, SHARED_VALUES_MAX, VALUES_MAX},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Check, Input};

pub const CHECKS: &[Check] = &[
    manifest_survives_export,
    configuration_survives_writing,
    any_text_survives_writing,
    variables_survive_quoting,
];

/// Any level of a manifest, with one key of each type. The real types need a client of the API.
#[derive(Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
struct Entry {
    fleets: BTreeMap<String, Self>,
    agents: BTreeMap<String, Self>,
    command: Vec<String>,
    count: Option<u32>,
    priority: i32,
    limits: parts::Limits,
    wants: parts::Wants,
    #[serde(deserialize_with = "amount::tokens")]
    tokens_per_day: u64,
    #[serde(deserialize_with = "amount::seconds")]
    timeout: u64,
}

fn file(bytes: impl Into<Vec<u8>>) -> Option<Text> {
    let text: Text = Text::from_bytes("f".into(), bytes.into()).ok()?;
    if text.text.contains('*') {
        // Aliases may stand for many values, of which a check holds several copies.
        crate::resources::allow(SHARED_VALUES_MAX * 500);
    }
    Some(text)
}

fn depth(node: &Node) -> usize {
    match &node.content {
        Content::Scalar { .. } => 0,
        Content::List(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Content::Map(entries) => 1 + entries.iter().map(|it| depth(&it.value)).max().unwrap_or(0),
    }
}

/// Writes a value as YAML, and reads the text again.
fn rewritten(value: &impl Serialize) -> Document {
    let text: String = yaml_writer::to_string(value).expect("YAML has every value");
    let text: Text = file(text).expect("a text");
    yaml::documents(&text).unwrap_or_else(|error| panic!("{error}: {text:?}")).remove(0)
}

fn check_tree(root: Node) {
    let depth: usize = depth(&root);
    // The innermost list of JSON or TOML does not count if the list is empty.
    assert!(depth <= NESTING_MAX + 1, "the tree is {depth} deep");
    if depth <= NESTING_MAX && !root.is_null() {
        let value: Value = root.into_json();
        assert_eq!(rewritten(&value).root.into_json(), value);
    }
}

fn manifest_survives_export(input: &Input) -> Option<()> {
    let text: Text = file(input.bytes.clone())?;
    let documents: Vec<Document> = documents::read(&text, VALUES_MAX).ok()?;
    assert!(numbers::warnings(&text, &documents).len() <= 10);
    for document in documents {
        if let Ok(entry) = document.decode::<Entry>()
            && depth(&document.root) < NESTING_MAX - 1
        {
            assert!(rewritten(&entry).decode::<Entry>().expect("a valid export") == entry);
        }
        check_tree(document.root);
    }
    Some(())
}

fn configuration_survives_writing(input: &Input) -> Option<()> {
    let text: Text = file(input.bytes.clone())?;
    let document: Document = match input.variant % 3 {
        0 => yaml::documents_of_program(&text).ok()?.pop()?,
        1 => json::document(&text, json::Dialect::Json5).ok()?,
        _ => toml::document(&text).ok()?,
    };
    check_tree(document.root);
    Some(())
}

fn any_text_survives_writing(input: &Input) -> Option<()> {
    let text: &str = input.text()?;
    let value: Value = serde_json::json!({text: [text, {text: text}]});
    assert_eq!(rewritten(&value).root.into_json(), value);
    let money: Money = text.parse().ok()?;
    assert_eq!(money.to_string().parse().ok(), Some(money));
    Some(())
}

fn variables_survive_quoting(input: &Input) -> Option<()> {
    let variables: Vec<(String, String)> = dotenv::variables(&file(input.bytes.clone())?).ok()?;
    let line = |(name, value): &(String, String)| -> String {
        let escaped: String = value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
        format!("{name}=\"{}\"\n", escaped.replace('\r', "\\r"))
    };
    let text: Text = file(variables.iter().map(line).collect::<String>())?;
    assert_eq!(dotenv::variables(&text).ok(), Some(variables));
    Some(())
}
