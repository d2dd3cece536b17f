//! Simulates the moves of agents through defects, sick nodes, drains, elections and wrong clocks.
//!
//! The decisions are real: `apply`, the condition of agents, the diagnosis of nodes, the policies
//! and the planner of [`fleet_core`]. `hosts.rs` imitates the nodes, `leader.rs` the leader's
//! loops, and `judge.rs` has the promises. A seed replays its story.

mod hosts;
mod judge;
mod leader;

use std::collections::{BTreeMap, BTreeSet};

use fleet_core::{
    Admission, AgentDraft, AgentSpec, Command, CreateAgents, CreateFleet, Desired, Drain,
    Operation, Schedulable, SetSchedulable, State, apply, scheduler::planner::Planner,
};
use fleet_types::{AgentId, FleetName, NodeId, Timestamp};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use self::{
    hosts::{Defect, Process},
    leader::Leader,
};
use crate::{Broken, copies::Tally, founding};

const STEP_MS: u64 = 4_000;
/// Time at which the last fault begins. Defects of agents stay, and all other faults then heal.
const CALM_MS: u64 = 500_000;
/// Time at which every agent must serve that can.
const END_MS: u64 = CALM_MS + 900_000;
const DAY_MS: u64 = 86_400_000;
/// Ports of each agent. A node has room for four.
const PORTS: u16 = 128;
const AGENTS_PER_NODE: usize = 4;

/// A deliberate mistake in the wiring, which the judge must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Sick nodes, failing agents and drains each get a plan of their own.
    PlansApart,
    /// Only the leader's memory knows of failures.
    ForgetsFailures,
    /// An agent without messages counts as one that replies.
    TrustsSilence,
    /// A step of the calendar counts as time that has passed.
    CountsByCalendar,
    /// A copy that fails counts as one that is on its way.
    AwaitsFailingCopies,
    /// The leader looks only at the present state of an agent, and not at its exits.
    MissesExits,
}

impl Mistake {
    /// All mistakes.
    pub const ALL: [Self; 6] = [
        Self::PlansApart,
        Self::ForgetsFailures,
        Self::TrustsSilence,
        Self::CountsByCalendar,
        Self::AwaitsFailingCopies,
        Self::MissesExits,
    ];
}

struct World {
    rng: ChaCha8Rng,
    mistake: Option<Mistake>,
    now_ms: u64,
    /// The calendar of all nodes. A leader whose clock differs from most commits nothing.
    calendar: Timestamp,
    /// Sum of the calendar's steps forward, in milliseconds.
    skipped_ms: u64,
    state: State,
    entries: u64,
    nodes: Vec<NodeId>,
    leader: Leader,
    /// Length of each term; none if elections are rare.
    term_ms: Option<u64>,
    /// The way in which the agents of a fleet fail on a node.
    defects: BTreeMap<(NodeId, FleetName), Defect>,
    /// The agent that fails on every node.
    broken: Option<(AgentId, Defect)>,
    /// True if that agent has moved before it was seen to fail, and may so blame its node.
    has_broken_moved: bool,
    /// Number of that agent's late crashes.
    late_crashes: u32,
    /// The agent whose HOME cannot be copied until all faults heal.
    uncopyable: Option<AgentId>,
    /// Time since which no agent has moved, although a drain could have moved one.
    blocked_ms: Option<u64>,
    full_disks: BTreeSet<NodeId>,
    processes: BTreeMap<AgentId, Process>,
    /// Time of the latest move of an agent that can serve.
    moved_ms: u64,
    tally: Tally,
    story: Option<Vec<String>>,
}

/// Simulates one world.
///
/// # Errors
/// Returns the first broken promise.
pub fn run(seed: u64, mistake: Option<Mistake>) -> Result<Tally, Broken> {
    let mut world = World::new(seed, mistake);
    world.live().map(|()| world.tally)
}

/// Like [`run`], but also returns what happened, line by line.
pub fn story(seed: u64, mistake: Option<Mistake>) -> (Vec<String>, Result<Tally, Broken>) {
    let mut world = World { story: Some(Vec::new()), ..World::new(seed, mistake) };
    let end = world.live();
    (world.story.unwrap_or_default(), end.map(|()| world.tally))
}

fn fleets() -> [FleetName; 2] {
    ["f", "g"].map(|name| name.parse().expect("a fleet's name"))
}

