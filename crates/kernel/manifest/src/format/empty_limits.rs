//! Refuses budgets and bounds that have no value, as after a template with an unset variable.
//!
//! Such a key would count as absent, so a new fleet would get no limit.

use fleet_text::{Content, Document, Entry, Fault, Node, TextError};

const BUDGETS: [&str; 5] =
    ["tokens_per_day", "tokens_per_month", "cost_per_day", "cost_per_month", "calls_per_minute"];

fn entries(node: &Node) -> &[Entry] {
    if let Content::Map(entries) = &node.content { entries } else { &[] }
}

fn below<'a>(node: &'a Node, key: &str) -> &'a [Entry] {
    entries(node).iter().find(|it| it.key == key).map_or(&[], |it| entries(&it.value))
}

/// Returns the empty limits of a fleet or an agent.
fn empty_limits(owner: &Entry) -> impl Iterator<Item = &Entry> {
    let is_limit = |it: &&Entry| BUDGETS.contains(&it.key.as_str()) || it.key == "bounds";
    let limits = entries(&owner.value).iter().filter(is_limit);
    limits.chain(below(&owner.value, "bounds")).filter(|it| it.value.is_null())
}

/// Refuses the first empty limit of a document.
pub(super) fn check(document: &Document) -> Result<(), TextError> {
    let fleets = below(&document.root, "fleets").iter();
    let owners = fleets.flat_map(|fleet| [fleet].into_iter().chain(below(&fleet.value, "agents")));
    let Some(Entry { key, line, .. }) = owners.flat_map(empty_limits).next() else { return Ok(()) };
    let why = format!("{key} is empty, and sets no limit: write a value, or remove the key");
    Err(document.fault(Fault::new(why).at_line(*line)))
}

#[cfg(test)]
mod tests {
    use fleet_text::Text;

    use crate::format::file::File;

    #[test]
    fn an_empty_limit_is_refused_with_its_line() {
        for (key, below_fleet) in [
            ("cost_per_month", "contact: me\n    cost_per_month:"),
            ("bounds", "contact: me\n    bounds:"),
            ("agents", "bounds:\n      agents:"),
            ("tokens_per_day", "agents:\n      a: {runtime: exec, tokens_per_day: }"),
        ] {
            let text = format!("fleets:\n  f:\n    {below_fleet}\n");
            let refusal = File::parse(&Text { name: "f.yaml".into(), text }).err().expect(key);
            let said = refusal.to_string();
            assert!(said.contains(&format!("{key} is empty")) && said.contains('4'), "{said}");
        }
    }
}
