//! Hands out the numbers of the states of the HOMEs on this node.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::File,
    hash::{BuildHasher, RandomState},
    io,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use fleet_home::HomeStore;
use fleet_proto::{
    convert::host::{gap, parse_state_number},
    host,
};
use fleet_runtime::shares::on_thread;
use fleet_types::{AgentId, Gap, Numbering, Owner, StateNumber};

use crate::homes::{demands::Run, table::NodeHomes};

/// Number of locks that the HOMEs of a node share for their files.
const FILE_LOCKS: usize = 32;

/// The numberings of all HOMEs, as they are on disk.
#[derive(Default)]
pub(crate) struct Numbers {
    /// Nobody holds this lock while waiting for the disk, because every report of the node needs it.
    all: Mutex<BTreeMap<AgentId, Numbering>>,
    /// Whoever reads or writes the file of a HOME holds one of these until `all` has the result.
    file_locks: [Mutex<()>; FILE_LOCKS],
    lock_chooser: RandomState,
    /// For each HOME, the generation and epoch whose first acknowledgement is noted on disk.
    noted: Mutex<BTreeMap<AgentId, StateNumber>>,
    /// The node's epoch. No node may read a HOME before the leader has named the epoch.
    epoch: AtomicU64,
}

impl Numbers {
    fn all(&self) -> MutexGuard<'_, BTreeMap<AgentId, Numbering>> {
        self.all.lock().expect("no holder panics")
    }

    fn noted(&self) -> MutexGuard<'_, BTreeMap<AgentId, StateNumber>> {
        self.noted.lock().expect("no holder panics")
    }

    #[expect(clippy::cast_possible_truncation, reason = "any bits of the hash will do")]
    fn lock_file(&self, agent: &AgentId) -> MutexGuard<'_, ()> {
        let chosen: usize = self.lock_chooser.hash_one(agent) as usize % FILE_LOCKS;
        self.file_locks[chosen].lock().expect("no holder panics")
    }

    pub(crate) fn set_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Relaxed);
    }

    fn present(&self, generation: u64) -> StateNumber {
        StateNumber::start_of(generation, self.epoch.load(Relaxed))
    }

    /// Reads the numbering of a HOME again. This blocks.
    pub(super) fn reread(&self, agent: &AgentId, store: &HomeStore) {
        self.noted().remove(agent);
        let _file_lock = self.lock_file(agent);
        match store.numbering() {
            Some(numbering) => self.all().insert(agent.clone(), numbering),
            None => self.all().remove(agent),
        };
    }

    /// Changes the numbering of a HOME, and returns the written file, unsynced. This blocks.
    fn change<T>(
        &self,
        agent: &AgentId,
        store: &HomeStore,
        change: impl FnOnce(&mut Numbering) -> T,
    ) -> io::Result<(T, File)> {
        let _file_lock = self.lock_file(agent);
        let mut numbering: Numbering =
            self.all().get(agent).cloned().ok_or(io::ErrorKind::NotFound)?;
        let result: T = change(&mut numbering);
        let written: io::Result<File> = store.write_numbering(&numbering);
        // Reports name an acknowledgement even if the disk has refused the file.
        self.all().insert(agent.clone(), numbering);
        Ok((result, written?))
    }

    /// Returns the number of a HOME of `generation`.
    pub(crate) fn last(&self, agent: &AgentId, generation: u64) -> StateNumber {
        let last: Option<StateNumber> = self.all().get(agent).map(|it| it.last);
        let (epoch, round) = last.unwrap_or_default().within(generation);
        StateNumber { generation, epoch, round }
    }

    /// Returns epoch and round of [`Numbering::acknowledged`] for the state `number` of a HOME.
    pub(crate) fn acknowledged(&self, agent: &AgentId, number: StateNumber) -> (u64, u64) {
        let latest: Option<StateNumber> = self.all().get(agent).map(|it| it.acknowledged);
        latest.unwrap_or_default().min(number).within(number.generation)
    }

    /// Returns the gaps of a HOME of `generation`.
    pub(crate) fn gaps(&self, agent: &AgentId, generation: u64) -> Vec<Gap> {
        let present: StateNumber = self.present(generation);
        self.all().get(agent).into_iter().flat_map(|it| it.gaps_until(present)).collect()
    }

    /// Returns a report with only the numbers and the gaps of a HOME of `generation`.
    ///
    /// Each report of a node has every HOME, so this looks the name up only once.
    pub(super) fn report(&self, agent: &AgentId, generation: u64) -> host::HomeReport {
        let all = self.all();
        let Some(numbering) = all.get(agent) else { return host::HomeReport::default() };
        let (epoch, round) = numbering.last.within(generation);
        let last = StateNumber { generation, epoch, round };
        let acknowledged: (u64, u64) = numbering.acknowledged.min(last).within(generation);
        host::HomeReport {
            epoch,
            round,
            acknowledged_epoch: acknowledged.0,
            acknowledged_round: acknowledged.1,
            gaps: numbering.gaps_until(self.present(generation)).map(gap).collect(),
            ..host::HomeReport::default()
        }
    }

    /// Returns the next number of a HOME, with the file that must be synced first. This blocks.
    pub(crate) fn next(
        &self,
        agent: &AgentId,
        store: &HomeStore,
        generation: u64,
    ) -> io::Result<(StateNumber, File)> {
        self.change(agent, store, |numbering| numbering.next(self.present(generation)))
    }

    /// Writes to disk that an acknowledgement leaves a HOME. This blocks.
    fn acknowledge(
        &self,
        agent: &AgentId,
        store: &HomeStore,
        present: StateNumber,
    ) -> io::Result<()> {
        let ((), file) = self.change(agent, store, |numbering| numbering.acknowledge(present))?;
        file.sync_data()?;
        self.noted().insert(agent.clone(), present);
        Ok(())
    }
}

impl NodeHomes {
    /// Returns when the numbering on disk says that an acknowledgement has left in this epoch.
    pub(crate) async fn note_acknowledgement(self: &Arc<Self>, (agent, generation): &Run) {
        let present: StateNumber = self.numbers.present(*generation);
        if self.numbers.noted().get(agent) == Some(&present) {
            return;
        }
        let homes: Arc<Self> = self.clone();
        let id: AgentId = agent.clone();
        let noting = move || homes.numbers.acknowledge(&id, &homes.of(&id), present);
        // A full disk must not hold answers back, and the list in the log names the epoch, too.
        if let Ok(Err(error)) = on_thread(&agent.fleet, noting).await {
            tracing::debug!(%agent, %error, "an acknowledgement is not noted beside its HOME");
        }
    }

    /// Returns whether the newest state of the agent with this `uid` has the writes of the state
    /// that the leader has `chosen`.
    pub(super) fn has_chosen_state(
        &self,
        agent: &AgentId,
        uid: u32,
        chosen: Option<host::StateNumber>,
    ) -> bool {
        let chosen: StateNumber = chosen.map(parse_state_number).unwrap_or_default();
        let [home, copy] = self.standings(agent, uid);
        let Some(newest) = home.max(copy).filter(|it| it.owner == Owner::Present) else {
            return chosen == StateNumber::default();
        };
        if copy > home {
            return self.copy(agent).is_some_and(|it| it.label.number() >= chosen);
        }
        let gaps: Vec<Gap> = self.numbers.gaps(agent, newest.generation);
        self.numbers.last(agent, newest.generation).includes(chosen, &gaps)
    }
}
