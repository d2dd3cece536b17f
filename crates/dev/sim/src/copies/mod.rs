//! Simulates acknowledgements, copies and lists through faults that overlap and heal.
//!
//! The decisions are real: `apply` and the scheduler of [`fleet_core`], the `Acknowledgements` of
//! [`fleet_supervision`], and the `Numbering`, `Start` and `Fetch` of [`fleet_types`]. The code
//! between them imitates the daemon. Time jumps from event to event, and a seed replays its story.
//!
//! | file | job |
//! |---|---|
//! | `disk.rs`, `machine.rs` | what a machine stores, and what its daemon remembers |
//! | `faults.rs` | begins and heals the faults |
//! | `host.rs` | leases, orders and starts |
//! | `acknowledging.rs`, `rounds.rs` | writes, their copies, and a node's calls for lists |
//! | `log.rs`, `leader.rs`, `reports.rs`, `healing.rs` | the log and its leader |
//! | `judge.rs`, `service.rs`, `excuses.rs` | the promises, and their limits |

/// Adds a line to the story, if the world tells one.
macro_rules! tell {
    ($world:expr, $($line:tt)*) => {
        if $world.story.is_some() {
            let seconds = ($world.now_ms - super::START_MS) as f64 / 1_000.0;
            let line = format!("{seconds:8.3} {}", format_args!($($line)*));
            $world.story.iter_mut().for_each(|story| story.push(line.clone()));
        }
    };
}

mod acknowledging;
mod disk;
mod excuses;
mod faults;
mod healing;
mod host;
mod judge;
mod leader;
mod log;
mod machine;
mod reports;
mod rounds;
mod service;

use std::{collections::BTreeMap, ops::Range};

use fleet_core::{
    Admission, Agent, AgentDraft, AgentSpec, CreateAgents, Desired, HomeMode, Node, NodeStatus,
    Operation, State,
};
use fleet_types::{AgentClass, AgentId, LeaseProfile, LeaseTiming, NodeId};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use self::{faults::Weather, judge::Account, leader::Leader, log::Log, machine::Machine};
use crate::{Broken, founding};

/// Time at which a world begins. A calendar can be hours behind it.
const START_MS: u64 = 1_000_000_000;
/// Time at which the last fault has healed.
const CALM_MS: u64 = START_MS + 120_000;
const TIMING: LeaseTiming = LeaseTiming::of(LeaseProfile::Default);
/// Length of a sticky lease. The real ten minutes would outlast every fault.
const STICKY_LEASE_MS: u64 = 24_000;
const NODES_MAX: usize = 5;

/// A deliberate mistake in the wiring, which brings a fault of an earlier release back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The leader orders copies by their ages.
    OrdersByAge,
    /// A HOME tells no gaps, so that a disk that went back is trusted.
    TrustsOldDisks,
    /// A timer releases an acknowledgement before the log has the shorter list.
    TimerReleases,
    /// Only the leader's memory knows for how long a node is sick, and that its lease ends.
    FencesFromMemory,
    /// The leader also guesses losses from ages and from absent nodes.
    GuessesLosses,
    /// A timer ends the wait of each acknowledgement for its copy.
    TimerEndsWait,
    /// A timer ends the wait of each agent for its lost writes.
    TimerAcceptsLoss,
    /// An acknowledgement without a copy leaves before the own disk has its write.
    SkipsSync,
    /// A listed keeper's report from before a loss vouches for another copy.
    TrustsOldReports,
    /// A keeper confirms a round before its reports have the number of that round.
    ConfirmsBeforeReport,
    /// A keeper counts as current once the node has sent it the latest round.
    TrustsSentRounds,
}

impl Mistake {
    /// All mistakes.
    pub const ALL: [Self; 11] = [
        Self::OrdersByAge,
        Self::TrustsOldDisks,
        Self::TimerReleases,
        Self::FencesFromMemory,
        Self::GuessesLosses,
        Self::TimerEndsWait,
        Self::TimerAcceptsLoss,
        Self::SkipsSync,
        Self::TrustsOldReports,
        Self::ConfirmsBeforeReport,
        Self::TrustsSentRounds,
    ];
}

/// Counts of what has happened in worlds, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally(pub BTreeMap<&'static str, u64>);

impl Tally {
    /// Adds the counts of another world.
    pub fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(what, count)| *self.0.entry(what).or_default() += count);
    }

    pub(crate) fn count(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }
}

type Event = Box<dyn FnOnce(&mut World)>;

/// One cluster. Nodes and agents are indexes: node 0 is `n1`, and agent 0 is `f/a0`.
struct World {
    rng: ChaCha8Rng,
    mistake: Option<Mistake>,
    now_ms: u64,
    /// The coming events, by their time and then by the order in which they were planned.
    events: BTreeMap<(u64, u64), Event>,
    /// Source of numbers that never repeat.
    serial: u64,
    state: State,
    log: Log,
    leader: Option<Leader>,
    machines: Vec<Machine>,
    names: Vec<AgentId>,
    /// Number of the agents with loose HOMEs, which come first.
    loose_agents: usize,
    accounts: Vec<Account>,
    weather: Weather,
    tally: Tally,
    story: Option<Vec<String>>,
    end: Option<Result<(), Broken>>,
}

