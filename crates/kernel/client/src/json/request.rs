//! Turns the JSON of a request into its protobuf message.
//!
//! The reader of `prost-reflect` does not serve here, because its errors name no field, and it
//! turns the mask `spec.environment.TZ` into `spec.environment._t_z`.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    num::NonZeroU32,
};

use fleet_proto::error::{invalid_field, status};
use prost::{Message, bytes::Bytes};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use serde_json::{Map, Value as Json};
use tonic::{Code, Status};

use super::values;

/// Most values in a request. Each takes up to 700 bytes of memory, however short its text is.
const VALUES_MAX: usize = 300_000;
const INVALID: &str = "INVALID_REQUEST";

/// Reads the request of one call.
pub struct Reader {
    /// Type of the request.
    pub message: MessageDescriptor,
    /// Value of the header that stands for `request_id`.
    pub idempotency_key: Option<String>,
    /// If true, no error repeats a value, because clients log errors.
    pub has_secret: bool,
}

/// Returns about how many values a text of JSON has, without building them.
fn count_values(json: &[u8]) -> usize {
    let mut count: usize = 0;
    let mut is_in_text: bool = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_text = !is_in_text,
            b',' | b'[' | b'{' if !is_in_text => count += 1,
            _ => {}
        }
    }
    count
}

fn parse(json: &[u8]) -> Result<Map<String, Json>, Status> {
    // Editors on Windows begin a file with this mark.
    let json: &[u8] = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    if json.is_empty() {
        return Ok(Map::new());
    }
    if count_values(json) > VALUES_MAX {
        let why = format!("a request may have {VALUES_MAX} values: split it");
        return Err(status(Code::OutOfRange, "TOO_LONG", why, &[]));
    }
    let why: String = match serde_json::from_slice(json) {
        Ok(Json::Object(fields)) => return Ok(fields),
        Ok(_) => "the body is no object: send the request's fields within { and }".into(),
        Err(error) => format!("the body is no JSON: {error}"),
    };
    Err(status(Code::InvalidArgument, INVALID, why, &[]))
}

/// Returns the field and its value for a trial that is written as other calls take it, because some
/// calls have `"trial": "30s"` and others `"trialSeconds": 30`.
///
/// Zero is left out, because it means the default in one form, and no trial in the other.
fn other_trial(
    kind: &MessageDescriptor,
    name: &str,
    json: &Json,
) -> Option<(FieldDescriptor, Json)> {
    let (field, value): (&str, Json) = match name {
        "trial" => {
            let seconds: NonZeroU32 = json.as_str()?.strip_suffix('s')?.parse().ok()?;
            ("trial_seconds", seconds.get().into())
        }
        "trial_seconds" | "trialSeconds" => {
            ("trial", format!("{}s", json.as_u64().filter(|it| *it > 0)?).into())
        }
        _ => return None,
    };
    Some((kind.get_field_by_name(field)?, value))
}

impl Reader {
    /// Returns the encoded message.
    pub fn read(&self, json: &[u8]) -> Result<Bytes, Status> {
        let mut request: DynamicMessage = self.fields(&self.message, &parse(json)?, "")?;
        if let Some(key) = &self.idempotency_key
            && let Some(Value::String(id)) = request.get_field_by_name_mut("request_id")
        {
            if !id.is_empty() && id != key {
                let why = "differs from the header Idempotency-Key: send only one of them";
                return Err(invalid_field("INVALID_REQUEST_ID", "request_id", id, why));
            }
            id.clone_from(key);
        }
        Ok(request.encode_to_vec().into())
    }

    /// Returns a value as an error shows it. Lists and objects may hold anything, keys too.
    fn shown(&self, json: &Json) -> String {
        match json {
            _ if self.has_secret => "(hidden)".into(),
            Json::Array(_) => "[…]".into(),
            Json::Object(_) => "{…}".into(),
            Json::String(text) => format!("{text:.120}"),
            other => other.to_string(),
        }
    }

    fn wrong(&self, path: &str, json: &Json, expected: &str) -> Status {
        let value: String = self.shown(json);
        invalid_field(INVALID, path, &value, format!("`{value}` does not fit: write {expected}"))
    }

    /// Reads a message. `prefix` is its path in the request, with a final dot.
    fn fields(
        &self,
        kind: &MessageDescriptor,
        fields: &Map<String, Json>,
        prefix: &str,
    ) -> Result<DynamicMessage, Status> {
        let mut message = DynamicMessage::new(kind.clone());
        let mut stated: BTreeSet<String> = BTreeSet::new();
        for (name, json) in fields {
            let named = values::field_named(kind, name).map(|it| (it, Cow::Borrowed(json)));
            let other = || other_trial(kind, name, json).map(|(it, json)| (it, Cow::Owned(json)));
            let Some((field, json)) = named.or_else(other) else {
                let known: Vec<String> = kind.fields().map(|it| it.json_name().into()).collect();
                let why = format!("{} has only the fields [{}]", kind.name(), known.join(", "));
                let path = format!("{prefix}{name:.120}");
                return Err(invalid_field(INVALID, &path, &self.shown(json), why));
            };
            let json: &Json = &json;
            if json.is_null() {
                continue;
            }
            let path = format!("{prefix}{}", field.name());
            let oneof = field.containing_oneof();
            if !stated.insert(oneof.as_ref().map_or(field.name(), |it| it.name()).to_owned()) {
                let why = "is stated twice, or beside a field that excludes it: keep one of them";
                return Err(invalid_field(INVALID, &path, &self.shown(json), why));
            }
            message.set_field(&field, self.field(&field, json, &path)?);
        }
        Ok(message)
    }

    fn field(&self, field: &FieldDescriptor, json: &Json, path: &str) -> Result<Value, Status> {
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let entries =
                    json.as_object().ok_or_else(|| self.wrong(path, json, "an object"))?;
                let mut map = HashMap::new();
                for (key, value) in entries {
                    let path = format!("{path}.{key:.120}");
                    let key = Json::from(key.as_str());
                    let key: Value = self.value(&entry.map_entry_key_field(), &key, &path)?;
                    let value: Value = self.value(&entry.map_entry_value_field(), value, &path)?;
                    map.insert(key.into_map_key().expect("the kind of a key"), value);
                }
                Ok(Value::Map(map))
            }
            _ if field.is_list() => {
                let items = json.as_array().ok_or_else(|| self.wrong(path, json, "a list"))?;
                let read = |(at, item)| self.value(field, item, &format!("{path}[{at}]"));
                items.iter().enumerate().map(read).collect::<Result<_, _>>().map(Value::List)
            }
            _ => self.value(field, json, path),
        }
    }

    /// Reads a single value of a field, or one item of its list.
    fn value(&self, field: &FieldDescriptor, json: &Json, path: &str) -> Result<Value, Status> {
        match (field.kind(), json) {
            (Kind::Message(kind), Json::Object(fields)) if !values::is_well_known(&kind) => {
                self.fields(&kind, fields, &format!("{path}.")).map(Value::Message)
            }
            (kind, _) => values::read(field, json)
                .ok_or_else(|| self.wrong(path, json, &values::expected(&kind))),
        }
    }
}
