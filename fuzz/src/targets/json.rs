//! The requests of the public API as JSON.

#[path = "../../../crates/kernel/client/src/json/request.rs"]
mod request;
#[path = "../../../crates/kernel/client/src/json/values.rs"]
mod values;

use fleet_proto::{error::all_metadata, json::pool};
use prost_reflect::{DynamicMessage, MessageDescriptor};
use serde_json::Value;

use self::request::Reader;
use crate::{Check, Input};

pub const CHECKS: &[Check] = &[request_agrees_with_protobuf, refusal_repeats_no_secret];

/// Splits an input such as `GetAgent {}` into the type of a request and its JSON.
fn typed(input: &Input) -> Option<(MessageDescriptor, &str)> {
    let (method, json) = input.text()?.split_once(' ')?;
    Some((pool().get_message_by_name(&format!("fleet.v1.{method}Request"))?, json))
}

/// Returns the standard JSON of a message. Leaves out the mask, whose keys we spell differently.
fn canonical(mut message: DynamicMessage) -> Value {
    message.clear_field_by_name("update_mask");
    serde_json::to_value(message).expect("an accepted request has JSON")
}

fn request_agrees_with_protobuf(input: &Input) -> Option<()> {
    let (kind, json) = typed(input)?;
    let reader = Reader { message: kind.clone(), idempotency_key: None, has_secret: false };
    let read = |json: &str| {
        let bytes = reader.read(json.as_bytes()).ok()?;
        Some(canonical(DynamicMessage::decode(kind.clone(), bytes).expect("valid protobuf")))
    };
    let ours = read(json)?;
    assert_eq!(read(&ours.to_string()).as_ref(), Some(&ours));
    let theirs = DynamicMessage::deserialize(kind, serde_json::from_str::<Value>(json).ok()?);
    assert_eq!(canonical(theirs.ok()?), ours);
    Some(())
}

/// Appends a secret to each text that is no key.
pub fn plant(json: &mut Value, secret: &str) {
    match json {
        Value::String(text) => text.push_str(secret),
        Value::Array(items) => items.iter_mut().for_each(|it| plant(it, secret)),
        Value::Object(fields) => fields.values_mut().for_each(|it| plant(it, secret)),
        _ => {}
    }
}

fn refusal_repeats_no_secret(input: &Input) -> Option<()> {
    const SECRET: &str = "§secret";
    let (message, json) = typed(input)?;
    let mut json: Value = serde_json::from_str(json).ok()?;
    (!json.to_string().contains(SECRET)).then_some(())?;
    plant(&mut json, SECRET);
    let reader = Reader { message, idempotency_key: None, has_secret: true };
    let refusal = reader.read(json.to_string().as_bytes()).err()?;
    let shown = format!("{} {:?}", refusal.message(), all_metadata(&refusal));
    assert!(!shown.contains(SECRET), "{shown}");
    Some(())
}
