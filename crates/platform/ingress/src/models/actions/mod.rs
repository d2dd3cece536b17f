//! The log of actions: the tools that models have asked for, and the node's own calls of tools.
//!
//! # Guarantees
//! - No agent can change an entry, because the files lie in the node's private data directory.
//! - No call waits for the disk. Entries wait in a queue, which a task and each reader write out.
//! - A fleet that fills the queue costs a quiet fleet no entry.
//! - A line in the log marks each gap that a full queue or a failed write leaves.
//! - The log has no argument and no result.
//!
//! `finder.rs` finds the calls in an answer, and `store.rs` has the files.

mod finder;
mod store;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use fleet_proto::host::{
    ReadActionsRequest, ReadActionsResponse, action_log_service_server::ActionLogService,
};
use fleet_runtime::{
    clock, held_back,
    shares::{self, Turn, in_turn},
};
use fleet_types::{AgentId, FleetName, share};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::{sync::Notify, task::spawn_blocking};
use tonic::Status;

pub(super) use self::finder::Finder;
use self::store::{Line, Store};
use super::Entry;

/// Most characters of a tool's name in the log.
const TOOL_LETTERS_MAX: usize = 128;

/// Memory from which the queue takes only the entries of quiet fleets, while it waits for a slow
/// disk.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Memory that an item of the queue takes at least, about.
const WAITING_BYTES: usize = 1 << 10;

/// Makes lines when the queue is written, so that no agent waits while arguments are hashed.
type Lines = Box<dyn FnOnce() -> Vec<Line> + Send>;

#[derive(Default)]
struct Queue {
    waiting: Vec<(AgentId, Lines)>,
    bytes: usize,
    fleet_bytes: BTreeMap<FleetName, usize>,
    /// The agents for which `waiting` has the mark of a gap.
    marked: BTreeSet<AgentId>,
}

impl Queue {
    /// Adds an item that takes `bytes` of memory. Returns false if the agent's fleet has no room.
    fn push(&mut self, agent: &AgentId, bytes: usize, lines: Lines) -> bool {
        let own: &mut usize = self.fleet_bytes.entry(agent.fleet.clone()).or_default();
        // The item itself does not count, because a single one may exceed a fleet's share.
        let has_room: bool = share::has_room(QUEUE_BYTES_MAX, self.bytes, *own);
        if has_room {
            *own += bytes;
            self.bytes += bytes;
            self.waiting.push((agent.clone(), lines));
        }
        has_room
    }

    /// Notes that an agent's entries are missing from the time `ms` on. Returns false if the queue
    /// has such a mark already. Marks need no room, because each agent has at most one.
    fn mark_gap(&mut self, agent: &AgentId, uid: u32, ms: u64) -> bool {
        let is_new: bool = self.marked.insert(agent.clone());
        if is_new {
            self.waiting.push((agent.clone(), Box::new(move || vec![Line::gap(uid, ms)])));
        }
        is_new
    }
}

/// The log of all agents of this node.
pub(super) struct ActionLog {
    directory: PathBuf,
    queue: Mutex<Queue>,
    queued: Notify,
    /// None until the first use, so that the daemon's start does not wait for the files.
    store: Mutex<Option<Store>>,
    /// Readers wait here, by fleet, because each would hold a thread while it waits for `store`.
    readers: shares::Queue<String>,
}

