//! Imitates the leader's calls to hosts, and what the leader makes of their reports.

use fleet_core::{
    ConfirmStopped, LostHome, Operation, ReportHomesLost,
    commands::{NewList, NoteNewerStates, SetCopyLists},
    scheduler::{
        homes::{Homes, KnownHome},
        lists::{self, Setback},
        planner::Planner,
    },
};
use fleet_types::{Epoch, Gap, Generation, Owner, Timestamp};
use rand::RngExt;

use super::{
    Mistake, World,
    disk::{Home, Kept},
    index_of, node_id,
};

/// Pause between the regular calls to a host.
pub(super) const CALL_PAUSE_MS: u64 = 4_000;
/// Longest wait for the first report of a host, and the age up to which a report is new.
const REPORT_MAX_MS: u64 = 2_000;
/// Time without a report after which the leader awaits none.
const SILENCE_MAX_MS: u64 = 10_000;
/// Time for which an agent with a loose HOME waits for its node with its uncopied writes. The real
/// two minutes would outlast every fault.
const PATIENCE_MS: u64 = 20_000;

/// A host's report on one agent.
struct Found {
    /// The HOME with its gaps.
    home: Option<(Home, Vec<Gap>)>,
    copy: Option<Kept>,

    /// The generation whose HOME is missing, and the time until which the agent may have run.
    missing: Option<(u64, u64)>,
    /// The generation that has stopped for a move, and whether it has not arrived.
    stopped: Option<(u64, bool)>,
}

pub(super) struct Report {
    epoch: Epoch,
    made_ms: u64,
    agents: Vec<Found>,
}

impl World {
    pub(super) fn call_all(&mut self) {
        for node in self.nodes() {
            let delay_ms = self.rng.random_range(1..150);
            self.plan_call(node, delay_ms);
        }
    }

    pub(super) fn outdate_reports(&mut self) {
        self.leader_mut().peers.iter_mut().for_each(|peer| peer.is_outdated = true);
        self.call_all();
    }

    fn plan_call(&mut self, node: usize, delay_ms: u64) {
        let at_ms = self.now_ms + delay_ms;
        let next_ms = &mut self.peer_mut(node).next_call_ms;
        if next_ms.is_none_or(|next_ms| at_ms < next_ms) {
            *next_ms = Some(at_ms);
            self.lead_after(delay_ms..delay_ms + 1, move |world| {
                if world.peer_mut(node).next_call_ms.take_if(|it| *it == at_ms).is_some() {
                    world.call(node);
                }
            });
        }
    }

    fn call(&mut self, node: usize) {
        if !self.is_active(node) {
            return;
        }
        self.end_leases(node);
        let epoch = self.node(node).epoch;
        let is_current = self.machines[node].epoch == Some(epoch);
        if !is_current || !self.can_call(self.leader().node, node) {
            return self.plan_call(node, 900);
        }
        self.follow_orders(node);
        let agents = self.agents().map(|agent| self.found_on(node, agent)).collect();
        let report = Report { epoch, made_ms: self.now_ms, agents };
        let delay_ms = if self.chance(50) { 20..600 } else { 1..20 };
        self.lead_after(delay_ms, move |world| world.take_report(node, report));
        self.plan_call(node, CALL_PAUSE_MS);
    }

    fn found_on(&self, node: usize, agent: usize) -> Found {
        let machine = &self.machines[node];
        let files = &machine.disk[agent];
        let memory = &machine.memory[agent];
        let notes = machine.notes[agent];
        let left_ms = |it: u64| if notes.started == Some(it) { notes.ran_ms } else { self.now_ms };
        Found {
            home: files.home.as_ref().map(|home| (home.clone(), self.gaps(node, agent))),
            copy: memory.reported_copy.or(files.copy),
            missing: memory.missing.map(|generation| (generation, left_ms(generation))),
            stopped: memory.assignment.filter(|it| it.is_evicting).map(|it| {
                let is_awaited = it.source.is_some() || it.expects_home;
                (it.generation, is_awaited && notes.started != Some(it.generation))
            }),
        }
    }

