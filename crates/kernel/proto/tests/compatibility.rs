//! Checks that clients and nodes of the last release still understand this version.
//!
//! `cluster-tests/fixtures` holds the protobuf descriptors of that release. Everything in them must
//! still exist, with the same numbers and types, except for [`REMOVED`]. Additions are allowed.

#[path = "compatibility/later_fields.rs"]
mod later_fields;

use std::collections::BTreeSet;

use fleet_proto::DESCRIPTORS;
use prost::Message;
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MapKey,
    MessageDescriptor, MethodDescriptor, ReflectMessage, Value,
};

const RELEASED: &[u8] = include_bytes!("../../../../cluster-tests/fixtures/api-2d8ede4.bin");

/// The methods, messages and fields that this version has removed. A message takes its fields
/// along. Each public name has an upgrade step in the changelog. Empty the list after a release.
const REMOVED: &[&str] = &[
    "fleet.internal.host.v1.AgentHostService.TailLogs",
    "fleet.internal.host.v1.CheckPathResponse.copied_generation",
    "fleet.internal.host.v1.CheckPathResponse.passes_errors",
    "fleet.internal.host.v1.FindAgentResponse.is_moving",
    "fleet.internal.lease.v1.RenewRequest.holds_answers",
    "fleet.internal.lease.v1.RenewRequest.overdue_agents",
    "fleet.internal.lease.v1.RenewRequest.uncopied_agents",
    "fleet.internal.lease.v1.RenewResponse.hold_answers",
    "fleet.internal.lease.v1.RenewResponse.is_doubted",
    "fleet.internal.raft.v1.RequestVoteRequest.leadership_transfer",
    "fleet.internal.storage.v1.HttpRequest.accepted_by_generation",
    "fleet.v1.ClusterService.SeparateFleets",
    "fleet.v1.ClusterService.SetCompatibility",
    "fleet.v1.ClusterStatus.compatibility",
    "fleet.v1.Compatibility",
    "fleet.v1.GetCallerResponse.retries_run_again",
    "fleet.v1.SeparateFleetsRequest",
    "fleet.v1.SeparateFleetsResponse",
    "fleet.v1.SetCompatibilityRequest",
    "fleet.v1.SetCompatibilityResponse",
    "fleet.v1.Task.result_as_text",
    "fleet.v1.WebhookStatus.expired",
    "fleet.v1.WebhookStatus.last_loss",
    "fleet.v1.WebhookStatus.last_loss_time",
];

/// Depth to which test messages are filled. Some messages may contain themselves.
const DEPTH_MAX: usize = 4;

fn pool(bytes: &[u8]) -> DescriptorPool {
    DescriptorPool::decode(bytes).expect("valid descriptors")
}

/// Describes everything about a field that its encoding and its JSON form depend on.
fn field_text(field: &FieldDescriptor) -> String {
    let kind = match field.kind() {
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(values) => values.full_name().to_owned(),
        plain => format!("{plain:?}"),
    };
    let cardinality = match field.cardinality() {
        Cardinality::Repeated if field.is_map() => "map",
        Cardinality::Repeated if field.is_packed() => "packed",
        Cardinality::Repeated => "repeated",
        Cardinality::Optional if field.supports_presence() => "optional",
        Cardinality::Optional => "plain",
        Cardinality::Required => "required",
    };
    let oneof = field.containing_oneof().filter(|oneof| !oneof.is_synthetic());
    let oneof = oneof.map(|oneof| format!(" in {}", oneof.name())).unwrap_or_default();
    let (parent, number, name) = (field.parent_message().full_name(), field.number(), field.name());
    format!("field {parent}.{name} = {number}: {cardinality} {kind}{oneof}")
}

fn method_text(method: &MethodDescriptor) -> String {
    let side = |streams: bool, message: MessageDescriptor| {
        format!("{}{}", if streams { "stream " } else { "" }, message.full_name())
    };
    let input = side(method.is_client_streaming(), method.input());
    let output = side(method.is_server_streaming(), method.output());
    format!("method {}({input}) returns ({output})", method.full_name())
}

fn value_texts(values: &EnumDescriptor) -> Vec<String> {
    let name = values.full_name();
    values
        .values()
        .map(|value| format!("value {name}.{} = {}", value.name(), value.number()))
        .collect()
}

