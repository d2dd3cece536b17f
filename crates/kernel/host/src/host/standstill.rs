//! Freezes an agent while its HOME is read.

use std::{
    cell::{Cell, RefCell},
    io,
    time::{Duration, Instant},
};

use fleet_home::FrozenFiles;
use fleet_process::Freezer;
use fleet_types::AgentId;

use super::Host;
use crate::homes::demands::Run;

/// Longest time for which an awaited round may keep its agent frozen without any progress.
const STALL_MAX: Duration = Duration::from_secs(20);
/// Longest time that an awaited round gives the processes to stop. A process that waits for a slow
/// disk stops only afterwards.
const AWAITED_STOPPING: Duration = Duration::from_secs(10);

/// Passes calls of `fleet_home` to the control group of an agent. It looks for the group at each
/// call, because the agent may start again during a round.
pub(crate) struct Standstill<'a> {
    host: &'a Host,
    agent: &'a AgentId,
    /// Longest time to wait until all processes stand still.
    stopping: Duration,
    /// Thaws the group when it is dropped.
    frozen: RefCell<Option<Freezer>>,
    /// Time at which the latest freeze began.
    since: Cell<Instant>,
    /// The run whose acknowledgements may wait for the round.
    run: Option<&'a Run>,
    /// Stays true once an acknowledgement has waited, because a frozen agent sends no further one.
    is_awaited: Cell<bool>,
}

impl<'a> Standstill<'a> {
    pub(crate) fn new(host: &'a Host, agent: &'a AgentId, stopping: Duration) -> Self {
        let (since, is_awaited) = (Cell::new(Instant::now()), Cell::new(false));
        Self { host, agent, stopping, frozen: RefCell::default(), since, run: None, is_awaited }
    }

    /// Lets a freeze take as long as it needs, once an acknowledgement of `run` waits.
    pub(crate) fn for_answers_of(self, run: &'a Run) -> Self {
        let standstill: Self = Self { run: Some(run), ..self };
        standstill.is_awaited();
        standstill
    }

    fn is_awaited(&self) -> bool {
        let waits_now = |run: &Run| self.host.homes().demands.is_awaited(run);
        self.is_awaited.set(self.is_awaited.get() || self.run.is_some_and(waits_now));
        self.is_awaited.get()
    }
}

impl fleet_home::Freezer for Standstill<'_> {
    fn freeze(&self) -> io::Result<()> {
        let Some(freezer) = self.host.freezer(self.agent) else { return Ok(()) };
        let mut frozen = self.frozen.borrow_mut();
        let freezer: &Freezer = frozen.insert(freezer);
        while !freezer.hold().map_err(io::Error::other)? {
            freezer.await_break();
        }
        self.since.set(Instant::now());
        let is_patient: bool = self.is_awaited() && freezer.prolong(STALL_MAX);
        let stopping: Duration = if is_patient { AWAITED_STOPPING } else { self.stopping };
        freezer.freeze_within(stopping).map_err(io::Error::other)
    }

    fn prolong(&self, read: &FrozenFiles) -> bool {
        let is_prolonged: bool = self.is_awaited()
            && self.frozen.borrow().as_ref().is_none_or(|it| it.prolong(STALL_MAX));
        if is_prolonged {
            let length: Duration = self.since.get().elapsed();
            self.host.homes().serving.long_freezes.note(self.agent, length, read);
        }
        is_prolonged
    }

    fn await_break(&self) {
        if let Some(freezer) = self.host.freezer(self.agent) {
            freezer.await_break();
        }
    }

    fn is_holding(&self) -> bool {
        self.frozen.borrow().as_ref().is_none_or(Freezer::is_holding)
    }

    fn thaw(&self) {
        self.frozen.take();
    }

    fn processes(&self) -> io::Result<Vec<u32>> {
        let freezer = self.host.freezer(self.agent);
        freezer.map_or(Ok(Vec::new()), |freezer| freezer.processes().map_err(io::Error::other))
    }
}
