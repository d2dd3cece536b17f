//! Chooses the events of a world. Nodes are named by their numbers, from 1 on.

use fleet_types::AgentId;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::script::Defect;

/// The fleets. Each has a provider of its own.
pub(super) const FLEETS: [&str; 3] = ["a", "b", "c"];
/// The agents that exist from the beginning.
pub(super) const AGENTS: [&str; 6] = ["a/x", "a/y", "b/x", "b/y", "c/x", "c/y"];
/// The agent that the operator may create later.
pub(super) const LATE_AGENT: &str = "c/z";
/// Number of the nodes that vote. They come first.
pub(super) const VOTERS: usize = 3;

/// First seed with faults that heal, and with restarts of daemons. Lower seeds keep their plots,
/// because some of them repeat faults that were found.
const HEALING_FROM: u64 = 200;

/// Returns all agents whose names begin with `prefix`.
pub(super) fn agents_with(prefix: &str) -> impl Iterator<Item = AgentId> {
    let all = AGENTS.into_iter().chain([LATE_AGENT]);
    all.filter(move |name| name.starts_with(prefix)).map(|name| name.parse().expect("a name"))
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Port {
    Api,
    Peer,
    Lease,
}

pub(super) const PORTS: &[Port] = &[Port::Api, Port::Peer, Port::Lease];

/// A fault, or an act of the operator. The story prints these names.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    LinkBreaks {
        from: usize,
        to: usize,
        ports: &'static [Port],
        both_ways: bool,
        heals_after_s: Option<u64>,
    },
    /// No other node gets through to these ports. The node's own calls get out.
    PortsClose {
        node: usize,
        ports: &'static [Port],
        heals_after_s: Option<u64>,
    },
    /// The daemon dies. Its agents live on until their lease ends.
    DaemonRestarts {
        node: usize,
        down_s: u64,
    },
    /// The agents whose names have the prefix no longer serve on a node.
    AgentsFail {
        prefix: &'static str,
        node: usize,
        defect: Defect,
    },
    /// The chat service of the first fleet fails for all nodes.
    ServiceFails,
    CopiesSlowDown {
        node: usize,
        round_s: u64,
    },
    CopiesRot {
        node: usize,
    },
    PowerCut {
        node: usize,
        back_after_s: Option<u64>,
    },
    Reboot {
        node: usize,
        off_s: u64,
    },
    Drain {
        node: usize,
    },
    Change {
        agent: &'static str,
    },
    Create,
}

pub(super) struct Plot {
    pub(super) nodes: usize,
    /// True if the last voter gets neither agents nor copies.
    pub(super) has_witness: bool,
    /// True if a full hour passes among the events, so that the voters compare their states.
    pub(super) passes_hour: bool,
    /// The events, each after a pause in seconds.
    pub(super) events: Vec<(u64, Event)>,
}

fn pick<T: Copy>(random: &mut ChaCha8Rng, all: &[T]) -> T {
    *all.choose(random).expect("a choice")
}

fn event(random: &mut ChaCha8Rng, nodes: usize) -> Event {
    let node = random.random_range(1..=nodes);
    match random.random_range(0..25) {
        0..5 => Event::LinkBreaks {
            from: node,
            to: (node + random.random_range(0..nodes - 1)) % nodes + 1,
            ports: pick(
                random,
                &[PORTS, PORTS, PORTS, &[Port::Api], &[Port::Peer], &[Port::Lease]],
            ),
            both_ways: random.random_bool(0.6),
            heals_after_s: None,
        },
        5..8 => Event::AgentsFail {
            prefix: pick(random, &["", "a", "b", "b/x", "c/y"]),
            node,
            defect: pick(random, &[Defect::Crash, Defect::Channel]),
        },
        8..11 => Event::AgentsFail {
            prefix: pick(random, &["", "a", "b"]),
            node,
            defect: Defect::Provider,
        },
        11 => Event::ServiceFails,
        12 => Event::CopiesSlowDown { node, round_s: pick(random, &[4, 15, 45]) },
        13 => Event::CopiesRot { node },
        14..19 => Event::PowerCut {
            node,
            back_after_s: pick(random, &[None, None, Some(3), Some(20), Some(35), Some(70)]),
        },
        19..22 => Event::Reboot { node, off_s: pick(random, &[5, 30, 80]) },
        22 => Event::Drain { node },
        23 => Event::Change { agent: pick(random, &AGENTS) },
        _ => Event::Create,
    }
}

/// Replaces some events by restarts of daemons and closed ports, and lets some links heal.
fn vary(random: &mut ChaCha8Rng, nodes: usize, event: &mut Event) {
    let node = random.random_range(1..=nodes);
    let lasts = pick(random, &[None, None, Some(2), Some(8), Some(20), Some(50), Some(130)]);
    match (event, random.random_range(0..10)) {
        (Event::LinkBreaks { heals_after_s, .. }, _) => *heals_after_s = lasts,
        (event, 0..3) => {
            *event = Event::DaemonRestarts { node, down_s: pick(random, &[0, 1, 1, 3, 6, 25]) };
        }
        (event, 3..5) => {
            let ports = pick(random, &[PORTS, PORTS, &[Port::Api], &[Port::Peer], &[Port::Lease]]);
            *event = Event::PortsClose { node, ports, heals_after_s: lasts };
        }
        _ => {}
    }
}

impl Plot {
    pub(super) fn from_seed(seed: u64) -> Self {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let nodes = pick(random, &[3, 3, 3, 4, 5]);
        let has_witness = random.random_bool(0.25);
        let count = random.random_range(2..=5);
        let events =
            (0..count).map(|_| (pick(random, &[0, 2, 8, 15, 25, 35]), event(random, nodes)));
        let mut events: Vec<(u64, Event)> = events.collect();
        if seed >= HEALING_FROM {
            events.iter_mut().for_each(|(_, event)| vary(random, nodes, event));
        }
        Self { nodes, has_witness, passes_hour: seed >= HEALING_FROM, events }
    }
}
