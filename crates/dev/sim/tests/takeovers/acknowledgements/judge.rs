//! Judges by the writes on the disks, and compares no numbers and no ages.
//!
//! # Promises
//! - The agent does not go on without a copied write that a reachable node has.
//! - The log names each other loss of an acknowledged write, and no loss that did not happen.
//! - A node that cannot be called stays fit for its fence, and no restart undoes the decision.
//!
//! # Limits
//! - Nobody can name a write that went with its disk, while no reachable node has that write. A
//!   HOME that went back names it when a copy returns, as long as the agent stays in that HOME.
//! - Nobody notices that the copy which a failover chose goes back, until the new HOME has a copy.
//! - An agent may stay in a HOME that went back to an earlier generation. The log names that loss.
//! - A loss may be named in vain if no listed keeper is within reach, or if the agent is sticky.
//! - So may the loss of a copy that is ahead of its HOME, if the agent went on before the report of
//!   that copy, or if the HOME went back to an earlier generation.
//! - A sticky agent that acknowledges alone after a boot may continue with the listed copy,
//!   although another copy is newer. The log names that loss.
//! - An agent with a loose HOME waits for the leader's verdict only for a time.

use fleet_core::commands::SetCopyLists;
use fleet_supervision::acknowledgements::Release;
use fleet_types::{AgentClass, Start};

use super::{
    steps::Patience,
    world::{Disk, Machine, World, Writes},
};

/// The end of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The agent goes on without a copied write that a reachable node has.
    LostWithinReach,
    UnnamedLoss,
    /// An agent whose HOME is not loose goes on without a write, and no operator has agreed.
    LostUnasked,
    FalseAlarm,
    /// The leader lets a node acknowledge without a copy, although it could fence that node.
    FenceRuledOut,
    /// After the decision to fence it, a node acknowledges without a copy, or gets a lease.
    FenceUndone,
}

/// An outcome that a search must reach, because a cluster that does nothing keeps each promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Feat {
    /// The agent continues on another node with a copied write, and no loss is named.
    LosslessFailover,
    /// The log names the loss of an acknowledged write at a failover.
    NamedLoss,
    /// The agent leaves a HOME that went back, and continues with all writes.
    Return,
    /// The log names the loss when a copy returns that is ahead of the HOME.
    NamedSetback,
    /// The log has the decision to fence a node that holds an acknowledgement back.
    Revocation,
    /// An acknowledgement has left that the log does not know to be at risk.
    Untold,
}

/// The judge's knowledge. No decision reads it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Truth {
    acknowledged: Writes,
    /// The writes whose acknowledgements said that a copy has them.
    copied: Writes,
    /// The writes whose loss the log has named.
    named: Writes,
    /// The writes that were out of reach when the agent went on without them.
    missed: Writes,
    /// The writes that a disk lost when it went back.
    erased: Writes,
    /// True if the agent went on in a HOME that went back, before the leader could notice that.
    went_on_blindly: bool,
    /// True from the decision to fence the agent's node until that fence.
    pub is_condemned: bool,
    /// The feat of the latest step.
    pub feat: Option<Feat>,
    pub verdict: Option<Verdict>,
}

impl Truth {
    /// Returns the acknowledged writes that a state lacks, without those whose loss is named.
    pub fn lacking(self, state: Writes) -> Writes {
        self.acknowledged & !self.named & !state
    }

    fn convict(&mut self, is_guilty: bool, verdict: Verdict) {
        self.verdict = self.verdict.or(is_guilty.then_some(verdict));
    }
}

impl World {
    fn reachable_states(&self) -> impl Iterator<Item = Writes> {
        self.machines.iter().filter(|it| it.is_reachable()).flat_map(|it| it.disk.states())
    }

    /// Returns the writes in the copies of which the leader has reports.
    fn reported_writes(&self) -> Writes {
        let heard = self.machines.iter().filter(|it| it.is_heard).filter_map(|it| it.disk.copy);
        heard.fold(0, |all, copy| all | copy.writes)
    }

