//! Simulates the HOME of one name through lost nodes, emptied disks, moves and deletions.
//!
//! The leader decides with the real [`fleet_core`], and hosts with the real [`Start`] and
//! [`Descent`]. A HOME is a list of writes. `promises.rs` has the checks, `disk.rs` the states of
//! a node, and this file the faults and the leader.
//!
//! The agent acknowledges nothing, so its node stores no list, and its copies have no numbers.
//! [`crate::copies`] judges acknowledgements, and what a disk that goes back may cost.

mod disk;
mod promises;

use fleet_core::{
    AcceptHome, Admission, Agent, AgentDraft, AgentSpec, Cause, Command, ConfirmStopped,
    CreateAgents, DeleteAgent, Desired, EventKind, EvictAgents, Eviction, Evidence, HomePolicy,
    Lifecycle, LostHome, NodeStatus, Operation, ReleasePorts, ReportHomesLost, State, apply,
    scheduler::{
        failover::{self, KnownAt},
        homes::Homes,
        pending,
    },
};
use fleet_types::{AgentClass, AgentId, Descent, NodeId, Owner, Start, Timestamp};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use self::{
    disk::{Disk, Held},
    promises::Writes,
};
use crate::{Broken, founding};

/// Length of a step, in milliseconds. The agent writes once in each step.
const STEP_MS: u64 = 1_000;
/// Time for which an agent runs on after its node was cut off, in milliseconds.
const LEASE_MS: u64 = 6_000;

/// A deliberate mistake about HOMEs, which proves that the checks can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// A host takes a missing HOME for the HOME of a new agent.
    MissingIsNew,
    /// A keeper lets any state replace its copy.
    EveryStateSucceeds,
    /// A line goes on after the machine has restarted.
    LineOutlivesBoot,
    /// The leader ignores the states of deleted agents.
    IgnoresDeletedAgents,
    /// The leader counts the loss until the last renewal, and not until the end of the lease.
    LossEndsAtLastRenewal,
}

impl Mistake {
    /// All mistakes.
    pub const ALL: [Self; 5] = [
        Self::MissingIsNew,
        Self::EveryStateSucceeds,
        Self::LineOutlivesBoot,
        Self::IgnoresDeletedAgents,
        Self::LossEndsAtLastRenewal,
    ];
}

/// A machine with its disk.
struct Machine {
    id: NodeId,
    disk: Disk,
    /// An earlier image of the HOME, to which the disk may fall back.
    image: Option<Held>,
    /// Time at which the machine was cut off; none while the leader reaches the machine.
    cut_at: Option<u64>,
    /// Uid and generation of the agent's latest start here. The note outlives the disk.
    started: Option<(u32, u64)>,
    is_running: bool,
}

struct World {
    rng: ChaCha8Rng,
    mistake: Option<Mistake>,
    now_ms: u64,
    state: State,
    entries: u64,
    machines: Vec<Machine>,
    /// Content of the HOME in which the agent ran last.
    last: Writes,
    /// Loss that the cluster has stated, or an operator has accepted, since that run.
    stated_ms: u64,
    /// Writes whose loss was stated before. An accepted older HOME may bring them back for a while.
    given_up: Writes,
    starts: u64,
}

fn name() -> AgentId {
    "f/a".parse().expect("an agent's name")
}

/// Simulates one cluster for `steps` seconds, and returns how often the agent started.
///
/// # Errors
/// Returns the first broken promise.
pub fn run(seed: u64, steps: u32, mistake: Option<Mistake>) -> Result<u64, Broken> {
    let mut world = World::new(seed, mistake);
    for _ in 0..steps {
        world.now_ms += STEP_MS;
        world.go_wrong();
        world.operate();
        world.lead();
        world.host()?;
        world.keep()?;
    }
    Ok(world.starts)
}