impl ActionLog {
    pub(super) fn new(directory: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            directory,
            queue: Mutex::default(),
            queued: Notify::new(),
            store: Mutex::default(),
            readers: shares::Queue::new(1, 1),
        })
    }

    /// Writes the queue to the files, and then lets `read` use them. This blocks.
    fn flush_and<T>(&self, read: impl FnOnce(&Store) -> T) -> T {
        let mut store = self.store.lock().expect("no holder panics");
        let store: &mut Store = store.get_or_insert_with(|| Store::open(self.directory.clone()));
        let queue: Queue = std::mem::take(&mut *self.queue.lock().expect("no holder panics"));
        let mut errors: Vec<io::Error> = Vec::new();
        for (agent, lines) in queue.waiting {
            for line in lines() {
                let (uid, ms, is_gap) = (line.uid, line.ms, line.is_gap());
                let Err(error) = store.append(&agent, line) else { continue };
                // The mark waits for the next entry or reader, which may find room on the disk.
                self.queue.lock().expect("no holder panics").mark_gap(&agent, uid, ms);
                errors.extend((!is_gap).then_some(error));
            }
        }
        if let Some(error) = errors.first() {
            tracing::warn!(%error, count = errors.len(), "actions were not logged");
        }
        read(store)
    }

    /// Writes the entries that wait to the files.
    pub(super) async fn flush(self: &Arc<Self>) {
        if !self.queue.lock().expect("no holder panics").waiting.is_empty() {
            let log: Arc<Self> = self.clone();
            // This fails only while the runtime ends.
            let _ = spawn_blocking(move || log.flush_and(|_| ())).await;
        }
    }

    /// Answers a reader in its fleet's turn.
    async fn read(
        self: Arc<Self>,
        request: ReadActionsRequest,
    ) -> Result<ReadActionsResponse, Status> {
        let turn: Turn = self.readers.take(&request.fleet).await;
        let read = move || self.flush_and(|store| store.read(&request));
        let answer = in_turn(turn, read).await.map_err(io::Error::other)?;
        answer.map_err(|error| Status::data_loss(error.to_string()))
    }

    /// Writes each entry as soon as it waits. Never returns.
    pub(super) async fn keep_writing(self: Arc<Self>) {
        loop {
            self.queued.notified().await;
            self.flush().await;
        }
    }
}

/// Returns the name of a tool for the log. A model may go on with arguments, or with escape codes.
fn plain_name(tool: &str) -> String {
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || "_-./:".contains(*letter);
    let plain: String = tool.chars().take_while(is_plain).take(TOOL_LETTERS_MAX).collect();
    if plain.len() < tool.len() { plain + "?" } else { plain }
}

/// Adds the entries of one agent to the log.
#[derive(Clone)]
pub(super) struct Recorder {
    log: Arc<ActionLog>,
    agent: AgentId,
    uid: u32,
    /// The agent's key. Readers of the log lack it, so they cannot try guesses against a digest.
    key: String,
}

impl Recorder {
    fn line(&self, ms: u64, tool: &str, arguments: Option<Value>) -> Line {
        let digest: Option<String> = arguments.map(|mut value| {
            value.sort_all_objects();
            let hash = Sha256::new_with_prefix(&self.key).chain_update(value.to_string());
            const_hex::encode(&hash.finalize()[..16])
        });
        let digest: String = digest.unwrap_or_default();
        Line { ms, uid: self.uid, tool: plain_name(tool), digest, ..Line::default() }
    }

    /// Queues lines. `bytes` is the memory that `lines` holds beyond its usual size.
    fn queue(&self, bytes: usize, lines: Lines) {
        let mut queue = self.log.queue.lock().expect("no holder panics");
        if queue.push(&self.agent, WAITING_BYTES + bytes, lines) {
            self.log.queued.notify_one();
        } else if queue.mark_gap(&self.agent, self.uid, clock::now().0) {
            held_back::note(&self.agent.fleet, "room in the log of actions");
            tracing::warn!(agent = %self.agent, "actions were not logged, because the disk is slow");
        }
    }

    /// Logs the tools that an answer asks for. `has_finished` is false if the answer broke off.
    pub(super) fn note_answer(&self, mut finder: Finder, has_finished: bool) {
        let Some(bytes) = finder.end_answer() else { return };
        let ms: u64 = clock::now().0;
        let recorder: Self = self.clone();
        let lines = move || {
            let line = |(tool, arguments): (String, _)| recorder.line(ms, &tool, arguments);
            finder.into_calls(has_finished).into_iter().map(line).collect()
        };
        self.queue(bytes, Box::new(lines));
    }

