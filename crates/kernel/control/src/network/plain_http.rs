//! Refuses requests that reach a port for gRPC without being gRPC.
//!
//! gRPC sends its errors with the status 200, which any other client takes for a success.

use http::{HeaderValue, Request, Response, StatusCode, header::CONTENT_TYPE};
use serde_json::json;
use tonic::body::Body;

use super::methods::METRICS;

/// Returns the refusal for a request that is neither gRPC nor asks for the metrics.
pub(crate) fn refusal(request: &Request<Body>) -> Option<Response<Body>> {
    let is_grpc = |kind: &HeaderValue| kind.as_bytes().starts_with(b"application/grpc");
    if request.headers().get(CONTENT_TYPE).is_some_and(is_grpc) || request.uri().path() == METRICS {
        return None;
    }
    let error = json!({"error": {
        "code": "GRPC_NEEDED",
        "message": "this port takes only gRPC and GET /metrics: send JSON to the `address` in the \
                    table [webhooks] of a node's configuration, with `management = true` there",
    }});
    let mut response = Response::new(Body::new(format!("{error}\n")));
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Some(response)
}
