//! Collects the signs from which the conditions of nodes follow.
//!
//! Each active node has a task of its own, so that a silent node delays no other node's signs.
//! `calls.rs` lets other nodes call the node, and `providers.rs` lets the node try the providers of
//! models. The signs of disks arrive with the node's load, or in place of its renewal.
//! `lease_port.rs` acts on the one sign that cannot wait.

pub(in crate::leader) mod calls;
pub(in crate::leader) mod lease_port;
mod providers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_client::{connect_with_rare_pings, connect_with_small_packets};
use fleet_core::{
    Node, NodeAddress, NodeStatus, Role, State,
    scheduler::healing::{Call, Signs},
};
use fleet_proto::host::machine_service_client::MachineServiceClient;
use fleet_types::NodeId;
use tokio::task::{AbortHandle, JoinSet};
use tonic::transport::Channel;

use super::links::Links;
use crate::{
    leader::{
        Leader, NODES_AT_FULL_RATE, Observed,
        driver::{Duty, Next, Rhythm, Topic},
    },
    lease::table::Leases,
};

/// Shortest pause between two checks whether nodes have come or gone.
const POLL: Duration = Duration::from_secs(1);

type Client = MachineServiceClient<Channel>;

/// A node that the leader probes, with the latest results.
struct Probed {
    address: NodeAddress,
    is_voter: bool,
    /// Has small packets, so that even a leader with a wrong MTU gets answers.
    client: Client,
    task: AbortHandle,
    /// The results of calls and of providers.
    signs: Signs,
    /// URLs of the providers that the node has missed in the round before the latest one.
    missed_before: BTreeSet<String>,
}

/// The probed nodes.
#[derive(Default)]
pub(in crate::leader) struct Probes(Mutex<BTreeMap<NodeId, Probed>>);

impl Probes {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, Probed>> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns whether a probe has failed, even of a node that does not renew its lease just now.
    pub(in crate::leader) fn are_suspicious(&self) -> bool {
        self.all().values().any(|probed| probed.signs.are_suspicious())
    }

    /// Returns whether some node has failed to call another one.
    pub(in crate::leader) fn have_failed_calls(&self) -> bool {
        self.all().values().flat_map(|it| it.signs.calls.values()).any(|call| *call != Call::Works)
    }

    /// Returns whether the latest call of some witness to this node has failed.
    pub(super) fn is_missed(&self, node: NodeId) -> bool {
        let all = self.all();
        all.get(&node).is_some_and(|it| it.signs.calls.values().any(|call| *call != Call::Works))
    }

    /// Returns the pause between two probes of a node, which is `usual` in a small cluster.
    fn pause(&self, usual: Duration) -> Duration {
        let factor = self.all().len().div_ceil(NODES_AT_FULL_RATE).max(1);
        usual * u32::try_from(factor).unwrap_or(1)
    }
}

impl Links {
    /// Returns the latest signs of all nodes.
    pub fn signs(
        &self,
        state: &State,
        observed: &Observed,
        leases: &Leases,
    ) -> BTreeMap<NodeId, Signs> {
        let findings = self.findings();
        let of_node = |record: &Node| {
            let node = record.id;
            let mut signs = observed.loads.disk_signs(node).unwrap_or_default();
            signs.failed_disk = leases.reports.failed_disk(node);
            // A daemon that is down or restarts takes no calls either, but is not sick.
            if leases.is_renewed(node)
                && let Some(probed) = self.probes.all().get(&node)
            {
                signs.calls.clone_from(&probed.signs.calls);
                signs.uncalled_ms = leases.reports.renewal(node).map_or(0, |it| it.uncalled_ms);
                signs.providers.clone_from(&probed.signs.providers);
                // With two nodes, nothing tells whose fault a broken link is.
                signs.unordered =
                    findings.why_unordered(record).filter(|_| state.nodes().len() > 2);
            }
            (node, signs)
        };
        state.nodes().values().map(of_node).collect()
    }
}

impl Leader {
    /// Stores the result of a probe, and wakes the healing for a failure.
    fn note_probe(&self, node: NodeId, change: impl FnOnce(&mut Signs)) {
        if let Some(probed) = self.links.probes.all().get_mut(&node) {
            change(&mut probed.signs);
            if probed.signs.are_suspicious() {
                self.driver.wake(&[Topic::Signs]);
            }
        }
    }

    /// Returns the latest signs of all nodes.
    pub fn signs(&self, state: &State) -> BTreeMap<NodeId, Signs> {
        self.links.signs(state, &self.observed, &self.leases)
    }
}

/// Forgets the results when the term ends, because they would be outdated in the next term.
struct Term(Leader);

impl Drop for Term {
    fn drop(&mut self) {
        self.0.links.probes.all().clear();
    }
}

fn gives_signs(node: &Node) -> bool {
    node.status == NodeStatus::Active && node.report.is_some()
}

async fn probe(leader: Leader, node: NodeId, address: NodeAddress, client: Client) {
    tokio::join!(calls::run(&leader, node, &address), providers::run(&leader, node, client));
}

/// Starts the tasks of nodes that have come, and ends those of nodes that have gone.
fn follow_nodes(leader: &Leader, state: &State, tasks: &mut JoinSet<()>) {
    let mut all = leader.links.probes.all();
    let has_gone = |id: &NodeId, probed: &mut Probed| {
        state.nodes().get(id).is_none_or(|it| !gives_signs(it) || it.address != probed.address)
    };
    all.extract_if(.., has_gone).for_each(|(_, probed)| probed.task.abort());
    for node in state.nodes().values().filter(|node| gives_signs(node)) {
        let is_voter = node.role == Role::Voter;
        if let Some(probed) = all.get_mut(&node.id) {
            probed.is_voter = is_voter;
            continue;
        }
        let channel = if Leader::is_large(state) {
            connect_with_rare_pings(&leader.identity, node.id, &node.address.peer, true)
        } else {
            connect_with_small_packets(&leader.identity, node.id, &node.address.peer)
        };
        let Ok(client) = channel.map(Client::new) else { continue };
        let address = node.address.clone();
        let task = tasks.spawn(probe(leader.clone(), node.id, address.clone(), client.clone()));
        let probed = Probed {
            address,
            is_voter,
            client,
            task,
            signs: Signs::default(),
            missed_before: BTreeSet::new(),
        };
        all.insert(node.id, probed);
    }
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("probes of nodes", &[Topic::Nodes]).with_pause(POLL);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let _term = Term(leader.clone());
    let mut tasks = JoinSet::new();
    loop {
        leader.raft.read(|state| follow_nodes(&leader, state, &mut tasks));
        while tasks.try_join_next().is_some() {}
        duty.rest(Next::Change).await;
    }
}
