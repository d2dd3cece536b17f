//! Canonical proto3 JSON of API messages, generated from their descriptors.

use std::sync::OnceLock;

use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, decode_key, skip_field},
};
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::Value;

use crate::DESCRIPTORS;

/// Number of the field `source_code_info`, in which the descriptor of a file has its comments.
const COMMENTS_FIELD: u32 = 9;

/// A `google.protobuf.FileDescriptorSet` whose files stay encoded.
#[derive(Message)]
struct EncodedFiles {
    #[prost(bytes = "vec", repeated, tag = "1")]
    files: Vec<Vec<u8>>,
}

/// Removes the comments from encoded descriptors, without decoding them.
fn without_comments(descriptors: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut set: EncodedFiles = EncodedFiles::decode(descriptors)?;
    for file in &mut set.files {
        let mut kept: Vec<u8> = Vec::new();
        let mut rest: &[u8] = file;
        while !rest.is_empty() {
            let start: &[u8] = rest;
            let (number, wire_type) = decode_key(&mut rest)?;
            skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
            if number != COMMENTS_FIELD {
                kept.extend_from_slice(&start[..start.len() - rest.len()]);
            }
        }
        *file = kept;
    }
    Ok(set.encode_to_vec())
}

/// Returns the descriptors of all messages and services, without their comments.
///
/// Comments are two thirds of the descriptors. They would cost each daemon, and each command that
/// prints JSON, the time to decode them and 6 MB.
pub fn pool() -> &'static DescriptorPool {
    static POOL: OnceLock<DescriptorPool> = OnceLock::new();
    POOL.get_or_init(|| {
        without_comments(DESCRIPTORS)
            .ok()
            .and_then(|bytes| DescriptorPool::decode(bytes.as_slice()).ok())
            .expect("the committed descriptors are checked by a test")
    })
}

/// Returns a message in the form that code can walk by the descriptors of its fields.
pub(crate) fn dynamic<M: prost::Name>(message: &M) -> DynamicMessage {
    DynamicMessage::decode(descriptor(&M::full_name()), message.encode_to_vec().as_slice())
        .expect("an encoded message decodes by its own descriptor")
}

/// Returns the descriptor of an API message.
pub(crate) fn descriptor(name: &str) -> MessageDescriptor {
    pool().get_message_by_name(name).expect("the name of an API message")
}

/// Returns a message as canonical JSON. `name` is the full protobuf name of its type.
///
/// The JSON includes fields with default values, so that programs find every key.
///
/// # Panics
/// Panics if `name` is not a message of the public API.
pub fn to_json(name: &str, message: &impl Message) -> Value {
    let descriptor = descriptor(name);
    let bytes = message.encode_to_vec();
    let dynamic = DynamicMessage::decode(descriptor, bytes.as_slice())
        .expect("an encoded message decodes by its own descriptor");
    let options = SerializeOptions::new().skip_default_fields(false);
    dynamic
        .serialize_with_options(serde_json::value::Serializer, &options)
        .expect("a message always has a JSON form")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_lacks_only_the_comments() {
        let whole = DescriptorPool::decode(DESCRIPTORS).unwrap();
        let mut expected = Vec::from_iter(whole.file_descriptor_protos().cloned());
        expected.iter_mut().for_each(|file| file.source_code_info = None);
        assert!(pool().file_descriptor_protos().eq(&expected));
    }

    #[test]
    fn json_is_canonical_proto3() {
        let node = crate::v1::Node {
            name: "nodes/1".into(),
            state: crate::v1::node::State::Active.into(),
            epoch: 7,
            lease_age: Some(prost_types::Duration { seconds: 1, nanos: 500_000_000 }),
            ..Default::default()
        };
        let json = to_json("fleet.v1.Node", &node);
        assert_eq!(json["state"], "STATE_ACTIVE");
        assert_eq!(json["epoch"], "7", "64-bit integers are strings");
        assert_eq!(json["leaseAge"], "1.500s");
        assert_eq!(json["displayName"], "");
    }
}
