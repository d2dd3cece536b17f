//! Lists the earlier states on this node for the leader, and fetches those of other nodes.
//!
//! The states are fetched beside the updates of the copy, so no acknowledgement waits for them.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use fleet_home::{HomeStore, PointReceiver};
use fleet_proto::{
    convert::host::agent_key,
    home::{KnownFiles, SyncResponse, SyncStart, sync_request::Part},
    host::{EarlierStates, Histories, History, HomeSource, KeptCopy, Point},
};
use fleet_types::{AgentId, NodeId};
use tokio_util::sync::CancellationToken;

use crate::homes::{
    copying::{CopyError, OnDisk, Remote, step},
    marks::{Mark, Marks},
    table::NodeHomes,
};

/// Pause after an earlier state could not be fetched.
const FETCHING_RETRY: Duration = Duration::from_secs(15);

/// The earlier states on this node, and the agents whose states are being deleted.
pub(crate) struct KnownHistories(Mutex<Known>, Marks);

struct Known {
    /// Number that changes with `states`. A restarted daemon begins at a random number, so that the
    /// leader notices the difference.
    version: u64,
    /// The states of each agent, in the order of their names.
    states: BTreeMap<AgentId, Vec<Point>>,
}

impl Default for KnownHistories {
    fn default() -> Self {
        let version = rand::random_range(1..u64::MAX / 2);
        Self(Mutex::new(Known { version, states: BTreeMap::new() }), Marks::default())
    }
}

impl KnownHistories {
    /// Reads the earlier states of an agent again, if their names have changed. This blocks.
    pub(super) fn reread(&self, agent: &AgentId, store: &HomeStore) {
        let mut known = self.0.lock().expect("no holder panics");
        let before = known.states.get(agent).into_iter().flatten().map(|point| &point.name);
        if self.1.contains(agent) || before.eq(&store.point_names()) {
            return;
        }
        known.version += 1;
        match store.made_points() {
            points if points.is_empty() => known.states.remove(agent),
            points => known.states.insert(agent.clone(), points),
        };
    }

    /// Takes the states of an agent out of the reports, runs `delete`, and reads the states again.
    pub(crate) fn hiding<T>(
        &self,
        agent: &AgentId,
        store: &HomeStore,
        delete: impl FnOnce() -> T,
    ) -> T {
        let hidden: Mark<'_> = self.1.mark(agent);
        {
            let known: &mut Known = &mut self.0.lock().expect("no holder panics");
            known.version += u64::from(known.states.remove(agent).is_some());
        }
        let result: T = delete();
        drop(hidden);
        self.reread(agent, store);
        result
    }

    /// Returns the earlier states that may have been HOMEs on this node.
    pub(crate) fn replaced_homes(&self) -> Vec<(AgentId, Point)> {
        let known: &Known = &self.0.lock().expect("no holder panics");
        known
            .states
            .iter()
            .flat_map(|(agent, points)| points.iter().map(move |point| (agent, point)))
            .filter(|(_, point)| point.name.starts_with("left-"))
            .map(|(agent, point)| (agent.clone(), point.clone()))
            .collect()
    }

    /// Returns all earlier states, unless the leader knows them under the number `reported`.
    pub(crate) fn report(&self, reported: u64) -> Option<Histories> {
        let known = self.0.lock().expect("no holder panics");
        let history = |(agent, points): (&AgentId, &Vec<Point>)| History {
            agent: Some(agent_key(agent)),
            points: points.clone(),
        };
        let agents = known.states.iter().map(history);
        (known.version != reported)
            .then(|| Histories { version: known.version, agents: agents.collect() })
    }
}

/// Fetches the earlier states of one copy, until the copy is cancelled.
pub(super) struct Fetching {
    homes: Arc<NodeHomes>,
    agent: AgentId,
    order: KeptCopy,
    cancelled: CancellationToken,
    /// Locked while states are fetched. Has the time at which the last one could not be fetched.
    failed: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl Fetching {
    pub(super) fn new(
        homes: &Arc<NodeHomes>,
        agent: &AgentId,
        order: &KeptCopy,
        cancelled: &CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            homes: homes.clone(),
            agent: agent.clone(),
            order: order.clone(),
            cancelled: cancelled.clone(),
            failed: Arc::default(),
        })
    }

    /// Starts to fetch the `lacking` states. Returns whether states are on their way.
    pub(super) fn start(self: &Arc<Self>, lacking: &[EarlierStates]) -> bool {
        let Ok(mut failed) = self.failed.clone().try_lock_owned() else { return true };
        let has_failed: bool = failed.is_some_and(|at| at.elapsed() < FETCHING_RETRY);
        if has_failed || lacking.is_empty() || self.homes.room.refuses_states() {
            return false;
        }
        let (fetching, lacking) = (self.clone(), lacking.to_vec());
        fleet_runtime::spawn(async move { *failed = fetching.fetch_all(lacking).await });
        true
    }

    /// Returns the time of the last failure, if there was one.
    async fn fetch_all(self: Arc<Self>, lacking: Vec<EarlierStates>) -> Option<Instant> {
        let mut failed: Option<Instant> = None;
        for EarlierStates { source, points } in lacking {
            let Some(source) = source else { continue };
            for point in points {
                let party = (self.agent.fleet.clone(), NodeId(source.node_id));
                let place = self.homes.first_copies.take(party, pending());
                let _place = self.cancelled.run_until_cancelled(place).await?;
                let state: String = point.name.clone();
                match Box::pin(self.fetch(&source, point)).await {
                    Ok(()) => {}
                    Err(CopyError::Cancelled) => return None,
                    Err(error) if error.lacks_room() => {
                        self.homes.room.findings().state_refused = Some(Instant::now());
                        return failed;
                    }
                    Err(error) => {
                        tracing::warn!(agent = %self.agent, state, %error, "an earlier state of a HOME is not fetched");
                        failed = Some(Instant::now());
                    }
                }
            }
        }
        failed
    }

    /// Fetches the earlier state `point` of another node, unless this node has it.
    async fn fetch(&self, source: &HomeSource, point: Point) -> Result<(), CopyError> {
        let (homes, agent): (Arc<NodeHomes>, AgentId) = (self.homes.clone(), self.agent.clone());
        let remote = Remote {
            agent: agent.clone(),
            uid: self.order.uid,
            runtime: self.order.runtime.clone(),
            source: source.clone(),
            point: point.name.clone(),
            replaces_newer: false,
        };
        let (store, own): (HomeStore, Remote) = (homes.of(&agent), remote.clone());
        let begin = move || -> Result<Option<_>, CopyError> {
            let Some(receiver) = store.receive_point(&point)? else { return Ok(None) };
            // The connection of first copies keeps the state out of the way of small updates.
            let start = SyncStart { is_first: true, ..own.start(0, receiver.abilities()) };
            let mut requests = vec![Part::Start(start)];
            receiver.known(&mut |known: KnownFiles| {
                requests.push(Part::Known(known));
                Ok(())
            })?;
            Ok(Some((OnDisk::new(receiver), requests)))
        };
        let Some((receiver, requests)) = step(begin).await? else { return Ok(()) };
        let responses = homes.sync(&self.cancelled, &remote, requests).await?;
        let receiver: OnDisk<PointReceiver> = responses.fold(receiver, add).await?;
        let finish = move || -> Result<(), CopyError> {
            receiver.into_inner().finish()?;
            homes.reread(&agent);
            Ok(())
        };
        step(finish).await
    }
}

fn add(receiver: &mut PointReceiver, response: SyncResponse) -> Result<(), CopyError> {
    Ok(receiver.add(&response)?)
}
