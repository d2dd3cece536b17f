//! Keeps the fields that the client of an update cannot know.
//!
//! Problem: a client that replaces a record sends no field of a later release. On the wire, that
//! looks like the wish to clear the field.
//!
//! Choice: the client states its version, and [`LATER`] lists the fields that the last release
//! lacks. A test compares that list with the descriptors of the release.

use prost::Name;
use prost_reflect::{DynamicMessage, FieldDescriptor, Value};

use crate::json::dynamic;

/// Version of the API of this build. Raise it after each release.
pub const API_VERSION: u32 = 14;
/// Oldest version that an update may state, which is that of the last release.
pub const OLDEST_API_VERSION: u32 = 13;

/// Fields of fleets, agents' specifications and schedules that [`OLDEST_API_VERSION`] lacks.
pub const LATER: [&str; 6] = [
    "fleet.v1.AgentSpec.build",
    "fleet.v1.AgentSpec.host_names",
    "fleet.v1.BotChannel.groups",
    "fleet.v1.Fleet.trials_ignore_chats",
    "fleet.v1.FleetBounds.host_names",
    "fleet.v1.ModelRoute.refusals_skip_fallbacks",
];

fn is_later(field: &FieldDescriptor) -> bool {
    LATER.contains(&field.full_name())
}

/// Gives each unset field of `new` that is in [`LATER`] its value in `old`, except for the fields
/// whose paths are `named`. Returns the paths of the kept fields. All paths begin with `path`.
///
/// A message or an entry of a map that `new` lacks stays removed, with all its fields.
pub fn keep<M: Name + Default>(path: &str, old: &M, new: &mut M, named: &[String]) -> Vec<String> {
    let mut merged: DynamicMessage = dynamic(new);
    let mut kept = restore(path, &dynamic(old), &mut merged, named);
    if !kept.is_empty() {
        *new = merged.transcode_to().expect("the same type");
    }
    kept.sort();
    kept
}

fn restore(
    path: &str,
    old: &DynamicMessage,
    new: &mut DynamicMessage,
    named: &[String],
) -> Vec<String> {
    let mut kept = Vec::new();
    for (field, present) in old.fields() {
        let path = format!("{path}.{}", field.name());
        if new.has_field(&field) {
            kept.extend(restore_below(&path, present, new.get_field_mut(&field), named));
        } else if is_later(&field) && !named.contains(&path) {
            new.set_field(&field, present.clone());
            kept.push(path);
        }
    }
    kept
}

fn restore_below(path: &str, old: &Value, new: &mut Value, named: &[String]) -> Vec<String> {
    match (old, new) {
        (Value::Message(old), Value::Message(new)) => restore(path, old, new, named),
        (Value::Map(old), Value::Map(new)) => {
            let entries = new.iter_mut().filter_map(|(key, stated)| {
                let path = format!("{path}.{}", key.as_str().unwrap_or_default());
                Some(restore_below(&path, old.get(key)?, stated, named))
            });
            entries.flatten().collect()
        }
        _ => Vec::new(),
    }
}
