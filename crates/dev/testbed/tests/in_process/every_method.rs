//! Calls any public method with a credential. The cluster tests include this file, too.

use fleet_proto::error::reason;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, Value,
};
use tonic::{Code, Request, Status, client::Grpc, codegen::tokio_stream, transport::Channel};
use tonic_prost::ProstCodec;

/// Returns the public methods that need a credential.
pub fn methods() -> Vec<MethodDescriptor> {
    let pool = DescriptorPool::decode(fleet_proto::DESCRIPTORS).unwrap();
    let services = pool.services().filter(|it| it.package_name() == "fleet.v1");
    let services = services.filter(|it| it.name() != "JoinService");
    services.flat_map(|it| it.methods().collect::<Vec<_>>()).collect()
}

/// Returns a request that names an agent of a fleet wherever a request can name one.
pub fn naming(message: &MessageDescriptor, fleet: &str, depth: u32) -> DynamicMessage {
    let mut request = DynamicMessage::new(message.clone());
    for field in message.fields().filter(|it| !it.is_map()) {
        let is_first =
            |oneof: prost_reflect::OneofDescriptor| oneof.fields().next() == Some(field.clone());
        let value = match (field.kind(), field.name()) {
            _ if !field.containing_oneof().is_none_or(is_first) => continue,
            (Kind::String, "name" | "parent" | "fleet" | "agent" | "names") => {
                Value::String(format!("fleets/{fleet}/agents/a"))
            }
            (Kind::String, "fleet_id") => Value::String(fleet.into()),
            // Only an admin may state bounds, whichever role the method needs.
            (_, "bounds") => continue,
            (Kind::Message(inner), _) if depth > 0 => {
                Value::Message(naming(&inner, fleet, depth - 1))
            }
            _ => continue,
        };
        request.set_field(&field, if field.is_list() { Value::List(vec![value]) } else { value });
    }
    request
}

/// Calls a method for a fleet, and returns the refusal of the credential, if there is one.
pub async fn refusal(
    channel: &Channel,
    method: &MethodDescriptor,
    fleet: &str,
    (header, value): (&'static str, &str),
) -> Option<Status> {
    let mut request = Request::new(tokio_stream::once(naming(&method.input(), fleet, 2)));
    request.metadata_mut().insert(header, value.parse().unwrap());
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.unwrap();
    let codec = ProstCodec::<DynamicMessage, ()>::default();
    let status = grpc.streaming(request, path.parse().unwrap(), codec).await.err()?;
    if fleet_proto::error::metadata(&status, "role").as_deref() == Some("worker") {
        return Some(status);
    }
    assert!(
        !reason(&status).unwrap_or_default().is_empty() && status.code() != Code::Unavailable,
        "{path}: {status:?}"
    );
    matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated).then_some(status)
}