    /// Returns whether a listed keeper is within reach, and still has its copy.
    fn reaches_listed_copy(&self) -> bool {
        let list = self.list();
        let has_copy = |it: &Machine| {
            it.is_reachable()
                && it.disk.copy.is_some_and(|it| it.number.generation == list.generation.0)
        };
        list.nodes.iter().any(|it| has_copy(&self.machines[self.index_of(*it)]))
    }

    /// Judges the decision that the agent goes on with a state.
    fn judge_going_on(&mut self, state: Writes) {
        let truth = self.truth;
        let owed = truth.lacking(state) & truth.copied & !truth.missed;
        // After a disk went back, two states may each have copied writes that the other one lacks.
        let is_better =
            |other: Writes| other & owed != 0 && truth.lacking(other) & truth.copied & state == 0;
        let is_lost = self.reachable_states().any(is_better);
        self.truth.convict(is_lost, Verdict::LostWithinReach);
        self.truth.missed |= truth.lacking(state);
        let home = self.placed().and_then(|it| self.machines[it].disk.home.as_ref());
        self.truth.went_on_blindly |=
            home.is_some_and(|it| it.went_back) && !self.machines.iter().all(|it| it.is_heard);
    }

    pub fn judge_release(&mut self, write: Writes, how: Release) {
        let is_alone_since_boot = self.agent().spec.class != AgentClass::Strict
            && self.list().generation == self.agent().generation
            && self.list().epoch < self.record(self.running().unwrap()).epoch;
        let truth = &mut self.truth;
        truth.acknowledged |= write;
        truth.copied |= if how == Release::Copied && !is_alone_since_boot { write } else { 0 };
        truth.convict(truth.is_condemned && how != Release::Copied, Verdict::FenceUndone);
    }

    /// Notes what a node's disk loses by going back to an image.
    pub fn judge_image(&mut self, node: usize, image: &Disk) {
        let generation = self.agent().generation.0;
        let is_placed = self.placed() == Some(node);
        let home = image.home.as_ref().map(|it| it.generation);
        let mut copies = self.machines.iter().filter_map(|it| it.disk.copy);
        let is_chosen_copy =
            is_placed && home.is_none() && !copies.any(|it| it.number.generation == generation);
        let is_earlier_home = is_placed && home.is_some_and(|it| it < generation);
        self.truth.erased = self.machines[node].disk.writes() & !image.writes();
        self.truth.went_on_blindly = is_earlier_home;
        if is_chosen_copy || is_earlier_home {
            self.truth.missed |= self.truth.erased;
        }
    }

    pub fn judge_lease(&mut self, node: usize) {
        let is_undone = self.truth.is_condemned && self.placed() == Some(node);
        self.truth.convict(is_undone, Verdict::FenceUndone);
    }

    /// Judges a list that the leader has approved. Acknowledgements may leave once it is stored.
    pub fn judge_list(&mut self, command: &SetCopyLists, patience: Patience) {
        let new = &command.lists[0];
        let node = self.running().unwrap();
        if !command.accepts(self.agent(), new) || self.record(node).is_revoked {
            return;
        }
        let writes = self.home().unwrap().writes;
        let is_uncallable = self.machines[node].is_uncallable;
        if is_uncallable && patience == Patience::IsOver {
            self.truth.missed |= self.truth.lacking(writes);
        }
        self.judge_going_on(writes);
        let could_fence = is_uncallable
            && self.agent().spec.class == AgentClass::Strict
            && self.reaches_listed_copy()
            && !self.has_used_image;
        let is_early = patience == Patience::Lasts;
        self.truth.convict(could_fence && is_early && new.nodes.is_empty(), Verdict::FenceRuledOut);
    }

