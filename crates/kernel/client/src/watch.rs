//! Reads the stream of the cluster's changes, for `top` and for the page.

use std::time::Duration;

use fleet_proto::v1::{WatchRequest, WatchResponse, watch_service_client::WatchServiceClient};
use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::Client;

/// Longest time to wait for a node. The leader sends a response every second.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Opens the stream at any node that answers. An empty token asks for a snapshot.
pub async fn open(client: &Client, resume_token: &str) -> Result<Streaming<WatchResponse>, Status> {
    let watch = |channel| {
        let request = WatchRequest { resume_token: resume_token.into() };
        async move { WatchServiceClient::new(channel).watch(request).await }
    };
    client.with_attempt(SILENCE_MAX).call(watch).await
}

/// Returns the next response. After an error, the caller opens the stream again.
pub async fn next(stream: &mut Streaming<WatchResponse>) -> Result<WatchResponse, Status> {
    let silent = || Status::unavailable("the node has stopped answering");
    timeout(SILENCE_MAX, stream.message()).await.map_err(|_| silent())??.ok_or_else(silent)
}
