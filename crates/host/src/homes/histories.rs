//! Lists the earlier states on this node for the leader, and fetches those of other nodes.

use std::{collections::BTreeMap, sync::Mutex};

use fleet_home::HomeStore;
use fleet_proto::{
    convert::host::agent_key,
    home::{KnownFiles, SyncStart, sync_request::Part},
    host::{Histories, History, Point},
};
use fleet_types::AgentId;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::homes::{
    copying::{CopyError, Remote},
    marks::{Mark, Marks},
    table::NodeHomes,
};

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

impl NodeHomes {
    /// Fetches the earlier state `point` of another node, unless this node has it. This blocks.
    pub(super) fn fetch_point(
        &self,
        runtime: &Handle,
        cancelled: &CancellationToken,
        remote: &Remote<'_>,
        point: &Point,
    ) -> Result<(), CopyError> {
        let Some(mut receiver) = self.of(remote.agent).receive_point(point)? else { return Ok(()) };
        let start: SyncStart = remote.start(0, receiver.abilities());
        let mut requests = vec![Part::Start(start)];
        receiver.known(&mut |known: KnownFiles| {
            requests.push(Part::Known(known));
            Ok(())
        })?;
        self.sync(runtime, cancelled, remote, requests, |response| Ok(receiver.add(&response)?))?;
        receiver.finish()?;
        self.reread(remote.agent);
        Ok(())
    }
}
