//! Checks the objects of a configuration that refer to secrets.
//!
//! A misspelt reference does not look like a reference any more, and the agent would fail only when
//! it needs the value. The check therefore also refuses objects that are nearly references.

use fleet_proto::v1::SecretReferences;
use fleet_types::SecretName;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::config_merge::paths_at;

/// The table `secrets.reference` of a runtime definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reference {
    /// Values that every reference has.
    when: Map<String, Value>,
    /// Key with the name of the secret, after a slash.
    value: String,
    /// Text before the name of the secret.
    #[serde(default)]
    prefix: String,
    /// Keys of `when` that may name another store of secrets, each with the dotted key under which
    /// the configuration declares such stores.
    #[serde(default)]
    other_stores: Map<String, Value>,
    /// Top-level keys below which references can stand; empty for all keys.
    #[serde(default)]
    parts: Vec<String>,
    /// Names of the keys there whose values are secret.
    #[serde(default)]
    keys: Vec<String>,
}

impl Reference {
    /// Returns the reference to the secret `name`.
    fn to(&self, name: &str) -> Value {
        let mut reference: Map<String, Value> = self.when.clone();
        reference.insert(self.name_key().into(), format!("{}{name}", self.prefix).into());
        reference.into()
    }

    /// Takes `keys` and `parts` from a reference of the same form, unless either is stated.
    pub(crate) fn inherit(&mut self, other: &Self) {
        if self.when == other.when && self.keys.is_empty() && self.parts.is_empty() {
            self.keys.clone_from(&other.keys);
            self.parts.clone_from(&other.parts);
        }
    }

    /// Returns the table for clients.
    pub(crate) fn outline(&self) -> SecretReferences {
        let template_json: String = self.to("{name}").to_string();
        SecretReferences { template_json, parts: self.parts.clone(), keys: self.keys.clone() }
    }

    /// Returns the name of the secret to which a value refers.
    pub(crate) fn name_in<'a>(&self, value: &'a Value) -> Option<&'a str> {
        let name = value.get(self.name_key())?.as_str()?.strip_prefix(&self.prefix)?;
        (self.to(name) == *value).then_some(name)
    }

    fn name_key(&self) -> &str {
        self.value.trim_start_matches('/')
    }

    /// Returns whether an object names a store of secrets that the owner declares in `config`.
    fn is_foreign(&self, object: &Map<String, Value>, config: &Value) -> bool {
        self.other_stores.iter().any(|(key, declared)| {
            let named = object.get(key).filter(|it| Some(*it) != self.when.get(key));
            let stores = paths_at(config, declared.as_str().unwrap_or_default());
            let is_declared = |name: &str| stores.iter().any(|(_, all)| all.get(name).is_some());
            named.and_then(Value::as_str).is_some_and(is_declared)
        })
    }

    /// Returns the mistake in an object that is meant as a reference.
    fn mistake(&self, object: &Map<String, Value>, secrets: &[SecretName]) -> Option<String> {
        let written = object.get(self.name_key()).and_then(Value::as_str);
        let name = written.and_then(|it| it.strip_prefix(&self.prefix));
        let fitting = self.when.iter().filter(|(key, it)| object.get(*key) == Some(it)).count();
        let signs = fitting + usize::from(name.is_some() && !self.prefix.is_empty());
        let has_keys = object.len() == self.when.len() + 1
            && object.keys().all(|key| key == self.name_key() || self.when.contains_key(key));
        let fits = fitting == self.when.len();
        if !fits && signs + usize::from(has_keys) < 2 {
            return None;
        }
        let Some(name) = name.filter(|_| fits && has_keys) else {
            let name = written.map(|it| it.trim_start_matches(&self.prefix));
            // Any other text may be the secret's value.
            let name = name.filter(|name| secrets.iter().any(|it| it.as_str() == *name));
            let right: Value = self.to(name.unwrap_or("NAME"));
            return Some(format!("is no valid reference to a secret: write {right}"));
        };
        let known: Vec<&str> = secrets.iter().map(SecretName::as_str).collect();
        (!known.contains(&name)).then(|| {
            let known = if known.is_empty() { "none".into() } else { known.join(", ") };
            format!(
                "refers to the secret {name:?}, which the agent does not get (it gets {known}): \
                 correct the name, or give the agent the secret with --secret, or with `secrets` \
                 in a manifest"
            )
        })
    }

    /// Checks all references in the `value` at the dotted `key` of `config`.
    fn check_below(
        &self,
        key: &str,
        value: &Value,
        config: &Value,
        secrets: &[SecretName],
    ) -> Result<(), String> {
        let object = value.as_object().filter(|object| !self.is_foreign(object, config));
        if let Some(mistake) = object.and_then(|object| self.mistake(object, secrets)) {
            return Err(format!("{key} {mistake}"));
        }
        let entries = value.as_object().into_iter().flatten().map(|(name, it)| (name.clone(), it));
        let items = value.as_array().into_iter().flatten().enumerate();
        let mut below = entries.chain(items.map(|(index, it)| (index.to_string(), it)));
        below.try_for_each(|(name, value)| {
            let key = if key.is_empty() { name } else { format!("{key}.{name}") };
            self.check_below(&key, value, config, secrets)
        })
    }

    /// Checks that every reference in `config` is well formed and names one of the `secrets`.
    pub(crate) fn check(&self, config: &Value, secrets: &[SecretName]) -> Result<(), String> {
        self.check_below("", config, config, secrets)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Runtimes;

    fn check(token: &Value) -> Result<(), String> {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        let store = json!({"source": "file", "path": "/etc/keys", "mode": "json"});
        let config = json!({"a": [token], "secrets": {"providers": {"mine": store}}});
        runtimes.check_new_overlay(&"openclaw".parse().unwrap(), &config, &["bot".parse().unwrap()])
    }

    #[test]
    fn misspelt_references_are_refused_with_the_right_form() {
        for wrong in [
            json!({"source": "file", "provider": "fleet", "id": "bot"}),
            json!({"source": "file", "provider": "fleet", "Id": "/bot"}),
            json!({"source": "file", "provider": "flet", "id": "/bot"}),
            json!({"source": "file", "provider": "flet", "id": "bot"}),
            json!({"source": "env", "provider": "fleet", "id": "/bot"}),
            json!({"source": "env", "provider": "fleet", "id": "BOT"}),
            json!({"sorce": "file", "provider": "fleet", "id": "/bot"}),
            json!({"provider": "fleet", "id": "/bot"}),
            json!({"source": "file", "provider": "fleet", "id": "/bot", "optional": true}),
        ] {
            let why = check(&wrong).unwrap_err();
            assert!(why.starts_with("a.0 is no valid reference"), "{wrong}: {why}");
            assert!(why.contains(r#""provider":"fleet""#), "{why}");
        }
    }

    #[test]
    fn other_stores_and_similar_objects_pass() {
        for right in [
            json!({"source": "file", "provider": "fleet", "id": "/bot"}),
            json!({"source": "file", "provider": "mine", "id": "/other"}),
            json!({"source": "env", "provider": "default", "id": "BOT"}),
            json!({"provider": "fleet", "id": "large", "name": "Large"}),
        ] {
            assert_eq!(check(&right), Ok(()), "{right}");
        }
    }
}
