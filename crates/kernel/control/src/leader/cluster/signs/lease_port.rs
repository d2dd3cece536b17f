//! Hands the lead over if no other voter can call the leader.
//!
//! Such a leader keeps its majority, because its own calls get out. All sound nodes would lose
//! their leases long before the leader's node counts as sick, and the leader would fence them.
//!
//! One voter that reaches the leader is enough, because it forwards the renewals of all others.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use fleet_client::connect_with_small_packets;
use fleet_core::NodeAddress;
use fleet_proto::host::{TryNodeRequest, TryPortsRequest};
use fleet_types::NodeId;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Client, Leader};
use crate::leader::driver::{Duty, Next, Rhythm};

/// Longest wait for another voter to take over.
const HANDOVER_MAX: Duration = Duration::from_secs(2);
/// Pause after a handover has failed, and between two checks whether the fault has ended.
const RETRY: Duration = Duration::from_secs(5);
/// Most times that a voter gives the lead up during one fault. If the lead keeps coming back, no
/// voter does better, and one node with all agents is better than none.
const HANDOVERS_MAX: u32 = 3;

/// The number of times that this voter has given the lead up since a voter last reached it.
#[derive(Default)]
pub(in crate::leader) struct Handovers(AtomicU32);

fn other_voters(leader: &Leader) -> impl Iterator<Item = NodeId> {
    leader.raft.status().voters.into_iter().filter(|id| *id != leader.raft.id())
}

/// Returns whether there are other voters, and all of them have missed a renewal.
fn are_voters_silent(leader: &Leader) -> bool {
    let is_late = |node: NodeId| {
        let age_ms = leader.leases.age_ms(node).or_else(|| leader.leases.term_age_ms());
        age_ms.is_some_and(|age_ms| age_ms > leader.timing.renew_ms * 3 / 2)
    };
    other_voters(leader).map(is_late).min() == Some(true)
}

fn address_of(leader: &Leader, node: NodeId) -> Option<NodeAddress> {
    leader.raft.read(|state| state.nodes().get(&node).map(|it| it.address.clone()))
}

/// Returns a connection to a voter. A fenced voter has no probe, and can still be a witness.
fn connect(leader: &Leader, voter: NodeId) -> Option<Client> {
    let probed: Option<Client> = leader.links.probes.all().get(&voter).map(|it| it.client.clone());
    probed.or_else(|| {
        let address: String = address_of(leader, voter)?.peer;
        connect_with_small_packets(&leader.identity, voter, &address).ok().map(Client::new)
    })
}

/// Returns whether a voter reaches this node within `limit`; none if the voter is slow itself.
async fn reaches(mut voter: Client, own: TryNodeRequest, limit: Duration) -> Option<bool> {
    let ask = |addresses: Vec<String>| {
        let mut voter = voter.clone();
        let request = TryPortsRequest { addresses };
        async move { timeout(limit, voter.try_ports(request)).await.ok()?.ok() }
    };
    // The voter's own timeout is too long, so an empty try shows that the voter is quick.
    let (tried, control) = tokio::join!(ask(vec![own.lease_address.clone()]), ask(Vec::new()));
    control?;
    if !tried.is_some_and(|it| it.get_ref().blocked.is_empty()) {
        return Some(false);
    }
    // The open port may belong to another node, which has this node's address now.
    let lease_address: String = own.lease_address.clone();
    let called = timeout(limit, voter.try_node(own)).await.ok().and_then(Result::ok);
    Some(called.is_none_or(|it| !it.get_ref().blocked.contains_key(&lease_address)))
}

/// Returns whether any other voter reaches this node; none if no voter answers.
async fn is_reached(leader: &Leader) -> Option<bool> {
    let node: NodeId = leader.raft.id();
    let NodeAddress { api, peer, lease } = address_of(leader, node)?;
    let own = TryNodeRequest {
        node_id: node.0,
        api_address: api,
        peer_address: peer,
        lease_address: lease,
    };
    let limit = Duration::from_millis(leader.timing.renew_ms / 2);
    let voters: Vec<Client> = other_voters(leader).filter_map(|id| connect(leader, id)).collect();
    let tries = voters.into_iter().map(|voter| reaches(voter, own.clone(), limit));
    join_all(tries).await.into_iter().flatten().max()
}

/// Returns whether the silence of all other voters is this leader's own fault, so that the leader
/// must fence nobody and give up.
pub(in crate::leader) async fn must_give_up(leader: &Leader) -> bool {
    leader.links.handovers.0.load(Relaxed) < HANDOVERS_MAX
        && are_voters_silent(leader)
        && Box::pin(is_reached(leader)).await == Some(false)
        && are_voters_silent(leader)
}

/// Lets the other voters go first in elections, until one of them reaches this node.
async fn stay_back(leader: Leader) {
    leader.raft.set_reluctant(true);
    while Box::pin(is_reached(&leader)).await != Some(true) {
        sleep(RETRY).await;
    }
    leader.raft.set_reluctant(false);
    leader.links.handovers.0.store(0, Relaxed);
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("check of the lease port", &[]);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let pause = Duration::from_millis(leader.timing.renew_ms / 2);
    let mut is_counted: bool = false;
    loop {
        duty.rest(Next::Deadline(pause)).await;
        if !duty.wait(must_give_up(&leader)).await {
            continue;
        }
        tracing::warn!("no voter reaches this leader's lease port, so another voter takes over");
        // Only a term counts, because a handover that fails says nothing about the other voters.
        if !std::mem::replace(&mut is_counted, true)
            && leader.links.handovers.0.fetch_add(1, Relaxed) == 0
        {
            // The task outlasts this term.
            fleet_runtime::spawn(stay_back(leader.clone()));
        }
        duty.wait(leader.raft.transfer_leadership(HANDOVER_MAX)).await;
        duty.wait(sleep(RETRY)).await;
    }
}
