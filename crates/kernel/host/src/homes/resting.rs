//! Keeps the copies of quiet agents current with one call for each node.
//!
//! A round for each of thousands of agents that write nothing would keep a core busy, and a long
//! pause would let their copies grow old. `quiet.rs` has the other node's side.
//!
//! The same call delays the first copy of a new agent until the agent has a HOME. An empty copy
//! would double the rounds in a burst of creates.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use fleet_proto::{
    home::{ConfirmCopiesRequest, RestingCopy, home_copy_service_client::HomeCopyServiceClient},
    host::HomeSource,
};
use fleet_types::AgentId;
use tokio::{
    sync::oneshot,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::homes::table::NodeHomes;

/// Longest time to wait for the other node's answer.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Pause between two questions whether new agents have their HOMEs. It grows with each agent, up to
/// the last value, because the other node looks at each HOME.
const FIRST_COPY_POLL: Duration = Duration::from_millis(200);
const POLL_PER_COPY: Duration = Duration::from_millis(2);
const FIRST_COPY_POLL_MAX: Duration = Duration::from_secs(1);

/// Names the copies that share a call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Batch {
    node: u64,
    has_first_copies: bool,
}

/// A copy whose keeper waits until HOME changes.
struct Waiting {
    base: u64,
    /// Wakes the keeper when it is dropped.
    wake: oneshot::Sender<()>,
}

/// The waiting copies of the HOMEs on one node. A task asks that node while this value exists.
struct OfNode {
    source: HomeSource,
    copies: BTreeMap<AgentId, Waiting>,
}

/// The copies on this node whose agents are quiet, by the nodes with their HOMEs.
#[derive(Default)]
pub(crate) struct RestingCopies(Mutex<BTreeMap<Batch, OfNode>>);

impl RestingCopies {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Batch, OfNode>> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns the address of a node, and the agents and bases to ask it about. Forgets the node if
    /// no keeper waits any more.
    fn question(&self, batch: Batch) -> Option<(HomeSource, Vec<(AgentId, u64)>)> {
        let mut nodes = self.lock();
        let of_node = nodes.get_mut(&batch)?;
        of_node.copies.retain(|_, waiting| !waiting.wake.is_closed());
        if of_node.copies.is_empty() {
            nodes.remove(&batch);
            return None;
        }
        let copies = of_node.copies.iter().map(|(agent, waiting)| (agent.clone(), waiting.base));
        Some((of_node.source.clone(), copies.collect()))
    }

    fn wake(&self, batch: Batch, agent: &AgentId) {
        self.lock().get_mut(&batch).and_then(|of_node| of_node.copies.remove(agent));
    }
}

impl NodeHomes {
    /// Keeps the age of a copy low for as long as `source` confirms the response `base`. Returns
    /// when the copy needs a round. The `base` of a copy that does not exist yet is 0.
    pub(super) async fn rest(self: &Arc<Self>, source: &HomeSource, agent: &AgentId, base: u64) {
        let (wake, woken) = oneshot::channel();
        let batch = Batch { node: source.node_id, has_first_copies: base == 0 };
        {
            let mut nodes = self.resting.lock();
            let of_node = match nodes.entry(batch) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    fleet_runtime::spawn(Arc::clone(self).confirm_regularly(batch));
                    new.insert(OfNode { source: source.clone(), copies: BTreeMap::new() })
                }
            };
            of_node.source = source.clone();
            of_node.copies.insert(agent.clone(), Waiting { base, wake });
        }
        // The sender is only ever dropped.
        let _ = woken.await;
    }

    async fn confirm_regularly(self: Arc<Self>, batch: Batch) {
        let mut pause =
            if batch.has_first_copies { FIRST_COPY_POLL } else { self.pause.mul_f64(0.9) };
        let mut began = Instant::now();
        loop {
            sleep(pause.saturating_sub(began.elapsed())).await;
            let Some((source, copies)) = self.resting.question(batch) else { return };
            began = Instant::now();
            if batch.has_first_copies {
                let count: u32 = u32::try_from(copies.len()).unwrap_or(u32::MAX);
                pause = FIRST_COPY_POLL_MAX.min(FIRST_COPY_POLL + POLL_PER_COPY * count);
            }
            // Without an answer, each keeper makes a round, and reports why that fails.
            let mut answers = self.ask(&source, &copies).await.unwrap_or_default().into_iter();
            let homes = Arc::clone(&self);
            let note = move || {
                for (agent, base) in copies {
                    let may_wait = answers.next() == Some(true)
                        && (batch.has_first_copies || homes.note_confirmed(&agent, base, began));
                    if !may_wait {
                        homes.resting.wake(batch, &agent);
                    }
                }
            };
            if spawn_blocking(note).await.is_err() {
                self.resting.lock().remove(&batch);
                return;
            }
        }
    }

    async fn ask(&self, source: &HomeSource, copies: &[(AgentId, u64)]) -> Option<Vec<bool>> {
        let copies = copies.iter().map(|(agent, base)| RestingCopy {
            fleet: agent.fleet.to_string(),
            agent: agent.agent.to_string(),
            base: *base,
        });
        let request = ConfirmCopiesRequest { copies: copies.collect() };
        let mut client = HomeCopyServiceClient::new(self.channel(source).ok()?);
        let response = timeout(ANSWER_MAX, client.confirm_copies(request)).await.ok()?.ok()?;
        Some(response.into_inner().is_current)
    }

    /// Notes that the response `base` was still current at the time `synced`. Returns false if the
    /// copy here is another one. This blocks.
    fn note_confirmed(&self, agent: &AgentId, base: u64, synced: Instant) -> bool {
        let is_same = self.copy(agent).is_some_and(|copy| copy.label.base == base);
        let is_noted = is_same && self.of(agent).has_copy() && self.touch(agent).is_ok();
        if is_noted {
            self.note_synced(agent, synced);
        }
        is_noted
    }
}