    /// Logs a call of a tool through the node. `outcome` is a word, such as "ok".
    pub(super) fn note_call(&self, tool: &str, arguments: &Value, outcome: &'static str) {
        let line: Line = self.line(clock::now().0, tool, Some(arguments.clone()));
        self.queue(0, Box::new(move || vec![Line { outcome: outcome.into(), ..line }]));
    }
}

impl Entry {
    /// Returns the way into the log for an agent; none if the agent is not on this node.
    pub(super) fn recorder(&self, agent: &AgentId) -> Option<Recorder> {
        let (uid, key): (u32, String) = self.backend.uid_and_key_of(agent)?;
        Some(Recorder { log: self.actions.clone(), agent: agent.clone(), uid, key })
    }
}

#[fleet_proto::service]
impl ActionLogService for Entry {
    async fn read_actions(
        &self,
        request: ReadActionsRequest,
    ) -> Result<ReadActionsResponse, Status> {
        self.actions.clone().read(request).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fleet_proto::v1::action::Kind;
    use futures::future::join_all;
    use tokio::{runtime::Builder, time::timeout};

    use super::*;

    #[test]
    fn a_fleet_that_fills_the_queue_leaves_other_fleets_their_shares() {
        let mut queue = Queue::default();
        let mut fill = |agent: &str| {
            let agent: AgentId = agent.parse().unwrap();
            (0..1_000).take_while(|_| queue.push(&agent, 256 << 10, Box::new(Vec::new))).count()
        };
        assert_eq!([fill("f/a"), fill("f/b"), fill("g/a"), fill("h/a")], [257, 0, 5, 5]);
    }

    fn recorder(directory: PathBuf) -> Recorder {
        let agent: AgentId = "gaps/a".parse().unwrap();
        Recorder { log: ActionLog::new(directory), agent, uid: 7, key: String::new() }
    }

    fn kinds(recorder: &Recorder) -> Vec<Kind> {
        let (fleet, uids) = ("gaps".into(), vec![7]);
        let request = ReadActionsRequest { fleet, uids, limit: 9, ..Default::default() };
        let answer = recorder.log.flush_and(|store| store.read(&request)).unwrap_or_default();
        answer.actions.iter().map(|it| it.kind()).collect()
    }

    #[test]
    fn one_line_marks_the_entries_that_a_full_queue_has_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let recorder: Recorder = recorder(folder.path().into());
        recorder.note_call("book", &Value::Null, "ok");
        recorder.queue(2 * QUEUE_BYTES_MAX, Box::new(Vec::new));
        (0..3).for_each(|_| recorder.note_call("book", &Value::Null, "ok"));
        assert_eq!(kinds(&recorder), [Kind::Called, Kind::Dropped]);
        assert_eq!(held_back::lately()["gaps"], "room in the log of actions");
    }

    #[test]
    fn a_line_marks_the_entries_that_the_disk_has_refused() {
        let folder = tempfile::tempdir().unwrap();
        let recorder: Recorder = recorder(folder.path().into());
        let obstacle: PathBuf = folder.path().join("gaps");
        std::fs::write(&obstacle, "").unwrap();
        recorder.note_call("book", &Value::Null, "ok");
        assert!(kinds(&recorder).is_empty() && kinds(&recorder).is_empty());
        std::fs::remove_file(obstacle).unwrap();
        recorder.note_call("book", &Value::Null, "ok");
        assert_eq!(kinds(&recorder), [Kind::Dropped, Kind::Called]);
    }

    #[test]
    fn readers_that_wait_for_a_slow_disk_leave_the_node_its_threads() {
        let runtime =
            Builder::new_current_thread().max_blocking_threads(2).enable_time().build().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let log: Arc<ActionLog> = ActionLog::new(folder.path().into());
        let slow_disk = log.store.lock().unwrap();
        let readers = (0..9).map(|_| log.clone().read(ReadActionsRequest::default()));
        let has_thread: bool = runtime.block_on(async {
            let own_work = async { timeout(Duration::from_secs(30), spawn_blocking(|| ())).await };
            tokio::select! {
                biased;
                _ = join_all(readers) => false,
                ended = own_work => ended.is_ok(),
            }
        });
        drop(slow_disk);
        assert!(has_thread);
    }
}
