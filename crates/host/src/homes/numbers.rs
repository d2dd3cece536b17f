//! Hands out the numbers of the states of the HOMEs on this node.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use fleet_home::HomeStore;
use fleet_types::{AgentId, Gap, Numbering, StateNumber};

/// The numberings of all HOMEs, as they are on disk.
#[derive(Default)]
pub(crate) struct Numbers {
    all: Mutex<BTreeMap<AgentId, Numbering>>,
    /// The node's epoch. No node may read a HOME before the leader has named the epoch.
    epoch: AtomicU64,
}

impl Numbers {
    fn all(&self) -> MutexGuard<'_, BTreeMap<AgentId, Numbering>> {
        self.all.lock().expect("no holder panics")
    }

    pub(crate) fn set_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Relaxed);
    }

    fn present(&self, generation: u64) -> StateNumber {
        StateNumber::start_of(generation, self.epoch.load(Relaxed))
    }

    /// Reads the numbering of a HOME again. This blocks.
    pub(super) fn reread(&self, agent: &AgentId, store: &HomeStore) {
        let mut all = self.all();
        match store.numbering() {
            Some(numbering) => all.insert(agent.clone(), numbering),
            None => all.remove(agent),
        };
    }

    /// Returns the gaps of a HOME of `generation`.
    pub(crate) fn gaps(&self, agent: &AgentId, generation: u64) -> Vec<Gap> {
        let present: StateNumber = self.present(generation);
        self.all().get(agent).into_iter().flat_map(|it| it.gaps_until(present)).collect()
    }

    /// Returns the next number of a HOME, with the file that must be synced first. This blocks.
    pub(crate) fn next(
        &self,
        agent: &AgentId,
        store: &HomeStore,
        generation: u64,
    ) -> io::Result<(StateNumber, File)> {
        let mut all = self.all();
        let numbering: &mut Numbering = all.get_mut(agent).ok_or(io::ErrorKind::NotFound)?;
        let number: StateNumber = numbering.next(self.present(generation));
        Ok((number, store.write_numbering(numbering)?))
    }
}
