//! The key `count` of agents: one entry that stands for several agents that are alike.

use std::collections::BTreeMap;

use fleet_text::{Document, Fault, TextError};

use super::file::AgentEntry;

/// Replaces each entry with a `count` by its agents, named `NAME-1`, `NAME-2` and so on.
///
/// # Errors
/// When another entry has the name of one of the agents.
pub(super) fn expand(
    document: &Document,
    fleet: &str,
    agents: &mut BTreeMap<String, AgentEntry>,
) -> Result<(), TextError> {
    let counted: Vec<(String, u32)> =
        agents.iter().filter_map(|(name, entry)| Some((name.clone(), entry.count?))).collect();
    for (name, count) in counted {
        let fault = |why: String| {
            let line = document.root.line_of(&["fleets", fleet, "agents", &name]);
            document.fault(Fault::new(why).at_line(line.unwrap_or_default()))
        };
        let Some(mut entry) = agents.remove(&name) else { continue };
        entry.count = None;
        for number in 1..=count {
            let one = format!("{name}-{number}");
            if agents.contains_key(&one) {
                return Err(fault(format!(
                    "{fleet}/{one} is there twice: by its name, and by the count of {name}"
                )));
            }
            agents.insert(one, entry.clone());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use fleet_text::Text;

    use crate::format::file::File;

    fn names(agents: &str) -> Result<Vec<String>, String> {
        let text = format!("fleets:\n  f:\n    agents: {{{agents}}}\n");
        let text = Text::from_bytes("f".into(), text.into()).unwrap();
        let file = File::parse(&text).map_err(|error| error.to_string())?;
        Ok(file.fleets["f"].agents.keys().cloned().collect())
    }

    #[test]
    fn one_entry_stands_for_several_agents() {
        let counted = names("web: {runtime: exec, count: 3}, a: {runtime: exec}").unwrap();
        assert_eq!(counted, ["a", "web-1", "web-2", "web-3"]);
        assert!(names("web: {runtime: exec, count: 0}").unwrap().is_empty());
        let twice = names("web: {runtime: exec, count: 3}, web-2: {runtime: exec}").unwrap_err();
        assert!(twice.starts_with("f, line 3: f/web-2 is there twice"), "{twice}");
        assert!(names("web: {runtime: exec, count: 4000000000}").unwrap_err().contains("at most"));
    }
}
