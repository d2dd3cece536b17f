//! The format of manifests. `file.rs` has the keys, and [`load`] reads texts without the cluster.

mod attached;
mod bot;
mod bounds;
pub mod choices;
mod contents;
mod count;
mod documents;
mod empty_limits;
pub(crate) mod file;
pub(crate) mod files;
mod home;
mod limits;
mod numbers;
mod parts;
mod pin;
pub mod prices;
pub mod routes;
pub(crate) mod schedules;
mod setup;

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use fleet_text::{Text, TextError};

pub use self::{
    attached::Attached,
    bot::read_persona,
    contents::Contents,
    file::{File, FleetEntry},
    files::{Folder, GitIgnored, looks_like_path},
    limits::Limits,
    pin::{Pin, Revision, Source},
};
use crate::session::Note;

/// The manifests that were read together.
pub struct Loaded {
    /// Their fleets, sorted by name.
    pub fleets: Vec<Stated>,
    /// An estimate of the memory that their plan takes beside texts and files.
    pub memory_bytes: usize,
}

/// A fleet of a manifest, with its agents.
pub struct Stated {
    /// Name of the manifest's file, as the user typed it.
    pub file: String,
    /// The fleet's name.
    pub name: String,
    /// Settings and agents of the fleet.
    pub entry: FleetEntry,
    /// Position of the manifest among those that were read together.
    pub source: usize,
}

/// Removes the variables that the host sets for each agent, and says which variables have no
/// effect.
///
/// An export of an earlier version may have such variables, and must open all the same.
fn remove_variables_of_the_host(
    note: Note<'_>,
    file: &str,
    fleets: &mut BTreeMap<String, FleetEntry>,
) {
    let mut removed: BTreeMap<String, usize> = BTreeMap::new();
    for agent in fleets.values_mut().flat_map(|fleet| fleet.agents.values_mut()) {
        for variable in agent.remove_variables_of_the_host() {
            *removed.entry(variable).or_default() += 1;
        }
    }
    for (variable, agents) in removed {
        note(format!(
            "{file}: {variable} in the environment of {agents} agents has no effect, because each \
             agent gets a value of its own"
        ));
    }
}

/// Adds the way out to the fault for a value like `*/5 * * * *`, which YAML takes for an alias.
fn with_tip(fault: String) -> String {
    match fault.contains("unknown anchor") {
        true => format!("{fault}; put a text that begins with *, like a cron line, in quotes"),
        false => fault,
    }
}

/// Reads manifests, without the files that they name.
///
/// # Errors
/// When a manifest cannot be read, or two manifests state the same fleet. The error lists
/// all faults.
pub fn load(
    texts: impl IntoIterator<Item = Result<Text, TextError>>,
    limits: Limits,
    note: Note<'_>,
) -> Result<Loaded> {
    let mut fleets: BTreeMap<String, Stated> = BTreeMap::new();
    let mut faults = Vec::new();
    let mut totals = limits::Totals::new(limits);
    for (source, text) in texts.into_iter().enumerate() {
        let parse = |text: Text| Ok((File::parse_beside(&text, &mut totals, note)?, text.name));
        let (mut parsed, file) = match text.and_then(parse) {
            Ok(named) => named,
            Err(error) => {
                faults.push(with_tip(error.to_string()));
                continue;
            }
        };
        remove_variables_of_the_host(note, &file, &mut parsed.fleets);
        for (name, entry) in parsed.fleets {
            if let Some(other) = fleets.get(&name) {
                faults.push(format!(
                    "fleet {name} is in {} and in {file}: write the fleet with all its agents into \
                     one file",
                    other.file
                ));
                continue;
            }
            fleets.insert(name.clone(), Stated { file: file.clone(), name, entry, source });
        }
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(Loaded { fleets: fleets.into_values().collect(), memory_bytes: totals.memory_bytes() })
}
