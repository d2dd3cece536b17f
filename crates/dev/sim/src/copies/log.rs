//! Imitates Raft by one ordered log. An election drops some entries, and commits others late.

use std::collections::VecDeque;

use fleet_core::{Command, Operation, Outcome, apply, commands::SetCopyLists};
use fleet_types::Timestamp;
use rand::{RngExt, seq::IteratorRandom};

use super::{TIMING, World, leader::Leader};

struct Entry {
    operation: Operation,
    proposed_ms: u64,
    /// The node and the daemon that await the outcome.
    caller: Option<(usize, u64)>,
}

#[derive(Default)]
pub(super) struct Log {
    pub(super) applied: u64,
    uncommitted: VecDeque<Entry>,
}

impl Log {
    pub(super) fn is_busy(&self) -> bool {
        !self.uncommitted.is_empty()
    }

    pub(super) fn has_lists(&self) -> bool {
        self.uncommitted.iter().any(|entry| matches!(entry.operation, Operation::SetCopyLists(_)))
    }

    pub(super) fn has_call_of(&self, node: usize) -> bool {
        self.uncommitted.iter().any(|entry| entry.caller.is_some_and(|it| it.0 == node))
    }
}

impl World {
    /// Applies a command at once, and returns its outcome unless it is refused.
    pub(super) fn apply(&mut self, operation: Operation) -> Option<Outcome> {
        self.log.applied += 1;
        let command = Command::new(Timestamp(self.now_ms), operation);
        apply(&mut self.state, self.log.applied, &command).ok()
    }

    pub(super) fn propose(&mut self, operation: Operation) {
        self.append(operation, None);
    }

    /// Proposes a command whose outcome the daemon of `node` awaits.
    pub(super) fn propose_for(&mut self, node: usize, operation: Operation) {
        self.append(operation, self.machines[node].daemon.map(|daemon| (node, daemon)));
    }

    fn append(&mut self, operation: Operation, caller: Option<(usize, u64)>) {
        if self.leader.is_none() {
            return;
        }
        self.log.uncommitted.push_back(Entry { operation, proposed_ms: self.now_ms, caller });
        let is_slow = self.now_ms < self.weather.slow_log_until_ms;
        self.lead_after(if is_slow { 100..2_500 } else { 2..40 }, Self::commit_next);
    }

    fn commit_next(&mut self) {
        let Some(Entry { operation, proposed_ms, caller }) = self.log.uncommitted.pop_front()
        else {
            return;
        };
        let before = self.decisions();
        let outcome = self.apply(operation.clone());
        self.tally.count("entries");
        tell!(
            self,
            "LOG {}{}",
            in_words(&operation),
            if outcome.is_some() { "" } else { " REFUSED" }
        );
        self.note_reach();
        self.judge_entry(&before, proposed_ms);
        let is_answered = self.now_ms >= self.weather.slow_log_until_ms || self.chance(700);
        let caller = caller.filter(|(it, daemon)| self.machines[*it].daemon == Some(*daemon));
        let caller = caller.filter(|_| is_answered).map(|(node, _)| node);
        match (operation, outcome) {
            (Operation::SetCopyLists(command), _) => {
                caller.into_iter().for_each(|node| self.answer_lists(node, &command));
            }
            (Operation::RegisterNode(command), Some(Outcome::NodeRegistered { epoch })) => {
                self.note_registration(command.node, proposed_ms);
                caller.into_iter().for_each(|node| self.begin_epoch(node, epoch, proposed_ms));
            }
            (Operation::SetHealth(_), _) | (_, None) => {}
            _ => self.call_all(),
        }
    }

    fn answer_lists(&mut self, node: usize, command: &SetCopyLists) {
        let stored = command.lists.iter().filter(|new| command.is_stored(&self.state, new));
        let index = |name| self.names.iter().position(|it| it == name);
        let stored: Vec<(usize, u64)> =
            stored.filter_map(|new| Some((index(&new.agent)?, new.generation.0))).collect();
        let stamp = command.stamp;
        self.on(node, 1..20, move |world| world.end_list_call(node, stamp, &stored));
    }

    /// Returns whether a node can be called, and reaches a majority.
    fn may_lead(&self, node: usize) -> bool {
        let followers = self.nodes().filter(|other| self.can_call(node, *other)).count();
        let callers = self.nodes().filter(|other| self.can_call(*other, node)).count();
        2 * followers.min(callers) > self.machines.len()
    }

    pub(super) fn check_quorum(&mut self) {
        if self.leader.as_ref().is_some_and(|leader| !self.may_lead(leader.node)) {
            self.depose();
        }
    }

    /// Ends the leader's term. No caller learns the outcome of an uncommitted entry.
    pub(super) fn depose(&mut self) {
        if self.leader.take().is_none() {
            return;
        }
        tell!(self, "the leader is gone");
        let kept = self.rng.random_range(0..=self.log.uncommitted.len());
        self.log.uncommitted.truncate(kept);
        self.log.uncommitted.iter_mut().for_each(|entry| entry.caller = None);
        self.after(TIMING.election_min_ms..TIMING.election_max_ms, Self::elect);
    }

    pub(super) fn elect(&mut self) {
        let candidates: Vec<usize> = self.nodes().filter(|node| self.may_lead(*node)).collect();
        let Some(node) = candidates.into_iter().choose(&mut self.rng) else {
            return self.after(TIMING.election_min_ms..TIMING.election_max_ms, Self::elect);
        };
        tell!(self, "n{} leads", node + 1);
        self.tally.count("elections");
        let term = self.next_serial();
        self.leader = Some(Leader::new(node, term, self.now_ms, self.names.len()));
        while self.log.is_busy() {
            self.commit_next();
        }
        self.call_all();
        self.lead();
    }
}

fn in_words(operation: &Operation) -> String {
    match operation {
        Operation::RegisterNode(command) => format!("RegisterNode n{}", command.node.0),
        Operation::SetHealth(it) => format!("SetHealth n{} {:?}", it.node.0, it.health.phase),
        Operation::SetCopyLists(command) => {
            let lists = command.lists.iter().map(|new| {
                let nodes: Vec<u64> = new.nodes.iter().map(|node| node.0).collect();
                format!(" {} g{} {nodes:?}", new.agent, new.generation.0)
            });
            let lists: String = lists.collect();
            format!("SetCopyLists n{} epoch {}:{lists}", command.node.0, command.epoch.0)
        }
        other => format!("{other:?}"),
    }
}
