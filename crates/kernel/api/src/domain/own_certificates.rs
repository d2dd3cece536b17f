//! Finds out whether any node can serve a domain for which the cluster orders no certificate.

use std::{collections::BTreeMap, time::Duration};

use fleet_control::network::ports::{self, Reaction};
use fleet_core::{Node, NodeStatus, Role, State};
use fleet_types::NodeId;
use futures::future::join_all;
use tokio::time::timeout;

use super::schedule::Certification;
use crate::Api;

/// The DNS names of each node's own certificate. A node that has not answered has no entry.
pub(crate) type Certified = BTreeMap<NodeId, Vec<String>>;

/// Longest wait for the nodes, which is shorter than one attempt of a client.
const ASKING_MAX: Duration = Duration::from_secs(2);

/// Returns whether a name of a certificate fits `name`. A wildcard stands for exactly one label.
fn covers(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(parent) => name.split_once('.').is_some_and(|(_, rest)| rest == parent),
        None => pattern == name,
    }
}

/// Returns the active nodes that may serve the domain; none if the cluster orders the certificate.
fn candidates<'a>(state: &'a State, known: &Certification) -> Option<Vec<&'a Node>> {
    let may_serve = |it: &Node| it.role == Role::Voter || known.domain.workers.contains(&it.id.0);
    let nodes =
        state.nodes().values().filter(|it| it.status == NodeStatus::Active && may_serve(it));
    (!known.uses_acme()).then(|| nodes.collect())
}

/// Returns why no node serves the domain. A node without an entry counts as serving, so that a
/// restart or an earlier release causes no alarm.
pub(super) fn failure(
    state: &State,
    known: &Certification,
    certified: &Certified,
) -> Option<String> {
    let nodes = candidates(state, known).filter(|it| !it.is_empty())?;
    let name = known.name();
    let lacks = |node: &&Node| {
        certified.get(&node.id).is_some_and(|names| !names.iter().any(|it| covers(it, name)))
    };
    nodes.iter().all(lacks).then(|| {
        format!(
            "no voter and no named worker listens with a valid certificate for {name} in [webhooks]"
        )
    })
}

impl Api {
    /// Asks the nodes now, because an operator may have installed a certificate a moment ago.
    pub(crate) async fn ask_for_certificates(&self) -> Certified {
        let nodes = self.raft.read(|state| {
            let nodes = candidates(state, &self.certification(state)?)?;
            Some(Vec::from_iter(nodes.into_iter().map(|it| (it.id, it.address.clone()))))
        });
        let asked = nodes.into_iter().flatten().map(async |(id, address)| {
            match timeout(ASKING_MAX, ports::ask(&self.identity, id, &address, &[])).await {
                Ok(Reaction::Tried { certified, .. }) => Some((id, certified?)),
                _ => Some((id, Vec::new())),
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_one_label() {
        let names = ["a.test", "b.a.test", "c.b.a.test", "ba.test"];
        assert_eq!(names.map(|it| covers("*.a.test", it)), [false, true, false, false]);
        assert_eq!(names.map(|it| covers("a.test", it)), [true, false, false, false]);
    }
}
