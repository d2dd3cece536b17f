//! The waits of `ApplyManifest`, which share one deadline.

use std::time::Duration;

use fleet_client::{Client, wait};
use fleet_manifest::{
    Note, Refusal,
    apply::{Begun, Waits},
};
use fleet_proto::v1::{WaitForAgentsRequest, WaitForChangeRequest, watch_wait_request::Wait};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::admission::Share;

/// Asks `WaitService` in the caller's name.
pub(super) struct Verdicts<'a> {
    client: &'a Client,
    share: &'a Share,
    note: Note<'a>,
    deadline: Instant,
}

impl<'a> Verdicts<'a> {
    pub(super) fn new(
        client: &'a Client,
        share: &'a Share,
        note: Note<'a>,
        timeout_seconds: u32,
    ) -> Self {
        let deadline = Instant::now() + Duration::from_secs(timeout_seconds.into());
        Self { client, share, note, deadline }
    }

    fn time_left(&self) -> Option<prost_types::Duration> {
        self.deadline.saturating_duration_since(Instant::now()).try_into().ok()
    }

    async fn ask(&self, request: Wait) -> Result<(), Refusal> {
        let verdict = wait::follow(self.client, request, |_| {}).await.and_then(wait::into_result);
        verdict.map(drop).map_err(|status| Refusal::of(&status.into()))
    }
}

impl Waits for Verdicts<'_> {
    fn turn(&self) -> BoxFuture<'_, Box<dyn Send>> {
        Box::pin(async { Box::new(self.share.turn().await) as Box<dyn Send> })
    }

    fn change(&self, Begun { fleet, number }: Begun) -> BoxFuture<'_, Result<(), Refusal>> {
        let request = WaitForChangeRequest {
            fleet: format!("fleets/{fleet}"),
            number,
            timeout: self.time_left(),
        };
        Box::pin(self.ask(Wait::Change(request)))
    }

    fn leave(&self, changes: &[Begun]) {
        for Begun { fleet, number } in changes {
            (self.note)(format!("change {number} of fleet {fleet} goes on: see WaitForChange"));
        }
    }

    fn agents(&self, mut request: WaitForAgentsRequest) -> BoxFuture<'_, Result<(), Refusal>> {
        request.timeout = self.time_left();
        Box::pin(self.ask(Wait::Agents(request)))
    }
}
