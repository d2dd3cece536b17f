//! Copies the fields that a field mask names from one API message to another.

use prost::Message;
use prost_reflect::{DynamicMessage, MapKey, ReflectMessage, Value};

use crate::json::descriptor;

/// Returns `old` with the fields in `paths` taken from `new`. `name` is the full protobuf name of
/// the messages' type. Without paths, or with the path `*`, all fields come from `new`. A path
/// that goes on after a map names one key of the map.
///
/// # Errors
/// Returns the path and its mistake in words, if a path names no field.
pub fn merge<M: Message + Default>(
    name: &str,
    old: &M,
    new: &M,
    paths: &[String],
) -> Result<M, (String, String)> {
    let dynamic = |message: &M| {
        let bytes = message.encode_to_vec();
        DynamicMessage::decode(descriptor(name), bytes.as_slice())
            .expect("an encoded message decodes by its own descriptor")
    };
    let (mut merged, new) = (dynamic(old), dynamic(new));
    if paths.is_empty() || paths == ["*"] {
        merged = new;
    } else {
        for path in paths {
            let names: Vec<&str> = path.split('.').collect();
            copy(&mut merged, &new, &names).map_err(|why| (path.clone(), why))?;
        }
    }
    let bytes = merged.encode_to_vec();
    Ok(M::decode(bytes.as_slice()).expect("the same type"))
}

fn copy(into: &mut DynamicMessage, from: &DynamicMessage, path: &[&str]) -> Result<(), String> {
    let Some((name, rest)) = path.split_first() else { return Ok(()) };
    let descriptor = into.descriptor();
    let Some(field) = descriptor.get_field_by_name(name) else {
        let known: Vec<String> = descriptor.fields().map(|field| field.name().into()).collect();
        return Err(format!("{name:?} is no field of {}: {}", descriptor.name(), known.join(", ")));
    };
    if rest.is_empty() {
        if from.has_field(&field) {
            into.set_field(&field, from.get_field(&field).into_owned());
        } else {
            into.clear_field(&field);
        }
        return Ok(());
    }
    let (old, new) = (into.get_field(&field).into_owned(), from.get_field(&field).into_owned());
    if let (Value::Map(old), Value::Map(new)) = (&old, &new) {
        let key = MapKey::String(rest.join(".").trim_matches('`').to_owned());
        let mut map = old.clone();
        match new.get(&key) {
            Some(value) => map.insert(key, value.clone()),
            None => map.remove(&key),
        };
        let set = into.try_set_field(&field, Value::Map(map));
        return set.map_err(|_| format!("the keys of {name:?} are no texts"));
    }
    let (Value::Message(mut old), Value::Message(new)) = (old, new) else {
        return Err(format!("{name:?} has no fields of its own"));
    };
    copy(&mut old, &new, rest)?;
    into.set_field(&field, Value::Message(old));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::v1::{Agent, AgentSpec, ResourceLimits};

    #[test]
    fn only_named_fields_change() {
        let agent = |priority, memory_bytes, processes| Agent {
            spec: Some(AgentSpec {
                priority,
                limits: Some(ResourceLimits { memory_bytes, processes, ..Default::default() }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let merge = |paths: &[&str]| {
            let paths: Vec<String> = paths.iter().map(ToString::to_string).collect();
            super::merge("fleet.v1.Agent", &agent(1, 2, 3), &agent(4, 5, 0), &paths)
        };
        assert_eq!(merge(&["spec.priority"]), Ok(agent(4, 2, 3)));
        assert_eq!(merge(&["spec.limits.processes"]), Ok(agent(1, 2, 0)));
        assert_eq!(merge(&[]), Ok(agent(4, 5, 0)));
        let (path, why) = merge(&["spec.prio"]).unwrap_err();
        assert!(path == "spec.prio" && why.contains("priority"), "{why}");
        assert!(merge(&["spec.priority.x"]).is_err());
        assert_eq!(merge(&["*"]), Ok(agent(4, 5, 0)));
    }

    #[test]
    fn a_path_can_name_one_key_of_a_map() {
        let spec = |pairs: &[(&str, &str)]| AgentSpec {
            environment: pairs
                .iter()
                .map(|(key, value)| ((*key).into(), (*value).into()))
                .collect(),
            ..AgentSpec::default()
        };
        let old = spec(&[("A", "1"), ("B", "1"), ("C", "1")]);
        let paths = ["environment.A".to_owned(), "environment.B".to_owned()];
        let merged = super::merge("fleet.v1.AgentSpec", &old, &spec(&[("A", "2")]), &paths);
        assert_eq!(merged, Ok(spec(&[("A", "2"), ("C", "1")])));
    }
}
