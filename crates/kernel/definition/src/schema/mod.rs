//! Finds the keys and the files of an agent that its runtime would refuse or ignore.
//!
//! The build of a runtime asks the runtime's program for a JSON Schema, and stores the schema in
//! the installation. So a check fits the installed version and its plugins, and starts no program.
//! `keys.rs` compares a configuration with such a schema.

mod keys;

use std::path::Path;

use fleet_text::Text;
pub use keys::Schema;
use serde::Deserialize;
use serde_json::Value;

use crate::{Runtimes, channels::Channels, config_merge::paths_at, template::Variables};

/// Largest schema, in bytes. It must fit into one message between nodes.
const SCHEMA_BYTES_MAX: usize = 3 << 20;

/// The table `schema` of a runtime's definition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SchemaTable {
    /// File with the JSON Schema of the configuration; empty for none.
    pub file: String,
    /// Folder in HOME from which the program reads `workspace_files`.
    workspace: String,
    /// Dotted keys of the configuration that choose other workspaces.
    workspace_keys: Vec<String>,
    /// Names of the files and folders that have an effect only in the workspace.
    workspace_files: Vec<String>,
}

impl SchemaTable {
    /// Returns the place at which the program would read a file; none for a file of no known kind.
    fn place_of(&self, path: &str) -> Option<String> {
        let (folder, rest) = path.split_once("workspace/").unwrap_or(("", path));
        // Other folders may hold anything, such as a repository with an AGENTS.md of its own.
        if !(folder.is_empty() || folder.starts_with('.') && folder.matches('/').count() == 1) {
            return None;
        }
        let (name, below) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let known = self.workspace_files.iter().find(|it| it.eq_ignore_ascii_case(name))?;
        Some(format!("{}/{known}{below}", self.workspace))
    }

    /// Describes each of an agent's files that lies where the program does not read it. Each text
    /// follows the name of the runtime.
    pub fn misplaced_files(&self, config: &Value, paths: &[&str]) -> Vec<String> {
        if self.workspace_keys.iter().any(|key| !paths_at(config, key).is_empty()) {
            return Vec::new();
        }
        let describe = |path: &&str| {
            // A fleet with two runtimes may state a file at both places.
            let place = self.place_of(path).filter(|it| !paths.contains(&it.as_str()))?;
            Some(format!("ignores the file {path}: move it to {place}"))
        };
        paths.iter().filter_map(describe).collect()
    }
}

impl Channels {
    /// Describes each channel that has settings, and that nobody has switched on or off. Each text
    /// follows the name of the runtime.
    pub fn forgotten_in(&self, config: &Value) -> Vec<String> {
        let switch = self.on.as_ref().and_then(|on| on.as_object()?.iter().next());
        let Some((key, value)) = switch else { return Vec::new() };
        let mut found = paths_at(config, &self.stated);
        found.retain(|(path, settings)| {
            let is_channel = self.other_keys.iter().all(|it| path.last() != Some(&it.as_str()));
            is_channel && settings.as_object().is_some_and(|it| !it.contains_key(key))
        });
        let paths = found.iter().map(|(path, _)| keys::printable(&path.join(".")));
        paths.map(|path| format!("leaves {path} off: add `{key}: {value}`")).collect()
    }
}

impl Runtimes {
    /// Reads the schema of an installed version; none if it has no readable one. This blocks.
    pub fn read_schema(&self, runtime: &str, version: &str) -> Option<String> {
        let definition = self.get(&runtime.parse().ok()?)?;
        let installed =
            self.installed(definition).0.into_iter().find(|it| it.version == version)?;
        let path = Variables::node(&installed.variables).fill(&definition.schema.as_ref()?.file);
        Some(Text::read(Path::new(&path.ok()?), SCHEMA_BYTES_MAX).ok()?.text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_known_files_outside_the_workspace_are_named() {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        let table = runtimes.get(&"openclaw".parse().unwrap()).unwrap().schema.as_ref().unwrap();
        let count = |paths: &[&str]| table.misplaced_files(&json!({}), paths).len();
        let wrong = ["SOUL.md", "workspace/soul.md", ".nanobot/workspace/skills/a/SKILL.md"];
        assert_eq!(count(&wrong), 3);
        assert_eq!(count(&["workspace/SOUL.md", ".nanobot/workspace/SOUL.md"]), 0);
        assert_eq!(count(&["menu.md", "repo/AGENTS.md", "my-workspace/SOUL.md"]), 0);
        let moved = json!({"agents": {"defaults": {"workspace": "~"}}});
        assert!(table.misplaced_files(&moved, &wrong).is_empty());
    }
}
