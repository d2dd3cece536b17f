//! Applies each command to each replicated state only once.
//!
//! Thousands of worlds differ only in disks and reports. They share one replicated state, because
//! copies of that state would take most of the search's time.

use std::{collections::BTreeMap, fmt, ops::Deref, sync::Mutex};

use fleet_core::{Agent, Command, Operation, Placement, State, apply_by};
use fleet_types::{PortBlock, Revision, Timestamp};

/// Time of all commands. So no copy is too old, and the agent is young enough to start empty.
pub const START: Timestamp = Timestamp(1_000_000);

/// All replicas, by the parts of their states that a decision reads.
static REPLICAS: Mutex<BTreeMap<String, &'static Replica>> = Mutex::new(BTreeMap::new());

/// A replicated state that stands for all states with other revisions, epochs, ports and events.
pub struct Replica {
    pub number: usize,
    state: State,
    rules: u32,
    entries: u64,
    successors: Mutex<Vec<(Operation, &'static Replica)>>,
}

pub fn apply(rules: u32, state: &mut State, index: u64, operation: Operation) {
    let command = Command {
        at: START,
        request: None,
        operation,
        audit: None,
        by_admin: false,
        planned_at: None,
    };
    apply_by(rules, state, index, &command).unwrap();
}

impl Replica {
    /// Returns the replica that stands for a state with one agent.
    pub fn of(state: State, rules: u32, entries: u64) -> &'static Self {
        let mut agent = Agent::clone(state.agents().values().next().unwrap());
        agent.revision = Revision(0);
        let block = PortBlock { base: 0, size: 1 };
        agent.placement = agent.placement.map(|it| Placement { block, ..it });
        assert!(agent.generation.0 < 10, "the leader places the agent again and again");
        let nodes: Vec<_> = state.nodes().values().map(|it| (it.status, it.schedulable)).collect();
        let mut replicas = REPLICAS.lock().unwrap();
        let number = replicas.len();
        replicas.entry(format!("{rules} {nodes:?} {agent:?}")).or_insert_with(|| {
            Box::leak(Box::new(Self {
                number,
                state,
                rules,
                entries,
                successors: Mutex::default(),
            }))
        })
    }

    pub fn after(&self, operation: Operation) -> &'static Self {
        let mut successors = self.successors.lock().unwrap();
        if let Some((_, next)) = successors.iter().find(|(known, _)| *known == operation) {
            return next;
        }
        let mut state = self.state.clone();
        apply(self.rules, &mut state, self.entries + 1, operation.clone());
        let next = Self::of(state, self.rules, self.entries + 1);
        successors.push((operation, next));
        next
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
