//! Keeps the copies that the leader wants on this node, and updates each one every few seconds.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use fleet_home::room::{Purpose, on_disk};
use fleet_proto::{
    convert::host::{agent_key, parse_agent},
    error::reason,
    home::{SyncEnd, SyncResponse},
    host::{AgentKey, EarlierStates, HomeReport, KeptCopy},
};
use fleet_types::{AgentId, NodeId};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::homes::{
    copying::{CopyError, HOME_NOT_READ, Remote, step},
    histories::Fetching,
    table::NodeHomes,
    turns::{Party, Turn},
};

/// Pause after an update that failed. It doubles up to the second value while updates fail after
/// they have read HOME, because each of them may freeze the agent.
const RETRY: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(8);
/// Time for which a journal waits for further rounds before it is applied.
const JOURNAL_WAIT: Duration = Duration::from_millis(200);
/// Pause between two checks for new earlier states.
const POINTS_PAUSE: Duration = Duration::from_secs(600);
/// Longest time for which the first copy of a new agent waits for the agent's first files.
const FIRST_START_MAX: Duration = Duration::from_secs(20);

/// Says whether a copy fits on the disk.
#[derive(Default)]
struct Fit {
    /// Size of the HOME in bytes; 0 unless the leader has had the HOME measured.
    home_bytes: AtomicU64,
    /// True if the last update failed for lack of room.
    lacks_room: AtomicBool,
}

/// A copy that this node keeps.
struct Kept {
    /// The leader's order, without its urgency, its size and its earlier states.
    order: KeptCopy,
    fit: Arc<Fit>,
    /// True while a planned move waits for the copy.
    urgent: watch::Sender<bool>,
    /// Earlier states that only other nodes have.
    lacking: watch::Sender<Vec<EarlierStates>>,
    /// Number of the requests for an update at once.
    asked: watch::Sender<u64>,
    /// Number of the requests that had been made when the latest successful update began.
    answered: watch::Receiver<u64>,
    /// Reason why the last update failed; empty if it succeeded.
    problem: Arc<Mutex<String>>,
    /// Paths that the copy lacks, with the reasons.
    left_out: Vec<String>,
    /// Number of the changes in the latest update, which may be under way.
    changes: u64,
    /// Ends the task that updates the copy.
    _stop: DropGuard,
}

/// The copies that the leader wants on this node.
#[derive(Default)]
pub(crate) struct KeptCopies(Mutex<BTreeMap<AgentId, Kept>>);

impl KeptCopies {
    /// Returns why the copy of an agent is not up to date; an empty text if it is.
    pub(super) fn problem(&self, agent: &AgentId) -> String {
        let kept = self.0.lock().expect("no holder panics");
        kept.get(agent)
            .map_or_else(String::new, |kept| kept.problem.lock().expect("no holder panics").clone())
    }

    /// Returns the paths that the copy of an agent lacks, with the reasons.
    pub(crate) fn left_out(&self, agent: &AgentId) -> Vec<String> {
        let kept = self.0.lock().expect("no holder panics");
        kept.get(agent).map_or_else(Vec::new, |kept| kept.left_out.clone())
    }

    pub(super) fn changes(&self, agent: &AgentId) -> u64 {
        self.0.lock().expect("no holder panics").get(agent).map_or(0, |kept| kept.changes)
    }

    /// Notes a response, with which an update has brought this number of `changes`.
    pub(super) fn note_response(&self, agent: &AgentId, response: &SyncResponse, changes: u64) {
        if let Some(kept) = self.0.lock().expect("no holder panics").get_mut(agent) {
            kept.changes = changes;
            if response.end.is_some() {
                kept.left_out.clone_from(&response.left_out);
            }
        }
    }

    /// Returns whether the leader wants a copy of the agent's HOME here.
    pub(super) fn contains(&self, agent: &AgentId) -> bool {
        self.0.lock().expect("no holder panics").contains_key(agent)
    }

    /// Returns the agents whose last update failed for lack of room.
    pub(super) fn lacking_room(&self) -> Vec<AgentKey> {
        let all: &BTreeMap<AgentId, Kept> = &self.0.lock().expect("no holder panics");
        all.iter()
            .filter(|(_, it)| it.fit.lacks_room.load(Relaxed))
            .map(|(id, _)| agent_key(id))
            .collect()
    }

    /// Reports the wanted copies that are not complete yet.
    pub(super) fn incomplete(&self, is_complete: impl Fn(&AgentId) -> bool) -> Vec<HomeReport> {
        let kept = self.0.lock().expect("no holder panics");
        let missing = kept.iter().filter(|(agent, _)| !is_complete(agent));
        let report = |(agent, kept): (&AgentId, &Kept)| HomeReport {
            agent: Some(agent_key(agent)),
            uid: kept.order.uid,
            is_copy: true,
            entries: kept.changes,
            problem: kept.problem.lock().expect("no holder panics").clone(),
            ..HomeReport::default()
        };
        missing.map(report).collect()
    }
}