/// Describes every part of an API in a line of its own.
fn parts(pool: &DescriptorPool) -> Vec<String> {
    let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let methods = methods.map(|method| method_text(&method));
    let messages = pool.all_messages().map(|message| format!("message {}", message.full_name()));
    let fields = pool.all_messages().flat_map(|message| message.fields().collect::<Vec<_>>());
    let fields = fields.map(|field| field_text(&field));
    let values = pool.all_enums().flat_map(|values| value_texts(&values));
    methods.chain(messages).chain(fields).chain(values).collect()
}

/// Returns a value of the field's type that differs from the default.
fn sample(kind: &Kind, depth: usize) -> Value {
    match kind {
        Kind::Double => Value::F64(1.5),
        Kind::Float => Value::F32(1.5),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(-7),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(-7),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(7),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(1 << 40),
        Kind::Bool => Value::Bool(true),
        Kind::String => Value::String("text".into()),
        Kind::Bytes => Value::Bytes(vec![0, 255].into()),
        Kind::Enum(values) => {
            Value::EnumNumber(values.values().last().expect("an enum has values").number())
        }
        Kind::Message(message) => Value::Message(filled(message, depth + 1)),
    }
}

/// Returns a message in which every field has a value. In a `oneof`, only the last field keeps its
/// value.
fn filled(descriptor: &MessageDescriptor, depth: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields().filter(|it| !REMOVED.contains(&it.full_name())) {
        let kind = field.kind();
        if depth == DEPTH_MAX && matches!(kind, Kind::Message(_)) {
            continue;
        }
        let value = match &kind {
            Kind::Message(entry) if field.is_map() => {
                let value = sample(&entry.map_entry_value_field().kind(), depth + 1);
                let key = match entry.map_entry_key_field().kind() {
                    Kind::String => MapKey::String("key".into()),
                    Kind::Uint32 => MapKey::U32(3),
                    Kind::Uint64 => MapKey::U64(3),
                    other => panic!("no sample of a key of type {other:?}"),
                };
                Value::Map([(key, value)].into())
            }
            kind if field.is_list() => Value::List(vec![sample(kind, depth); 2]),
            kind => sample(kind, depth),
        };
        message.set_field(&field, value);
    }
    message
}

/// Returns the entry of [`REMOVED`] that covers a line of [`parts`].
fn removal_of(part: &str) -> Option<&'static str> {
    let name: &str = part.split([' ', '(']).nth(1)?;
    REMOVED.iter().copied().find(|it| name == *it || name.starts_with(&format!("{it}.")))
}

#[test]
fn exactly_the_named_parts_of_the_release_are_gone() {
    let present: BTreeSet<String> = parts(&pool(DESCRIPTORS)).into_iter().collect();
    let released = parts(&pool(RELEASED));
    assert!(released.len() > 1_000, "only {} parts were compared", released.len());
    let missing: Vec<&String> = released.iter().filter(|it| !present.contains(*it)).collect();
    let unnamed: Vec<_> = missing.iter().filter(|it| removal_of(it).is_none()).collect();
    assert!(unnamed.is_empty(), "missing or changed:\n{unnamed:#?}");
    let gone: BTreeSet<&str> = missing.iter().filter_map(|it| removal_of(it)).collect();
    assert_eq!(Vec::from_iter(gone), REMOVED, "list only what is gone, in order");
    assert_eq!(present.iter().find(|it| removal_of(it).is_some()), None, "a name has come back");
}

#[test]
fn released_messages_pass_through_this_version_unchanged() {
    let present = pool(DESCRIPTORS);
    let is_kept = |it: &MessageDescriptor| !it.is_map_entry() && !REMOVED.contains(&it.full_name());
    for descriptor in pool(RELEASED).all_messages().filter(is_kept) {
        let name = descriptor.full_name();
        let sent = filled(&descriptor, 0);
        let same = present.get_message_by_name(name).expect(name);
        let read = DynamicMessage::decode(same, sent.encode_to_vec().as_slice()).expect(name);
        assert_eq!(read.unknown_fields().count(), 0, "{name} has fields that are not understood");
        let answer = read.encode_to_vec();
        let back = DynamicMessage::decode(sent.descriptor(), answer.as_slice()).expect(name);
        assert_eq!(back, sent, "{name}");
    }
}
