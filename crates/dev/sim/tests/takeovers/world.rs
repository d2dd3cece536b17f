//! The state of the search: the replicated state, the disks, and the leader's reports.

use std::hash::{Hash, Hasher};

use fleet_core::{Agent, Node, NodeStatus, Operation, RULES};
use fleet_types::{AgentClass, NodeId};

use crate::{
    Mistake, Search,
    judge::Verdict,
    replica::{NODES, Replica, START, Setting},
};

/// A HOME or a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Files {
    pub generation: u64,
    pub is_final: bool,
    /// Time of a copy's last update; 0 for a HOME.
    pub synced_ms: u64,
    /// Time of the last write that the files contain; 0 if they are empty. No decision reads it.
    pub written_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub home: Option<Files>,
    pub copy: Option<Files>,
}

/// The leader's last report of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    pub disk: Disk,
    pub is_outdated: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    pub id: NodeId,
    pub has_power: bool,
    pub is_slow: bool,
    pub disk: Disk,
    /// Generation of the agent's latest start here. The note outlives the disk.
    pub last_run: Option<u64>,
    pub report: Option<Report>,
}

impl Machine {
    pub fn send_report(&mut self) {
        self.report = Some(Report { disk: self.disk, is_outdated: false });
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct World {
    pub state: &'static Replica,
    /// Orders the writes and the updates of copies.
    pub now_ms: u64,
    pub machines: [Machine; NODES],
    /// The node on which the agent runs.
    pub running: Option<usize>,
    pub faults: u8,
    pub commands: u8,
    /// The last write that was reachable when the leader chose the HOME for the next start.
    pub owed_ms: u64,
    pub verdict: Option<Verdict>,
    pub mistake: Option<Mistake>,
}

impl World {
    /// Returns a cluster whose agent runs on node 0, and has no copy yet.
    pub fn new(search: &Search, slow_nodes: &[usize]) -> Self {
        let rules = if search.mistake == Some(Mistake::OldRules) { 10 } else { RULES };
        let state = Replica::found(Setting {
            rules,
            class: AgentClass::Strict,
            home: fleet_core::HomeMode::Loose,
            reads_epochs: false,
        });
        let mut world = Self {
            state,
            now_ms: START.0,
            machines: std::array::from_fn(|node| Machine {
                id: *state.nodes().keys().nth(node).unwrap(),
                has_power: true,
                is_slow: slow_nodes.contains(&node),
                ..Machine::default()
            }),
            running: None,
            faults: 0,
            commands: 0,
            owed_ms: 0,
            verdict: None,
            mistake: search.mistake,
        };
        world.run(0, 0);
        world.pass_time();
        world.collect_reports(|_| true);
        world
    }

    pub fn commit(&mut self, operation: Operation) {
        self.state = self.state.after(operation).unwrap();
    }

    /// Advances the clock. A running agent writes all the time.
    pub fn pass_time(&mut self) {
        self.now_ms += 1;
        if let Some(node) = self.running {
            self.machines[node].disk.home.as_mut().unwrap().written_ms = self.now_ms;
        }
    }

    pub fn collect_reports(&mut self, answers: impl Fn(&Machine) -> bool) {
        let machines = self.machines.iter_mut();
        machines.filter(|it| it.has_power && answers(it)).for_each(Machine::send_report);
    }

    pub fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    pub fn agent(&self) -> &Agent {
        self.state.agents().values().next().unwrap()
    }

    pub fn record(&self, node: usize) -> &Node {
        &self.state.nodes()[&self.machines[node].id]
    }

    pub fn is_active(&self, node: usize) -> bool {
        self.record(node).status == NodeStatus::Active
    }

    pub fn index_of(&self, id: NodeId) -> usize {
        self.machines.iter().position(|machine| machine.id == id).unwrap()
    }

    /// Returns the node of the agent's placement.
    pub fn placed(&self) -> Option<usize> {
        Some(self.index_of(self.agent().placement.as_ref()?.node))
    }
}

/// Packs the order of some times into a number, with four bits for each time. The time 0 stays 0.
fn order(times: [u64; 2 * NODES + 1]) -> u32 {
    let rank =
        |time: u64| -> u32 { times.iter().map(|it| u32::from(0 < *it && *it <= time)).sum() };
    times.iter().fold(0, |packed, time| packed << 4 | rank(*time))
}

/// The search visits one world for each hash. So the hash must have all that a decision reads, and
/// the search ends only because the hash has the order of times instead of the times.
impl Hash for World {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.state, self.running, self.faults, self.commands, self.verdict).hash(hasher);
        // The last entry of each array keeps its first value.
        let mut writes = [self.owed_ms; 2 * NODES + 1];
        let mut updates = [0; 2 * NODES + 1];
        for (node, machine) in self.machines.iter().enumerate() {
            (machine.has_power, machine.is_slow, machine.last_run).hash(hasher);
            machine.report.map(|it| it.is_outdated).hash(hasher);
            let reported = machine.report.map(|it| it.disk).unwrap_or_default();
            for (entry, disk) in [(node, machine.disk), (NODES + node, reported)] {
                disk.home.map(|it| it.generation).hash(hasher);
                disk.copy.map(|it| (it.generation, it.is_final)).hash(hasher);
                updates[entry] = disk.copy.map_or(0, |it| it.synced_ms);
            }
            writes[node] = machine.disk.home.map_or(0, |it| it.written_ms);
            writes[NODES + node] = machine.disk.copy.map_or(0, |it| it.written_ms);
        }
        (order(writes), order(updates)).hash(hasher);
    }
}