impl World {
    fn new(seed: u64, mistake: Option<Mistake>) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let term_ms = rng.random_bool(0.4).then(|| rng.random_range(32_000..72_000));
        let mut world = Self {
            rng,
            mistake,
            now_ms: 0,
            calendar: Timestamp(1_000 * DAY_MS),
            skipped_ms: 0,
            state: State::default(),
            entries: 0,
            nodes: Vec::new(),
            leader: Leader::default(),
            term_ms,
            defects: BTreeMap::new(),
            broken: None,
            has_broken_moved: false,
            late_crashes: 0,
            uncopyable: None,
            blocked_ms: None,
            full_disks: BTreeSet::new(),
            processes: BTreeMap::new(),
            moved_ms: 0,
            tally: Tally::default(),
            story: None,
        };
        world.found();
        world
    }

    fn found(&mut self) {
        for operation in founding::found(self.rng.random_range(3..=5)) {
            if let Operation::CreateFleet(first) = &operation {
                let [_, fleet] = fleets();
                self.commit(Operation::CreateFleet(CreateFleet { fleet, ..first.clone() }));
            }
            self.commit(operation);
        }
        self.nodes = self.state.nodes().keys().copied().collect();
        for node in self.nodes.clone() {
            self.commit(founding::register(&self.state.nodes()[&node]));
        }
        for number in 0..self.rng.random_range(3..=AGENTS_PER_NODE * (self.nodes.len() - 1)) {
            let fleet: FleetName = fleets()[number % 2].clone();
            let spec = AgentSpec::new(founding::exec(), PORTS);
            let node = Planner::new(&self.state).choose(&fleet, &spec);
            let name = format!("a{number}").parse().expect("an agent's name");
            let agents = vec![AgentDraft { name, node, spec, desired: Desired::Running }];
            let admission = Admission::Unchecked;
            self.commit(Operation::CreateAgents(CreateAgents { fleet, agents, admission }));
        }
    }

    fn commit(&mut self, operation: Operation) {
        self.entries += 1;
        let command = Command::new(self.calendar, operation);
        let refusal = apply(&mut self.state, self.entries, &command).err();
        let is_drain: bool = matches!(command.operation, Operation::SetSchedulable(_));
        assert!(refusal.is_none() || is_drain, "the log refuses {command:?}");
    }

    fn tell(&mut self, line: impl FnOnce() -> String) {
        if let Some(story) = &mut self.story {
            story.push(format!("{:5} {}", self.now_ms / 1_000, line()));
        }
    }

    fn live(&mut self) -> Result<(), Broken> {
        while self.now_ms < END_MS && !self.is_settled() {
            self.now_ms += STEP_MS;
            self.calendar = self.calendar.plus_ms(STEP_MS);
            let term_ms: u64 = self.now_ms - self.leader.elected_ms;
            if self.term_ms.is_some_and(|length_ms| term_ms >= length_ms) {
                self.elect();
            } else if self.now_ms < CALM_MS && self.rng.random_bool(0.2) {
                self.go_wrong();
            }
            if self.now_ms == CALM_MS {
                self.heal();
            }
            self.run_hosts();
            self.lead()?;
        }
        self.judge_end()
    }

    fn go_wrong(&mut self) {
        let node: NodeId = self.nodes[self.rng.random_range(0..self.nodes.len())];
        let defect = if self.rng.random() { Defect::Crashes } else { Defect::FailsMessages };
        match self.rng.random_range(0..14) {
            0 => self.elect(),
            1 => self.step_calendar(),
            2 | 3 if self.defects.len() < 2 => {
                let fleet: FleetName = fleets()[self.rng.random_range(0..2)].clone();
                self.tell(|| format!("FAULT fleet {fleet} on node {node}: {defect:?}"));
                self.defects.entry((node, fleet)).or_insert(defect);
            }
            4 if self.broken.is_none() && self.rng.random() => {
                let defect =
                    if self.nodes[..2].contains(&node) { Defect::CrashesLate } else { defect };
                let first: Option<AgentId> = self.state.agents().keys().next().cloned();
                self.tell(|| format!("FAULT f/a0 on all nodes: {defect:?}"));
                self.broken = first.map(|agent| (agent, defect));
            }
            5 | 6 => {
                self.tell(|| format!("FAULT the disk of node {node} is full"));
                self.full_disks.insert(node);
            }
            7 => self.set_schedulable(node, Schedulable::Draining),
            8 => self.restart_daemon(node),
            9 | 10 => self.heal(),
            11 => {
                self.uncopyable = self.state.placed_on(node).next().cloned();
                self.tell(|| format!("FAULT a HOME on node {node} cannot be copied"));
                self.set_schedulable(node, Schedulable::Draining);
            }
            _ => {}
        }
    }

    fn step_calendar(&mut self) {
        let step_ms: u64 = self.rng.random_range(60_000..2 * DAY_MS);
        let is_forward: bool = self.rng.random();
        self.tell(|| format!("FAULT the calendar jumps by {step_ms} ms; forward: {is_forward}"));
        self.calendar.0 =
            if is_forward { self.calendar.0 + step_ms } else { self.calendar.0 - step_ms };
        self.skipped_ms += if is_forward { step_ms } else { 0 };
    }

    fn set_schedulable(&mut self, node: NodeId, schedulable: Schedulable) {
        if self.state.nodes()[&node].schedulable != schedulable {
            self.tell(|| format!("node {node} is {schedulable:?}"));
            let drain = Some(Drain { moves_max: self.rng.random_range(0..3), deadline: None });
            let drain = drain.filter(|_| schedulable == Schedulable::Draining);
            self.commit(Operation::SetSchedulable(SetSchedulable { node, schedulable, drain }));
        }
    }

    fn heal(&mut self) {
        self.tell(|| "all disks have room, and all copies work".into());
        self.uncopyable = None;
        self.full_disks.clear();
        self.nodes
            .clone()
            .into_iter()
            .for_each(|node| self.set_schedulable(node, Schedulable::Open));
    }
}
