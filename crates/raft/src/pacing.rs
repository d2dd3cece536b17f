//! Sends heartbeats and starts elections, in place of the timers of openraft.
//!
//! # Problem
//! openraft uses the heartbeat interval as the timeout of a heartbeat, and the election timeout as
//! the timeout of a vote. Short values elect nobody on slow disks or over long distances. Long
//! values notice a dead leader so late that the leases of sound nodes end.
//!
//! # Choice
//! openraft gets the long values, which then serve only as timeouts of calls. This module triggers
//! heartbeats and pre-votes at the short intervals.
//!
//! # Guarantees
//! A voter that hears its leader supports no pre-vote, so a voter that was cut off deposes nobody.
//! No read and no fence relies on these times, because each asks a quorum.

use std::{sync::Arc, time::Duration};

use fleet_types::LeaseTiming;
use openraft::{
    Raft, ServerState, async_runtime::watch::WatchReceiver, errors::Fatal,
    raft::TransferLeaderRequest,
};
use tokio::{
    runtime::Handle,
    time::{Interval, MissedTickBehavior, interval},
};

use crate::{
    election_timer::ElectionTimer,
    state_machine::StateMachine,
    type_config::{TypeConfig, Vote},
};

type Consensus = Raft<TypeConfig, StateMachine>;

fn ticks(period: Duration) -> Interval {
    let mut ticks: Interval = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Returns this node's latest vote.
pub(crate) fn vote(raft: &Consensus) -> Vote {
    raft.server_metrics().borrow_watched().vote
}

fn leads(raft: &Consensus) -> bool {
    raft.server_metrics().borrow_watched().state == ServerState::Leader
}

/// Ends the time for which openraft refuses votes after a heartbeat, which is its long timeout.
pub(crate) async fn release_leader(raft: &Consensus, own: u64) -> Result<(), Fatal<TypeConfig>> {
    let vote: Vote = vote(raft);
    let leader: u64 = vote.leader_id.node_id;
    if vote.committed && leader != own {
        // The notice of a handover has no other effect on a voter that is not the successor.
        let _ = raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await?;
    }
    Ok(())
}

/// Sends a heartbeat every `period` while this node leads. Ends when Raft has stopped.
async fn send_heartbeats(raft: Consensus, period: Duration) {
    let mut ticks: Interval = ticks(period);
    while !leads(&raft) || raft.trigger().heartbeat().await.is_ok() {
        ticks.tick().await;
    }
}

/// Asks for votes whenever `timer` expires. Fails when Raft has stopped.
async fn start_elections(
    raft: &Consensus,
    own: u64,
    timer: &ElectionTimer,
    period: Duration,
) -> Result<(), Fatal<TypeConfig>> {
    let mut ticks: Interval = ticks(period);
    let mut previous: Vote = vote(raft);
    loop {
        ticks.tick().await;
        let current: Vote = vote(raft);
        if current != previous {
            previous = current;
            timer.reset();
        } else if timer.tick() && !leads(raft) {
            // A leader's timer runs, too, so that openraft alone decides about its pre-votes.
            release_leader(raft, own).await?;
            raft.trigger().elect(true).await?;
        }
    }
}

/// Starts both timers on the `thread` of consensus. Elections begin once `may_stand` says so.
pub(crate) fn start(
    thread: &Handle,
    raft: &Consensus,
    own: u64,
    timing: &LeaseTiming,
    may_stand: impl Future<Output = bool> + Send + 'static,
) -> Arc<ElectionTimer> {
    let period = Duration::from_millis(timing.heartbeat_ms);
    let timer = Arc::new(ElectionTimer::new(timing));
    thread.spawn(send_heartbeats(raft.clone(), period));
    let raft: Consensus = raft.clone();
    let ticked: Arc<ElectionTimer> = timer.clone();
    thread.spawn(async move {
        if may_stand.await {
            // `Node::failed` reports why Raft has stopped.
            let _ = start_elections(&raft, own, &ticked, period).await;
        }
    });
    timer
}
