//! Remembers what other nodes' copies of HOMEs on this node have, and limits how fast they grow.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use fleet_home::{Abilities, Index, IndexMemory, Watcher, Watchers, permission::Readers};
use fleet_types::{AgentId, FleetName, NodeId, StateNumber};
use tokio::sync::OwnedMutexGuard;

use crate::{
    homes::{
        bandwidth::Bandwidth,
        long_freezes::LongFreezes,
        quiet::Quiet,
        table::NodeHomes,
        turns::{Turns, apart},
        writes::{EarlyRound, WrittenHomes},
    },
    node::FULL_PASS_PAUSE,
};

/// Common turns for the rounds that read HOMEs, and as many for first rounds.
const ROUNDS_MAX: usize = 6;
/// Time after which an index is forgotten whose reader does not come back.
const INDEX_KEPT: Duration = Duration::from_secs(600);
/// The indexes of all copies may take the machine's memory divided by this number.
const INDEX_MEMORY_PART: u64 = 4;
/// The indexes of single transfers may take as much, but at least the bytes that the largest needs.
const TRANSFER_MEMORY_MIN: usize = 640 << 20;
/// Bytes of each answer that do not wait for other answers, so that small changes travel at once.
const BYTES_AT_ONCE: u64 = 4 << 20;
/// Longest time for which a call waits until the leader names its caller, and the pause between two
/// checks. The leader's order may reach the caller first.
const NAMING_MAX: Duration = Duration::from_secs(5);
const NAMING_POLL: Duration = Duration::from_millis(10);

/// Name of the state under which a worker fetches a HOME that this node has downloaded.
pub(crate) const DOWNLOADED: &str = "downloaded";

/// State of the copy on another node.
pub(crate) struct Remembered {
    /// Number of the answer that made the copy so; 0 if the other node has listed its files.
    pub(crate) base: u64,
    /// Number of the state in that answer.
    pub(crate) number: StateNumber,
    /// Serial number of the latest round that has changed the copy or its number.
    pub(crate) changed_in: u64,
    /// Time of the latest round that compared a share of all files.
    pub(crate) swept: Option<Instant>,
    pub(crate) index: Index,
    pub(crate) abilities: Abilities,
    /// Time at which that answer began; none if the other node has listed its files.
    pub(crate) synced: Option<Instant>,
    /// None unless the node can confirm that answer without a round.
    pub(crate) quiet: Option<Quiet>,
    /// None unless the latest round has succeeded while the agent ran.
    pub(crate) early_round: Option<EarlyRound>,
}

impl Remembered {
    /// Notes the answer of the round `serial`, which `began` at this time, and has the state with
    /// this `number`.
    pub(crate) fn note_answer(
        &mut self,
        serial: u64,
        has_changes: bool,
        began: Instant,
        number: StateNumber,
    ) {
        if has_changes || self.base == 0 || self.number != number {
            self.changed_in = serial;
        }
        if has_changes || self.base == 0 {
            self.base = rand::random_range(1..=u64::MAX);
        }
        self.synced = Some(began);
        self.number = number;
    }

    /// Returns the state of a copy whose node has listed its files.
    pub(crate) fn listed(index: Index, abilities: Abilities) -> Self {
        let number: StateNumber = StateNumber::default();
        Self {
            base: 0,
            number,
            changed_in: 0,
            swept: None,
            index,
            abilities,
            synced: None,
            quiet: None,
            early_round: None,
        }
    }
}

type RoundLock = Arc<tokio::sync::Mutex<()>>;
/// The copies of one fleet's HOMEs on other nodes, each with the time of its last use.
type Indexes = Arc<Mutex<BTreeMap<(AgentId, NodeId), (Remembered, Instant)>>>;

/// State for answers to other nodes.
pub(crate) struct Serving {
    /// Each fleet has its own lock, because a look at an index waits for the fleet's events.
    indexes: Mutex<BTreeMap<FleetName, Indexes>>,
    /// Memory for the indexes of copies that are kept current.
    pub(crate) memory: Arc<IndexMemory>,
    /// Memory for starts, restores, exports and earlier states, which must take none from copies.
    pub(crate) transfer_memory: Arc<IndexMemory>,
    /// Memory for the indexes that stay from one backup to the next.
    pub(crate) mirror_memory: Arc<IndexMemory>,
    /// None if the kernel reports no changes, so that each round walks through its HOME.
    watchers: Option<Arc<Watchers>>,
    pub(crate) long_freezes: LongFreezes,
    pub(super) written: Arc<WrittenHomes>,
    /// Key with which this node checks permissions; empty until the leader has sent it.
    pub(crate) key: Mutex<Vec<u8>>,
    pub(crate) readers: Readers,
    /// The HOMEs that this node has downloaded from a backup for workers.
    pub(crate) downloads: Mutex<BTreeMap<(AgentId, NodeId), PathBuf>>,
    /// Number of the rounds that this daemon has begun.
    serial: AtomicU64,
    pub(crate) rounds: Turns,
    pub(crate) first_rounds: Turns,
    /// Agents whose HOMEs are being read, with the readers.
    reading: Mutex<BTreeMap<(AgentId, NodeId), RoundLock>>,
    bandwidth: Bandwidth,
}

