//! Lets other nodes call a node.
//!
//! One witness is enough while its calls work. Otherwise further witnesses try, because the fault
//! may be the first witness's own.

use std::{collections::BTreeMap, time::Duration};

use fleet_core::{NodeAddress, scheduler::healing::Call};
use fleet_proto::{
    convert::health::lacks_files,
    host::{Echoed, TryNodeRequest, TryNodeResponse},
};
use fleet_types::NodeId;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use super::{Client, Leader};

/// Pause between two calls.
const PAUSE: Duration = Duration::from_secs(3);
/// Time for which the first witness tries alone.
const HEAD_START: Duration = Duration::from_secs(1);
const WITNESS_TIMEOUT: Duration = Duration::from_secs(10);
const WITNESSES_MAX: usize = 3;

/// Returns the nodes that try `node`: the leader first, and then voters before workers.
fn witnesses(leader: &Leader, node: NodeId) -> Vec<(NodeId, Client)> {
    let all = leader.links.probes.all();
    let own = leader.raft.id();
    let rest = |is_voter| all.iter().filter(move |(id, it)| **id != own && it.is_voter == is_voter);
    let ranked = all.get_key_value(&own).into_iter().chain(rest(true)).chain(rest(false));
    let others = ranked.filter(|(id, _)| **id != node);
    others.take(WITNESSES_MAX).map(|(id, it)| (*id, it.client.clone())).collect()
}

/// Returns none if the ports are open and the daemon is slow, because agents can cause that.
fn judge(address: &NodeAddress, tried: &TryNodeResponse) -> Option<Call> {
    // A witness that can open no socket has not tried the ports.
    if tried.blocked.values().any(|why| lacks_files(why)) {
        return None;
    }
    if tried.blocked.contains_key(&address.api) || tried.blocked.contains_key(&address.peer) {
        let ports: Vec<_> = tried.blocked.iter().map(|(at, why)| format!("{at}: {why}")).collect();
        return Some(Call::Blocked(ports.join(", ")));
    }
    match tried.echoed() {
        Echoed::Returned => Some(Call::Works),
        Echoed::OnlyInSmallPackets => Some(Call::Stalls(address.peer.clone())),
        Echoed::Unspecified => None,
    }
}

async fn ask(mut witness: Client, node: NodeId, address: &NodeAddress) -> Option<Call> {
    let request = TryNodeRequest {
        node_id: node.0,
        api_address: address.api.clone(),
        peer_address: address.peer.clone(),
        lease_address: address.lease.clone(),
    };
    let tried = timeout(WITNESS_TIMEOUT, witness.try_node(request)).await.ok()?.ok()?;
    judge(address, tried.get_ref())
}

/// Collects the results of the witnesses, until the call of one witness works.
async fn round(
    leader: &Leader,
    node: NodeId,
    address: &NodeAddress,
    head_start: Duration,
) -> BTreeMap<NodeId, Call> {
    let mut pending = FuturesUnordered::new();
    for (position, (witness, client)) in witnesses(leader, node).into_iter().enumerate() {
        pending.push(async move {
            if position > 0 {
                sleep(head_start).await;
            }
            Some((witness, ask(client, node, address).await?))
        });
    }
    let mut calls = BTreeMap::new();
    while let Some(result) = pending.next().await {
        let Some((witness, call)) = result else { continue };
        let works = call == Call::Works;
        calls.insert(witness, call);
        if works {
            break;
        }
    }
    calls
}

/// Returns whether no witness can call a node now. A new leader has no witnesses for a moment, and
/// must assume the worst.
pub(in crate::leader) async fn is_uncallable(leader: &Leader, node: NodeId) -> bool {
    let address = leader.raft.read(|state| state.nodes().get(&node).map(|it| it.address.clone()));
    let Some(address) = address else { return true };
    let has_witnesses: bool = leader.links.probes.all().contains_key(&node);
    let calls = round(leader, node, &address, Duration::ZERO).await;
    !has_witnesses || !calls.is_empty() && calls.values().all(|call| *call != Call::Works)
}

pub(super) async fn run(leader: &Leader, node: NodeId, address: &NodeAddress) {
    loop {
        let calls = round(leader, node, address, HEAD_START).await;
        leader.note_probe(node, |signs| signs.calls = calls);
        sleep(leader.links.probes.pause(PAUSE)).await;
    }
}
