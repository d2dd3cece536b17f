//! Imitates `control/src/leader`. A step returns none if it is impossible now.

use std::collections::BTreeMap;

use fleet_core::{
    ConfirmStopped, Evidence, LostHome, Operation, ReportHomesLost, State,
    commands::{NoteNewerStates, NoteWrites, RevokeLease, SetCopyLists, SetHealth, WritesNote},
    model::{Condition, ConditionKind, Health},
    scheduler::{
        failover::{self, KnownAt},
        healing::{self, Facts, Remedy, Signs},
        homes::{Homes, KnownHome},
        lists::{self, Setback},
        pending,
    },
};
use fleet_types::{AgentClass, Generation, NodeId, Owner, StateNumber, Timestamp};

use super::{
    Mistake,
    steps::Patience,
    world::{Entry, KeptCopy, Machine, World},
};
use crate::replica::{NODES, START};

/// Returns the time of a copy's last round. Later rounds have higher numbers, so the number can
/// stand in for a right calendar. No copy is too old for a failover.
fn date(copy: KeptCopy) -> Timestamp {
    let StateNumber { generation, epoch, round } = copy.number;
    let synced_ms = START.0 - 20_000 + generation * 1_000 + epoch * 100 + round;
    if copy.is_misdated { START } else { Timestamp(synced_ms) }
}

impl World {
    /// Returns the HOMEs and copies in the leader's reports.
    fn reported(&self) -> Vec<KnownHome> {
        let mut known = Vec::new();
        for machine in self.machines.iter().filter(|it| it.is_heard) {
            let home_of = |generation| KnownHome {
                node: machine.id,
                owner: Owner::Present,
                generation: Generation(generation),
                is_copy: false,
                is_final: false,
                current: START,
                round: (0, 0),
                acknowledged: (0, 0),
                is_behind: false,
            };
            known.extend(machine.disk.home.as_ref().map(|it| KnownHome {
                round: it.numbering.last.within(it.generation),
                acknowledged: it.numbering.acknowledged.within(it.generation),
                ..home_of(it.generation)
            }));
            known.extend(machine.disk.copy.map(|copy| KnownHome {
                is_copy: true,
                current: date(copy),
                round: match self.has(Mistake::OrdersByAge) {
                    true => (0, 0),
                    false => (copy.number.epoch, copy.number.round),
                },
                acknowledged: copy.acknowledged.within(copy.number.generation),
                ..home_of(copy.number.generation)
            }));
        }
        known
    }

    /// Imitates `Copies::known`. A reachable node always reports before the leader's patience ends.
    fn homes(&self, patience: Patience) -> Homes {
        let mut known = self.reported();
        for node in (0..NODES).filter(|it| self.machines[*it].is_heard) {
            lists::mark_behind(self.agent(), &mut known, self.machines[node].id, &self.gaps(node));
        }
        let active = (0..NODES).filter(|it| self.is_active(*it)).map(|it| &self.machines[it]);
        let unheard = active.filter(|it| !it.is_heard);
        let is_awaited = |it: &&Machine| patience == Patience::Lasts || it.is_reachable();
        Homes {
            known: BTreeMap::from([(self.agent().id.clone(), known)]),
            is_complete: true,
            awaited: unheard.clone().filter(is_awaited).map(|it| it.id).collect(),
            unheard: unheard.map(|it| it.id).collect(),
            patient_since: if patience == Patience::Lasts { Timestamp(0) } else { START },
        }
    }

    fn note_writes(&self, note: WritesNote) -> Operation {
        let agents = vec![(self.agent().id.clone(), self.agent().generation)];
        Operation::NoteWrites(NoteWrites { agents, note })
    }

