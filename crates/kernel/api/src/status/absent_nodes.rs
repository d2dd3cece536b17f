//! Describes the nodes that are fenced or have moved, by what the leader still hears of them.

use fleet_client::OTHER_NODE;
use fleet_control::{
    leader::cluster::links::Findings,
    lease::{machines::CALLS_WITHIN_MS, table::Leases},
};
use fleet_core::{Node, NodeStatus, State, model::ConditionKind};
use fleet_proto::{
    convert::health::{OUT_OF_FILES, lacks_files},
    problems::reasons,
    v1::Problem,
};
use fleet_types::{HostPort, NodeId};

use super::problems::{about_node, problem};

/// The signs of life that the leader has of the nodes.
#[derive(Clone, Copy)]
pub(crate) struct Contact<'a> {
    pub(crate) links: &'a Findings,
    pub(crate) leases: &'a Leases,
}

impl Contact<'_> {
    /// Returns whether the daemon of a fenced node has shown that it runs.
    fn runs(self, node: NodeId) -> bool {
        self.links.answering.contains(&node) || self.leases.refused().contains_key(&node)
    }

    /// Returns whether a fenced node neither answers nor calls, so that nothing is known of its
    /// ports.
    pub(super) fn is_gone(self, node: &Node) -> bool {
        node.status == NodeStatus::Fenced
            && !self.links.answering.contains(&node.id)
            && self.leases.machines.calls_from(node.id).is_none()
            && self.leases.term_age_ms().is_some_and(|ms| ms >= CALLS_WITHIN_MS)
    }
}

fn of_fenced(state: &State, node: &Node, contact: Contact<'_>, leader: &Node) -> Problem {
    let runs: bool = contact.runs(node.id);
    let why = match node.health.condition(ConditionKind::DiskFailed) {
        Some(fault) if lacks_files(&fault.detail) && !node.is_shut_down => OUT_OF_FILES,
        Some(_) if !node.is_shut_down => "has a failed disk",
        _ if runs => "runs, but has no lease",
        _ if node.is_shut_down => "was shut down",
        _ => "is out of reach",
    };
    let left = state.placed_on(node.id).len();
    let what = match left {
        0 => "none of its agents run there".to_owned(),
        _ => format!("{left} sticky or pinned agents may still run there"),
    };
    let action: &str = match left {
        _ if runs => &format!(
            "`fleet-cluster doctor` there tries the way to the leader {} at {}, and the daemon's \
             log says why it does not register",
            leader.name, leader.address.peer
        ),
        0 => {
            "start its machine and daemon; if both run, read the daemon's log, which may name a \
             full disk; or `fleet-cluster node remove` the node"
        }
        _ => {
            "start its machine and daemon; or cut its power, then `fleet-cluster node \
             confirm-dead` the node"
        }
    };
    let message = format!("node {} ({}) {why} and was fenced; {what}", node.id, node.name);
    problem(reasons::NODE_FENCED, message, action)
}

fn of_moved(node: &Node, new: Option<&HostPort>) -> Problem {
    let Node { id, name, address, .. } = node;
    let message = match new {
        Some(new) => format!("node {id} ({name}) answers at {new}, and not at {}", address.api),
        None => format!("node {id} ({name}) is no longer at {}: {OTHER_NODE}", address.api),
    };
    let new: String = new.map_or_else(|| "HOST[:PORT]".into(), HostPort::to_string);
    let action = format!(
        "run `fleet-cluster set-address {new}` on {name}, with `--peer OLD=NEW` for each other \
         voter that has moved"
    );
    problem(reasons::NODE_MOVED, message, &action)
}

/// Returns the problems of moved and of fenced nodes. `unreached` says why the `leader` cannot call
/// itself at its address.
pub(crate) fn find(
    state: &State,
    contact: Contact<'_>,
    leader: NodeId,
    unreached: Option<&str>,
) -> Vec<Problem> {
    let Some(leader) = state.nodes().get(&leader) else { return Vec::new() };
    let of_node = |node: &Node| {
        let is_displaced: bool = node.id == leader.id && unreached == Some(OTHER_NODE);
        let moved = contact.links.moved.get(&node.id).map(Option::as_ref);
        // The finding outlasts `set-address` by one round.
        let moved = moved.filter(|new| new.is_none_or(|it| it.to_string() != node.address.api));
        let moved = moved.or(is_displaced.then_some(None)).map(|new| of_moved(node, new));
        let fenced =
            (node.status == NodeStatus::Fenced).then(|| of_fenced(state, node, contact, leader));
        [moved, fenced].map(|found| found.map(|it| about_node(node.id, it)))
    };
    state.nodes().values().flat_map(of_node).flatten().collect()
}
