//! A machine's data, sorted by the faults that it outlasts.

use fleet_supervision::acknowledgements::Acknowledgements;
use fleet_types::{Epoch, Fetch, StateNumber};

use super::{
    NODES_MAX, START_MS,
    disk::{Files, Kept, Writes},
};

/// The leader's order to run an agent.
#[derive(Clone, Copy)]
pub(super) struct Assignment {
    pub(super) generation: u64,
    /// The node from which the host fetches the HOME.
    pub(super) source: Option<Source>,
    pub(super) expects_home: bool,
    pub(super) home_number: StateNumber,
    pub(super) is_evicting: bool,
}

/// The leader's permission to fetch an agent's HOME.
#[derive(Clone, Copy)]
pub(super) struct Source {
    pub(super) node: usize,
    pub(super) fetch: Fetch,
    pub(super) given_up: StateNumber,
    /// The state that the answer must include.
    pub(super) number_min: StateNumber,
}

/// A node's call for a round, as the keeper remembers it.
#[derive(Clone, Copy)]
pub(super) struct Ask {
    pub(super) node: usize,
    pub(super) daemon: u64,
    pub(super) generation: u64,
    pub(super) request: u64,
    /// Time at which the node stops waiting for the answer. It also tells two calls apart.
    pub(super) until_ms: u64,
}

/// An acknowledgement that has not left yet.
#[derive(Clone, Copy)]
pub(super) struct Waiting {
    pub(super) request: u64,
    pub(super) write: Writes,
    pub(super) deadline_ms: u64,
}

/// The acknowledgements of one generation of an agent.
pub(super) struct Demand {
    pub(super) generation: u64,
    pub(super) acknowledgements: Acknowledgements,
    pub(super) waiting: Vec<Waiting>,
    /// For each keeper, the time until which the node awaits its answer.
    pub(super) asked_until_ms: [u64; NODES_MAX],
}

/// A daemon's memory of one agent.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) assignment: Option<Assignment>,
    /// The keepers of the HOME here, and whether any node could be one; none without an order.
    pub(super) keepers: Option<(Vec<usize>, bool)>,
    pub(super) demand: Option<Demand>,
    /// The generation whose HOME is missing.
    pub(super) missing: Option<u64>,
    pub(super) is_fetching: bool,
    /// The order to keep a copy.
    pub(super) keeps: Option<Source>,
    pub(super) is_in_round: bool,
    /// The call that the next round answers.
    pub(super) ask: Option<Ask>,
    /// For each keeper, the serial number of the latest round with changes, and its writes.
    pub(super) sent: [Option<(u64, Writes)>; NODES_MAX],
    /// The copy that reports name until a keeper has applied its journal. Only a mistake sets it.
    pub(super) reported_copy: Option<Kept>,
}

/// Notes on one agent in the data directory, which never goes back.
#[derive(Clone, Copy, Default)]
pub(super) struct Notes {
    /// The generation of the latest start.
    pub(super) started: Option<u64>,
    /// The generation that has acknowledged behind the back of the log.
    pub(super) untold: Option<u64>,
    /// Latest time at which the agent ran.
    pub(super) ran_ms: u64,
}

/// A machine. Each list has one element for each agent.
#[derive(Default)]
pub(super) struct Machine {
    pub(super) notes: Vec<Notes>,
    pub(super) disk: Vec<Files>,
    /// An earlier image of the disk.
    pub(super) image: Option<Vec<Files>>,

    pub(super) is_off: bool,
    /// Time by which the calendar is ahead, in milliseconds.
    pub(super) calendar_error_ms: i64,
    /// The epoch of the latest registration since the boot.
    pub(super) epoch: Option<Epoch>,
    pub(super) renewed_ms: u64,
    /// Set from the end of a lease until the next registration.
    pub(super) has_lapsed: bool,
    /// The generations that run.
    pub(super) running: Vec<Option<u64>>,

    /// Number of the running daemon, which no other daemon has.
    pub(super) daemon: Option<u64>,
    pub(super) memory: Vec<Memory>,
    /// Time of the leader's latest call.
    pub(super) called_ms: u64,
    /// The stamp of the call for lists whose answer the daemon awaits.
    pub(super) list_call: Option<u64>,
    pub(super) next_list_call_ms: u64,
    pub(super) is_look_planned: bool,

    pub(super) cut_until_ms: u64,
    pub(super) uncallable_until_ms: u64,
    /// For each node, the time until which this machine cannot call it.
    pub(super) blocked_until_ms: [u64; NODES_MAX],
    pub(super) slow_until_ms: u64,
    /// Time until which a keeper is slow to apply the rounds that it has confirmed.
    pub(super) applying_until_ms: u64,
    /// Time until which the rounds of the HOMEs here wait for those of other fleets.
    pub(super) busy_until_ms: u64,
    /// Time since which the node is up, and no fault hinders its calls. Only the judge reads this.
    pub(super) reachable_since_ms: Option<u64>,
}

impl Machine {
    pub(super) fn new(agents: usize) -> Self {
        Self {
            notes: vec![Notes::default(); agents],
            disk: vec![Files::default(); agents],
            running: vec![None; agents],
            memory: (0..agents).map(|_| Memory::default()).collect(),
            renewed_ms: START_MS,
            ..Self::default()
        }
    }

    /// Returns what the calendar shows at a true time.
    pub(super) fn calendar_ms(&self, at_ms: u64) -> u64 {
        at_ms.saturating_add_signed(self.calendar_error_ms)
    }

    /// Ends the daemon. Its agents live on.
    pub(super) fn end_daemon(&mut self) {
        self.daemon = None;
        self.memory.fill_with(Memory::default);
        self.list_call = None;
        self.is_look_planned = false;
    }
}
