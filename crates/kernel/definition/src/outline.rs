//! Describes runtimes to clients and to the leader, which do not have the node's files.

use std::collections::BTreeMap;

use fleet_proto::v1::Runtime;

use crate::{Runtimes, definition::Definition, models::ModelTable};

/// Stands for the digest of a definition that no file replaces.
pub const BUILT_IN: &str = "built in";

impl Definition {
    /// Returns the facts about the runtime that clients need.
    pub fn outline(&self) -> Runtime {
        let config: Option<&str> = self.config.as_ref().and_then(|it| it.path.to_str());
        let directory: &str = config.and_then(|it| it.split_once('/')).map_or("", |it| it.0);
        Runtime {
            name: self.name.clone(),
            takes_messages: self.conversation.as_ref().is_some_and(|it| it.message.is_some()),
            model_formats: self.model().map(ModelTable::formats).unwrap_or_default(),
            state_directory: directory.into(),
            secret_references: self.secrets.reference.as_ref().map(|it| it.outline()),
        }
    }
}

impl Runtimes {
    /// Returns a digest of each definition by name, or [`BUILT_IN`].
    ///
    /// Built-in definitions have no digest, because they differ during every upgrade.
    pub fn digests(&self) -> BTreeMap<String, String> {
        let digest = |it: &Definition| -> String {
            it.file.as_ref().map_or(BUILT_IN, |file| &file.digest).to_owned()
        };
        let all = self.names().filter_map(|name| self.get(name));
        all.map(|it| (it.name.clone(), digest(it))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_from_an_earlier_release_works_like_its_original() {
        let mut keys: toml::Table = include_str!("../runtimes/openclaw.toml").parse().unwrap();
        keys["conversation"]["message"].as_table_mut().unwrap().remove("may_be_empty").unwrap();
        for key in ["keys", "parts"] {
            keys["secrets"]["reference"].as_table_mut().unwrap().remove(key).unwrap();
        }
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("r.toml"), toml::to_string(&keys).unwrap()).unwrap();
        let all = Runtimes::load(&[folder.path().into()], &[].into()).unwrap();
        let copy = all.get(&"openclaw".parse().unwrap()).unwrap();
        assert!(!copy.outline().secret_references.unwrap().keys.is_empty());
        assert!(!copy.conversation.as_ref().unwrap().message.as_ref().unwrap().needs_text);
    }

    #[test]
    fn only_keys_and_values_change_a_digest() {
        let digests = |more: &str| {
            let folder = tempfile::tempdir().unwrap();
            let text = format!("name = 'r'\ndescription = ''\nprobe.kind = 'none'\n{more}");
            std::fs::write(folder.path().join("r.toml"), text).unwrap();
            Runtimes::load(&[folder.path().into()], &[].into()).unwrap().digests()
        };
        let first = digests("ports = 1\ncommand = []");
        assert_eq!(first["exec"], BUILT_IN);
        assert_eq!(first, digests("# A remark.\ncommand = []\nports=1"));
        assert_ne!(first, digests("ports = 2\ncommand = []"));
    }
}