/// Updates one copy until it is cancelled.
struct Keeper {
    homes: Arc<NodeHomes>,
    agent: AgentId,
    order: KeptCopy,
    fit: Arc<Fit>,
    problem: Arc<Mutex<String>>,
    cancelled: CancellationToken,
    urgent: watch::Receiver<bool>,
    lacking: watch::Receiver<Vec<EarlierStates>>,
    asked: watch::Receiver<u64>,
    answered: watch::Sender<u64>,
    fetching: Arc<Fetching>,
    points_updated: Option<Instant>,
    /// Pause after the next update that fails.
    retry: Duration,
}

/// Condition for the next update of a copy.
#[derive(Clone, Copy)]
enum Next {
    After(Duration),
    /// The new agent has a HOME.
    Started,
    /// HOME differs from the response with this `base`.
    Changed {
        base: u64,
    },
}

impl NodeHomes {
    /// Keeps exactly these copies up to date, except those of agents that are here. Call this in
    /// the async runtime.
    pub(crate) fn keep(
        self: &Arc<Self>,
        orders: Vec<KeptCopy>,
        is_here: impl Fn(&AgentId) -> bool,
    ) {
        let urgent = orders.iter().filter(|it| it.is_urgent).flat_map(|it| &it.agent);
        urgent
            .flat_map(|key| parse_agent(&key.fleet, &key.agent))
            .for_each(|id| self.check_ahead(id));
        let mut kept = self.kept.0.lock().expect("no holder panics");
        let mut wanted = BTreeSet::new();
        for mut order in orders {
            let is_urgent = std::mem::take(&mut order.is_urgent);
            let lacking = std::mem::take(&mut order.lacking);
            let home_bytes: u64 = std::mem::take(&mut order.home_bytes);
            let key = order.agent.clone().unwrap_or_default();
            let Ok(agent) = parse_agent(&key.fleet, &key.agent) else { continue };
            if is_here(&agent) {
                continue;
            }
            wanted.insert(agent.clone());
            if let Some(kept) = kept.get(&agent).filter(|kept| kept.order == order) {
                kept.urgent.send_if_modified(|was| std::mem::replace(was, is_urgent) != is_urgent);
                kept.fit.home_bytes.store(home_bytes, Relaxed);
                if *kept.lacking.borrow() != lacking {
                    kept.lacking.send_replace(lacking);
                }
                continue;
            }
            let (problem, cancelled) = (Arc::default(), CancellationToken::new());
            let urgent = watch::Sender::new(is_urgent);
            let lacking = watch::Sender::new(lacking);
            let asked = watch::Sender::new(0);
            let (answering, answered) = watch::channel(0);
            let fit: Arc<Fit> = Arc::new(Fit { home_bytes: home_bytes.into(), ..Fit::default() });
            let keeper = Keeper {
                fit: fit.clone(),
                homes: self.clone(),
                agent: agent.clone(),
                order: order.clone(),
                problem: Arc::clone(&problem),
                cancelled: cancelled.clone(),
                urgent: urgent.subscribe(),
                lacking: lacking.subscribe(),
                asked: asked.subscribe(),
                answered: answering,
                fetching: Fetching::new(self, &agent, &order, &cancelled),
                points_updated: None,
                retry: RETRY,
            };
            fleet_runtime::spawn(keeper.run());
            let copy = Kept {
                order,
                fit,
                urgent,
                lacking,
                asked,
                answered,
                problem,
                left_out: Vec::new(),
                changes: 0,
                _stop: cancelled.drop_guard(),
            };
            kept.insert(agent, copy);
        }
        kept.retain(|agent, _| wanted.contains(agent));
    }

    /// Returns true once the copy has everything that this generation of an agent has written
    /// before the call; false if this node keeps no such copy.
    pub(crate) async fn update_now(&self, agent: &AgentId, generation: u64) -> bool {
        let (number, mut answered) = {
            let all = self.kept.0.lock().expect("no holder panics");
            let is_wanted = |kept: &&Kept| {
                kept.order.source.as_ref().is_some_and(|source| source.generation == generation)
            };
            let Some(kept) = all.get(agent).filter(is_wanted) else { return false };
            kept.asked.send_modify(|number| *number += 1);
            (*kept.asked.borrow(), kept.answered.clone())
        };
        answered.wait_for(|answered| *answered >= number).await.is_ok()
    }

