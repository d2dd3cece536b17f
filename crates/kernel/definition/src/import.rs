//! The section `[import]` of a runtime definition, whose rules the command `agent import` follows.

use fleet_proto::v1::GetImportRulesResponse;
use serde::Deserialize;
use serde_json::Value;

use crate::{config_merge, definition::Definition};

/// Rules for an import. [`GetImportRulesResponse`] describes each of them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ImportTable {
    dropped_keys: Vec<String>,
    defaults: serde_json::Map<String, Value>,
    directory_keys: Vec<String>,
    left_out: Vec<String>,
    key_files: Vec<String>,
    lock_files: Vec<String>,
    usual_places: std::collections::BTreeMap<String, String>,
}

impl Definition {
    /// Returns the rules for an import; none if the runtime has no such rules, or no configuration
    /// file in a directory of its own.
    pub fn import_rules(&self) -> Option<GetImportRulesResponse> {
        let (rules, config) = (self.import.clone()?, self.config.as_ref()?);
        let (directory, config_file) = config.path.to_str()?.split_once('/')?;
        let reserved =
            config_merge::differences(&Value::Object(Default::default()), &config.reserved);
        let skipped = self.home.skip.iter();
        let skipped = skipped.filter_map(|path| path.strip_prefix(directory)?.strip_prefix('/'));
        Some(GetImportRulesResponse {
            directory: directory.into(),
            config_file: config_file.into(),
            dropped_keys: rules.dropped_keys.into_iter().chain(reserved).collect(),
            defaults_json: Value::Object(rules.defaults).to_string(),
            directory_keys: rules.directory_keys,
            left_out: rules.left_out.into_iter().chain(skipped.map(str::to_owned)).collect(),
            key_files: rules.key_files,
            lock_files: rules.lock_files,
            usual_places: rules.usual_places,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::Runtimes;

    #[test]
    fn an_import_drops_the_reserved_keys_and_no_others_beside_them() {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        let rules = |name: &str| runtimes.get(&name.parse().unwrap()).unwrap().import_rules();
        assert_eq!(rules("exec"), None);
        let rules = rules("openclaw").unwrap();
        let is_dropped = |key: &str| rules.dropped_keys.iter().any(|dropped| dropped == key);
        assert!(is_dropped("gateway.port") && is_dropped("logging.file") && !is_dropped("logging"));
        assert!(rules.left_out.contains(&"cache".to_owned()));
    }
}
