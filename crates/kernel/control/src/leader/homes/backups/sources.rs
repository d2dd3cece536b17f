//! Chooses for each HOME the node that stores it in a backup.
//!
//! A keeper's copy is consistent already, and reading it does not disturb the agent. So the keeper
//! stores the HOME if its copy is newer than the start of the backup. Otherwise the agent's own
//! node does. For a waiting or deleted agent, the node with the newest state does.
//!
//! Workers store nothing. A voter fetches the HOME itself instead of a worker's copy, because
//! updates of a copy wait while another node reads the copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Agent, Lifecycle, NodeStatus, Role, State, model::Backups, scheduler::pending::waits_for_home,
};
use fleet_proto::{
    convert::host::agent_key,
    host::{Point, WantedHome},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Generation, NodeId, Timestamp};
use tokio::time::Instant;

use crate::leader::{Leader, homes::copies::Found};

/// Longest time to wait until the copies are newer than the start of the backup.
const COPIES_MAX: Duration = Duration::from_secs(30);
/// Pause between two looks at the copies.
const COPIES_PAUSE: Duration = Duration::from_millis(500);

/// A HOME that a voter must fetch from a worker, or from a voter without room.
pub(super) struct OnWorker {
    pub(super) agent: AgentId,
    pub(super) worker: NodeId,
    pub(super) home: WantedHome,
    /// The worker's newest state.
    pub(super) state: Point,
}

/// Returns the newest state that `worker` has reported.
fn newest_on(worker: NodeId, found: &[Found]) -> Option<Point> {
    let Found { report, age_ms, .. } =
        found.iter().filter(|it| it.node == worker && it.report.generation > 0).max_by_key(
            |Found { report: it, .. }| (it.uid, it.foreign_uid, it.generation, !it.is_copy),
        )?;
    Some(Point {
        name: if report.is_copy { "copy" } else { "home" }.into(),
        at_ms: clock::cluster_now().0.saturating_sub(*age_ms),
        generation: report.generation,
        // A keeper knows the size before the agent's node has measured it.
        bytes: found.iter().map(|it| it.report.bytes).max()?,
        uid: report.uid,
        is_replaced: false,
    })
}

/// The HOMEs of a backup.
#[derive(Default)]
pub(super) struct Sources {
    /// The HOMEs that each voter has and is to store.
    pub(super) wanted: BTreeMap<NodeId, Vec<WantedHome>>,
    pub(super) on_workers: Vec<OnWorker>,
    /// The HOMEs of `wanted`, in case their voter has no room for a mirror.
    pub(super) on_voters: Vec<OnWorker>,
    /// The agents that have had a HOME, so that a backup without it is not complete.
    pub(super) needed: BTreeSet<String>,
    /// The agents whose HOME in use, or a current copy of it, goes into the backup.
    pub(super) current: BTreeSet<String>,
    /// The uid of each agent whose HOME a node is to store.
    uids: BTreeMap<AgentId, u32>,
    /// Set while an update of a copy is worth waiting for.
    awaits_copy: bool,
}

pub(super) fn is_voter(state: &State, node: NodeId) -> bool {
    state.nodes().get(&node).is_some_and(|node| node.role == Role::Voter)
}

fn is_up(state: &State, node: NodeId) -> bool {
    state.nodes().get(&node).is_some_and(|node| node.status == NodeStatus::Active)
}

/// Returns whether an agent may have a HOME although its node reports none.
///
/// A stopped agent that has never run has no HOME, and no backup must wait for one.
fn had_home(state: &State, agent: &Agent) -> bool {
    match &agent.placement {
        Some(it) => {
            !is_up(state, it.node)
                || it.home.is_some()
                || it.expects_home
                || it.home_lost > Timestamp(0)
        }
        None => waits_for_home(agent) || agent.former.is_some_and(|(_, it)| it > Generation(0)),
    }
}

impl Sources {
    fn want(&mut self, leader: &Leader, state: &State, node: NodeId, id: &AgentId) {
        let agent: Option<&Agent> = state.agent(id);
        let home: WantedHome = WantedHome {
            agent: Some(agent_key(id)),
            uid: agent.map_or(u32::MAX, |agent| agent.uid),
            runtime: agent.map_or_else(String::new, |agent| agent.spec.runtime.to_string()),
        };
        self.uids.insert(id.clone(), home.uid);
        let to_fetch: Option<OnWorker> = newest_on(node, &leader.copies.of_name(id))
            .map(|state| OnWorker { agent: id.clone(), worker: node, home: home.clone(), state });
        if is_voter(state, node) {
            self.wanted.entry(node).or_default().push(home);
            self.on_voters.extend(to_fetch);
        } else {
            self.on_workers.extend(to_fetch);
        }
    }