    /// Returns the node from which this node copies the HOME of an agent.
    pub(crate) fn source_of(&self, agent: &AgentId) -> Option<u64> {
        let all: &BTreeMap<AgentId, Kept> = &self.kept.0.lock().expect("no holder panics");
        Some(all.get(agent)?.order.source.as_ref()?.node_id)
    }

    /// Returns the uid and the runtime of an agent whose copy this node keeps.
    pub(crate) fn kept_runtime(&self, agent: &AgentId) -> Option<(u32, String)> {
        let all: &BTreeMap<AgentId, Kept> = &self.kept.0.lock().expect("no holder panics");
        all.get(agent).map(|kept| (kept.order.uid, kept.order.runtime.clone()))
    }

    /// Stops to update the copy of an agent, because the agent starts on this node.
    pub(super) fn stop_keeping(&self, agent: &AgentId) {
        self.kept.0.lock().expect("no holder panics").remove(agent);
    }
}

impl Keeper {
    async fn run(mut self) {
        let cancelled = self.cancelled.clone();
        let homes = Arc::clone(&self.homes);
        let is_new = self.order.source.as_ref().is_some_and(|source| source.generation == 1)
            && homes.copy(&self.agent).is_none();
        let mut next = if is_new { Next::Started } else { Next::After(Duration::ZERO) };
        while cancelled.run_until_cancelled(self.wait_unless_asked(next)).await.is_some() {
            let calls = if homes.copy(&self.agent).is_some() {
                &homes.updates
            } else {
                &homes.first_copies
            };
            let place = Box::pin(calls.take(self.party(), self.awaited()));
            let Some(place) = cancelled.run_until_cancelled(place).await else { return };
            // The box frees the memory of an update while the keeper waits for the next one.
            next = Box::pin(self.update(place)).await;
            if !cancelled.is_cancelled() && !Box::pin(self.apply_unless_asked()).await {
                // The next update tries again, and reports why that fails.
                next = Next::After(RETRY);
            }
        }
    }

    fn party(&self) -> Party {
        let source = self.order.source.as_ref().map(|it| NodeId(it.node_id));
        (self.agent.fleet.clone(), source.unwrap_or(self.homes.node))
    }

    /// Returns the party for work that needs no other node.
    fn own_party(&self) -> Party {
        (self.agent.fleet.clone(), self.homes.node)
    }

    /// Returns a future that ends once somebody waits for an update.
    fn awaited(&self) -> impl Future<Output = ()> + use<> {
        let (mut asked, answered) = (self.asked.clone(), *self.answered.borrow());
        async move {
            // The wait fails if the copy is cancelled, and then the update ends at once.
            let _ = asked.wait_for(|asked| *asked > answered).await;
        }
    }

    /// Applies the journal, unless a further round is demanded soon. Returns false after a failure.
    async fn apply_unless_asked(&self) -> bool {
        let store = self.homes.of(&self.agent);
        let looking = store.clone();
        if matches!(step(move || Ok(looking.has_journal())).await, Ok(false)) {
            return true;
        }
        let mut asked = self.asked.clone();
        if let Ok(Ok(())) = timeout(JOURNAL_WAIT, asked.changed()).await {
            return true;
        }
        let apply = move || store.complete_copy().is_ok();
        self.homes.updates.run(self.own_party(), self.awaited(), apply).await == Some(true)
    }

    async fn wait_unless_asked(&mut self, next: Next) {
        let mut asked = self.asked.clone();
        tokio::select! {
            () = self.wait(next) => {}
            Ok(()) = asked.changed() => {}
        }
    }

    async fn wait(&mut self, next: Next) {
        match (next, &self.order.source) {
            (Next::Changed { base }, Some(source)) => {
                // Earlier states are made after a round, also of a HOME that no longer changes.
                let longest = POINTS_PAUSE.mul_f64(rand::random_range(1.0..2.0));
                tokio::select! {
                    _ = timeout(longest, self.homes.rest(source, &self.agent, base)) => {}
                    Ok(_) = self.lacking.wait_for(|lacking| !lacking.is_empty()) => {}
                }
            }
            (Next::Started, Some(source)) => {
                timeout(FIRST_START_MAX, self.homes.rest(source, &self.agent, 0))
                    .await
                    .unwrap_or(())
            }
            (Next::Changed { .. } | Next::Started, None) => sleep(self.homes.pause).await,
            (Next::After(pause), _) => timeout(pause, self.pause_if_urgent()).await.unwrap_or(()),
        }
    }

