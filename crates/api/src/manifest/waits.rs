//! The waits of `ApplyManifest`, which share one deadline.

use std::time::Duration;

use anyhow::Result;
use fleet_client::{Client, wait};
use fleet_manifest::{
    Note,
    apply::{Begun, Waits},
};
use fleet_proto::v1::{WaitForAgentsRequest, WaitForChangeRequest, watch_wait_request::Wait};
use tokio::time::Instant;

/// Asks `WaitService` in the caller's name.
pub(super) struct Verdicts<'a> {
    client: &'a Client,
    note: Note<'a>,
    deadline: Instant,
}

impl<'a> Verdicts<'a> {
    pub(super) fn new(client: &'a Client, note: Note<'a>, timeout_seconds: u32) -> Self {
        let deadline = Instant::now() + Duration::from_secs(timeout_seconds.into());
        Self { client, note, deadline }
    }

    fn time_left(&self) -> Option<prost_types::Duration> {
        self.deadline.saturating_duration_since(Instant::now()).try_into().ok()
    }

    async fn ask(&self, request: Wait) -> Result<()> {
        wait::into_result(wait::follow(self.client, request, |_| {}).await?)?;
        Ok(())
    }
}

impl Waits for Verdicts<'_> {
    async fn changes(&self, changes: &[Begun]) -> Result<()> {
        for change in changes {
            let request = WaitForChangeRequest {
                fleet: format!("fleets/{}", change.fleet),
                number: change.number,
                timeout: self.time_left(),
            };
            self.ask(Wait::Change(request)).await?;
        }
        Ok(())
    }

    fn leave(&self, changes: &[Begun]) {
        for Begun { fleet, number } in changes {
            (self.note)(format!("change {number} of fleet {fleet} goes on: see WaitForChange"));
        }
    }

    async fn agents(&self, request: WaitForAgentsRequest) -> Result<()> {
        self.ask(Wait::Agents(WaitForAgentsRequest { timeout: self.time_left(), ..request })).await
    }
}
