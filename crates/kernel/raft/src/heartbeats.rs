//! Sends the heartbeats for one follower over one lasting stream.
//!
//! # Problem
//! openraft opens a stream for each heartbeat. That was the largest cost of an idle cluster.
//!
//! # Guarantee
//! An answer belongs to the heartbeat that gets it, on which reads and leases rely. A stream has
//! one heartbeat under way, and a caller that gives up drops the stream with its late answer.

use fleet_proto::raft::{
    AppendEntriesRequest, AppendEntriesResponse, raft_service_client::RaftServiceClient,
};
use futures::{SinkExt, StreamExt, channel::mpsc, stream};
use tonic::{Status, Streaming, transport::Channel};

/// An open stream on which every heartbeat has been answered.
pub(crate) struct HeartbeatStream {
    requests: mpsc::Sender<AppendEntriesRequest>,
    answers: Streaming<AppendEntriesResponse>,
}

fn ended() -> Status {
    Status::unavailable("the stream of heartbeats has ended")
}

impl HeartbeatStream {
    /// Opens a stream with its first heartbeat, and returns the stream with the answer.
    pub(crate) async fn open(
        mut client: RaftServiceClient<Channel>,
        first: AppendEntriesRequest,
    ) -> Result<(Self, AppendEntriesResponse), Status> {
        let (requests, later) = mpsc::channel(1);
        let answers = client.append_entries(stream::iter([first]).chain(later)).await?.into_inner();
        Self { requests, answers }.receive().await
    }

    /// Sends a further heartbeat, and returns the stream with the answer.
    pub(crate) async fn send(
        mut self,
        heartbeat: AppendEntriesRequest,
    ) -> Result<(Self, AppendEntriesResponse), Status> {
        self.requests.feed(heartbeat).await.map_err(|_| ended())?;
        self.receive().await
    }

    async fn receive(mut self) -> Result<(Self, AppendEntriesResponse), Status> {
        let answer = self.answers.message().await?.ok_or_else(ended)?;
        Ok((self, answer))
    }
}
