//! Freezes an agent while its HOME is read.

use std::{cell::RefCell, io, time::Duration};

use fleet_process::Freezer;
use fleet_types::AgentId;

use super::Host;

/// Passes calls of `fleet_home` to the control group of an agent. It looks for the group at each
/// call, because the agent may start again during a round.
pub(crate) struct Standstill<'a> {
    host: &'a Host,
    agent: &'a AgentId,
    /// Longest time to wait until all processes stand still.
    stopping: Duration,
    /// Thaws the group when it is dropped.
    frozen: RefCell<Option<Freezer>>,
}

impl<'a> Standstill<'a> {
    pub(crate) fn new(host: &'a Host, agent: &'a AgentId, stopping: Duration) -> Self {
        Self { host, agent, stopping, frozen: RefCell::default() }
    }
}

impl fleet_home::Freezer for Standstill<'_> {
    fn freeze(&self) -> io::Result<()> {
        let Some(freezer) = self.host.freezer(self.agent) else { return Ok(()) };
        let mut frozen = self.frozen.borrow_mut();
        frozen.insert(freezer).freeze_within(self.stopping).map_err(io::Error::other)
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