    /// Returns the node with the present HOME of a placed agent, or with a copy that is at most
    /// `age_max` old.
    fn present(&mut self, agent: &Agent, found: &[Found], age_max: Duration) -> Option<NodeId> {
        let placed = agent.placement.as_ref()?.node;
        let present = found.iter().filter(|it| it.report.generation == agent.generation.0);
        let mut copies = present.clone().filter(|it| it.report.is_copy && it.node != placed);
        let is_new = |copy: &&Found| Duration::from_millis(copy.age_ms) <= age_max;
        if let Some(copy) = copies.clone().find(is_new) {
            return Some(copy.node);
        }
        present.clone().find(|it| !it.report.is_copy && it.node == placed)?;
        let is_updated = |copy: &Found| {
            copy.report.problem.is_empty() && Duration::from_millis(copy.age_ms) <= COPIES_MAX
        };
        self.awaits_copy |= copies.any(is_updated);
        Some(placed)
    }

    fn choose(leader: &Leader, state: &State, age_max: Duration) -> Self {
        let mut sources = Self::default();
        let mut others = leader.copies.names();
        for agent in state.agents().values() {
            let mut found = leader.copies.of(agent);
            found.retain(|found| is_up(state, found.node));
            let is_home =
                |it: &Found| !it.report.is_copy && it.report.generation == agent.generation.0;
            if found.iter().any(is_home) {
                found.retain(|it| !it.report.is_copy || is_voter(state, it.node));
            }
            let is_live = agent.lifecycle == Lifecycle::Live;
            let present = sources.present(agent, &found, age_max).filter(|_| is_live);
            if is_live && (present.is_some() || had_home(state, agent)) {
                sources.needed.insert(agent.id.to_string());
            }
            if let Some(node) = present {
                sources.want(leader, state, node, &agent.id);
                sources.current.insert(agent.id.to_string());
                others.remove(&agent.id);
            }
        }
        let known = leader.copies.known(state, others.iter());
        for id in &others {
            if let Some((node, _)) = known.best_for(state, id) {
                sources.want(leader, state, node, id);
            }
        }
        sources
    }

    /// Returns the names that an operator has purged since the attempt began with `before`.
    ///
    /// A backup is complete without these HOMEs.
    pub(super) fn purged_since(&self, before: &Backups, state: &State) -> Vec<String> {
        let is_purged = |id: &AgentId, uid: u32| {
            let is_named: bool =
                state.backups().is_some_and(|now| now.purged.get(id) > before.purged.get(id));
            // The chosen HOME may be that of a new agent with the purged name.
            let lives = |it: &Agent| it.uid == uid && it.lifecycle == Lifecycle::Live;
            state.is_of_purged_fleet(&id.fleet, uid)
                || is_named && !state.agent(id).is_some_and(lives)
        };
        self.uids
            .iter()
            .filter(|(id, uid)| is_purged(id, **uid))
            .map(|it| it.0.to_string())
            .collect()
    }

    /// Waits for current copies, and chooses the nodes.
    pub(super) async fn gather(leader: &Leader) -> Self {
        let began = Instant::now();
        loop {
            let up = |state: &State| {
                state.nodes().keys().copied().filter(|node| is_up(state, *node)).collect()
            };
            let hosts: BTreeSet<NodeId> = leader.raft.read(up);
            leader.copies.refresh(hosts.clone()).await;
            let mut sources =
                leader.raft.read(|state| Self::choose(leader, state, began.elapsed()));
            // A node that has not reported since the start may have HOMEs of which nobody knows.
            let silent = leader.copies.silent_since(&hosts, began);
            // After a restore, this node leads before it has registered and reported its HOMEs.
            let has_reports = silent.is_empty() && hosts.contains(&leader.raft.id());
            if began.elapsed() >= COPIES_MAX || !sources.awaits_copy && has_reports {
                leader.raft.read(|state| {
                    let unknown = silent.iter().flat_map(|node| state.placed_on(*node));
                    sources.needed.extend(unknown.map(AgentId::to_string));
                });
                return sources;
            }
            tokio::time::sleep(COPIES_PAUSE).await;
        }
    }
}
