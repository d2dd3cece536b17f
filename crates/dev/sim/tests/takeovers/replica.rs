//! Applies each command to each replicated state only once.
//!
//! Thousands of worlds differ only in disks and reports. They share one replicated state, because
//! copies of that state would take most of the search's time.

use std::{
    collections::BTreeMap,
    fmt,
    hash::{Hash, Hasher},
    ops::Deref,
    sync::Mutex,
};

use fleet_core::{
    Admission, Agent, AgentDraft, AgentSpec, Command, CreateAgents, Desired, HomeMode, Node,
    Operation, Placement, State, apply_by,
};
use fleet_sim::founding;
use fleet_types::{AgentClass, PortBlock, Revision, Timestamp};

pub const NODES: usize = 3;

/// Time of all commands. So no copy is too old, and the agent is young enough to start empty.
pub const START: Timestamp = Timestamp(1_000_000);

/// All replicas, by the parts of their states that a decision reads.
static REPLICAS: Mutex<BTreeMap<String, &'static Replica>> = Mutex::new(BTreeMap::new());
/// The numbers of the replicas, by the same parts without the stamp of the agent's list.
static NUMBERS: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// The settings of a cluster, which no command changes.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub rules: u32,
    pub class: AgentClass,
    pub home: HomeMode,
    /// True if states with different epochs need different replicas.
    pub reads_epochs: bool,
}

/// A replicated state that stands for all states with other revisions, ports and events.
pub struct Replica {
    /// Replicas that differ only in a stamp share their number, because only the order of stamps
    /// matters.
    number: usize,
    state: State,
    setting: Setting,
    entries: u64,
    successors: Mutex<Vec<(Operation, Option<&'static Replica>)>>,
}

/// Returns none if the state machine rejects the operation.
fn apply(rules: u32, state: &mut State, index: u64, operation: Operation) -> Option<()> {
    let command = Command::new(START, operation);
    apply_by(rules, state, index, &command).ok().map(drop)
}

impl Replica {
    /// Returns a state with an agent on the first node.
    pub fn found(setting: Setting) -> &'static Self {
        let mut state = State::default();
        let mut entries = 0;
        let mut commit = |state: &mut State, operation| {
            entries += 1;
            apply(setting.rules, state, entries, operation).unwrap();
        };
        founding::found(NODES as u64).into_iter().for_each(|it| commit(&mut state, it));
        commit(&mut state, founding::always_move());
        for node in state.nodes().clone().values() {
            commit(&mut state, founding::register(node));
        }
        let mut spec = AgentSpec { class: setting.class, ..AgentSpec::new(founding::exec(), 1) };
        spec.wants.home.mode = Some(setting.home);
        let create = CreateAgents {
            fleet: "f".parse().unwrap(),
            agents: vec![AgentDraft {
                name: "a".parse().unwrap(),
                node: state.nodes().keys().next().copied(),
                spec,
                desired: Desired::Running,
            }],
            admission: Admission::Unchecked,
        };
        commit(&mut state, Operation::CreateAgents(create));
        Self::of(state, setting, entries)
    }

    /// Returns the replica that stands for a state with one agent.
    fn of(state: State, setting: Setting, entries: u64) -> &'static Self {
        let mut agent = Agent::clone(state.agents().values().next().unwrap());
        agent.revision = Revision(0);
        let block = PortBlock { base: 0, size: 1 };
        agent.placement = agent.placement.map(|it| Placement { block, ..it });
        assert!(agent.generation.0 < 10, "the leader places the agent again and again");
        let list = agent.writes.as_mut().and_then(|it| it.list.as_mut());
        let stamp = list.map(|it| std::mem::take(&mut it.stamp));
        let parts = |node: &Node| {
            let epoch = setting.reads_epochs.then_some(node.epoch);
            (node.status, node.schedulable, node.is_revoked, node.health.is_sick(), epoch)
        };
        let nodes: Vec<_> = state.nodes().values().map(parts).collect();
        let key = format!("{setting:?} {nodes:?} {agent:?}");
        let mut replicas = REPLICAS.lock().unwrap();
        let unused = replicas.len();
        replicas.entry(format!("{key} {stamp:?}")).or_insert_with(|| {
            let number = *NUMBERS.lock().unwrap().entry(key).or_insert(unused);
            let successors = Mutex::default();
            Box::leak(Box::new(Self { number, state, setting, entries, successors }))
        })
    }

    /// Returns none if the state machine rejects the operation.
    pub fn after(&self, operation: Operation) -> Option<&'static Self> {
        let mut successors = self.successors.lock().unwrap();
        if let Some((_, next)) = successors.iter().find(|(known, _)| *known == operation) {
            return *next;
        }
        let mut state = self.state.clone();
        let next = apply(self.setting.rules, &mut state, self.entries + 1, operation.clone())
            .map(|()| Self::of(state, self.setting, self.entries + 1));
        successors.push((operation, next));
        next
    }
}

impl Hash for Replica {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.number.hash(hasher);
    }
}

impl Deref for Replica {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl PartialEq for Replica {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.agents().values().map(|it| &it.placement)).finish()
    }
}