    fn take_report(&mut self, node: usize, report: Report) {
        let is_old = self.peer(node).report.as_ref().is_some_and(|it| it.made_ms > report.made_ms);
        if is_old || report.epoch != self.node(node).epoch {
            return;
        }
        let now_ms = self.now_ms;
        let peer = self.peer_mut(node);
        peer.report = Some(report);
        peer.reported_ms = now_ms;
        peer.is_outdated = false;
        for agent in self.agents() {
            if !self.act_on_setback(agent) && self.place_of(agent) == Some(node) {
                self.record_report(node, agent);
            }
        }
    }

    /// Returns the report of a live node on an agent.
    fn report_on(&self, node: usize, agent: usize) -> Option<&Found> {
        let report = self.peer(node).report.as_ref();
        report.filter(|it| it.epoch == self.node(node).epoch).map(|it| &it.agents[agent])
    }

    /// Proposes that an agent has lost its HOME, or has stopped, if its host says so.
    fn record_report(&mut self, node: usize, agent: usize) {
        let record = self.agent(agent);
        let Some((found, placement)) = self.report_on(node, agent).zip(record.placement.as_ref())
        else {
            return;
        };
        let generation = record.generation;
        let has_arrived = found.home.as_ref().is_some_and(|(it, _)| it.generation == generation.0);
        let is_stranded =
            !has_arrived && placement.home.is_some_and(|from| !self.is_active(index_of(from)));
        let missing = found.missing.filter(|it| it.0 == generation.0).map(|it| Timestamp(it.1));
        let left = missing.or(is_stranded.then_some(placement.placed));
        if let Some(left) = left
            && ReportHomesLost::is_news(record, node_id(node), generation)
        {
            self.report_lost(node, LostHome { agent: record.id.clone(), generation, left });
        } else if let Some((_, has_not_arrived)) = found.stopped.filter(|it| it.0 == generation.0) {
            self.confirm_stop(node, agent, has_not_arrived);
        }
    }

    /// Confirms a stop once the HOME is compared with its copies, because the next generation would
    /// hide that the HOME went back.
    fn confirm_stop(&mut self, node: usize, agent: usize, has_not_arrived: bool) {
        let id = self.names[agent].clone();
        let generation = self.agent(agent).generation;
        let epoch = self.node(node).epoch;
        let node = node_id(node);
        let command = SetCopyLists { node, epoch, stamp: 0, lists: Vec::new() };
        let new = NewList { agent: id.clone(), generation, nodes: Vec::new() };
        if !self.is_compared(agent, &command, &new) {
            return;
        }
        let record = self.agent(agent);
        let source = record.placement.as_ref().map(|it| it.home.unwrap_or(it.node));
        let is_behind = |it: &KnownHome| it.is_behind && Some(it.node) == source;
        // Without a next node, the leader chooses among all states.
        let must_choose = has_not_arrived && self.marked(agent).iter().any(is_behind);
        let next = Planner::beside_moves(&self.state).arrive(record).filter(|_| !must_choose);
        let home = self.report_on(index_of(node), agent).and_then(|it| it.home.as_ref());
        let home_number = home.map(|(it, _)| it.number()).unwrap_or_default();
        let confirm = ConfirmStopped {
            agent: id,
            generation,
            node,
            epoch,
            next,
            has_not_arrived,
            home_number,
        };
        self.propose(Operation::ConfirmStopped(confirm));
    }

    fn report_lost(&mut self, node: usize, lost: LostHome) {
        self.outdate_reports();
        let epoch = self.node(node).epoch;
        let report = ReportHomesLost { node: node_id(node), epoch, agents: vec![lost] };
        self.propose(Operation::ReportHomesLost(report));
    }

