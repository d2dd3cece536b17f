//! Sends heartbeats and starts elections, in place of the timers of openraft.
//!
//! # Problem
//! openraft uses the heartbeat interval as the timeout of a heartbeat, and the election timeout as
//! the timeout of a vote. Short values elect nobody on slow disks or over long distances. Long
//! values notice a dead leader so late that the leases of sound nodes end.
//!
//! # Choice
//! openraft gets the long values, which then serve only as timeouts of calls. This module triggers
//! heartbeats and pre-votes at the short intervals. The round of a read counts as a heartbeat.
//!
//! # Guarantees
//! A voter that hears its leader supports no pre-vote, so a voter that was cut off deposes nobody.
//! No read and no fence relies on these times, because each asks a quorum.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_types::LeaseTiming;
use openraft::{
    Raft, ServerState, async_runtime::watch::WatchReceiver, errors::Fatal,
    raft::TransferLeaderRequest,
};
use tokio::{
    runtime::Handle,
    time::{Instant, Interval, MissedTickBehavior, interval, sleep_until},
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

/// The time at which this node last sent heartbeats to all followers.
#[derive(Default)]
pub(crate) struct LastRound(Mutex<Option<Instant>>);

impl LastRound {
    /// Notes a round that began `at` that time or later.
    pub(crate) fn note(&self, at: Instant) {
        let mut last = self.0.lock().expect("no holder panics");
        *last = Some(at).max(*last);
    }

    fn get(&self) -> Option<Instant> {
        *self.0.lock().expect("no holder panics")
    }
}

/// Sends a heartbeat `period` after the `last` one while this node leads. Ends when Raft has
/// stopped.
async fn send_heartbeats(raft: Consensus, last: Arc<LastRound>, period: Duration) {
    let mut metrics = raft.server_metrics();
    loop {
        if !leads(&raft) {
            let Ok(()) = metrics.changed().await else { return };
        } else if let Some(at) = last.get().filter(|at| at.elapsed() < period) {
            sleep_until(at + period).await;
        } else {
            last.note(Instant::now());
            let Ok(()) = raft.trigger().heartbeat().await else { return };
        }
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
    loop {
        ticks.tick().await;
        if !timer.note_vote(vote(raft)) && timer.tick() && !leads(raft) {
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
    last_round: Arc<LastRound>,
    timer: Arc<ElectionTimer>,
    may_stand: impl Future<Output = bool> + Send + 'static,
) {
    let period = Duration::from_millis(timing.heartbeat_ms);
    thread.spawn(send_heartbeats(raft.clone(), last_round, period));
    let raft: Consensus = raft.clone();
    thread.spawn(async move {
        if may_stand.await {
            // `Node::failed` reports why Raft has stopped.
            let _ = start_elections(&raft, own, &timer, period).await;
        }
    });
}
