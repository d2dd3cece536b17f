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
    /// The oldest version since which no name has left `states`.
    base_min: u64,
    /// The version of each agent's last change, and its states in the order of their names.
    states: BTreeMap<AgentId, (u64, Vec<Point>)>,
}

impl Known {
    fn set(&mut self, agent: &AgentId, points: Vec<Point>) {
        if !points.is_empty() {
            self.version += 1;
            self.states.insert(agent.clone(), (self.version, points));
        } else if self.states.remove(agent).is_some() {
            self.version += 1;
            self.base_min = self.version;
        }
    }
}

impl Default for KnownHistories {
    fn default() -> Self {
        let version = rand::random_range(1..u64::MAX / 2);
        Self(
            Mutex::new(Known { version, base_min: version, states: BTreeMap::new() }),
            Marks::default(),
        )
    }
}

impl KnownHistories {
    /// Reads the earlier states of an agent again, if their names have changed. This blocks.
    pub(super) fn reread(&self, agent: &AgentId, store: &HomeStore) {
        let mut known = self.0.lock().expect("no holder panics");
        let before = known.states.get(agent).into_iter().flat_map(|it| &it.1).map(|it| &it.name);
        if self.1.contains(agent) || before.eq(&store.point_names()) {
            return;
        }
        known.set(agent, store.made_points());
    }

    /// Takes the states of an agent out of the reports, runs `delete`, and reads the states again.
    pub(crate) fn hiding<T>(
        &self,
        agent: &AgentId,
        store: &HomeStore,
        delete: impl FnOnce() -> T,
    ) -> T {
        let hidden: Mark<'_> = self.1.mark(agent);
        self.0.lock().expect("no holder panics").set(agent, Vec::new());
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
            .flat_map(|(agent, (_, points))| points.iter().map(move |point| (agent, point)))
            .filter(|(_, point)| point.name.starts_with("left-"))
            .map(|(agent, point)| (agent.clone(), point.clone()))
            .collect()
    }

    /// Returns the earlier states, unless the leader knows them under the number `reported`. A
    /// leader that `takes_changes` gets only the changed names, unless a name has gone.
    pub(crate) fn report(&self, reported: u64, takes_changes: bool) -> Option<Histories> {
        let known = self.0.lock().expect("no holder panics");
        let is_base: bool = takes_changes && (known.base_min..known.version).contains(&reported);
        let base: u64 = if is_base { reported } else { 0 };
        let changed = known.states.iter().filter(|(_, (version, _))| *version > base);
        let agents = changed.map(|(agent, (_, points))| History {
            agent: Some(agent_key(agent)),
            points: points.clone(),
        });
        (known.version != reported).then(|| Histories {
            version: known.version,
            agents: agents.collect(),
            base,
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_only_new_states_unless_a_name_has_gone() {
        let histories = KnownHistories::default();
        let set = |name: &str, count: usize| {
            let known: &mut Known = &mut histories.0.lock().unwrap();
            known.set(&name.parse().unwrap(), vec![Point::default(); count]);
            known.version
        };
        let report = |reported: u64, takes_changes: bool| {
            histories.report(reported, takes_changes).map(|it| (it.base, it.agents.len()))
        };
        let (first, second) = (set("f/a", 1), set("f/b", 1));
        assert_eq!([report(first, true), report(second, true)], [Some((first, 1)), None]);
        for all in [report(first, false), report(0, true), report(second + 9, true)] {
            assert_eq!(all, Some((0, 2)));
        }
        set("f/a", 0);
        assert_eq!(report(second, true), Some((0, 1)));
    }
}
