//! Finds the values that an update erases by leaving them out.
//!
//! The comparison needs the result of the update, because the server fills some omitted fields
//! with defaults. Such an omission erases nothing if the default equals the present value.

use prost::Name;
use prost_reflect::{DynamicMessage, FieldDescriptor, ReflectMessage, Value};

use crate::json::dynamic;

/// Returns the paths of the fields, keys and lists of `old` that lose a value because `stated`
/// lacks that value. `result` is the record after the update. All paths begin with `path`.
pub fn erased<M: Name>(path: &str, old: &M, stated: &M, result: &M) -> Vec<String> {
    let mut paths = in_message(path, &dynamic(old), &dynamic(stated), &dynamic(result));
    paths.sort();
    paths
}

fn value_of<'a>(message: &'a DynamicMessage, field: &FieldDescriptor) -> Option<&'a Value> {
    message.fields().find(|(it, _)| it == field).map(|(_, value)| value)
}

fn in_message(
    path: &str,
    old: &DynamicMessage,
    stated: &DynamicMessage,
    result: &DynamicMessage,
) -> Vec<String> {
    let mut paths = Vec::new();
    for (field, old) in old.fields() {
        // The words of a command are one value, which a new command replaces.
        if field.name() == "command" && stated.has_field(&field) {
            continue;
        }
        let path = format!("{path}.{}", field.name());
        paths.extend(in_value(path, old, value_of(stated, &field), value_of(result, &field)));
    }
    paths
}

fn in_value(
    path: String,
    old: &Value,
    stated: Option<&Value>,
    result: Option<&Value>,
) -> Vec<String> {
    let is_erased: bool = match (old, result) {
        // A duration is one value, although it has two fields.
        (Value::Message(old), Some(Value::Message(result)))
            if old.descriptor().package_name() != "google.protobuf" =>
        {
            let empty = DynamicMessage::new(old.descriptor());
            let stated = stated.and_then(Value::as_message).unwrap_or(&empty);
            return in_message(&path, old, stated, result);
        }
        (Value::Map(old), Some(Value::Map(result))) => {
            let entries = old.iter().flat_map(|(key, old)| {
                let path = format!("{path}.{}", key.as_str().unwrap_or_default());
                let stated = stated.and_then(Value::as_map).and_then(|it| it.get(key));
                in_value(path, old, stated, result.get(key))
            });
            return entries.collect();
        }
        (Value::List(old), Some(Value::List(result))) => old.iter().any(|it| !result.contains(it)),
        // A stated message may be empty, and then erases all its fields.
        (Value::Message(_), None) => true,
        _ => stated.is_none() && result != Some(old),
    };
    if is_erased { vec![path] } else { Vec::new() }
}