impl Serving {
    /// Starts to listen for changes in HOMEs.
    pub(crate) fn start() -> Self {
        let watchers = Watchers::start().inspect_err(|error| {
            tracing::warn!(%error, "inotify is not available, so copies of large HOMEs are costly");
        });
        let memory: u64 = fleet_process::capacity().memory_bytes / INDEX_MEMORY_PART;
        // A machine whose memory is unknown refuses no index.
        let memory: usize = memory.try_into().ok().filter(|it| *it > 0).unwrap_or(usize::MAX / 2);
        Self {
            indexes: Mutex::default(),
            memory: IndexMemory::new(memory),
            transfer_memory: IndexMemory::new(memory.max(TRANSFER_MEMORY_MIN)),
            mirror_memory: IndexMemory::new(memory / 4),
            watchers: watchers.ok(),
            long_freezes: LongFreezes::default(),
            written: Arc::default(),
            key: Mutex::default(),
            readers: Readers::default(),
            downloads: Mutex::default(),
            serial: AtomicU64::new(0),
            rounds: Turns::new(ROUNDS_MAX),
            first_rounds: Turns::new(ROUNDS_MAX),
            reading: Mutex::default(),
            bandwidth: Bandwidth::default(),
        }
    }

    fn indexes_of(&self, agent: &AgentId) -> Indexes {
        let mut by_fleet = self.indexes.lock().expect("no holder panics");
        by_fleet.entry(agent.fleet.clone()).or_default().clone()
    }

    /// Forgets the indexes whose readers do not come back. This blocks.
    fn forget_unused(&self) {
        let all: Vec<Indexes> =
            self.indexes.lock().expect("no holder panics").values().cloned().collect();
        for of_fleet in all {
            let mut indexes = of_fleet.lock().expect("no holder panics");
            let unused: Vec<_> =
                indexes.extract_if(.., |_, (_, used)| used.elapsed() >= INDEX_KEPT).collect();
            drop(indexes);
            drop(unused);
        }
        self.indexes.lock().expect("no holder panics").retain(|_, it| {
            Arc::strong_count(it) > 1 || !it.lock().expect("no holder panics").is_empty()
        });
    }

    /// Returns the watcher for the HOME of an agent.
    pub(crate) fn watcher(&self, agent: &AgentId) -> Option<Watcher> {
        self.watchers.as_ref().map(|it| it.of(&agent.fleet))
    }

    /// Returns the serial number of a new round. Call this only after [`Serving::alone`], so that
    /// the rounds of one copy have the order of their numbers.
    pub(crate) fn next_serial(&self) -> u64 {
        self.serial.fetch_add(1, Relaxed) + 1
    }

    /// Returns whether the leader has named a reader, or does so within some seconds.
    pub(crate) async fn is_named(&self, agent: &AgentId, reader: NodeId) -> bool {
        let named = async {
            while !self.readers.includes(agent, reader) {
                tokio::time::sleep(NAMING_POLL).await;
            }
        };
        tokio::time::timeout(NAMING_MAX, named).await.is_ok()
    }

    /// Waits until a reader's previous round for an agent has ended. The rounds of other readers go
    /// on, so that no acknowledgement waits for a backup or for the first copy of a move.
    pub(crate) async fn alone(&self, agent: &AgentId, reader: NodeId) -> OwnedMutexGuard<()> {
        self.round_lock(agent, reader).lock_owned().await
    }

    pub(super) fn round_lock(&self, agent: &AgentId, reader: NodeId) -> RoundLock {
        let mut reading = self.reading.lock().expect("no holder panics");
        reading.retain(|_, turn| Arc::strong_count(turn) > 1);
        reading.entry((agent.clone(), reader)).or_default().clone()
    }

    /// Returns what the copy of `reader` has; none if that is forgotten. Call this only after
    /// [`Serving::alone`], because a confirmation may have taken the value for a moment.
    pub(crate) fn take(&self, agent: &AgentId, reader: NodeId) -> Option<Remembered> {
        let of_fleet: Indexes = self.indexes_of(agent);
        let mut indexes = of_fleet.lock().expect("no holder panics");
        indexes.remove(&(agent.clone(), reader)).map(|(remembered, _)| remembered)
    }

    /// Frees the index of a copy whose node is about to list its files, so that the daemon does not
    /// hold both. Does nothing during a round.
    pub(crate) async fn forget(&self, agent: &AgentId, reader: NodeId) {
        let Ok(_alone) = self.round_lock(agent, reader).try_lock_owned() else { return };
        if let Some(outdated) = self.take(agent, reader) {
            // This fails only if the daemon is stopping.
            let _ = apart(move || drop(outdated)).await;
        }
    }

