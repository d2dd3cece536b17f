//! Calls hosts for the moves and restarts that wait.
//!
//! The agent's host says whether the agent works, and the next node updates its copy of the HOME.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fleet_control::leader::{
    Leader,
    driver::{Duty, Next, Rhythm},
};
use fleet_core::scheduler::interruption::Work;
use fleet_proto::host::{
    ReadWorkRequest, ReadWorkResponse, SecureHomeRequest,
    attempt_service_client::AttemptServiceClient,
};
use fleet_types::{AgentId, Generation, NodeId};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::attempt::Channels;

/// Longest time for a call to a host. A longer round of a copy goes on without the call.
const CALL_MAX: Duration = Duration::from_secs(15);
/// Pause between two rounds of a copy for which a move waits.
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// A call that concerns one agent.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Call {
    /// Asks the agent's node for the agent's work.
    Work(AgentId, NodeId),
    /// Asks the agent's next node for a round of its copy.
    Round(AgentId, NodeId, Generation),
}

async fn read_work(leader: &Leader, mut client: AttemptServiceClient<Channel>, agent: &AgentId) {
    let request: ReadWorkRequest = ReadWorkRequest { agent: agent.to_string() };
    let Ok(answer) = timeout(CALL_MAX, client.read_work(request)).await else { return };
    // A host that is out of reach gives no reason to wait.
    let ReadWorkResponse { work, pause_ms } =
        answer.map(tonic::Response::into_inner).unwrap_or_default();
    let work: Work = if work.is_empty() { Work::Idle } else { Work::Other(work) };
    leader.observed.turns.note_work(agent, work);
    sleep(Duration::from_millis(pause_ms.into()).min(CALL_MAX)).await;
}

/// Makes a call, and returns the call once it may be repeated.
async fn make(leader: &Leader, channels: &Channels, call: Call) -> Call {
    let (Call::Work(agent, node) | Call::Round(agent, node, _)) = &call;
    let channel: Option<Arc<Channel>> = channels.to(leader, *node);
    let Some(mut client) = channel.as_deref().cloned().map(AttemptServiceClient::new) else {
        return call;
    };
    if let Call::Round(.., Generation(generation)) = call {
        let request: SecureHomeRequest =
            SecureHomeRequest { agent: agent.to_string(), generation, is_copy: true };
        // The node's next report shows the result, and explains a failure.
        let _ = timeout(CALL_MAX, client.secure_home(request)).await;
        leader.copies.call(*node);
        sleep(ROUND_PAUSE).await;
    } else {
        read_work(leader, client, agent).await;
    }
    call
}

pub(super) const RHYTHM: Rhythm = Rhythm::new("preparation of moves and restarts", &[]);

/// Makes the calls that are due, each only once at a time. Never returns.
pub(super) async fn run(leader: Leader, mut duty: Duty) {
    let channels: Channels = Channels::default();
    let mut open: BTreeSet<Call> = BTreeSet::new();
    let mut calls: FuturesUnordered<_> = FuturesUnordered::new();
    loop {
        let signal = async {
            tokio::select! {
                asked = leader.observed.turns.questions() => {
                    asked.into_iter().map(|(agent, node)| Call::Work(agent, node)).collect()
                }
                wanted = leader.copies.wanted_rounds() => {
                    let round = |(agent, node, generation)| Call::Round(agent, node, generation);
                    wanted.into_iter().map(round).collect()
                }
                Some(call) = calls.next() => {
                    open.remove(&call);
                    Vec::new()
                }
            }
        };
        let due: Vec<Call> = duty.rest_or(Next::Change, signal).await.unwrap_or_default();
        for call in due.into_iter().filter(|call| open.insert(call.clone())) {
            calls.push(make(&leader, &channels, call));
        }
    }
}
