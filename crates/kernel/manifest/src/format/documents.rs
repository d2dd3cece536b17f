//! Reads the documents of a manifest, which may be YAML or JSON.

use std::collections::{BTreeMap, HashMap};

use fleet_text::{
    Content, Document, Fault, Node, Text, TextError,
    json::{self, Dialect},
    toml, yaml,
};
use fleet_types::limits::TEXT_BYTES_MAX;

/// Beginning of keys that hold parts which several agents share. Such keys are ignored otherwise.
const SHARED: &str = "x-";

/// Reads JSON or YAML. A YAML text like `{a: b}` looks like JSON at first, so both parsers may be
/// tried.
fn documents(text: &Text, values_max: usize) -> Result<Vec<Document>, TextError> {
    if !json::looks_like(&text.text) {
        return yaml::documents_within(text, values_max);
    }
    let json = match json::document_within(text, Dialect::Comments, values_max) {
        Ok(document) => return Ok(vec![document]),
        Err(error) => error,
    };
    let quoted = |rest: &str| rest.trim_start().starts_with('"');
    let is_json = text.text.trim_start().strip_prefix('{').is_none_or(quoted);
    yaml::documents_within(text, values_max).map_err(|yaml| if is_json { json } else { yaml })
}

/// Removes the keys that only hold shared parts.
fn drop_shared(node: &mut Node) {
    if let Content::Map(entries) = &mut node.content {
        entries.retain(|entry| !entry.key.starts_with(SHARED));
    }
}

/// Returns the values of the map under `key`, such as the fleets of a manifest.
fn values<'a>(node: &'a mut Node, key: &str) -> impl Iterator<Item = &'a mut Node> {
    let below = match &mut node.content {
        Content::Map(entries) => entries.iter_mut().find(|entry| entry.key == key),
        _ => None,
    };
    let entries = below.and_then(|entry| match &mut entry.value.content {
        Content::Map(entries) => Some(entries),
        _ => None,
    });
    entries.into_iter().flatten().map(|entry| &mut entry.value)
}

/// Returns whether a document has a key with a value.
fn says_something(document: &Document) -> bool {
    match &document.root.content {
        Content::Map(entries) => entries.iter().any(|entry| !entry.value.is_null()),
        _ => true,
    }
}

/// Reads the documents of a manifest, without the keys that only hold shared parts.
///
/// # Errors
/// When the text is neither YAML nor JSON, or states nothing.
pub fn read(text: &Text, values_max: usize) -> Result<Vec<Document>, TextError> {
    let has_keys = |all: &Vec<Document>| {
        all.iter().all(|document| matches!(document.root.content, Content::Map(_)))
    };
    let read = documents(text, values_max);
    let small = text.text.len() <= TEXT_BYTES_MAX;
    if small && !read.as_ref().is_ok_and(has_keys) && toml::looks_like(&text.text) {
        return Err(Fault::new("this is TOML: write a manifest in YAML or JSON").of(&text.name));
    }
    let mut all = read?;
    for document in &mut all {
        let root = &mut document.root;
        drop_shared(root);
        for fleet in values(root, "fleets") {
            drop_shared(fleet);
            values(fleet, "agents").for_each(drop_shared);
        }
    }
    all.retain(says_something);
    if all.is_empty() {
        return Err(TextError::Empty { name: text.name.clone() });
    }
    Ok(all)
}

/// Returns the lines in which a document states the agents of a fleet. Agents that a `count` stands
/// for have the line of their common entry.
pub fn lines_of_agents<T>(
    document: &Document,
    fleet: &str,
    agents: &BTreeMap<String, T>,
) -> BTreeMap<String, usize> {
    let lines: HashMap<&str, usize> = document.root.lines_below(&["fleets", fleet, "agents"]);
    let line_of = |name: &str| lines.get(name).copied();
    let line = |name: &String| {
        let common = || line_of(name.rsplit_once('-')?.0);
        Some((name.clone(), line_of(name).or_else(common)?))
    };
    agents.keys().filter_map(line).collect()
}

/// Returns the error for a fleet that two documents of a file state.
pub fn fleet_twice(document: &Document, name: &str) -> TextError {
    let why =
        format!("fleet {name:?} is in an earlier document, too: write the fleet into one document");
    let fault = match document.root.line_of(&["fleets", name]) {
        Some(line) => Fault::new(why).at_line(line),
        None => Fault::new(why),
    };
    document.fault(fault)
}