impl World {
    fn new(seed: u64, mistake: Option<Mistake>) -> Self {
        let mut world = Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            mistake,
            now_ms: 1_000_000,
            state: State::default(),
            entries: 0,
            machines: Vec::new(),
            last: Vec::new(),
            stated_ms: 0,
            given_up: Vec::new(),
            starts: 0,
        };
        founding::found(3).into_iter().for_each(|operation| world.commit(operation));
        world.commit(founding::always_move());
        for node in world.state.nodes().clone().values().cloned() {
            world.commit(founding::register(&node));
            world.machines.push(Machine {
                id: node.id,
                disk: Disk::default(),
                image: None,
                cut_at: None,
                started: None,
                is_running: false,
            });
        }
        world
    }

    /// Applies a command, and notes each loss that the command states.
    fn commit(&mut self, operation: Operation) {
        self.entries += 1;
        let command = Command::new(Timestamp(self.now_ms), operation);
        if apply(&mut self.state, self.entries, &command).is_err() {
            return;
        }
        let events = self.state.events().values().rev();
        for event in events.take_while(|event| event.revision.0 == self.entries) {
            let stated_ms = match event.what {
                EventKind::HomeCopyUsed { behind_ms, .. } => behind_ms,
                EventKind::HomeAccepted => u64::MAX,
                _ => 0,
            };
            self.stated_ms = self.stated_ms.max(stated_ms);
        }
    }

    fn chance(&mut self, permille: u32) -> bool {
        self.rng.random_range(0..1_000) < permille
    }

    fn agent(&self) -> Option<Agent> {
        self.state.agent(&name()).cloned()
    }

    /// Returns the agent with the index of its machine.
    fn placed(&self) -> Option<(Agent, usize)> {
        let agent = self.agent()?;
        let node = agent.placement.as_ref()?.node;
        Some((agent, self.machines.iter().position(|machine| machine.id == node)?))
    }

    /// Cuts machines off, and restarts them with their disk, an older image or an empty disk.
    fn go_wrong(&mut self) {
        let at = self.rng.random_range(0..self.machines.len());
        if self.machines[at].cut_at.is_none() {
            if self.chance(100) {
                self.machines[at].image = self.machines[at].disk.home.clone();
            }
            self.machines[at].cut_at = self.chance(40).then_some(self.now_ms);
            return;
        }
        if !self.chance(300) {
            return;
        }
        // A disk is lost only while another disk has a copy, because the promises assume a state.
        let has_copy = |machine: &Machine| {
            machine
                .disk
                .copy
                .as_ref()
                .is_some_and(|it| it.writes.last() >= self.last.iter().rev().nth(5))
        };
        let has_spare = self.machines.iter().enumerate().any(|(n, it)| n != at && has_copy(it));
        // A node that fails between a placement and the start cannot tell that it lacks the HOME.
        // The gap lasts milliseconds, and the keeper saves its copy even then.
        let is_starting = self.placed().is_some_and(|(agent, on)| {
            on == at && self.machines[at].started != Some((agent.uid, agent.generation.0))
        });
        let has_spare = has_spare && !is_starting;
        let fate = self.rng.random_range(0..4);
        let boot = self.rng.random();
        let machine = &mut self.machines[at];
        let label = |held: &Option<Held>| held.as_ref().map(|it| (it.uid, it.generation));
        let is_last = machine.disk.home.as_ref().is_some_and(|home| home.writes == self.last);
        match fate {
            0 if has_spare && machine.disk.home.is_some() && is_last => {
                machine.disk = Disk::default()
            }
            1 if is_last && label(&machine.image) == label(&machine.disk.home) => {
                // No node can tell that its disk went back, so the agent's past goes back, too.
                machine.disk.home = machine.image.clone();
                self.last = machine.image.as_ref().map_or_else(Vec::new, |it| it.writes.clone());
            }
            _ => {}
        }
        if self.mistake != Some(Mistake::LineOutlivesBoot) {
            machine.disk.boot = boot;
        }
        machine.cut_at = None;
        machine.is_running = false;
        let register = founding::register(&self.state.nodes()[&machine.id]);
        self.commit(register);
    }

    /// Creates, deletes and moves the agent, and accepts losses, as an operator does.
    fn operate(&mut self) {
        let to = self.machines[self.rng.random_range(0..self.machines.len())].id;
        let Some(agent) = self.agent() else {
            let spec = AgentSpec::new(founding::exec(), 1);
            let homes = self.homes();
            let now = Timestamp(self.now_ms);
            let may_begin = homes.may_begin_on(&self.state, &name(), spec.wants.home, to, now);
            let node = may_begin.then_some(to);
            let agents =
                vec![AgentDraft { name: name().agent, node, spec, desired: Desired::Running }];
            let create =
                CreateAgents { fleet: name().fleet, agents, admission: Admission::Unchecked };
            if self.chance(200) {
                self.commit(Operation::CreateAgents(create));
            }
            return;
        };
        if pending::waits_for_home(&agent) && self.chance(20) {
            self.commit(Operation::AcceptHome(AcceptHome { agent: name() }));
        } else if self.chance(5) {
            self.commit(Operation::DeleteAgent(DeleteAgent { agent: name() }));
        } else if self.chance(10) {
            let agents =
                vec![Eviction { agent: name(), generation: agent.generation, to: Some(to) }];
            self.commit(Operation::EvictAgents(EvictAgents { agents, cause: Cause::Operator }));
        }
    }

    /// Returns what the reachable machines report.
    fn homes(&self) -> Homes {
        let uid = self.agent().map_or(u32::MAX, |agent| agent.uid);
        let reachable = self.machines.iter().filter(|machine| machine.cut_at.is_none());
        let mut known: Vec<_> = reachable.flat_map(|it| it.disk.reports(it.id, uid)).collect();
        if self.mistake == Some(Mistake::IgnoresDeletedAgents) {
            known.retain(|home| home.owner == Owner::Present);
        }
        let is_heard = |machine: &Machine| {
            machine.cut_at.is_none() || self.state.nodes()[&machine.id].status != NodeStatus::Active
        };
        let is_complete: bool = self.machines.iter().all(is_heard);
        Homes { known: [(name(), known)].into(), is_complete, ..Homes::default() }
    }

    /// Fences silent nodes, releases ports, and places the agent.
    fn lead(&mut self) {
        for at in 0..self.machines.len() {
            let node = self.state.nodes()[&self.machines[at].id].clone();
            let blocks = self.state.quarantined(node.id).map(|it| it.block).collect();
            self.commit(Operation::ReleasePorts(ReleasePorts {
                node: node.id,
                epoch: node.epoch,
                blocks,
            }));
            let cut_at = self.machines[at].cut_at.filter(|at| self.now_ms > at + LEASE_MS);
            let Some(cut_at) = cut_at.filter(|_| node.status == NodeStatus::Active) else {
                continue;
            };
            let lease_ms =
                if self.mistake == Some(Mistake::LossEndsAtLastRenewal) { 0 } else { LEASE_MS };
            let homes = self.homes();
            let known = Some(KnownAt { homes: &homes, left: Timestamp(cut_at + lease_ms) });
            let evidence = Evidence::LeaseExpired { waited_ms: self.now_ms - cut_at };
            let fence = failover::fence(
                &self.state,
                node.id,
                node.epoch,
                evidence,
                AgentClass::Strict,
                0,
                known,
            );
            self.commit(Operation::FenceNode(fence));
        }
        let place = pending::place(&self.state, Some(&self.homes()), 1, false);
        self.commit(Operation::PlaceAgents(place));
    }

    /// Stops, starts or runs the agent on its machine.
    fn host(&mut self) -> Result<(), Broken> {
        let Some((agent, at)) = self.placed() else { return Ok(()) };
        let Some(placement) = agent.placement.clone() else { return Ok(()) };
        let label = (agent.uid, agent.generation.0);
        let machine = &self.machines[at];
        // The leader asks a returned host for its HOMEs before the host confirms any stop.
        if placement.evicting && machine.started == Some(label) && machine.disk.home.is_none() {
            self.report_lost(&agent, at);
        }
        let machine = &mut self.machines[at];
        machine.is_running &= machine.started == Some(label);
        machine.is_running &= machine.cut_at.is_none_or(|at| self.now_ms < at + LEASE_MS);
        let is_stopping = placement.evicting || agent.lifecycle == Lifecycle::Deleting;
        if machine.cut_at.is_none() && is_stopping {
            machine.is_running = false;
            let epoch = self.state.nodes()[&placement.node].epoch;
            let stop = ConfirmStopped {
                agent: name(),
                generation: agent.generation,
                node: placement.node,
                epoch,
                next: placement.next,
                has_not_arrived: machine.started != Some(label),
                home_number: fleet_types::StateNumber::default(),
            };
            self.commit(Operation::ConfirmStopped(stop));
        } else if machine.cut_at.is_none() && !machine.is_running {
            self.start(&agent, at)?;
        } else if let Some(home) = machine.disk.home.as_mut().filter(|_| machine.is_running) {
            home.writes.push(self.now_ms);
            self.last.clone_from(&home.writes);
        }
        Ok(())
    }

    /// Prepares the HOME and starts the agent, or reports that the HOME is lost.
    fn start(&mut self, agent: &Agent, at: usize) -> Result<(), Broken> {
        let label = (agent.uid, agent.generation.0);
        let has_run = self.machines[at].started == Some(label);
        let has_run = has_run && self.mistake != Some(Mistake::MissingIsNew);
        let [home, copy] = self.machines[at].disk.standings(agent.uid);
        let is_expected = agent.placement.as_ref().is_some_and(|placement| placement.expects_home);
        let mut start = Start::with(home, copy, agent.generation.0, has_run).expecting(is_expected);
        let source = agent.placement.as_ref().and_then(|placement| placement.home);
        let source = self.machines.iter().find(|machine| Some(machine.id) == source);
        if let Some(source) = source.filter(|_| self.machines[at].started != Some(label)) {
            if source.cut_at.is_some() {
                return Ok(());
            }
            start = match source.disk.newest(agent.uid) {
                Some(fetched) => self.copy_to(at, fetched).map(|()| Start::Copy)?,
                None => Start::Lost,
            };
        }
        if start == Start::Lost {
            self.report_lost(agent, at);
            return Ok(());
        }
        let line = self.rng.random();
        let machine = &mut self.machines[at];
        let writes = machine.disk.install(start, label, line);
        // The manual says that a HOME may be lost whole while it is younger than a copy may be.
        let whole_ms = HomePolicy::default().age_max_ms();
        let age_ms =
            self.last.last().zip(self.last.first()).map_or(0, |(last, first)| last - first);
        let is_young = writes.is_empty() && age_ms <= whole_ms && agent.generation.0 > 1;
        let stated_ms = if is_young { u64::MAX } else { self.stated_ms };
        self.last.retain(|write| !self.given_up.contains(write));
        promises::starts_with_what_was_stated(&self.last, &writes, stated_ms)?;
        self.given_up.extend(self.last.iter().filter(|write| !writes.contains(write)));
        machine.started = Some(label);
        machine.is_running = true;
        self.last = writes;
        self.stated_ms = 0;
        self.starts += 1;
        Ok(())
    }

    fn report_lost(&mut self, agent: &Agent, at: usize) {
        let node = self.machines[at].id;
        let lost =
            LostHome { agent: name(), generation: agent.generation, left: Timestamp(self.now_ms) };
        let report =
            ReportHomesLost { node, epoch: self.state.nodes()[&node].epoch, agents: vec![lost] };
        self.commit(Operation::ReportHomesLost(report));
    }

    /// Updates the copy on the next machine after the agent's, if both are reachable.
    fn keep(&mut self) -> Result<(), Broken> {
        let Some((agent, at)) = self.placed() else { return Ok(()) };
        let keeper = (at + 1) % self.machines.len();
        let source = &self.machines[at];
        let is_reachable = source.cut_at.is_none() && self.machines[keeper].cut_at.is_none();
        let state = source.disk.newest(agent.uid).filter(|_| is_reachable && source.is_running);
        match state {
            Some(state) if self.chance(300) => self.copy_to(keeper, state),
            _ => Ok(()),
        }
    }

    /// Replaces the copy of a machine, and saves the copy first unless `state` is its successor.
    fn copy_to(&mut self, at: usize, state: Held) -> Result<(), Broken> {
        let disk = &mut self.machines[at].disk;
        let descent: Descent = state.descent;
        let Some(old) = disk.copy.replace(Held { synced_ms: self.now_ms, ..state }) else {
            return Ok(());
        };
        if !descent.succeeds(old.descent.line) && self.mistake != Some(Mistake::EveryStateSucceeds)
        {
            disk.saved.push(old.writes.clone());
        }
        let kept = disk.copy.iter().map(|copy| &copy.writes).chain(disk.saved.iter().rev());
        promises::copies_lose_nothing(&old.writes, kept)
    }
}