    /// Returns the state by which the leader chooses a HOME. Without a list, the scheduler decides
    /// as it does for a node of release 0.6.0.
    fn state_for_choice(&self) -> &'static State {
        if !self.has(Mistake::OrdersByAge) && !self.has(Mistake::GuessesLoss) {
            return self.state;
        }
        let unlisted = self.state.after(self.note_writes(WritesNote::Uncopied)).unwrap();
        match self.agent().writes().are_uncopied {
            true => unlisted,
            false => unlisted.after(self.note_writes(WritesNote::Copied)).unwrap(),
        }
    }

    /// Returns whether the log names a loss. An operator dismisses it, so that the next one shows.
    fn take_loss(&mut self) -> bool {
        let is_named = self.agent().writes().loss.is_some();
        if is_named {
            self.commit(self.note_writes(WritesNote::Dismissed)).unwrap();
        }
        is_named
    }

    /// Commits a command, and calls the judge if the command places the agent.
    fn commit_choice(&mut self, operation: Operation) -> Option<()> {
        let before = self.agent().generation;
        self.commit(operation)?;
        if self.agent().generation != before {
            let is_named = self.take_loss();
            self.judge_choice(is_named);
        }
        Some(())
    }

    /// Fences a node whose lease has ended. A revoked node stays away until it boots.
    pub fn fence(&mut self, node: usize, patience: Patience) -> Option<()> {
        if self.placed() == Some(node) {
            self.remembers_fence = false;
            self.truth.is_condemned = false;
        }
        self.power_off(node);
        let fence = failover::fence(
            self.state_for_choice(),
            self.record(node).id,
            self.record(node).epoch,
            Evidence::LeaseExpired { waited_ms: 1 },
            AgentClass::Sticky,
            0,
            Some(KnownAt { homes: &self.homes(patience), left: START }),
        );
        self.commit_choice(Operation::FenceNode(fence))
    }

    pub fn place(&mut self, patience: Patience) -> Option<()> {
        let place = pending::place(self.state_for_choice(), Some(&self.homes(patience)), 1, false);
        (!place.moves.is_empty()).then_some(())?;
        self.commit_choice(Operation::PlaceAgents(place))
    }

    /// Starts a leader that knows only the log.
    pub fn elect(&mut self) {
        self.machines.iter_mut().for_each(|it| it.is_heard = false);
        self.remembers_fence &= !self.has(Mistake::ForgetsFence);
    }

    /// Returns the plan for the agent's node, which nobody can call. The search skips the diagnosis.
    fn remedy(&self, node: usize) -> Remedy {
        let id = self.record(node).id;
        let condition = Condition {
            kind: ConditionKind::Unreachable,
            detail: String::new(),
            subjects: Vec::new(),
            since: START,
        };
        let health = Health { conditions: vec![condition], ..Health::default() };
        let diagnosed = self.state.after(Operation::SetHealth(SetHealth { node: id, health }));
        let signs = Signs { unordered: Some(String::new()), ..Signs::default() };
        let silent = (0..NODES).filter(|it| self.is_active(*it) && !self.machines[*it].has_power);
        let facts = Facts {
            signs: &BTreeMap::from([(id, signs)]),
            homes: &self.homes(Patience::IsOver),
            is_minority: true,
            silent: &silent.map(|it| self.machines[it].id).collect::<Vec<NodeId>>(),
            leader: self.machines[(node + 1) % NODES].id,
            lease_end: START,
            acknowledges_directly: &|_| false,
        };
        healing::plan(diagnosed.unwrap(), &facts).remove(&id).unwrap_or_default()
    }

    pub fn revoke(&mut self) -> Option<()> {
        let node = self.placed()?;
        self.remedy(node).fences.then_some(())?;
        if self.has(Mistake::ForgetsFence) || self.has(Mistake::ShrinksAfterFence) {
            self.remembers_fence = true;
        } else {
            let revoke = RevokeLease { node: self.record(node).id, epoch: self.record(node).epoch };
            self.commit(Operation::RevokeLease(revoke))?;
        }
        self.truth.is_condemned = self.is_revoked(node);
        Some(())
    }

    /// Returns whether the leader proposes a list. Returns none if its patience makes no difference,
    /// or cannot be over because a report is on its way.
    pub fn approves(&self, command: &SetCopyLists, patience: Patience) -> Option<bool> {
        let node = self.index_of(command.node);
        let new = &command.lists[0];
        let mut unchecked = lists::unchecked_keepers(self.state, self.agent(), command, new);
        // The node's own report has the gaps of the HOME.
        if !unchecked.is_empty() && !self.has(Mistake::ChecksWithoutGaps) {
            unchecked.push(command.node);
        }
        let unchecked = unchecked.iter().map(|it| &self.machines[self.index_of(*it)]);
        let mut unheard = unchecked.filter(|it| !it.is_heard).peekable();
        let is_hindered =
            || self.has(Mistake::HeedsHindrances) && self.remedy(node).hindrance.is_some();
        let awaits_fence = self.machines[node].is_uncallable
            && lists::rules_out_fence(self.agent(), new)
            && healing::may_fence(self.state, command.node)
            && !is_hindered();
        let has_doubts = awaits_fence || unheard.peek().is_some();
        let is_barred = self.remembers_fence && self.has(Mistake::ForgetsFence);
        match patience {
            Patience::Lasts => Some(!has_doubts && !is_barred),
            Patience::IsOver => {
                (has_doubts && self.is_loose() && !unheard.any(Machine::is_reachable))
                    .then_some(!is_barred)
            }
        }
    }

    /// Lets the approved list reach the log, and answers the daemon if it still waits.
    pub fn commit_entry(&mut self) -> Option<()> {
        let Entry(command) = self.entry.take()?;
        let is_stored = self.commit(Operation::SetCopyLists(command.clone())).is_some()
            && command.is_stored(self.state, &command.lists[0]);
        if let Some(daemon) = self.daemon.as_mut()
            && std::mem::take(&mut daemon.awaits_answer)
            && is_stored
        {
            daemon.acknowledgements.commit();
        }
        Some(())
    }

    /// Compares the HOME of the present generation with the reported copies.
    pub fn setback(&self) -> Option<Setback> {
        let node = self.placed().filter(|it| self.machines[*it].is_heard)?;
        let home = self.machines[node].disk.home.as_ref();
        home.filter(|it| it.generation == self.agent().generation.0)?;
        let gaps = Some(self.gaps(node)).filter(|it| !it.is_empty())?;
        lists::find_setback(self.agent(), &self.reported(), &gaps)
    }

    pub fn record_setback(&mut self, setback: Setback) -> Option<()> {
        match setback {
            Setback::Return(lost) => {
                self.judge_return();
                self.report_lost(lost)
            }
            Setback::Loss(newer) => {
                self.commit(Operation::NoteNewerStates(NoteNewerStates { states: vec![newer] }))?;
                if self.take_loss() {
                    self.judge_named_setback();
                }
                Some(())
            }
        }
    }

    fn report_lost(&mut self, lost: LostHome) -> Option<()> {
        let node = self.record(self.placed()?);
        let report = ReportHomesLost { node: node.id, epoch: node.epoch, agents: vec![lost] };
        self.commit(Operation::ReportHomesLost(report))
    }

    /// Records a host's report that the host lacks the HOME.
    pub fn record_lost_home(&mut self) -> Option<()> {
        let agent = self.agent();
        self.report_lost(LostHome {
            agent: agent.id.clone(),
            generation: agent.generation,
            left: START,
        })
    }

    /// Records the stop of an agent whose HOME is lost. The leader chooses the next node later.
    pub fn record_stop(&mut self, node: usize) -> Option<()> {
        self.commit(Operation::ConfirmStopped(ConfirmStopped {
            agent: self.agent().id.clone(),
            generation: self.agent().generation,
            node: self.record(node).id,
            epoch: self.record(node).epoch,
            next: None,
            has_not_arrived: false,
            home_number: fleet_types::StateNumber::default(),
        }))
    }
}
