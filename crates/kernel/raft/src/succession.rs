//! Ends the term of a leader that has handed over, even if nobody can call it.
//!
//! Such a leader sends no heartbeats, so no answer tells it of a higher vote. It asks for one.

use std::time::Duration;

use fleet_types::NodeId;
use futures::future::join_all;
use openraft::{Raft, async_runtime::watch::WatchReceiver, raft::VoteRequest};
use tokio::time::{sleep, timeout};

use crate::{
    codec::{get_log_id, get_vote},
    network::{Dial, Find},
    pacing, removal,
    state_machine::StateMachine,
    type_config::{TypeConfig, Vote},
};

/// Pause before each round of questions. A successor that can call this node does so earlier.
const PAUSE: Duration = Duration::from_millis(250);

/// Asks the other members for their votes, for as long as this node has the vote `led`.
pub(crate) async fn follow(
    raft: Raft<TypeConfig, StateMachine>,
    dial: Dial,
    find: Find,
    led: Vote,
) {
    let own = NodeId(led.leader_id.node_id);
    let adopt = async |other: NodeId, address: String| {
        let asking = removal::ask(dial(other, &address).ok()?, own, other);
        let answer = timeout(removal::PATIENCE, asking).await.ok()?.ok()?;
        let seen: Vote = get_vote(answer.vote).ok().filter(|it| it.leader_id > led.leader_id)?;
        // Nobody gets the answer to this request, so the node only stores the higher vote.
        let higher = Vote { committed: false, ..seen };
        let mut request = VoteRequest::new(higher, answer.last_log_id.map(get_log_id));
        request.leadership_transfer_from = Some(led);
        raft.vote(request).await.ok()
    };
    sleep(PAUSE).await;
    while pacing::vote(&raft) == led && raft.metrics().borrow_watched().running_state.is_ok() {
        let others = removal::others(&raft, &find, own.0).into_iter();
        join_all(others.map(|(other, address)| adopt(NodeId(other), address))).await;
        sleep(PAUSE).await;
    }
}
