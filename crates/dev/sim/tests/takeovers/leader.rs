//! Imitates `control/src/leader`. A step returns none if it is impossible now.

use fleet_core::{
    Cause, ConfirmStopped, EvictAgents, Eviction, Evidence, LostHome, Operation, ReportHomesLost,
    Schedulable, SetSchedulable, accepts_agents,
    scheduler::{
        failover::{self, KnownAt},
        homes::{Homes, KnownHome},
        pending,
        planner::Planner,
    },
};
use fleet_types::{AgentClass, Generation, Owner, Timestamp};

use crate::{
    Mistake,
    replica::{NODES, START},
    world::{Machine, World},
};

/// The time for which the leader has missed the reports of unheard nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waited {
    Briefly,
    /// Longer than the leader waits for a first report.
    TwoSeconds,
    /// So long that unheard nodes count as unreachable, and all other nodes have reported again.
    TenSeconds,
}

impl Waited {
    pub const ALL: [Self; 3] = [Self::Briefly, Self::TwoSeconds, Self::TenSeconds];
}

fn is_heard(machine: &Machine) -> bool {
    machine.report.is_some_and(|it| !it.is_outdated)
}

impl World {
    /// Lets the time pass, and returns the result of `Copies::known`. Returns none if the time makes
    /// no difference.
    fn known(&mut self, waited: Waited) -> Option<Homes> {
        if waited == Waited::TenSeconds {
            self.collect_reports(is_heard);
        }
        let mut homes = Homes { is_complete: true, ..Homes::default() };
        let mut known = Vec::new();
        for machine in (0..NODES).filter(|it| self.is_active(*it)).map(|it| &self.machines[it]) {
            homes.is_complete &= machine.report.is_some() || waited != Waited::Briefly;
            homes.unheard.extend((!is_heard(machine)).then_some(machine.id));
            let disk = machine.report.map(|it| it.disk).unwrap_or_default();
            for (files, is_copy) in [(disk.home, false), (disk.copy, true)] {
                let Some(files) = files else { continue };
                let home = KnownHome {
                    round: (0, 0),
                    acknowledged: (0, 0),
                    is_behind: false,
                    node: machine.id,
                    owner: Owner::Present,
                    generation: Generation(files.generation),
                    is_copy,
                    is_final: files.is_final,
                    current: Timestamp(if is_copy { files.synced_ms } else { self.now_ms }),
                };
                known.extend(home.as_of_move(self.agent()).into_iter().chain([home]));
            }
        }
        if homes.unheard.is_empty() && waited != Waited::Briefly {
            return None;
        }
        if self.has(Mistake::TrustsFinalCopies) && self.agent().evidence == Evidence::ConfirmedEmpty
        {
            let is_fenced = |(node, _)| !self.is_active(self.index_of(node));
            let is_trusted = self.agent().former.is_some_and(is_fenced);
            known.iter_mut().for_each(|it| it.is_copy &= !(it.is_final && is_trusted));
        }
        homes.known.insert(self.agent().id.clone(), known);
        if waited != Waited::TenSeconds && !self.has(Mistake::AwaitsNobody) {
            homes.awaited.clone_from(&homes.unheard);
        }
        if self.has(Mistake::UnheardHasNothing) {
            homes.unheard.clear();
        }
        Some(homes)
    }

    /// Imitates `Copies::note_loss`. The leader does not ask nodes whose leases lapse.
    pub fn note_loss(&mut self) {
        let is_outdated = !self.has(Mistake::TrustsOldReports);
        let live = self.machines.iter_mut().filter(|it| it.has_power && it.is_slow);
        live.filter_map(|it| it.report.as_mut()).for_each(|it| it.is_outdated = is_outdated);
    }

    /// Commits a command, and calls the judge if the command places the agent.
    fn commit_choice(&mut self, operation: Operation, has_source: bool, waited: Waited) {
        let before = self.agent().generation;
        self.commit(operation);
        if self.agent().generation != before {
            self.judge_choice(has_source, |it| waited != Waited::TenSeconds || is_heard(it));
        } else if self.placed().is_none() {
            self.owed_ms = 0;
        }
    }

    pub fn fence(&mut self, node: usize, have_answered: bool, waited: Waited) -> Option<()> {
        self.note_loss();
        self.collect_reports(|_| have_answered);
        let homes = self.known(waited)?;
        let fence = failover::fence(
            self.state,
            self.record(node).id,
            self.record(node).epoch,
            Evidence::LeaseExpired { waited_ms: 1 },
            AgentClass::Strict,
            0,
            Some(KnownAt { homes: &homes, left: START }),
        );
        let has_source = !fence.homes.sources.is_empty();
        self.commit_choice(Operation::FenceNode(fence), has_source, waited);
        self.machines[node].report = None;
        Some(())
    }

    pub fn place(&mut self, waited: Waited) -> Option<()> {
        let homes = self.known(waited)?;
        let place = pending::place(self.state, Some(&homes), 1, false);
        if place.moves.is_empty() && place.homes.waiting.is_empty() {
            return None;
        }
        let has_source = !place.homes.sources.is_empty();
        self.commit_choice(Operation::PlaceAgents(place), has_source, waited);
        Some(())
    }

    /// Records a host's report that the host lacks the HOME, or cannot fetch the HOME any more.
    pub fn record_lost_home(&mut self, node: usize) {
        self.note_loss();
        self.machines[node].send_report();
        self.commit(Operation::ReportHomesLost(ReportHomesLost {
            node: self.record(node).id,
            epoch: self.record(node).epoch,
            agents: vec![LostHome {
                agent: self.agent().id.clone(),
                generation: self.agent().generation,
                left: START,
            }],
        }));
    }

    pub fn record_stop(&mut self, node: usize, has_not_arrived: bool) {
        let stop = Operation::ConfirmStopped(ConfirmStopped {
            agent: self.agent().id.clone(),
            generation: self.agent().generation,
            node: self.record(node).id,
            epoch: self.record(node).epoch,
            next: Planner::beside_moves(self.state).arrive(self.agent()),
            has_not_arrived,
            home_number: fleet_types::StateNumber::default(),
        });
        match has_not_arrived {
            // The earlier choice still holds.
            true => self.commit(stop),
            false => self.commit_choice(stop, true, Waited::Briefly),
        }
    }

    /// Begins a move. The move waits for no copy, like a drain at its deadline.
    pub fn move_to(&mut self, node: usize) -> Option<()> {
        let agent = self.agent();
        let to = self.record(node);
        agent.placement.as_ref().filter(|it| !it.evicting && it.node != to.id)?;
        accepts_agents(to).then_some(())?;
        let agents = vec![Eviction {
            agent: agent.id.clone(),
            generation: agent.generation,
            to: Some(to.id),
        }];
        self.commit(Operation::EvictAgents(EvictAgents { agents, cause: Cause::Operator }));
        self.commands += 1;
        Some(())
    }

    /// Closes a node, so that the agent must fetch the node's copy to another node.
    pub fn cordon(&mut self, node: usize) -> Option<()> {
        let schedulable = Schedulable::Cordoned;
        let node = Some(self.record(node)).filter(|it| it.schedulable != schedulable)?.id;
        self.commit(Operation::SetSchedulable(SetSchedulable { node, schedulable, drain: None }));
        self.commands += 1;
        Some(())
    }
}