    /// Remembers what the copy of `reader` has. This blocks.
    pub(crate) fn remember(&self, agent: &AgentId, reader: NodeId, remembered: Remembered) {
        let of_fleet: Indexes = self.indexes_of(agent);
        let mut indexes = of_fleet.lock().expect("no holder panics");
        let key = (agent.clone(), reader);
        if remembered.early_round.is_some() {
            remembered.index.on_write(self.written.reporter(key.clone()));
        }
        let replaced = indexes.insert(key, (remembered, Instant::now()));
        // Dropping a large index takes long, and other rounds must not wait for that.
        drop(indexes);
        drop(replaced);
    }

    /// Passes the state of a copy to `visit`, which must not block, and counts that as a use.
    pub(super) fn with_copy<T>(
        &self,
        key: &(AgentId, NodeId),
        visit: impl FnOnce(&mut Remembered) -> Option<T>,
    ) -> Option<T> {
        let of_fleet: Indexes = self.indexes_of(&key.0);
        let mut indexes = of_fleet.lock().expect("no holder panics");
        let (copy, used) = indexes.get_mut(key)?;
        *used = Instant::now();
        visit(copy)
    }

    /// Returns the number of the state with this `base`, and the serial number of its round.
    pub(crate) fn numbers_of(
        &self,
        key: &(AgentId, NodeId),
        base: u64,
    ) -> Option<(StateNumber, u64)> {
        self.with_copy(key, |copy| (copy.base == base).then_some((copy.number, copy.changed_in)))
    }

    /// Returns the times for the next round of a copy that lacks a write.
    pub(super) fn early_round(&self, key: &(AgentId, NodeId)) -> Option<EarlyRound> {
        let of_fleet: Indexes = self.indexes_of(&key.0);
        let indexes = of_fleet.lock().expect("no holder panics");
        let (copy, _) = indexes.get(key)?;
        copy.early_round.filter(|_| copy.index.has_writes())
    }

    /// Waits until `bytes` more may be sent for an answer that has sent `sent` bytes. This blocks.
    pub(crate) fn pace(&self, fleet: &FleetName, sent: u64, bytes: u64) {
        let pause: Duration = self.bandwidth.book(fleet, bytes, Instant::now());
        if sent >= BYTES_AT_ONCE {
            std::thread::sleep(pause);
        }
    }
}

impl NodeHomes {
    /// Forgets the indexes whose readers do not come back. Never returns.
    pub(crate) async fn forget_unused_indexes(self: Arc<Self>) {
        loop {
            tokio::time::sleep(FULL_PASS_PAUSE).await;
            let homes: Arc<Self> = self.clone();
            // The next pass tries again.
            let _ = tokio::task::spawn_blocking(move || homes.serving.forget_unused()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn the_keeper_does_not_wait_for_another_reader() {
        let serving = Serving::start();
        let agent = "f/a".parse().unwrap();
        let begin = |reader| serving.alone(&agent, NodeId(reader)).now_or_never();
        let _first_copy = begin(3).unwrap();
        assert!(begin(2).is_some() && begin(3).is_none());
    }

    #[tokio::test]
    async fn a_list_frees_the_index_of_its_copy_unless_a_round_runs() {
        let serving: Serving = Serving::start();
        let key: (AgentId, NodeId) = ("f/a".parse().unwrap(), NodeId(2));
        let abilities = Abilities { takes_extended_attributes: true };
        serving.remember(&key.0, key.1, Remembered::listed(Index::default(), abilities));
        let round = serving.alone(&key.0, key.1).await;
        serving.forget(&key.0, key.1).await;
        assert!(serving.numbers_of(&key, 0).is_some());
        drop(round);
        serving.forget(&key.0, key.1).await;
        assert!(serving.numbers_of(&key, 0).is_none());
    }

    #[test]
    fn a_long_look_at_the_copy_of_one_fleet_holds_up_no_other_fleet() {
        let serving: Serving = Serving::start();
        let [noisy, quiet]: [AgentId; 2] = ["noisy/a", "quiet/a"].map(|it| it.parse().unwrap());
        let abilities = Abilities { takes_extended_attributes: true };
        serving.remember(&noisy, NodeId(2), Remembered::listed(Index::default(), abilities));
        let (done, is_done) = std::sync::mpsc::channel();
        let has_passed: Option<bool> = std::thread::scope(|scope| {
            serving.with_copy(&(noisy, NodeId(2)), |_| {
                scope.spawn(|| done.send(serving.take(&quiet, NodeId(2)).is_none()));
                is_done.recv_timeout(Duration::from_secs(30)).ok()
            })
        });
        assert_eq!(has_passed, Some(true));
    }
}
