//! Merges JSON configurations.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// Merges `over` into `base`. Objects are merged key by key; any other value is replaced.
pub(crate) fn merge(base: &mut Value, over: &Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            for (key, value) in over {
                merge(base.entry(key.clone()).or_insert(Value::Null), value);
            }
        }
        (base, over) => *base = over.clone(),
    }
}

/// Returns the first dotted key at which `overlay` would change a value that `reserved` sets.
pub(crate) fn first_conflict(overlay: &Value, reserved: &Value) -> Option<String> {
    let (Value::Object(overlay), Value::Object(reserved)) = (overlay, reserved) else {
        return Some(String::new());
    };
    for (key, value) in overlay {
        let Some(kept) = reserved.get(key) else { continue };
        if let Some(rest) = first_conflict(value, kept) {
            return Some(if rest.is_empty() { key.clone() } else { format!("{key}.{rest}") });
        }
    }
    None
}

/// Returns the values at a dotted key. `*` in the key stands for any name.
pub fn values_at<'a>(value: &'a mut Value, key: &str) -> Vec<&'a mut Value> {
    let (first, rest) =
        key.split_once('.').map_or((key, None), |(first, rest)| (first, Some(rest)));
    let entries = value.as_object_mut().into_iter().flatten();
    let found = entries.filter(|(name, _)| first == "*" || first == name.as_str());
    let found = found.map(|(_, value)| value);
    match rest {
        Some(rest) => found.flat_map(|value| values_at(value, rest)).collect(),
        None => found.collect(),
    }
}

/// Returns the values at a dotted key, each with the names on the way. `*` stands for any name.
pub(crate) fn paths_at<'a>(value: &'a Value, key: &str) -> Vec<(Vec<&'a str>, &'a Value)> {
    key.split('.').fold(vec![(Vec::new(), value)], |found, wanted| {
        let mut below = Vec::new();
        for (path, value) in found {
            let entries = value.as_object().into_iter().flatten();
            let entries = entries.filter(|(name, _)| wanted == "*" || wanted == name.as_str());
            below.extend(entries.map(|(name, it)| ([&path[..], &[name.as_str()]].concat(), it)));
        }
        below
    })
}

/// Returns the value at the end of a path of names.
pub(crate) fn get<'a>(value: &'a Value, path: &[&str]) -> Option<&'a Value> {
    path.iter().try_fold(value, |value, name| value.get(name))
}

/// Sets the value at the end of a path of names.
pub(crate) fn set(base: &mut Value, path: &[&str], value: Value) {
    let wrap = |value, name: &&str| Value::from(Map::from_iter([((*name).to_owned(), value)]));
    merge(base, &path.iter().rev().fold(value, wrap));
}

/// Returns the entries of `value` that `other` does not decide, without objects that become empty.
pub(crate) fn without(value: &Value, other: &Value) -> Value {
    let entries = value.as_object().filter(|_| other.is_object()).into_iter().flatten();
    let left = entries.filter_map(|(name, value)| match other.get(name) {
        None => Some((name.clone(), value.clone())),
        Some(other) => {
            let rest = without(value, other);
            rest.as_object().is_some_and(|rest| !rest.is_empty()).then(|| (name.clone(), rest))
        }
    });
    Value::Object(left.collect())
}

/// Returns the dotted keys of all values that differ, without objects around other values.
pub(crate) fn differences(old: &Value, new: &Value) -> Vec<String> {
    let empty = Map::new();
    let (old_keys, new_keys) = match (old, new) {
        (Value::Object(old), Value::Object(new)) => (old, new),
        // A whole object that appears or disappears consists of its keys.
        (Value::Null, Value::Object(new)) if !new.is_empty() => (&empty, new),
        (Value::Object(old), Value::Null) if !old.is_empty() => (old, &empty),
        _ if old == new => return Vec::new(),
        _ => return vec![String::new()],
    };
    let keys: BTreeSet<&String> = old_keys.keys().chain(new_keys.keys()).collect();
    let below = |key: &String| {
        let at = |values: &Map<String, Value>| values.get(key).cloned().unwrap_or(Value::Null);
        let found = differences(&at(old_keys), &at(new_keys)).into_iter();
        let whole =
            |rest: String| if rest.is_empty() { key.clone() } else { format!("{key}.{rest}") };
        found.map(whole).collect::<Vec<_>>()
    };
    keys.into_iter().flat_map(below).collect()
}

/// Merges JSON texts into one configuration. Later texts override earlier ones, and empty texts
/// change nothing.
///
/// # Errors
/// If a text is not JSON.
pub fn combine<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<Value, serde_json::Error> {
    let mut all = Value::Object(serde_json::Map::new());
    for text in texts.into_iter().filter(|text| !text.is_empty()) {
        merge(&mut all, &serde_json::from_str(text)?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn merges_deeply_and_replaces_leaves() {
        let mut base = json!({"a": {"b": 1, "c": [1, 2]}, "d": 1});
        merge(&mut base, &json!({"a": {"c": [3]}, "d": {"e": null}}));
        assert_eq!(base, json!({"a": {"b": 1, "c": [3]}, "d": {"e": null}}));
    }

    #[test]
    fn differences_are_the_keys_of_single_values() {
        let old = json!({"a": {"b": 1, "c": [1], "same": {"x": 1}}, "gone": {"x": 1}, "d": {}});
        let new =
            json!({"a": {"b": 2, "c": [2], "same": {"x": 1}}, "new": {"y": {"z": 1}}, "d": 1});
        assert_eq!(differences(&old, &new), ["a.b", "a.c", "d", "gone.x", "new.y.z"]);
        assert!(differences(&old, &old).is_empty());
    }

    #[test]
    fn finds_values_under_any_name() {
        let mut value = json!({"a": {"x": {"p": 1}, "y": {"p": 2, "q": 3}, "z": 4}, "b": {"p": 5}});
        assert_eq!(values_at(&mut value, "a.*.p"), [&json!(1), &json!(2)]);
        assert_eq!(values_at(&mut value, "b.p"), [&json!(5)]);
        assert!(values_at(&mut value, "c.*").is_empty());
    }
}
