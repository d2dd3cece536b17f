//! Makes unary calls of the public API whose messages are JSON.
//!
//! `request.rs` and `values.rs` read a request, and `call.rs` sends it to a voter.

pub mod call;
pub mod request;
pub mod values;

use prost::bytes::Bytes;
use prost_reflect::{DynamicMessage, MethodDescriptor, SerializeOptions};
use tonic::Status;

/// Returns whether a method has a route. Machines join without a grant, so the gate would let any
/// role call `JoinService`.
pub fn is_served(method: &MethodDescriptor) -> bool {
    let service = method.parent_service();
    service.package_name() == "fleet.v1"
        && service.name() != "JoinService"
        && !method.is_client_streaming()
        && !method.is_server_streaming()
}

/// Returns a response as JSON. Fields with default values stay, so that programs find every key.
pub fn response_json(method: &MethodDescriptor, response: Bytes) -> Result<Bytes, Status> {
    let unfit = |error: &dyn std::error::Error| {
        Status::internal(format!("the call has succeeded, but its response has no JSON: {error}"))
    };
    let message = DynamicMessage::decode(method.output(), response).map_err(|it| unfit(&it))?;
    let mut json = serde_json::Serializer::new(Vec::new());
    let options = SerializeOptions::new().skip_default_fields(false);
    message.serialize_with_options(&mut json, &options).map_err(|it| unfit(&it))?;
    Ok(json.into_inner().into())
}
