//! Keeps the copies of stopped agents current with one call for each node.
//!
//! The HOME of a stopped agent changes only by an import, a restore or a start. A round for each of
//! thousands of such agents would keep a core busy, and a long pause would delay the first round
//! after a start.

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

/// The copies on this node whose agents are stopped, by the nodes with their HOMEs.
#[derive(Default)]
pub(crate) struct RestingCopies(Mutex<BTreeMap<u64, OfNode>>);

impl RestingCopies {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, OfNode>> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns the address of a node, and the agents and bases to ask it about. Forgets the node if
    /// no keeper waits any more.
    fn question(&self, node: u64) -> Option<(HomeSource, Vec<(AgentId, u64)>)> {
        let mut nodes = self.lock();
        let of_node = nodes.get_mut(&node)?;
        of_node.copies.retain(|_, waiting| !waiting.wake.is_closed());
        if of_node.copies.is_empty() {
            nodes.remove(&node);
            return None;
        }
        let copies = of_node.copies.iter().map(|(agent, waiting)| (agent.clone(), waiting.base));
        Some((of_node.source.clone(), copies.collect()))
    }

    fn wake(&self, node: u64, agent: &AgentId) {
        self.lock().get_mut(&node).and_then(|of_node| of_node.copies.remove(agent));
    }
}

impl NodeHomes {
    /// Keeps the age of a copy low for as long as `source` confirms the response `base`. Returns
    /// when the copy needs a round.
    pub(super) async fn rest(self: &Arc<Self>, source: &HomeSource, agent: &AgentId, base: u64) {
        let (wake, woken) = oneshot::channel();
        {
            let mut nodes = self.resting.lock();
            let of_node = match nodes.entry(source.node_id) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    tokio::spawn(Arc::clone(self).confirm_regularly(source.node_id));
                    new.insert(OfNode { source: source.clone(), copies: BTreeMap::new() })
                }
            };
            of_node.source = source.clone();
            of_node.copies.insert(agent.clone(), Waiting { base, wake });
        }
        // The sender is only ever dropped.
        let _ = woken.await;
    }

    async fn confirm_regularly(self: Arc<Self>, node: u64) {
        loop {
            sleep(self.pause.mul_f64(0.9)).await;
            let Some((source, copies)) = self.resting.question(node) else { return };
            let began = Instant::now();
            // Without an answer, each keeper makes a round, and reports why that fails.
            let mut answers = self.ask(&source, &copies).await.unwrap_or_default().into_iter();
            let homes = Arc::clone(&self);
            let note = move || {
                for (agent, base) in copies {
                    if answers.next() != Some(true) || !homes.note_confirmed(&agent, base, began) {
                        homes.resting.wake(node, &agent);
                    }
                }
            };
            if spawn_blocking(note).await.is_err() {
                self.resting.lock().remove(&node);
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
        let is_noted = is_same && self.touch(agent).is_ok();
        if is_noted {
            self.note_synced(agent, synced);
        }
        is_noted
    }
}