    /// Judges a round, before it replaces the keeper's copy.
    pub fn judge_round(&mut self, keeper: usize) {
        let home = self.home().unwrap();
        let copy = self.machines[keeper].disk.copy.filter(|_| home.went_back);
        let replaced = copy.map_or(0, |it| it.writes) & self.truth.lacking(home.writes);
        self.truth.convict(replaced & !self.truth.missed != 0, Verdict::LostWithinReach);
        self.truth.convict(replaced != 0, Verdict::UnnamedLoss);
    }

    /// Judges the state for which the leader has just placed the agent.
    pub fn judge_choice(&mut self, is_named: bool) {
        let node = self.placed().unwrap();
        let disk = &self.machines[node].disk;
        let start = self.start_on(node);
        let state = match start {
            Start::Home => disk.home.as_ref().unwrap().writes,
            Start::Copy => disk.copy.unwrap().writes,
            Start::Empty | Start::Lost => 0,
        };
        let before = self.truth;
        let lost = before.lacking(state);
        self.judge_going_on(state);
        let reachable = self.reachable_states().fold(0, |all, writes| all | writes);
        let unknowable = before.erased & (before.missed | !reachable);
        let is_certain = self.agent().spec.class == AgentClass::Strict
            && (self.reaches_listed_copy() || self.list().generation.0 == 0);
        let has_left_image = self.agent().former.is_some_and(|(former, _)| {
            let former = &self.machines[self.index_of(former)];
            former.is_reachable() && former.disk.home.as_ref().is_some_and(|it| it.went_back)
        });
        let is_loose = self.is_loose();
        let truth = &mut self.truth;
        truth.convict(!is_loose && lost & !unknowable != 0, Verdict::LostUnasked);
        let has_all = truth.acknowledged & !state == 0;
        truth.convict(!is_named && lost & !unknowable != 0, Verdict::UnnamedLoss);
        truth.convict(is_named && has_all && is_certain, Verdict::FalseAlarm);
        if is_named {
            truth.named |= lost;
            truth.feat = (lost != 0).then_some(Feat::NamedLoss);
        } else if has_all && start == Start::Copy && truth.copied != 0 {
            let is_return = has_left_image && truth.erased & truth.copied != 0;
            truth.feat = Some(if is_return { Feat::Return } else { Feat::LosslessFailover });
        }
    }

    /// Notes that the agent leaves its HOME for a copy. The leader has seen all reported writes then.
    pub fn judge_return(&mut self) {
        self.truth.missed &= !self.reported_writes();
    }

    /// Judges the loss that the log has named for a copy which is ahead of the HOME.
    pub fn judge_named_setback(&mut self) {
        let writes = self.machines[self.placed().unwrap()].disk.home.as_ref().unwrap().writes;
        let was_blind = self.truth.went_on_blindly;
        self.judge_going_on(writes);
        let truth = &mut self.truth;
        truth.convict(truth.acknowledged & !writes == 0 && !was_blind, Verdict::FalseAlarm);
        truth.feat = (truth.lacking(writes) != 0).then_some(Feat::NamedSetback);
        truth.named |= truth.lacking(writes);
    }

    /// Judges a world in which the leader has acted on all its reports.
    pub fn judge_rest(&mut self) {
        let Some(daemon) = &self.daemon else { return };
        let home = self.home().unwrap();
        let stays = self.agent().placement.as_ref().is_some_and(|it| !it.evicting);
        let is_overlooked = home.went_back
            && stays
            && self.machines[daemon.node].is_heard
            && self.reported_writes() & self.truth.lacking(home.writes) != 0;
        let feat = match () {
            () if self.record(daemon.node).is_revoked && !daemon.held.is_empty() => {
                Some(Feat::Revocation)
            }
            () => home.is_untold.then_some(Feat::Untold),
        };
        self.truth.feat = self.truth.feat.or(feat);
        self.truth.convict(is_overlooked, Verdict::UnnamedLoss);
    }
}
