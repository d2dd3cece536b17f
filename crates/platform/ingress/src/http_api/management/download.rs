//! Answers `ManifestService.ExportFleet` with the archive itself, so that any client can save it.

use fleet_client::Client;
use fleet_proto::v1::{ExportFleetRequest, manifest_service_client::ManifestServiceClient};
use futures::{StreamExt, TryStreamExt, stream};
use http::Response;
use hyper::body::Bytes;
use prost::Message;
use tonic::Status;

use crate::http_api::{Body, Error, stream_response};

pub(super) const PATH: &str = "/fleet.v1.ManifestService/ExportFleet";
pub(super) const MEDIA_TYPE: &str = "application/gzip";

/// Waits for the first part, so that an early error gets its status and its reason. A later error
/// breaks the answer off.
pub(super) async fn begin(client: &Client, request: Bytes) -> Result<Response<Body>, Status> {
    let request = ExportFleetRequest::decode(request);
    let request = request.map_err(|error| Status::internal(error.to_string()))?;
    let mut service = ManifestServiceClient::new(client.channel()?);
    let mut parts = service.export_fleet(request).await?.into_inner();
    let parts = stream::iter(parts.message().await?.map(Ok)).chain(parts);
    Ok(stream_response(MEDIA_TYPE, parts.map_ok(|it| Bytes::from(it.data)).map_err(Error::from)))
}
