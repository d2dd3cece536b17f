//! Imitates the leader's loops for sick nodes, failing agents and moves.

use std::collections::BTreeMap;

use fleet_core::{
    Agent, Cause, Operation,
    commands::NoteTroubles,
    scheduler::{
        healing::{self, Pending, Signs, Waits},
        homes::Homes,
        moves::{self, Failures, Plan, Request},
        preparation::{Obstacle, Preparations},
        rebalance::{Arriving, Progress},
        relocation::{self, Relocation, Service},
    },
};
use fleet_types::{AgentId, NodeId};
use rand::RngExt;

use super::{Mistake, World};
use crate::Broken;

pub(super) const WAITS: Waits = Waits { sick_after_ms: 15_000, sound_after_ms: 60_000 };
const FAILING_MS: u64 = 80_000;
/// Time after an election from which on the balance runs.
const BALANCE_AFTER_MS: u64 = 60_000;

/// All that an election erases.
#[derive(Default)]
pub(super) struct Leader {
    pub(super) elected_ms: u64,
    pending: Pending,
    relocation: Relocation,
    preparations: Preparations,
}

impl World {
    pub(super) fn elect(&mut self) {
        self.tell(|| "a new leader".into());
        self.tally.count("elections");
        self.leader = Leader { elected_ms: self.now_ms, ..Leader::default() };
    }

    fn heal_nodes(&mut self) -> Vec<Request> {
        let full_disk = |node: &NodeId| self.full_disks.contains(node).then(String::new);
        let signs =
            |node: &NodeId| (*node, Signs { full_disk: full_disk(node), ..Signs::default() });
        let signs: BTreeMap<NodeId, Signs> = self.nodes.iter().map(signs).collect();
        let pending: &mut Pending = &mut self.leader.pending;
        let found =
            healing::diagnose(&self.state, &signs, pending, WAITS, self.calendar, self.now_ms);
        for change in found.changes {
            self.tell(|| format!("node {} is {:?}", change.node, change.health.phase));
            self.commit(Operation::SetHealth(change));
        }
        let facts = healing::Facts {
            signs: &signs,
            homes: &Homes::default(),
            is_minority: found.is_minority,
            silent: &[],
            leader: self.nodes[0],
            lease_end: self.calendar,
            acknowledges_directly: &|_| false,
        };
        healing::plan(&self.state, &facts).into_values().flat_map(|it| it.requests).collect()
    }

    fn follow_failures(&mut self) -> Result<Failures, Broken> {
        let mut relocation: Relocation = std::mem::take(&mut self.leader.relocation);
        let counts_steps: bool = self.mistake == Some(Mistake::CountsByCalendar);
        let facts = relocation::Facts {
            now: self.calendar,
            steady_ms: self.now_ms + if counts_steps { self.skipped_ms } else { 0 },
            failing_ms: FAILING_MS,
            service: &|agent| self.service(agent),
            last_crash: &|agent| self.last_crash(agent),
            setbacks: &BTreeMap::new(),
        };
        let decisions = relocation.pass(&self.state, &facts);
        self.leader.relocation = relocation;
        for bans in decisions.bans {
            self.judge_bans(&bans)?;
            self.commit(Operation::SetBans(bans));
        }
        if !decisions.notes.is_empty() && self.mistake != Some(Mistake::ForgetsFailures) {
            self.tally.count("entries with troubles");
            self.commit(Operation::NoteTroubles(NoteTroubles { notes: decisions.notes }));
        }
        self.record_exits();
        self.judge_crashes()?;
        Ok(decisions.failures)
    }

    fn is_uncopyable(&self, agent: &AgentId) -> bool {
        self.uncopyable.as_ref() == Some(agent)
    }

    /// Leaves only the moves in a plan whose copies are current.
    fn prepare(&mut self, plan: &mut Plan) {
        let mut prepared: Vec<(AgentId, NodeId, Option<Obstacle>)> = Vec::new();
        let due = std::mem::take(&mut plan.moves).into_iter().map(|it| (it, false));
        let stalled = plan.stalled.drain(..).map(|it| (it, true));
        for ((cause, eviction), is_stalled) in due.chain(stalled) {
            let obstacle: Option<Obstacle> = match self.is_uncopyable(&eviction.agent) {
                true if self.mistake == Some(Mistake::AwaitsFailingCopies) => Some(Obstacle::Copy),
                true => Some(Obstacle::FailingCopy),
                false => self.rng.random_bool(0.3).then_some(Obstacle::Copy),
            };
            if is_stalled {
                self.tally.count("stalled moves");
            }
            if obstacle.is_none() && !is_stalled {
                plan.moves.push((cause, eviction));
            } else if cause != Cause::Rebalance {
                prepared.extend(eviction.to.map(|to| (eviction.agent, to, obstacle)));
            }
        }
        self.leader.preparations.replace(plan, prepared, self.now_ms);
    }

    pub(super) fn lead(&mut self) -> Result<(), Broken> {
        let sick: Vec<Request> = self.heal_nodes();
        let failures: Failures = self.follow_failures()?;
        let arriving = Arriving::new();
        let sound = || moves::Facts::of_sound_cluster(self.calendar, &arriving);
        let agents = self.state.agents().values().map(Box::as_ref);
        let is_skipped = |agent: &&Agent| {
            self.service(agent) != Service::Serves || self.is_uncopyable(&agent.id)
        };
        let skipped = agents.filter(is_skipped).map(|agent| agent.id.clone());
        let is_calm: bool = self.now_ms - self.leader.elected_ms >= BALANCE_AFTER_MS;
        let progress = is_calm.then(|| Progress { skipped: skipped.collect(), has_begun: false });
        let facts = moves::Facts {
            sick: &sick,
            failures: &failures,
            preparations: &self.leader.preparations,
            balance: progress.as_ref(),
            ..sound()
        };
        let mut plan: Plan = moves::plan(&self.state, &facts);
        if self.mistake == Some(Mistake::PlansApart) {
            plan.moves.extend(moves::plan(&self.state, &sound()).moves);
        }
        self.judge_progress(&plan)?;
        self.prepare(&mut plan);
        for (cause, eviction) in &plan.moves {
            self.tell(|| format!("{} leaves for {:?}: {cause:?}", eviction.agent, eviction.to));
            self.judge_move(*cause, &eviction.agent)?;
            self.tally.count(match cause {
                Cause::SickNode => "moves from sick nodes",
                Cause::Failure => "moves of failing agents",
                Cause::Rebalance => "moves for balance",
                _ => "moves for drains",
            });
        }
        plan.commands().into_iter().for_each(|it| self.commit(Operation::EvictAgents(it)));
        self.judge_room()
    }
}
