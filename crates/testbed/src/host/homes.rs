//! Keeps the labels of HOMEs and copies, from which the leader decides. HOMEs have no files here.

use std::{collections::BTreeMap, sync::MutexGuard};

use fleet_proto::{
    convert::host::{agent_key, parse_agent},
    host::{Assignment, HomeReport, HomeSource, KeptCopy, SyncHomesRequest},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};

use super::ScriptedHost;

#[derive(Clone, Copy)]
struct Label {
    uid: u32,
    generation: u64,
    /// Time of the latest update of a copy; none for a HOME.
    copied_ms: Option<u64>,
}

/// The HOMEs and copies on all nodes.
#[derive(Default)]
pub(super) struct Homes {
    labels: BTreeMap<(NodeId, AgentId), Label>,
    /// The nodes from which each keeper has to copy, with the labels that the leader expects.
    sources: BTreeMap<NodeId, BTreeMap<AgentId, (NodeId, Label)>>,
}

impl ScriptedHost {
    fn homes(&self) -> MutexGuard<'_, Homes> {
        self.world.homes.lock().expect("no holder panics")
    }

    /// Notes that this node has the HOME of an agent.
    pub(super) fn open_home(&self, id: &AgentId, order: &Assignment) {
        let label: Label = Label { uid: order.uid, generation: order.generation, copied_ms: None };
        self.homes().labels.insert((self.me.node, id.clone()), label);
    }

    /// Updates a copy, and returns its generation; none without an order or a source that answers.
    pub(super) fn update_copy(&self, id: &AgentId) -> Option<u64> {
        let (source, ordered): (NodeId, Label) =
            *self.homes().sources.get(&self.me.node)?.get(id)?;
        if self.world.silent.borrow().contains(&source) || self.assigned(id).is_some() {
            return None;
        }
        if self.world.scripts.with(id, |script| script.stalled_keeper) == Some(self.me.node) {
            return None;
        }
        // An agent that has never run gets an empty copy.
        let empty: Option<Label> = (ordered.generation == 1).then_some(ordered);
        let home: Label = self.homes().labels.get(&(source, id.clone())).copied().or(empty)?;
        let copy: Label = Label { copied_ms: home.copied_ms.or(Some(clock::raw_ms())), ..home };
        self.homes().labels.insert((self.me.node, id.clone()), copy);
        Some(copy.generation)
    }

    /// Forgets the HOMEs and copies of purged agents and fleets on this node.
    pub(super) fn erase_purged(&self, request: &SyncHomesRequest) {
        self.homes().labels.retain(|(node, id), label| {
            let of_name = request.purges.iter().filter(|it| it.agent == Some(agent_key(id)));
            let of_fleet: Option<u32> = request.fleet_purges.get(id.fleet.as_str()).copied();
            *node != self.me.node
                || of_name.map(|it| it.below_uid).chain(of_fleet).all(|below| label.uid >= below)
        });
    }

    /// Follows the leader's orders for copies, and reports all HOMEs and copies on this node.
    pub(super) fn keep_copies(&self, orders: Vec<KeptCopy>) -> Vec<HomeReport> {
        let parse = |KeptCopy { agent, source, uid, .. }| {
            let id: AgentId = agent.and_then(|key| parse_agent(&key.fleet, &key.agent).ok())?;
            let HomeSource { node_id, generation, .. } = source?;
            Some((id, (NodeId(node_id), Label { uid, generation, copied_ms: None })))
        };
        let sources: BTreeMap<AgentId, (NodeId, Label)> =
            orders.into_iter().filter_map(parse).collect();
        self.homes().sources.insert(self.me.node, sources.clone());
        for id in sources.keys() {
            self.update_copy(id);
        }
        let report = |((_, id), label): (&(NodeId, AgentId), &Label)| HomeReport {
            agent: Some(agent_key(id)),
            uid: label.uid,
            generation: label.generation,
            is_copy: label.copied_ms.is_some(),
            age_ms: label.copied_ms.map_or(0, |at_ms| clock::raw_ms() - at_ms),
            ..HomeReport::default()
        };
        self.homes().labels.iter().filter(|(key, _)| key.0 == self.me.node).map(report).collect()
    }
}
