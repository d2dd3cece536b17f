//! Names the budgets and bounds that have no value, as after a template with an unset variable.
//!
//! Such a key counts as absent, so a new fleet would get no limit. Releases have accepted that, so
//! only a key that concerns a bot is an error.

use fleet_text::{Content, Document, Entry, Fault, Node, TextError};

use crate::session::Note;

const BUDGETS: [&str; 5] =
    ["tokens_per_day", "tokens_per_month", "cost_per_day", "cost_per_month", "calls_per_minute"];
/// Most warnings for one document.
const WARNINGS_MAX: usize = 10;

fn entries(node: &Node) -> &[Entry] {
    if let Content::Map(entries) = &node.content { entries } else { &[] }
}

fn below<'a>(node: &'a Node, key: &str) -> &'a [Entry] {
    entries(node).iter().find(|it| it.key == key).map_or(&[], |it| entries(&it.value))
}

fn is_bot(agent: &Entry) -> bool {
    entries(&agent.value).iter().any(|it| it.key == "bot" && !it.value.is_null())
}

/// Returns the empty limits of a fleet or an agent.
fn empty_limits(owner: &Entry) -> impl Iterator<Item = &Entry> {
    let is_limit = |it: &&Entry| BUDGETS.contains(&it.key.as_str()) || it.key == "bounds";
    let limits = entries(&owner.value).iter().filter(is_limit);
    limits.chain(below(&owner.value, "bounds")).filter(|it| it.value.is_null())
}

/// Warns of each empty limit.
///
/// # Errors
/// If the limit belongs to a bot, or to a fleet with a bot.
pub(super) fn check(document: &Document, note: Note<'_>) -> Result<(), TextError> {
    let mut found: Vec<(&Entry, bool)> = Vec::new();
    for fleet in below(&document.root, "fleets") {
        let agents = below(&fleet.value, "agents");
        found.extend(empty_limits(fleet).map(|it| (it, agents.iter().any(is_bot))));
        for agent in agents {
            found.extend(empty_limits(agent).map(|it| (it, is_bot(agent))));
        }
    }
    let describe = |Entry { key, line, .. }: &Entry| {
        let why = format!("{key} is empty, and sets no limit: write a value, or remove the key");
        document.fault(Fault::new(why).at_line(*line))
    };
    if let Some((entry, _)) = found.iter().find(|(_, concerns_bot)| *concerns_bot) {
        return Err(describe(entry));
    }
    for (entry, _) in found.iter().take(WARNINGS_MAX) {
        note(format!("warning: {}", describe(entry)));
    }
    Ok(())
}
