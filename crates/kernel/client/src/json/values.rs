//! Reads the values that JSON writes as one text, number or truth value.

use std::str::FromStr;

use base64::{
    Engine,
    engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use serde_json::Value as Json;

/// Name of the type of durations.
pub const DURATION: &str = "google.protobuf.Duration";
/// Name of the type of masks.
pub const MASK: &str = "google.protobuf.FieldMask";
/// Name of the type of times.
pub const TIME: &str = "google.protobuf.Timestamp";
/// Longest mask, in bytes.
const MASK_BYTES_MAX: usize = 64 << 10;
/// Numbers with a fraction or an exponent may have lost digits from this size on.
const EXACT_MAX: f64 = 9e15;

/// Returns whether a message is one of those of protobuf itself, which JSON writes as texts.
pub fn is_well_known(kind: &MessageDescriptor) -> bool {
    kind.package_name() == "google.protobuf"
}

/// Returns a field by either of its spellings, `requestId` or `request_id`.
pub fn field_named(kind: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    kind.get_field_by_json_name(name).or_else(|| kind.get_field_by_name(name))
}

fn number<T: FromStr>(json: &Json) -> Option<T> {
    match json {
        Json::String(text) => text.parse().ok(),
        // Rust prints 2e9 and 5.0 as whole numbers.
        Json::Number(number) if number.is_f64() => {
            number.as_f64().filter(|it| it.abs() < EXACT_MAX)?.to_string().parse().ok()
        }
        Json::Number(number) => number.to_string().parse().ok(),
        _ => None,
    }
}

/// Returns a path below a message with the names of the protos. The key of a map stays as it is.
fn proto_path(kind: &MessageDescriptor, path: &str) -> Option<String> {
    let mut within: Option<MessageDescriptor> = Some(kind.clone());
    let mut names: Vec<String> = Vec::new();
    for name in path.split('.') {
        let Some(kind) = &within else {
            names.push(name.to_owned());
            continue;
        };
        let field: FieldDescriptor = field_named(kind, name)?;
        names.push(field.name().to_owned());
        within = field.kind().as_message().filter(|_| !field.is_map()).cloned();
    }
    Some(names.join("."))
}

/// Returns the paths of a mask, which refer to a message beside the mask. An unknown path passes,
/// so that the service refuses it in its own words.
fn mask_paths(mask: &FieldDescriptor, text: &str) -> Vec<Value> {
    let translate = |path: &str| {
        let mut siblings = mask.parent_message().fields();
        let known = siblings.find_map(|it| proto_path(it.kind().as_message()?, path));
        Value::String(known.unwrap_or_else(|| path.to_owned()))
    };
    text.split_terminator(',').map(str::trim).map(translate).collect()
}

/// Returns one value of a field; none if the JSON is not as [`expected`].
pub fn read(field: &FieldDescriptor, json: &Json) -> Option<Value> {
    Some(match field.kind() {
        Kind::String => Value::String(json.as_str()?.to_owned()),
        Kind::Bool => Value::Bool(json.as_bool()?),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(number(json)?),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(number(json)?),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(number(json)?),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(number(json)?),
        Kind::Float => Value::F32(number(json)?),
        Kind::Double => Value::F64(number(json)?),
        Kind::Bytes => {
            let text: &str = json.as_str()?.trim_end_matches('=');
            let bytes = STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text));
            Value::Bytes(bytes.ok()?.into())
        }
        Kind::Enum(kind) => Value::EnumNumber(match json {
            Json::String(name) => kind.get_value_by_name(name)?.number(),
            _ => kind.get_value(number(json)?)?.number(),
        }),
        Kind::Message(kind) if kind.full_name() == MASK => {
            let text: &str = json.as_str().filter(|text| text.len() <= MASK_BYTES_MAX)?;
            let mut mask = DynamicMessage::new(kind);
            mask.set_field_by_name("paths", Value::List(mask_paths(field, text)));
            Value::Message(mask)
        }
        Kind::Message(kind) => Value::Message(DynamicMessage::deserialize(kind, json).ok()?),
    })
}

/// Says in words which JSON a kind of field takes.
pub fn expected(kind: &Kind) -> String {
    let whole = |first: i64, last: u64| format!("a whole number from {first} to {last}");
    match kind {
        Kind::String => "a text in quotes".into(),
        Kind::Bool => "true or false, without quotes".into(),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => whole(i32::MIN.into(), i32::MAX as u64),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => whole(i64::MIN, i64::MAX as u64),
        Kind::Uint32 | Kind::Fixed32 => whole(0, u32::MAX.into()),
        Kind::Uint64 | Kind::Fixed64 => whole(0, u64::MAX),
        Kind::Float | Kind::Double => "a number".into(),
        Kind::Bytes => "the bytes in Base64".into(),
        Kind::Enum(kind) => {
            let names: Vec<String> = kind.values().map(|it| it.name().to_owned()).collect();
            format!("one of {}", names.join(", "))
        }
        Kind::Message(kind) => match kind.full_name() {
            DURATION => r#"seconds in a text, like "90s""#.into(),
            TIME => r#"a time like "2030-01-31T12:00:00Z""#.into(),
            MASK => r#"one text of at most 64 KiB, like "spec.priority,spec.labels""#.into(),
            _ => "an object".into(),
        },
    }
}
