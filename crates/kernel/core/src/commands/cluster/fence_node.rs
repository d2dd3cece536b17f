//! Fences a node: ends its epoch and places its agents elsewhere, in one log entry.
//!
//! The leader proposes a fence only when the agents of the node have certainly stopped. The proof
//! is stored with each new placement.
//!
//! Agents of longer-lived classes may run on for a while, so they keep their placement. When their
//! time is over too, the leader fences the node again for them.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{AgentClass, AgentId, Epoch, NodeId, Timestamp};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{EventKind, Evidence, HomePlan, Lifecycle, NodeStatus},
    rejection::Rejection,
    rules::RULES_OF_HOME_COPIES,
    state::{State, recovery::Certainty},
};

/// Ends a node's epoch and places its agents elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceNode {
    /// The node.
    pub node: NodeId,
    /// Epoch that ends. If the node has another epoch by now, the command is refused.
    pub epoch: Epoch,
    /// Proof that the agents have stopped.
    pub evidence: Evidence,
    /// New nodes of the agents.
    pub moves: Vec<(AgentId, NodeId)>,
    /// Says whether failover is paused, so that agents without a new node wait.
    pub paused: bool,
    /// Longest-lived class whose agents have stopped. Agents of later classes keep their placement.
    pub reach: AgentClass,
    /// HOMEs with which the agents continue.
    pub homes: HomePlan,
    /// Time until which the agents may have run; 0 under rules that cannot read this time.
    pub left: Timestamp,
}

impl FenceNode {
    /// Returns the time until which the agents count as having run, for a fence at the time `now`.
    fn left(&self, now: Timestamp) -> Timestamp {
        match self.evidence {
            _ if self.left != Timestamp(0) => self.left,
            Evidence::LeaseExpired { waited_ms } => Timestamp(now.0.saturating_sub(waited_ms)),
            _ => now,
        }
    }
}

impl Apply for FenceNode {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { rules, revision, .. } = context;
        let mut node = state.require_epoch(self.node, self.epoch)?.clone();
        let again = node.status == NodeStatus::Fenced && self.reach > AgentClass::Strict;
        if !(again || node.status == NodeStatus::Active) {
            return Err(Rejection::StaleEpoch { node: self.node, current: node.epoch });
        }
        if node.status == NodeStatus::Active {
            node.epoch = node.epoch.next();
            node.status = NodeStatus::Fenced;
            node.hold = None;
            node.is_revoked = false;
            node.revision = revision;
            state.put_node(node);
        }

        match self.reach {
            AgentClass::Strict => {}
            AgentClass::Sticky => state.account_for(self.node, Certainty::Silent, revision),
            AgentClass::Pinned => state.account_for(self.node, Certainty::Ended, revision),
        }

        let moves: BTreeMap<&AgentId, NodeId> = self.moves.iter().map(|(a, n)| (a, *n)).collect();
        let gone = |id: &&AgentId| state.agent(id).is_some_and(|a| a.spec.class <= self.reach);
        let lost: Vec<AgentId> = state.placed_on(self.node).filter(gone).cloned().collect();
        let now = context.now();
        let (evidence, agents) = (self.evidence.clone(), lost.len() as u64);
        state.record_event(now, Some(self.node), None, EventKind::NodeFenced { evidence, agents });
        let mut left_out = Vec::new();
        for id in lost {
            state.unplace(&id, self.evidence.clone(), now);
            if rules >= RULES_OF_HOME_COPIES {
                state.note_left(&id, self.left(now.at));
            }
            let deleting = state.agent(&id).is_some_and(|a| a.lifecycle == Lifecycle::Deleting);
            match moves.get(&id) {
                _ if deleting => state.remove_agent(rules, &id, now),
                None => left_out.push(id),
                node => state.place(&id, node.copied(), now),
            }
        }
        // Look for the reason only after all other agents have their placements, because these use
        // up room.
        for id in left_out {
            match (self.paused, self.homes.waiting.get(&id)) {
                (true, _) => state.hold(&id, now),
                (false, Some(reason)) => state.wait(&id, *reason, now),
                (false, None) => state.place(&id, None, now),
            }
        }
        if !self.paused {
            // Agents that an earlier fence left waiting for this node may move now.
            let held: Vec<AgentId> =
                state.held_for(self.node).map(|agent| agent.id.clone()).collect();
            for id in held {
                match self.homes.waiting.get(&id) {
                    Some(reason) => state.wait(&id, *reason, now),
                    None => state.place(&id, moves.get(&id).copied(), now),
                }
            }
        }
        for (id, source) in &self.homes.sources {
            state.note_chosen_home(rules, id, Some(*source), self.homes.losses.contains(id), now);
        }
        for id in moves.into_keys().filter(|id| !self.homes.sources.contains_key(id)) {
            state.note_chosen_home(rules, id, None, false, now);
        }
        self.homes.losses.iter().for_each(|id| state.note_loss(id, now));
        Ok(Outcome::Done(revision))
    }
}
