//! Finds what the people share who write to an agent with a raw configuration.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::{config_merge::paths_at, definition::Definition, directives::Directives};

/// Values by dotted keys. One key must have one of its values, or a list with such a value.
type AnyOf = BTreeMap<String, Vec<Value>>;

/// The table `sharing` of a runtime definition.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Sharing {
    /// Dotted keys of a channel that list the admitted people.
    people: Vec<String>,
    /// Settings of a channel that admit further people.
    open: AnyOf,
    /// True if a channel without a list admits people by pairing.
    pairs: bool,
    /// The things that people share, in words, each with the settings that end the sharing.
    unless: BTreeMap<String, AnyOf>,
}

fn items<'a>(config: &'a Value, key: &str) -> Vec<&'a Value> {
    let values = paths_at(config, key).into_iter().map(|(_, value)| value);
    values.flat_map(|it| it.as_array().map_or(std::slice::from_ref(it), Vec::as_slice)).collect()
}

fn has_any(config: &Value, wanted: &AnyOf) -> bool {
    wanted.iter().any(|(key, values)| items(config, key).iter().any(|it| values.contains(it)))
}

impl Sharing {
    /// Returns whether the settings of a channel can admit more than one person.
    pub(super) fn admits_several(&self, channel: &Value) -> bool {
        let people: Vec<&Value> = self.people.iter().flat_map(|key| items(channel, key)).collect();
        people.iter().any(|it| *it == "*" || *it != people[0])
            || (self.pairs && people.is_empty())
            || has_any(channel, &self.open)
    }
}

impl Definition {
    /// Returns the things that several people can share with this configuration, in words.
    /// Returns nothing if the configuration states that these people trust each other.
    pub fn shared_by_guests(&self, config: &Value) -> Vec<&str> {
        let Some((sharing, table)) = self.sharing.as_ref().zip(self.channels.as_ref()) else {
            return Vec::new();
        };
        if Directives::of(config).is_ok_and(|it| it.people_trust_each_other == Some(true)) {
            return Vec::new();
        }
        let active = table.stated_in(config);
        let has_guests = paths_at(config, &table.stated).iter().any(|(path, channel)| {
            path.last().is_some_and(|name| active.contains(name)) && sharing.admits_several(channel)
        });
        let shared = sharing.unless.iter().filter(|(_, it)| has_guests && !has_any(config, it));
        shared.map(|(words, _)| words.as_str()).collect()
    }
}
