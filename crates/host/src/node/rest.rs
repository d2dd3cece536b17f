//! The rest of each agent: whether it dozes or sleeps, and who needs it awake.
//!
//! The agent's task alone changes the [`Phase`]. Every call for the agent holds a [`Visit`], which
//! keeps the agent from falling asleep, and waits until the agent is awake.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
};

use fleet_process::{Freezer, MemoryGroup};
use fleet_types::AgentId;
use tokio::{sync::watch, time::Instant};

/// Most memory that a wake is expected to read back, in bytes.
pub(crate) const WAKE_BYTES_MAX: u64 = 512 << 20;

/// State of rest of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The agent works, has worked a moment ago, or has no process.
    Awake,
    /// The agent runs and has nothing to do.
    Dozing,
    /// The host asks the agent to begin no new work.
    FallingAsleep,
    /// The agent is frozen.
    Asleep,
    /// The agent runs again, and the host asks it to resume.
    Waking,
}

impl Phase {
    /// Returns whether the agent can take calls.
    pub(crate) fn takes_calls(self) -> bool {
        matches!(self, Self::Awake | Self::Dozing)
    }
}

/// State of an agent among the agents that come back from swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paging {
    /// The agent reads little from swap.
    Quiet,
    /// The agent has a turn, in which it reads its memory back and works.
    Reading,
    /// The agent sleeps on or is frozen for most of the time, until others have done their work.
    Held,
}

/// Everything that the node knows about the rest of an agent.
#[derive(Clone, Debug)]
pub(crate) struct Resting {
    pub(crate) phase: Phase,
    /// Beginning of the phase.
    pub(crate) since: Instant,
    /// Time at which the agent last worked, or a visit began or ended.
    pub(crate) busy_at: Instant,
    /// Number of open visits.
    pub(crate) visits: usize,
    /// True if somebody has needed the agent since it began to fall asleep.
    pub(crate) is_wanted: bool,
    /// Reason why an agent that should sleep only dozes; empty if there is none.
    pub(crate) obstacle: String,
    /// Memory that the node leaves to the dozing agent, in bytes; none while the agent must keep
    /// all its memory.
    pub(crate) floor_bytes: Option<u64>,
    /// False if the agent would lose messages in the freezes of a crowded node.
    pub(crate) may_freeze: bool,
    pub(crate) paging: Paging,
    /// Time since which the agent has work, and waits for its turn or for its wake.
    pub(crate) waits_since: Option<Instant>,
}

/// The rest of one agent, which its task shares with the node.
pub(crate) struct Rest {
    /// The group to which the kernel charges the agent's memory; none without the controller.
    pub(crate) memory: Option<MemoryGroup>,
    /// Holds the agent while it waits for memory.
    pub(crate) freezer: Option<Freezer>,
    state: watch::Sender<Resting>,
}

/// A call that needs an agent awake, until this value is dropped.
pub(crate) struct Visit(Arc<Rest>);

impl Rest {
    /// Returns the present state.
    pub(crate) fn now(&self) -> Resting {
        self.state.borrow().clone()
    }

    /// Returns the present phase.
    pub(crate) fn phase(&self) -> Phase {
        self.state.borrow().phase
    }

    /// Changes the state.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Resting)) {
        self.state.send_modify(|it| {
            change(it);
            let waits = it.paging == Paging::Held || it.phase == Phase::Asleep && it.is_wanted;
            it.waits_since = waits.then(|| it.waits_since.unwrap_or_else(Instant::now));
        });
    }

    /// Begins a phase, unless the agent is in it.
    pub(crate) fn enter(&self, phase: Phase) {
        if self.phase() != phase {
            self.change(|it| (it.phase, it.since) = (phase, Instant::now()));
        }
    }

    /// Begins [`Phase::FallingAsleep`] if the agent still dozes without a visit. Returns whether it
    /// did.
    pub(crate) fn close(&self) -> bool {
        self.state.send_if_modified(|it| {
            let is_free = it.phase == Phase::Dozing && it.visits == 0 && it.paging == Paging::Quiet;
            if is_free {
                (it.phase, it.is_wanted) = (Phase::FallingAsleep, false);
            }
            is_free
        })
    }

    /// Begins a visit, which wakes the agent.
    pub(crate) fn visit(self: &Arc<Self>) -> Visit {
        self.change(|it| {
            it.visits += 1;
            it.is_wanted = true;
            it.busy_at = Instant::now();
            if it.phase == Phase::Dozing {
                (it.phase, it.since) = (Phase::Awake, it.busy_at);
            }
        });
        Visit(self.clone())
    }

    /// Waits until the state fulfils a condition.
    pub(crate) async fn until(&self, condition: impl FnMut(&Resting) -> bool) {
        // The wait fails only without a sender, and this value holds the sender.
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}

impl Visit {
    /// Waits until the agent can take the call.
    pub(crate) async fn admitted(&self) {
        self.0.until(|it| it.phase.takes_calls()).await;
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.0.change(|it| (it.visits, it.busy_at) = (it.visits - 1, Instant::now()));
    }
}

/// The rests of all agents that have a task.
#[derive(Default)]
pub(crate) struct Rests(Mutex<BTreeMap<AgentId, Weak<Rest>>>);

impl Rests {
    /// Adds an agent that is awake. The agent leaves the table with the returned value.
    pub(crate) fn add(
        &self,
        id: &AgentId,
        memory: Option<MemoryGroup>,
        freezer: Option<Freezer>,
    ) -> Arc<Rest> {
        let now = Instant::now();
        let state = watch::Sender::new(Resting {
            phase: Phase::Awake,
            since: now,
            busy_at: now,
            visits: 0,
            is_wanted: false,
            obstacle: String::new(),
            floor_bytes: None,
            may_freeze: true,
            paging: Paging::Quiet,
            waits_since: None,
        });
        let rest = Arc::new(Rest { memory, freezer, state });
        self.0.lock().expect("no holder panics").insert(id.clone(), Arc::downgrade(&rest));
        rest
    }

    /// Returns the rest of an agent.
    pub(crate) fn of(&self, id: &AgentId) -> Option<Arc<Rest>> {
        self.0.lock().expect("no holder panics").get(id)?.upgrade()
    }

    /// Returns the rests of all agents.
    pub(crate) fn all(&self) -> Vec<Arc<Rest>> {
        let mut all = self.0.lock().expect("no holder panics");
        all.retain(|_, rest| rest.strong_count() > 0);
        all.values().filter_map(Weak::upgrade).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_visit_either_prevents_the_sleep_or_waits_for_its_end() {
        let rest = Rests::default().add(&"f/a".parse().unwrap(), None, None);
        rest.enter(Phase::Dozing);
        let early = rest.visit();
        assert!(early.admitted().now_or_never().is_some());
        rest.enter(Phase::Dozing);
        assert!(!rest.close());

        drop(early);
        assert!(rest.close() && !rest.now().is_wanted);
        let late = rest.visit();
        assert!(late.admitted().now_or_never().is_none());
        drop(late);
        assert!(rest.now().is_wanted, "a caller that gives up has still woken the agent");
    }
}