/// Simulates one world until every agent serves again after the faults.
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

fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

fn index_of(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("a world has few nodes")
}

fn lease_ms(class: AgentClass) -> u64 {
    if class == AgentClass::Strict { TIMING.lease_ms } else { STICKY_LEASE_MS }
}

impl World {
    fn new(seed: u64, mistake: Option<Mistake>) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let nodes: usize = rng.random_range(3..=NODES_MAX);
        let agents: usize = rng.random_range(2..=4);
        let name = |agent| format!("f/a{agent}").parse().expect("an agent's name");
        let mut world = Self {
            weather: Weather::draw(&mut rng),
            loose_agents: rng.random_range(0..=agents).saturating_sub(1),
            rng,
            mistake,
            now_ms: START_MS,
            events: BTreeMap::new(),
            serial: 0,
            state: State::default(),
            log: Log::default(),
            leader: None,
            machines: (0..nodes).map(|_| Machine::new(agents)).collect(),
            names: (0..agents).map(name).collect(),
            accounts: vec![Account::default(); agents],
            tally: Tally::default(),
            story: None,
            end: None,
        };
        world.found();
        world
    }

    /// Creates the cluster with its agents. The last agent is sticky.
    fn found(&mut self) {
        for (operation, count) in founding::found(self.machines.len() as u64).into_iter().zip(0..) {
            // A node gets the index of its entry as its id, and each node needs two commands.
            self.log.applied = count / 2;
            self.apply(operation);
        }
        if self.chance(500) {
            self.apply(founding::always_move());
        }
        for node in self.nodes() {
            self.apply(founding::register(self.node(node)));
            self.machines[node].epoch = Some(self.node(node).epoch);
        }
        let mut agents = Vec::new();
        for agent in self.agents() {
            let mut spec =
                AgentSpec { class: self.class(agent), ..AgentSpec::new(founding::exec(), 1) };
            let is_loose = self.is_loose(agent) || self.has(Mistake::TimerAcceptsLoss);
            spec.wants.home.mode = is_loose.then_some(HomeMode::Loose);
            let node = Some(node_id(self.any_node()));
            let name = self.names[agent].agent.clone();
            agents.push(AgentDraft { name, node, spec, desired: Desired::Running });
        }
        let fleet = self.names[0].fleet.clone();
        let admission = Admission::Unchecked;
        self.apply(Operation::CreateAgents(CreateAgents { fleet, agents, admission }));
    }

    fn live(&mut self) -> Result<(), Broken> {
        for node in self.nodes() {
            self.start_daemon(node);
        }
        self.elect();
        for agent in self.agents() {
            self.after(1_000..3_000, move |world| world.visit(agent));
        }
        self.after(3_000..15_000, Self::go_wrong);
        self.at(CALM_MS, Self::inspect);
        loop {
            if let Some(end) = self.end.take() {
                return end;
            }
            let ((at_ms, _), event) = self.events.pop_first().expect("an inspection is planned");
            self.now_ms = at_ms;
            event(self);
        }
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn at(&mut self, at_ms: u64, event: impl FnOnce(&mut Self) + 'static) {
        let serial = self.next_serial();
        self.events.insert((at_ms, serial), Box::new(event));
    }

    fn after(&mut self, delay_ms: Range<u64>, event: impl FnOnce(&mut Self) + 'static) {
        let at_ms = self.now_ms + self.rng.random_range(delay_ms);
        self.at(at_ms, event);
    }

    /// Plans an event that happens only if the present daemon of `node` still runs then.
    fn on(&mut self, node: usize, delay_ms: Range<u64>, event: impl FnOnce(&mut Self) + 'static) {
        let Some(daemon) = self.machines[node].daemon else { return };
        self.after(delay_ms, move |world| {
            if world.machines[node].daemon == Some(daemon) {
                event(world);
            }
        });
    }

    fn chance(&mut self, permille: u32) -> bool {
        self.rng.random_range(0..1_000) < permille
    }

    fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn fail(&mut self, promise: &'static str, seen: String) {
        self.end.get_or_insert(Err(Broken { promise, seen }));
    }

    fn nodes(&self) -> Range<usize> {
        0..self.machines.len()
    }

    fn agents(&self) -> Range<usize> {
        0..self.names.len()
    }

    fn any_node(&mut self) -> usize {
        self.rng.random_range(self.nodes())
    }

    fn node(&self, node: usize) -> &Node {
        &self.state.nodes()[&node_id(node)]
    }

    fn is_active(&self, node: usize) -> bool {
        self.node(node).status == NodeStatus::Active
    }

    fn agent(&self, agent: usize) -> &Agent {
        self.state.agent(&self.names[agent]).expect("nobody deletes agents")
    }

    fn class(&self, agent: usize) -> AgentClass {
        if agent + 1 == self.names.len() { AgentClass::Sticky } else { AgentClass::Strict }
    }

    fn is_loose(&self, agent: usize) -> bool {
        agent < self.loose_agents
    }

    /// Returns the node on which the log places an agent.
    fn place_of(&self, agent: usize) -> Option<usize> {
        self.agent(agent).placement.as_ref().map(|placement| index_of(placement.node))
    }
}
