//! Records with which HOME an agent continues on its next node, or why it waits for its HOME.
//!
//! The leader knows which nodes have copies, and the command names the leader's choice. `apply`
//! records that choice, so that replicas need not know the copies.

use fleet_types::{AgentClass, AgentId, Generation, NodeId, Timestamp};

use crate::{
    model::{Agent, EventKind, HomeMode, HomeSource, PendingReason, Writes},
    rules::{RULES_OF_DESCENT, RULES_OF_HELD_ANSWERS},
    state::{Moment, State},
};

impl State {
    /// Records the node that has the HOME of a newly placed agent. That state `is_whole` if the
    /// leader has compared it with the list, and has named no loss.
    pub(crate) fn note_home_source(
        &mut self,
        id: &AgentId,
        source: HomeSource,
        is_whole: bool,
        now: Moment,
    ) {
        if self.agent(id).is_none_or(|agent| agent.placement.is_none()) {
            return;
        }
        let Some(agent) = self.tables.agents.get_mut(id) else { return };
        let Some(placement) = agent.placement.as_mut() else { return };
        let node = placement.node;
        placement.home = (source.node != node).then_some(source.node);
        placement.home_number = source.number;
        agent.change_writes(|writes| {
            let list =
                writes.list.as_mut().filter(|it| it.generation.0 == source.number.generation);
            list.into_iter().for_each(|list| list.chosen = list.chosen.max(source.number));
        });
        let former = agent.former.map(|(former, _)| former);
        if let Some(former) = former.filter(|_| source.behind_ms > 0) {
            let (copy, behind_ms) = (source.node, source.behind_ms);
            // Other classes may have acknowledged without a leader.
            let is_whole =
                is_whole && agent.spec.class == AgentClass::Strict && agent.writes().list.is_some();
            let what = EventKind::HomeCopyUsed { copy, former, behind_ms, is_whole };
            self.record_event(now, Some(node), Some(id.clone()), what);
        }
    }

    /// Records the leader's choice of a HOME for a newly placed agent: a state that its node has
    /// reported, or none.
    pub(crate) fn note_chosen_home(
        &mut self,
        rules: u32,
        id: &AgentId,
        source: Option<HomeSource>,
        is_loss: bool,
        now: Moment,
    ) {
        let Some(source) = source else { return self.note_without_home(rules, id, now) };
        self.note_home_source(id, source, rules >= RULES_OF_HELD_ANSWERS && !is_loss, now);
        let heir = self.agent(id).filter(|it| it.former.is_none() && source.behind_ms > 0);
        let node = heir.and_then(|agent| Some(agent.placement.as_ref()?.node));
        if rules >= RULES_OF_DESCENT && node.is_some() {
            // The cluster does not know where the name ran last, and no node has the number 0.
            let what = EventKind::HomeCopyUsed {
                copy: source.node,
                former: NodeId(0),
                behind_ms: source.behind_ms,
                is_whole: false,
            };
            self.record_event(now, node, Some(id.clone()), what);
        }
        let is_own =
            |agent: &Agent| agent.placement.as_ref().is_some_and(|it| it.node == source.node);
        if rules < RULES_OF_DESCENT || !self.agent(id).is_some_and(is_own) {
            return;
        }
        if let Some(placement) = self.tables.agents.get_mut(id).and_then(|it| it.placement.as_mut())
        {
            placement.expects_home = true;
        }
    }

    /// Records that an agent starts without the HOME in which it has run.
    fn note_without_home(&mut self, rules: u32, id: &AgentId, now: Moment) {
        let left_behind = self.agent(id).and_then(|agent| {
            let (former, generation) = agent.former?;
            let has_left = agent.placement.is_some() && generation > Generation(0);
            (has_left && agent.spec.wants.home.mode() != HomeMode::Local).then_some(former)
        });
        if rules >= RULES_OF_DESCENT && left_behind.is_some() {
            self.record_event(now, left_behind, Some(id.clone()), EventKind::HomeLeftBehind);
        }
    }

    /// Changes the record of an agent's writes. The revision stays, because no host reads the
    /// record.
    pub(crate) fn change_writes(&mut self, id: &AgentId, change: impl FnOnce(&mut Writes)) {
        if let Some(agent) = self.tables.agents.get_mut(id) {
            agent.change_writes(change);
        }
    }

    /// Records that a newly placed agent may lack writes that it has acknowledged.
    pub(crate) fn note_loss(&mut self, id: &AgentId, now: Moment) {
        let placed = self.agent(id).filter(|agent| agent.placement.is_some());
        let Some((former, _)) = placed.and_then(|agent| agent.former) else { return };
        self.change_writes(id, |writes| {
            writes.are_uncopied = false;
            writes.loss = Some((former, now.at));
        });
    }

    /// Lets an agent without a node wait for the given reason.
    pub(crate) fn wait(&mut self, id: &AgentId, reason: PendingReason, now: Moment) {
        if self.agent(id).is_none_or(|it| it.placement.is_some() || it.pending == Some(reason)) {
            return;
        }
        let Some(agent) = self.tables.agents.get_mut(id) else { return };
        agent.pending = Some(reason);
        agent.revision = now.revision;
        self.record_event(now, None, Some(id.clone()), EventKind::AgentPending { reason });
    }

    /// Gives an agent its earlier previous placement back, because it never ran on its last node.
    pub(crate) fn keep_former(&mut self, id: &AgentId, former: Option<(NodeId, Generation)>) {
        if let Some(agent) = self.tables.agents.get_mut(id) {
            agent.former = former;
        }
    }

    /// Records until when an agent may have run on the node that it just lost.
    pub(crate) fn note_left(&mut self, id: &AgentId, left: Timestamp) {
        if let Some(agent) = self.tables.agents.get_mut(id) {
            agent.left = left;
        }
    }
}
