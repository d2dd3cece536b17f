//! Imitates how the leader treats nodes that cannot be called, and their calls for lists.

use std::collections::BTreeMap;

use fleet_core::{
    Operation,
    commands::{NewList, RevokeLease, SetCopyLists},
    scheduler::{
        healing::{self, Call, Facts, Signs, Waits},
        lists,
    },
};
use fleet_types::{NodeId, Timestamp};

use super::{
    Mistake, TIMING, World, acknowledging::ListCall, index_of, node_id, reports::CALL_PAUSE_MS,
};

const WAITS: Waits = Waits { sick_after_ms: 15_000, sound_after_ms: 60_000 };
/// Pause between two diagnoses while all calls work.
const DIAGNOSIS_PAUSE_MS: u64 = 5_000;

impl World {
    /// Returns the other nodes whose calls to `node` the leader learns of.
    fn witnesses(&self, node: usize) -> impl Iterator<Item = usize> {
        let leader = self.leader().node;
        self.nodes().filter(move |it| *it != node && self.can_call(leader, *it))
    }

    fn signs_of(&self, node: usize) -> Signs {
        let call = |from: usize| match self.can_call(from, node) {
            true => (node_id(from), Call::Works),
            false => (node_id(from), Call::Blocked(String::new())),
        };
        let told_ms = self.peer(node).uncalled_ms.saturating_sub(CALL_PAUSE_MS);
        Signs {
            calls: self.witnesses(node).map(call).collect(),
            unordered: (!self.can_call(self.leader().node, node)).then(String::new),
            uncalled_ms: if self.has(Mistake::FencesFromMemory) { 0 } else { told_ms },
            ..Signs::default()
        }
    }

    /// Stores the health of the nodes, and revokes the lease of a node that cannot be called.
    pub(super) fn heal(&mut self) {
        let now_ms = self.now_ms;
        let leader = self.leader().node;
        let renewing = || self.nodes().filter(|node| self.can_call(*node, leader));
        let are_called = renewing().all(|node| self.can_call(leader, node));
        if are_called && now_ms < self.leader().next_diagnosis_ms {
            return;
        }
        let signs: BTreeMap<NodeId, Signs> =
            renewing().map(|node| (node_id(node), self.signs_of(node))).collect();
        let Some(memory) = &mut self.leader else { return };
        memory.next_diagnosis_ms = now_ms + DIAGNOSIS_PAUSE_MS;

        let now = Timestamp(now_ms);
        let diagnosis =
            healing::diagnose(&self.state, &signs, &mut memory.pending, WAITS, now, now_ms);
        for change in diagnosis.changes {
            self.propose(Operation::SetHealth(change));
        }
        let has_agents = |node: NodeId| self.state.placed_on(node).next().is_some();
        if !self.state.nodes().values().any(|node| node.health.is_sick() && has_agents(node.id)) {
            return;
        }
        let facts = Facts {
            signs: &signs,
            homes: &self.homes(),
            is_minority: diagnosis.is_minority,
            silent: &self.silent(),
            leader: node_id(leader),
            lease_end: now.plus_ms(TIMING.lease_ms),
            acknowledges_directly: &|_| false,
        };
        for (id, remedy) in healing::plan(&self.state, &facts) {
            let node = index_of(id);
            if let Some(why) = &remedy.hindrance {
                tell!(self, "the agents of n{} stay: {why:?}", id.0);
            } else if remedy.fences && self.has(Mistake::FencesFromMemory) {
                self.peer_mut(node).is_revoked = true;
            } else if remedy.fences && !self.node(node).is_revoked {
                self.tally.count("revoked leases");
                let epoch = self.node(node).epoch;
                self.propose(Operation::RevokeLease(RevokeLease { node: id, epoch }));
            }
        }
    }

    /// Proposes those lists of a call that the leader allows. The node asks again for the others.
    pub(super) fn judge_lists(&mut self, node: usize, ListCall { command, waits }: ListCall) {
        if !self.leader.as_ref().is_some_and(|leader| self.can_call(node, leader.node)) {
            return;
        }
        let mut lists = Vec::new();
        for (new, (agent, waited_ms)) in command.lists.iter().zip(waits) {
            if !lists::may_await_verdict(self.agent(agent), waited_ms)
                || self.allows(agent, &command, new)
            {
                lists.push(new.clone());
            }
        }
        if lists.is_empty() || self.peer(node).is_revoked {
            self.on(node, 1..20, move |world| world.end_list_call(node, command.stamp, &[]));
        } else {
            self.propose_for(node, Operation::SetCopyLists(SetCopyLists { lists, ..command }));
        }
    }

    /// Returns whether new reports show that no copy is ahead of a HOME that may have gone back.
    pub(super) fn is_compared(
        &mut self,
        agent: usize,
        command: &SetCopyLists,
        new: &NewList,
    ) -> bool {
        let unchecked = lists::unchecked_keepers(&self.state, self.agent(agent), command, new);
        if unchecked.is_empty() {
            return true;
        }
        let is_fresh = |node: &NodeId| self.has_reported(index_of(*node));
        if !unchecked.iter().chain([&command.node]).all(is_fresh) {
            self.call_all();
            return false;
        }
        !self.act_on_setback(agent)
    }

    fn allows(&mut self, agent: usize, command: &SetCopyLists, new: &NewList) -> bool {
        let node = index_of(command.node);
        if !self.is_compared(agent, command, new) {
            return false;
        }
        let awaits_fence = lists::rules_out_fence(self.agent(agent), new)
            && healing::may_fence(&self.state, command.node)
            && self.witnesses(node).all(|witness| !self.can_call(witness, node));
        !awaits_fence
    }
}