    /// Compares the HOME of a placed agent with its copies, and returns whether it is behind.
    pub(super) fn act_on_setback(&mut self, agent: usize) -> bool {
        let record = self.agent(agent);
        let Some(node) = self.place_of(agent) else { return false };
        let home = self.report_on(node, agent).and_then(|found| found.home.as_ref());
        let Some((_, gaps)) = home.filter(|(it, _)| it.generation == record.generation.0) else {
            return false;
        };
        match lists::find_setback(record, &self.known(agent), gaps) {
            None => return false,
            // The leader decides again when it knows what has become of the lists.
            Some(_) if self.log.has_lists() => self.plan_call(node, 100),
            Some(Setback::Return(lost)) => {
                self.tally.count("returns to a copy");
                self.report_lost(node, lost);
            }
            Some(Setback::Loss(newer)) => {
                self.propose(Operation::NoteNewerStates(NoteNewerStates { states: vec![newer] }));
            }
        }
        true
    }

    /// Returns the reported HOMEs and copies of an agent.
    fn known(&self, agent: usize) -> Vec<KnownHome> {
        let mut known = Vec::new();
        for node in self.nodes() {
            let Some(found) = self.report_on(node, agent) else { continue };
            let home = |generation: u64| KnownHome {
                node: node_id(node),
                owner: Owner::Present,
                generation: Generation(generation),
                is_copy: false,
                is_final: false,
                current: Timestamp(self.now_ms),
                round: (0, 0),
                acknowledged: (0, 0),
                is_behind: false,
            };
            known.extend(found.home.as_ref().map(|(it, _)| KnownHome {
                round: it.numbering.last.within(it.generation),
                acknowledged: it.numbering.acknowledged.within(it.generation),
                ..home(it.generation)
            }));
            known.extend(found.copy.map(|copy| KnownHome {
                is_copy: true,
                is_final: copy.is_final,
                current: Timestamp(copy.believed_ms),
                round: (copy.number.epoch, copy.number.round),
                acknowledged: copy.acknowledged.within(copy.number.generation),
                ..home(copy.number.generation)
            }));
        }
        let moved: Vec<KnownHome> =
            known.iter().filter_map(|it| it.as_of_move(self.agent(agent))).collect();
        known.extend(moved);
        known
    }

    /// Like [`World::known`], with marks on the states that are behind.
    fn marked(&self, agent: usize) -> Vec<KnownHome> {
        let mut known = self.known(agent);
        for node in self.nodes() {
            if let Some((_, gaps)) = self.report_on(node, agent).and_then(|it| it.home.as_ref()) {
                lists::mark_behind(self.agent(agent), &mut known, node_id(node), gaps);
            }
        }
        known
    }

    pub(super) fn has_reported(&self, node: usize) -> bool {
        self.report_on(node, 0).is_some()
            && self.now_ms - self.peer(node).reported_ms <= REPORT_MAX_MS
    }

    fn is_unheard(&self, node: usize) -> bool {
        self.peer(node).is_outdated || self.report_on(node, 0).is_none()
    }

    pub(super) fn has_fallen_silent(&self, node: usize) -> bool {
        self.now_ms - self.peer(node).reported_ms >= SILENCE_MAX_MS
    }

    /// Returns what the scheduler must know to place the agents.
    pub(super) fn homes(&self) -> Homes {
        let patient_since = Timestamp(self.now_ms - PATIENCE_MS);
        let mut homes = Homes { is_complete: true, patient_since, ..Homes::default() };
        for node in self.nodes().filter(|node| self.is_active(*node) && self.is_unheard(*node)) {
            homes.is_complete &= self.report_on(node, 0).is_some()
                || self.now_ms - self.peer(node).reported_ms >= REPORT_MAX_MS;
            homes.unheard.push(node_id(node));
            homes.awaited.extend((!self.has_fallen_silent(node)).then_some(node_id(node)));
        }
        if self.has(Mistake::TrustsOldReports) {
            homes.unheard.retain(|node| self.report_on(index_of(*node), 0).is_none());
        }
        for agent in self.agents() {
            let mut known = self.marked(agent);
            if self.has(Mistake::OrdersByAge) {
                let copies = known.iter_mut().filter(|it| it.is_copy);
                copies.for_each(|it| [it.round, it.acknowledged] = [(0, it.current.0); 2]);
            }
            homes.known.insert(self.names[agent].clone(), known);
        }
        homes
    }
}
