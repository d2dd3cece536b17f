//! Finds out whether the cluster goes on without this node.
//!
//! # Problem
//! After a recovery with one voter, somebody may start the other voters with their old data. Two of
//! them are a majority of the old cluster, and would start its agents a second time.
//!
//! # Choice
//! A voter stands for no election before the other voters have answered, or have had 1 s to do so.
//! A voter that knows of the recovery refuses the call. A refusal that arrives later, for instance
//! after an interrupted connection, counts as well. The user of this crate then ends the vote of
//! the node for good.

use std::time::Duration;

use fleet_proto::{
    raft::{RequestVoteRequest, RequestVoteResponse, raft_service_client::RaftServiceClient},
    storage::Vote,
};
use fleet_types::NodeId;
use futures::future::join_all;
use openraft::{Raft, async_runtime::watch::WatchReceiver};
use tokio::sync::watch;
use tonic::{Status, transport::Channel};

use crate::{
    network::{Dial, Find, note_removal},
    saved::Position,
    state_machine::StateMachine,
    type_config::TypeConfig,
};

/// Longest time to wait for the answers of the other voters.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

/// Returns the position of another voter's log. `channel` leads to the peer listener of `other`.
///
/// # Errors
/// When the voter does not answer, or refuses the node `own`.
pub async fn ask_position(
    channel: Channel,
    own: NodeId,
    other: NodeId,
) -> Result<Position, Status> {
    let last = ask(channel, own, other).await?.last_log_id.unwrap_or_default();
    Ok(Position { term: last.term, index: last.index })
}

/// Returns the vote and the last entry of another voter, and changes neither.
pub(crate) async fn ask(
    channel: Channel,
    own: NodeId,
    other: NodeId,
) -> Result<RequestVoteResponse, Status> {
    // The voter refuses term 0, and a refusal names the last entry that the voter has.
    let request = RequestVoteRequest {
        vote: Some(Vote { term: 0, node_id: own.0, committed: false }),
        last_log_id: None,
        pre_vote: true,
        target: other.0,
        address: String::new(),
        handed_over_by: None,
    };
    Ok(RaftServiceClient::new(channel).request_vote(request).await?.into_inner())
}

/// Returns the other members with their addresses.
pub(crate) fn others(
    raft: &Raft<TypeConfig, StateMachine>,
    find: &Find,
    own: u64,
) -> Vec<(u64, String)> {
    let members = raft.metrics().borrow_watched().membership_config.clone();
    let others = members.nodes().filter(|(node, _)| **node != own);
    others
        .map(|(node, known)| (*node, find(NodeId(*node)).unwrap_or_else(|| known.0.clone())))
        .collect()
}

/// Returns whether the node may stand for elections, because no voter says that it was removed.
pub(crate) async fn ask_first(
    raft: Raft<TypeConfig, StateMachine>,
    dial: Dial,
    find: Find,
    own: u64,
    removed: watch::Sender<bool>,
) -> bool {
    let others: Vec<(u64, String)> = others(&raft, &find, own);
    let answers = others.iter().map(|(other, address)| async {
        // A voter that is down says nothing, and must not keep the others from electing a leader.
        let ask = async {
            let channel = dial(NodeId(*other), address)?;
            ask_position(channel, NodeId(own), NodeId(*other)).await
        };
        if let Ok(Err(refusal)) = tokio::time::timeout(PATIENCE, ask).await {
            note_removal(&removed, &refusal);
        }
    });
    join_all(answers).await;
    !*removed.borrow()
}
