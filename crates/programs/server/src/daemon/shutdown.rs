//! Hands the agents of this node over while its machine shuts down.
//!
//! 1. Stop all agents, and tell the leader, which moves each agent once the agent has ended.
//! 2. Serve the HOMEs until other nodes have everything that the agents saved.
//! 3. On a voter, stay until the other nodes that shut down have done the same. Otherwise they
//!    could lose the majority, and with it the leases under which their agents still drain.
//!
//! Without a leader the node only stops its agents.

use std::time::Duration;

use fleet_client::{Identity, connect_node};
use fleet_proto::host::{
    ShutDownRequest, ShutDownResponse, shutdown_service_client::ShutdownServiceClient,
};
use fleet_proto::v1::Member;
use fleet_types::{Epoch, NodeId};
use futures::{StreamExt, stream::FuturesUnordered};
use sd_notify::NotifyState;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tonic::Status;

/// Pause between two calls to the leader.
const POLL: Duration = Duration::from_millis(200);
/// Time without an answer of a leader after which the node no longer waits for other nodes.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Longest time for step 2.
const HOMES_MAX: Duration = Duration::from_secs(60);
/// Longest time until the end of step 3. The systemd unit allows 470 s.
const TOTAL_MAX: Duration = Duration::from_secs(450);

/// The calls of one shutdown.
struct Handover<'a> {
    identity: &'a Identity,
    members: watch::Receiver<Vec<Member>>,
    request: ShutDownRequest,
    answered: Instant,
    /// Time at which the last agent had ended.
    stopped: Option<Instant>,
}

impl Handover<'_> {
    async fn call(&self, voter: u64, address: &str) -> Result<ShutDownResponse, Status> {
        let channel = connect_node(self.identity, NodeId(voter), address)?;
        Ok(ShutdownServiceClient::new(channel).shut_down(self.request).await?.into_inner())
    }

    /// Calls all voters at once, because some may be off. Returns the answer of the leader.
    async fn ask(&mut self) -> Option<ShutDownResponse> {
        let elapsed_ms = |at: Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.request.stopped_ms = self.stopped.map(elapsed_ms);
        let voters = self.members.borrow().clone();
        let calls = voters.iter().map(|voter| self.call(voter.node_id, &voter.api_address));
        let mut calls: FuturesUnordered<_> = calls.collect();
        let first = async move {
            loop {
                if let Ok(answer) = calls.next().await? {
                    return Some(answer);
                }
            }
        };
        let answer = timeout(SILENCE_MAX, first).await.ok()??;
        self.answered = Instant::now();
        Some(answer)
    }

    /// Asks the leader until `awaited` is 0, and returns whether that has happened before `end`.
    async fn wait(&mut self, end: Instant, awaited: fn(ShutDownResponse) -> u32) -> bool {
        while Instant::now() < end {
            match self.ask().await.map(awaited) {
                Some(0) => return true,
                None if self.answered.elapsed() >= SILENCE_MAX => break,
                _ => sleep(POLL).await,
            }
        }
        false
    }

    /// Tells the leader again and again, because the leader or the room on other nodes may change.
    async fn announce(&mut self) -> ! {
        loop {
            self.ask().await;
            sleep(POLL).await;
        }
    }
}

/// Shows a step in the log and in `systemctl status`.
fn show(step: &str) {
    tracing::info!("{step}");
    // The log has the text, so that a missing service manager does no harm.
    let _ = sd_notify::notify(&[NotifyState::Status(step)]);
}

/// Awaits `stop_agents`, and returns when the cluster needs this node no longer.
pub(super) async fn hand_over(
    identity: &Identity,
    members: watch::Receiver<Vec<Member>>,
    epoch: Epoch,
    stop_agents: impl Future<Output = ()>,
    votes: bool,
) {
    let began = Instant::now();
    let request = ShutDownRequest { epoch: epoch.0, ..ShutDownRequest::default() };
    let mut handover = Handover { identity, members, request, answered: began, stopped: None };
    show("stops its agents");
    tokio::select! {
        biased;
        () = stop_agents => {}
        () = async { handover.announce().await } => {}
    }
    // A node without an epoch has neither agents nor a leader that would listen.
    if request.epoch == 0 {
        return;
    }
    let stopped = Instant::now();
    handover.stopped = Some(stopped);
    show("hands the HOMEs of its agents over");
    if !handover.wait(stopped + HOMES_MAX, |answer| answer.homes_awaited).await {
        tracing::warn!("other nodes may lack the last changes of some HOMEs, which stay here");
    }
    handover.request.is_finished = true;
    if votes {
        show("keeps its vote until other nodes have stopped their agents");
        handover.wait(began + TOTAL_MAX, |answer| answer.nodes_awaited).await;
    } else if handover.answered.elapsed() < SILENCE_MAX {
        handover.ask().await;
    }
}
