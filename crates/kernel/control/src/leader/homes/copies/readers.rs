//! Knows which nodes may read the HOMEs on each node.
//!
//! A node serves a HOME only to the readers that the leader has last named. So a permission ends
//! with its purpose, needs no clock, and lasts while there is no leader.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use fleet_core::{Agent, State};
use fleet_home::permission::Permission;
use fleet_proto::{
    convert::host::agent_key,
    host::{HomeReader, HomeReaders, HomeSource},
};
use fleet_types::{AgentId, Generation, NodeId};

use super::{Copies, Inner};

/// Lets nodes read HOMEs for a backup or a restore, until the value is dropped.
#[derive(Default)]
pub struct ReadPermit(Arc<()>);

/// The readers of the HOMEs on each node.
#[derive(Default)]
pub(super) struct Readers {
    /// Keepers, which fetch copies and earlier states.
    keepers: BTreeMap<NodeId, Vec<HomeReader>>,
    /// Placements whose nodes fetch their HOMEs.
    arrivals: BTreeMap<NodeId, BTreeMap<AgentId, Generation>>,
    /// Readers for the lifetime of a [`ReadPermit`].
    temporary: BTreeMap<NodeId, Vec<(HomeReader, Weak<()>)>>,
}

fn reader(node: NodeId, agent: &AgentId) -> HomeReader {
    HomeReader { node_id: node.0, agent: Some(agent_key(agent)) }
}

impl Inner {
    /// Derives the readers from the orders of the keepers, and calls the nodes with new readers.
    pub(super) fn name_readers(&mut self) {
        let mut named: BTreeMap<NodeId, Vec<HomeReader>> = BTreeMap::new();
        for (keeper, orders) in &self.orders {
            for order in orders.values() {
                for source in order.lacking.iter().flat_map(|it| &it.source).chain(&order.source) {
                    let reader: HomeReader =
                        HomeReader { node_id: keeper.0, agent: order.agent.clone() };
                    named.entry(NodeId(source.node_id)).or_default().push(reader);
                }
            }
        }
        for node in named.keys().chain(self.readers.keepers.keys()) {
            if named.get(node) != self.readers.keepers.get(node) {
                self.call(*node);
            }
        }
        self.readers.keepers = named;
    }
}

impl Copies {
    /// Lets the node of an agent read the HOME on the placement's source, until the HOME arrives.
    pub(in crate::leader) fn permit_arrival(&self, agent: &Agent) {
        let Some(source) = agent.placement.as_ref().and_then(|it| it.home) else { return };
        let inner: &mut Inner = &mut self.inner();
        inner
            .readers
            .arrivals
            .entry(source)
            .or_default()
            .insert(agent.id.clone(), agent.generation);
        if !inner.has_arrived(agent) {
            inner.call(source);
        }
    }

    /// Lets `node` read the HOME of an agent on `source` while `permit` exists.
    pub fn permit(&self, permit: &ReadPermit, agent: &AgentId, source: NodeId, node: NodeId) {
        let inner: &mut Inner = &mut self.inner();
        let entry: (HomeReader, Weak<()>) = (reader(node, agent), Arc::downgrade(&permit.0));
        inner.readers.temporary.entry(source).or_default().push(entry);
        inner.call(source);
    }

    /// Signs a permission to read a HOME on `source`.
    pub(in crate::leader) fn sign(
        state: &State,
        secret: &[u8],
        source: NodeId,
        permission: &Permission<'_>,
    ) -> Option<HomeSource> {
        super::keepers::permit(state, secret, source, permission)
    }

    /// Returns the nodes that may read HOMEs on `source`.
    pub(in crate::leader) fn readers(&self, state: &State, source: NodeId) -> HomeReaders {
        let inner: &mut Inner = &mut self.inner();
        let mut readers: Vec<HomeReader> =
            inner.readers.keepers.get(&source).cloned().unwrap_or_default();
        if let Some(temporary) = inner.readers.temporary.get_mut(&source) {
            temporary.retain(|(_, permit)| permit.strong_count() > 0);
            readers.extend(temporary.iter().map(|(reader, _)| reader.clone()));
        }
        if let Some(arrivals) = inner.readers.arrivals.get_mut(&source) {
            arrivals
                .retain(|id, placed| state.agent(id).is_some_and(|it| it.generation == *placed));
        }
        for id in inner.readers.arrivals.get(&source).into_iter().flat_map(BTreeMap::keys) {
            let awaited: Option<&Agent> = state.agent(id).filter(|it| !inner.has_arrived(it));
            readers.extend(awaited.and_then(|it| Some(reader(it.placement.as_ref()?.node, id))));
        }
        HomeReaders { readers, is_complete: inner.keepers.contains_key(&source) }
    }
}