    /// Waits for the shortest pause once a planned move needs the copy.
    async fn pause_if_urgent(&mut self) {
        let earliest = tokio::time::Instant::now() + self.homes.pause;
        if self.urgent.wait_for(|is_urgent| *is_urgent).await.is_err() {
            // Nobody wants the copy any more, so that the keeper is cancelled.
            std::future::pending::<()>().await;
        }
        tokio::time::sleep_until(earliest).await;
    }

    /// Updates the copy, and returns when the next update is due.
    async fn update(&mut self, place: Turn) -> Next {
        let retry = std::mem::replace(&mut self.retry, RETRY);
        let updated: Result<SyncEnd, CopyError> = self.update_once(place).await;
        let lacks_room: bool = updated.as_ref().is_err_and(CopyError::lacks_room);
        // The figures in this problem change with each attempt.
        let is_repeated: bool = self.fit.lacks_room.swap(lacks_room, Relaxed) && lacks_room;
        let (next, problem) = match updated {
            Ok(end) if end.is_resting && self.lacking.borrow().is_empty() => {
                (Next::Changed { base: end.base }, String::new())
            }
            Ok(end) => {
                let pause = Duration::from_millis(end.pause_ms).max(self.homes.pause);
                (Next::After(pause.mul_f64(rand::random_range(0.9..1.0))), String::new())
            }
            Err(CopyError::Cancelled) => return Next::After(Duration::ZERO),
            Err(error) if was_costly(&error) => {
                self.retry = RETRY_MAX.min(retry * 2);
                (Next::After(retry), error.to_string())
            }
            Err(error) => (Next::After(RETRY), error.to_string()),
        };
        let mut known = self.problem.lock().expect("no holder panics");
        if !problem.is_empty() && *known != problem && !is_repeated {
            tracing::warn!(agent = %self.agent, why = problem, "the copy of a HOME is not updated");
        }
        *known = problem;
        next
    }

    /// Fails if the HOME is known not to fit, so that no attempt takes room from other copies.
    async fn check_size(&self) -> Result<(), CopyError> {
        let home: u64 = self.fit.home_bytes.load(Relaxed);
        let bytes: u64 = match self.homes.copy(&self.agent).map(|copy| copy.label) {
            // Changes need their room twice, in the journal and in the files.
            Some(copy) => {
                home.saturating_sub(on_disk(copy.bytes, copy.entries + 1)).saturating_mul(2)
            }
            // A HOME that the agent has left here becomes the copy.
            None if self.homes.home_label(&self.agent).is_some() => 0,
            None => home,
        };
        if bytes == 0 {
            return Ok(());
        }
        let store = self.homes.of(&self.agent);
        let admit = move || store.room().admit(Purpose::Cluster, bytes).map(drop);
        step(move || admit().map_err(CopyError::TooLarge)).await
    }

    async fn update_once(&mut self, place: Turn) -> Result<SyncEnd, CopyError> {
        let asked = *self.asked.borrow_and_update();
        let Some(source) = self.order.source.clone() else { return Ok(SyncEnd::default()) };
        self.check_size().await?;
        let (answered, generation) = (self.answered.clone(), source.generation);
        let remote = Remote {
            agent: self.agent.clone(),
            uid: self.order.uid,
            runtime: self.order.runtime.clone(),
            source,
            point: String::new(),
            replaces_newer: false,
        };
        let answer = Arc::new(move |end: &SyncEnd| {
            if end.generation == generation {
                answered.send_replace(asked);
            }
        });
        let is_asked: bool = asked > *self.answered.borrow();
        let end = self.homes.update_with(&self.cancelled, &remote, is_asked, answer).await?;
        drop(place);
        // New points wait for the fetched ones, because those may be recent enough.
        let is_complete: bool = !self.fetching.start(&self.lacking.borrow());
        // An empty HOME is not worth the first points.
        let is_due = self.points_updated.map_or(end.entries > 0, |at| at.elapsed() >= POINTS_PAUSE);
        if is_complete && is_due {
            let (homes, agent) = (self.homes.clone(), self.agent.clone());
            let save = move || {
                let saved = homes.of(&agent).update_points(std::time::SystemTime::now());
                saved.map(|()| homes.reread(&agent))
            };
            let saving = self.homes.updates.run(self.own_party(), self.awaited(), save);
            let saved = self.cancelled.run_until_cancelled(saving).await;
            saved.ok_or(CopyError::Cancelled)?.ok_or(CopyError::Short)??;
            self.points_updated = Some(Instant::now());
        }
        Ok(end)
    }
}

/// Returns whether an update has failed after the other node began to read HOME.
fn was_costly(error: &CopyError) -> bool {
    match error {
        CopyError::Call(status) => reason(status).is_some_and(|reason| reason == HOME_NOT_READ),
        CopyError::TooLarge(_) => false,
        _ => true,
    }
}
