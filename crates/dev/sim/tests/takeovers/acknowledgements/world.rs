//! The state of the search: the replicated state, the disks, and the memory of daemon and leader.

use std::hash::{Hash, Hasher};

use fleet_core::{
    Agent, Node, NodeStatus, Operation, RULES, commands::SetCopyLists, model::CopyList,
};
use fleet_supervision::acknowledgements::Acknowledgements;
use fleet_types::{Gap, NodeId, Numbering, StateNumber};

use super::{Mistake, Search, judge::Truth};
use crate::replica::{NODES, Replica, Setting};

/// A set of the agent's writes, with one bit for each. Decisions only compare two sets for equality.
pub type Writes = u8;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Home {
    pub generation: u64,
    pub writes: Writes,
    pub numbering: Numbering,
    /// The stored result of [`Acknowledgements::is_untold`].
    pub is_untold: bool,
    /// True if the HOME stems from an older image of its disk. No decision reads it.
    pub went_back: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeptCopy {
    pub number: StateNumber,
    pub acknowledged: StateNumber,
    pub writes: Writes,
    /// True if a wrong calendar makes the copy look current.
    pub is_misdated: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Disk {
    pub home: Option<Home>,
    pub copy: Option<KeptCopy>,
    /// Generation of the agent's latest start here.
    pub last_run: Option<u64>,
}

impl Disk {
    /// Returns the writes in the HOME, and those in the copy.
    pub fn states(&self) -> impl Iterator<Item = Writes> {
        self.home.as_ref().map(|it| it.writes).into_iter().chain(self.copy.map(|it| it.writes))
    }

    pub fn writes(&self) -> Writes {
        self.states().fold(0, |all, writes| all | writes)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Machine {
    pub id: NodeId,
    pub has_power: bool,
    /// True if no node can call this one. Its own calls still reach the leader.
    pub is_uncallable: bool,
    /// True if the leader has the node's report. The node then reports each change at once.
    pub is_heard: bool,
    pub disk: Disk,
}

impl Machine {
    pub fn is_reachable(&self) -> bool {
        self.has_power && !self.is_uncallable
    }
}

/// An acknowledgement that has not left yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Held {
    pub request: u64,
    pub write: Writes,
    pub is_late: bool,
}

/// The memory of the daemon under which the agent runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Daemon {
    pub node: usize,
    pub now_ms: u64,
    pub acknowledgements: Acknowledgements,
    pub held: Vec<Held>,
    /// The keepers that have had a round with this daemon.
    pub has_served: [bool; NODES],
    /// True while the daemon waits for the answer to [`World::entry`].
    pub awaits_answer: bool,
}

/// A list that the leader has approved, and that is not in the log yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry(pub SetCopyLists);

/// The hash has no stamp. The search drops an entry as soon as the log has a later one.
impl Hash for Entry {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let list = &self.0.lists[0];
        (self.0.node, self.0.epoch, list.generation, &list.nodes).hash(hasher);
    }
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct World {
    pub state: &'static Replica,
    pub machines: [Machine; NODES],
    /// None while the agent does not run.
    pub daemon: Option<Daemon>,
    pub entry: Option<Entry>,
    /// An earlier state of one node's disk.
    pub image: Option<(usize, Disk)>,
    pub has_used_image: bool,
    /// True if the leader has decided on a fence without an entry. Only mistakes do that.
    pub remembers_fence: bool,
    pub writes: u8,
    pub power_cuts: u8,
    pub mishaps: u8,
    pub truth: Truth,
    pub mistake: Option<Mistake>,
}

impl World {
    /// Returns a cluster with a new agent on node 0, after the search's first steps.
    pub fn new(search: &Search) -> Self {
        let state = Replica::found(Setting {
            rules: RULES,
            class: search.class,
            home: search.home,
            reads_epochs: true,
        });
        let mut world = Self {
            state,
            machines: std::array::from_fn(|node| Machine {
                id: *state.nodes().keys().nth(node).unwrap(),
                has_power: true,
                is_heard: true,
                ..Machine::default()
            }),
            daemon: None,
            entry: None,
            image: None,
            has_used_image: false,
            remembers_fence: false,
            writes: 0,
            power_cuts: 0,
            mishaps: 0,
            truth: Truth::default(),
            mistake: search.mistake.map(|(mistake, _)| mistake),
        };
        world.start().unwrap();
        search.first_steps.iter().for_each(|step| world.take(search, *step).unwrap());
        world
    }

    /// Returns none if the state machine rejects the operation.
    pub fn commit(&mut self, operation: Operation) -> Option<()> {
        self.state = self.state.after(operation)?;
        Some(())
    }

    pub fn is_loose(&self) -> bool {
        self.agent().spec.wants.home.mode() == fleet_core::HomeMode::Loose
    }

    pub fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    pub fn agent(&self) -> &'static Agent {
        self.state.agents().values().next().unwrap()
    }

    pub fn list(&self) -> &'static CopyList {
        self.agent().writes().list.as_ref().unwrap()
    }

    pub fn record(&self, node: usize) -> &'static Node {
        &self.state.nodes()[&self.machines[node].id]
    }

    pub fn is_active(&self, node: usize) -> bool {
        self.record(node).status == NodeStatus::Active
    }

    /// Returns whether the leader refuses to renew a node's lease.
    pub fn is_revoked(&self, node: usize) -> bool {
        self.record(node).is_revoked || self.remembers_fence && self.placed() == Some(node)
    }

    pub fn index_of(&self, id: NodeId) -> usize {
        self.machines.iter().position(|machine| machine.id == id).unwrap()
    }

    /// Returns the node of the agent's placement.
    pub fn placed(&self) -> Option<usize> {
        Some(self.index_of(self.agent().placement.as_ref()?.node))
    }

    /// Returns the node on which the agent runs.
    pub fn running(&self) -> Option<usize> {
        self.daemon.as_ref().map(|it| it.node)
    }

    /// Returns the HOME in which the agent runs.
    pub fn home(&self) -> Option<&Home> {
        self.machines[self.running()?].disk.home.as_ref()
    }

    /// Returns the gaps of the HOME on a node.
    pub fn gaps(&self, node: usize) -> Vec<Gap> {
        let home = self.machines[node].disk.home.iter().filter(|_| !self.has(Mistake::TrustsHome));
        let epoch = self.record(node).epoch.0;
        home.flat_map(|it| it.numbering.gaps_until(StateNumber::start_of(it.generation, epoch)))
            .collect()
    }
}
