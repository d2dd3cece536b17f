//! Stores votes and log entries in RocksDB.
//!
//! On a leader, an append writes its entries to the write-ahead log without waiting for the disk.
//! Then it passes its callback to the flusher thread. That thread takes all waiting callbacks,
//! syncs the write-ahead log once for all of them, and completes them in order. So the cost of a
//! sync is shared by more entries when more is written.
//!
//! On a follower, the append itself syncs, because a follower has nothing else to do meanwhile.
//! This saves two thread switches for each entry.
//!
//! A vote is synced before it is answered. A failed sync ends the process, because nobody knows
//! afterwards which writes are on disk.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, AtomicUsize, Ordering},
        mpsc,
    },
};

use fleet_proto::storage as wire;
use fleet_types::limits;
use openraft::{
    OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use prost::Message;
use rocksdb::{Direction, IteratorMode, WriteBatch};

use crate::{
    codec::{get_entry, get_log_id, get_vote, put_entry, put_log_id, put_vote},
    error::OpenError,
    high_water::HighWater,
    integrity,
    store::{Store, index_of, io_error, key},
    tail::{self, Tail},
    type_config::{Entry, LeaderId, LogId, TypeConfig, Vote},
};

/// Most appends that can wait for the disk. openraft sends far fewer at once.
const WAITING_MAX: usize = 4_096;

/// Requests to the flusher thread.
enum Request {
    /// Sync the log, whose last entry is `last`, and complete the callback.
    Sync { callback: IOFlushed<TypeConfig>, last: u64 },
    /// Reply as soon as all earlier requests are done.
    Settle(mpsc::SyncSender<()>),
}

/// A handle to the flusher thread.
///
/// Dropping the handle waits for the thread, because the thread keeps the database open, and
/// RocksDB must be closed before the process ends.
struct Flusher {
    queue: Option<mpsc::SyncSender<Request>>,
    /// Number of appends that wait for the thread.
    waiting: Arc<AtomicUsize>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Flusher {
    fn ask(&self, request: Request) -> io::Result<()> {
        let queue = self.queue.as_ref().expect("only drop takes the queue");
        queue.send(request).map_err(|_| io::Error::other("the flusher thread ended"))
    }

    /// Waits until all earlier appends are synced and noted in the high-water mark.
    fn settle(&self) -> io::Result<()> {
        let (done, settled) = mpsc::sync_channel(1);
        self.ask(Request::Settle(done))?;
        settled.recv().map_err(|_| io::Error::other("the flusher thread ended"))
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        // Without a sender, the thread completes the waiting requests and ends.
        self.queue = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the flusher thread panicked");
        }
    }
}

/// The log. All clones use the same one.
#[derive(Clone)]
pub(crate) struct LogStore {
    // Stands before `store`, because fields are dropped in order: the thread must end before the
    // last handle closes the database.
    flusher: Arc<Flusher>,
    store: Store,
    high_water: Arc<HighWater>,
    tail: Arc<Mutex<Tail>>,
    /// This node.
    own: u64,
    /// The node that this node voted for last.
    voted_for: Arc<AtomicU64>,
    /// The term and the candidate of the last vote that this handle has synced.
    synced_vote: Option<LeaderId>,
    /// True if the append itself syncs on a leader, too.
    pub(crate) syncs_inline: bool,
}

impl LogStore {
    /// Opens the log in `store` for node `own`.
    ///
    /// Returns an error when entries or a vote are missing that were acknowledged according to the
    /// high-water mark in the file `mark`.
    pub(crate) fn open(store: Store, mark: &Path, own: u64) -> Result<Self, OpenError> {
        let (high_water, acknowledged) = HighWater::open(mark)?;
        integrity::check(&store, acknowledged)?;
        let high_water = Arc::new(high_water);
        let (queue, waiting) = mpsc::sync_channel(WAITING_MAX);
        let (db, mark, count) = (store.clone(), high_water.clone(), Arc::default());
        let counted = Arc::clone(&count);
        let thread = std::thread::Builder::new()
            .name("wal-flush".into())
            .spawn(move || flush_loop(&db, &mark, &waiting, &counted))?;
        let flusher = Flusher { queue: Some(queue), waiting: count, thread: Some(thread) };
        let flusher = Arc::new(flusher);
        let vote: Option<wire::Vote> = store.get_meta(key::VOTE)?;
        let voted_for = Arc::new(AtomicU64::new(vote.map_or(own, |vote| vote.node_id)));
        let tail = Arc::default();
        Ok(Self {
            store,
            flusher,
            high_water,
            tail,
            own,
            voted_for,
            synced_vote: None,
            syncs_inline: false,
        })
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock().expect("no holder panics")
    }
}

fn flush_loop(
    store: &Store,
    high_water: &HighWater,
    requests: &mpsc::Receiver<Request>,
    count: &AtomicUsize,
) {
    while let Ok(first) = requests.recv() {
        let (mut callbacks, mut settled, mut last) = (Vec::new(), Vec::new(), 0);
        for request in std::iter::once(first).chain(requests.try_iter()) {
            match request {
                Request::Sync { callback, last: index } => {
                    callbacks.push(callback);
                    last = last.max(index);
                }
                Request::Settle(done) => settled.push(done),
            }
        }
        let done = callbacks.len();
        if done > 0 {
            flush(store, high_water, last, || {
                callbacks.into_iter().for_each(|callback| callback.io_completed(Ok(())));
            });
            count.fetch_sub(done, Ordering::Release);
        }
        for done in settled {
            // The caller may no longer wait for this reply.
            let _ = done.send(());
        }
    }
}

/// Syncs the log, whose last entry is `last`, calls `done`, and raises the high-water mark.
fn flush(store: &Store, high_water: &HighWater, last: u64, done: impl FnOnce()) {
    if let Err(error) = store.db.flush_wal(true) {
        tracing::error!(%error, "syncing the log failed; what is on disk is unknown, stopping");
        std::process::abort();
    }
    done();
    high_water.advance(last);
}

fn decode(bytes: &[u8]) -> io::Result<Entry> {
    get_entry(wire::LogEntry::decode(bytes).map_err(io::Error::other)?)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        if let Some(recent) = self.tail().range(start, end) {
            return Ok(recent.cloned().collect());
        }
        let key = start.to_be_bytes();
        let mode = IteratorMode::From(&key, Direction::Forward);
        let mut entries = Vec::new();
        for item in self.store.db.iterator_cf(self.store.log(), mode) {
            let (key, value) = item.map_err(io_error)?;
            if index_of(&key)? >= end {
                break;
            }
            entries.push(decode(&value)?);
        }
        Ok(entries)
    }

    /// Returns only as many entries as fit into one message, but at least one.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let mut bytes = 0;
        if let Some(recent) = self.tail().range(start, end) {
            let fits = recent.enumerate().take_while(|(position, entry)| {
                bytes += tail::size(entry);
                *position == 0 || bytes <= limits::BATCH_BYTES_MAX
            });
            return Ok(fits.map(|(_, entry)| entry.clone()).collect());
        }
        let mut entries = Vec::new();
        let key = start.to_be_bytes();
        let mode = IteratorMode::From(&key, Direction::Forward);
        for item in self.store.db.iterator_cf(self.store.log(), mode) {
            let (key, value) = item.map_err(io_error)?;
            bytes += value.len();
            let full = !entries.is_empty() && bytes > limits::BATCH_BYTES_MAX;
            if full || index_of(&key)? >= end {
                break;
            }
            entries.push(decode(&value)?);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote: Option<wire::Vote> = self.store.get_meta(key::VOTE)?;
        vote.map(|vote| get_vote(Some(vote))).transpose()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let purged: Option<wire::LogId> = self.store.get_meta(key::PURGED)?;
        let last_purged_log_id = purged.map(get_log_id);
        let last = self.store.db.iterator_cf(self.store.log(), IteratorMode::End).next();
        let last_log_id = match last {
            Some(item) => Some(decode(&item.map_err(io_error)?.1)?.log_id),
            None => last_purged_log_id,
        };
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let mut batch = WriteBatch::default();
        batch.put_cf(self.store.meta(), key::VOTE, put_vote(vote).encode_to_vec());
        self.voted_for.store(vote.leader_id.node_id, Ordering::Relaxed);
        // openraft saves a vote again when its candidate has won. That mark promises nothing new,
        // and the next append syncs it. So an election waits for three syncs instead of five.
        self.store.write(batch, self.synced_vote != Some(vote.leader_id))?;
        self.synced_vote = Some(vote.leader_id);
        self.high_water.voted((vote.leader_id.term, vote.leader_id.node_id));
        Ok(())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let mut batch = WriteBatch::default();
        let mut last = 0;
        for entry in &entries {
            last = entry.log_id.index();
            let bytes = put_entry(entry.clone()).encode_to_vec();
            batch.put_cf(self.store.log(), last.to_be_bytes(), bytes);
        }
        self.store.write(batch, false)?;
        {
            let mut tail = self.tail();
            entries.into_iter().for_each(|entry| tail.push(entry));
        }
        // Appends from a time as the leader may still wait for the flusher. They must be completed
        // first.
        let follows = self.voted_for.load(Ordering::Relaxed) != self.own;
        if (follows || self.syncs_inline) && self.flusher.waiting.load(Ordering::Acquire) == 0 {
            flush(&self.store, &self.high_water, last, || callback.io_completed(Ok(())));
            return Ok(());
        }
        self.flusher.waiting.fetch_add(1, Ordering::Relaxed);
        self.flusher.ask(Request::Sync { callback, last })
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let first = last_log_id.map_or(0, |id| id.index() + 1);
        // Otherwise the flusher could raise the mark afterwards to entries that are removed here.
        self.flusher.settle()?;
        self.high_water.lower(first.saturating_sub(1))?;
        self.tail().clear();
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(self.store.log(), first.to_be_bytes(), u64::MAX.to_be_bytes());
        self.store.write(batch, true)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.tail().purge(log_id.index());
        let mut batch = WriteBatch::default();
        batch.put_cf(self.store.meta(), key::PURGED, put_log_id(&log_id).encode_to_vec());
        let end = (log_id.index() + 1).to_be_bytes();
        batch.delete_range_cf(self.store.log(), 0_u64.to_be_bytes(), end);
        self.store.write(batch, false)
    }
}
