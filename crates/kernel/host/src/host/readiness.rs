//! Finds out whether a daemon that has started has its lease and its agents back.

use std::collections::BTreeSet;

use fleet_proto::v1::agent::State;
use fleet_types::{AgentClass, AgentId};

use crate::host::Host;

/// Compares the host with its state at the start of the daemon.
pub struct Readiness {
    host: Host,
    /// End of the lease that the previous daemon left, in milliseconds of `CLOCK_BOOTTIME`.
    adopted_deadline_ms: Option<u64>,
    /// Agents that the previous daemon had parked. A new daemon does not start them.
    parked_before: BTreeSet<AgentId>,
}

/// The agents that should run on a node.
#[derive(Debug, Default)]
pub struct AgentsHere {
    /// Number of all these agents.
    pub all: usize,
    /// Number of agents that were parked before the daemon started, and still are.
    pub parked_before: usize,
    /// The other agents that are not ready, with their states.
    pub awaited: Vec<(AgentId, State)>,
}

fn deadline_ms(host: &Host) -> Option<u64> {
    host.class_context(AgentClass::Strict).guard.current().map(|lease| lease.deadline_ms)
}

impl Readiness {
    /// Notes the state of a host. Call this before the daemon renews a lease.
    pub fn begin(host: &Host) -> Self {
        let assigned = host.state.lock().expect("no holder panics").assignments.agents.clone();
        let parked = assigned.into_iter().filter(|(id, assignment)| {
            let (_, past, _) = host.shared.crash_histories.of(id, assignment);
            past.parked.is_some()
        });
        let parked_before = parked.map(|(id, _)| id).collect();
        Self { host: host.clone(), adopted_deadline_ms: deadline_ms(host), parked_before }
    }

    /// Returns whether the node holds a lease that this daemon has obtained.
    pub fn has_own_lease(&self) -> bool {
        deadline_ms(&self.host).is_some_and(|now| Some(now) != self.adopted_deadline_ms)
    }

    /// Returns the agents of the node; none until the leader has assigned them in this epoch.
    pub fn agents(&self) -> Option<AgentsHere> {
        let assigned = {
            let state = self.host.state.lock().expect("no holder panics");
            let is_current = state.epoch.0 > 0 && state.assignments.epoch == state.epoch.0;
            is_current.then(|| state.assignments.agents.clone())?
        };
        let mut agents = AgentsHere::default();
        for (id, assignment) in assigned.into_iter().filter(|(_, assignment)| assignment.run) {
            let observed = self.host.observed().of(&id);
            let observed = observed.filter(|it| it.generation == assignment.generation);
            agents.all += 1;
            match observed.map_or(State::Unknown, |it| it.state()) {
                State::Ready => {}
                State::CrashLooping if self.parked_before.contains(&id) => {
                    agents.parked_before += 1;
                }
                state => agents.awaited.push((id, state)),
            }
        }
        Some(agents)
    }
}
