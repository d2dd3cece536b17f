//! The hosts' reports on their agents. They are in memory only, because a new leader asks the hosts
//! again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_core::{self as core, Agent, Desired, scheduler::change::Progress};
use fleet_proto::{
    convert::api::agent_state,
    host::{InstalledChannels, InstalledTuning, Observation, Pace},
    v1::{self, agent::State},
};
use fleet_types::{AgentId, FleetName, NodeId};
use tokio::time::Instant;

/// The last report on each agent, with the node that sent the report.
#[derive(Default)]
pub struct Observed {
    agents: Mutex<BTreeMap<AgentId, (NodeId, Arc<Observation>)>>,
    pub(super) conditions: super::conditions::Memory,
    /// The nodes that have sent their complete first report since this node leads.
    reported: Mutex<BTreeSet<NodeId>>,
    /// Start times of agents on each node, by runtime.
    paces: Mutex<BTreeMap<NodeId, BTreeMap<String, Pace>>>,
    /// The channels that are installed on each node.
    channels: Mutex<BTreeMap<NodeId, Vec<InstalledChannels>>>,
    /// The tuning that is installed on each node.
    tuning: Mutex<BTreeMap<NodeId, Vec<InstalledTuning>>>,
    /// The digests of the runtime definitions of each node, by runtime.
    definitions: Mutex<BTreeMap<NodeId, BTreeMap<String, String>>>,
    /// The nodes that do not answer the leader's calls, with the time of the first failure and the
    /// last reason.
    unreachable: Mutex<BTreeMap<NodeId, (Instant, String)>>,
    /// The agents whose state was unknown when a caller asked, with the time of the first such
    /// call.
    unknown: Mutex<BTreeMap<AgentId, Instant>>,
    /// The progress of the changes that run.
    progress: Mutex<AllProgress>,
    /// The memory and the processor time of the agents.
    pub loads: super::loads::Loads,
    /// The agents that work on tasks, and those that must not begin one.
    pub turns: crate::leader::Turns,
    /// The leader's actions on sick nodes.
    pub remedies: crate::leader::Remedies,
    /// The moves that the leader wants.
    pub moves: crate::leader::agents::requests::Moves,
    /// The reason why the balance waits.
    pub balance: crate::leader::agents::balance::Hindrances,
}

/// The progress of each running change, by fleet and number, and whether the change is stalled.
type AllProgress = BTreeMap<(FleetName, u64), (Progress, bool)>;

/// A node that has not answered the leader's calls for this long is reported as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);

/// Returns whether a report is about the agent's current placement, and not about an earlier
/// placement or an earlier agent of the same name.
pub(super) fn is_about(observation: &Observation, agent: &Agent) -> bool {
    observation.uid == agent.uid && observation.generation == agent.generation.0
}

/// Returns whether the host knew the latest revision of the agent when it sent the report.
pub(super) fn is_current(observation: &Observation, agent: &Agent) -> bool {
    observation.revision == agent.revision.0
}

/// Returns whether a host confirms that nothing of the agent runs, in answer to its latest orders.
///
/// A report that answers earlier orders does not count, because the agent may have been started
/// since.
pub(super) fn is_stopped(observation: &Observation, agent: &Agent) -> bool {
    observation.gone && is_current(observation, agent) && is_about(observation, agent)
}

impl Observed {
    /// Forgets the reports of all hosts.
    pub(crate) fn clear(&self) {
        self.conditions.clear();
        self.moves.clear();
        self.agents.lock().expect("no holder panics").clear();
        self.reported.lock().expect("no holder panics").clear();
        self.unreachable.lock().expect("no holder panics").clear();
        self.unknown.lock().expect("no holder panics").clear();
        self.channels.lock().expect("no holder panics").clear();
        self.tuning.lock().expect("no holder panics").clear();
        self.progress.lock().expect("no holder panics").clear();
    }

    /// Replaces the progress of all running changes.
    pub(crate) fn note_progress(&self, all: AllProgress) {
        *self.progress.lock().expect("no holder panics") = all;
    }

    /// Returns the progress of a running change; none before the leader's first look.
    pub fn progress(&self, fleet: &FleetName, number: u64) -> Option<Progress> {
        let all = self.progress.lock().expect("no holder panics");
        all.get(&(fleet.clone(), number)).map(|(progress, _)| progress.clone())
    }

    /// Returns the changes that make no progress, by fleet and number.
    pub fn stalled_changes(&self) -> Vec<((FleetName, u64), Progress)> {
        let all = self.progress.lock().expect("no holder panics");
        let stalled = all.iter().filter(|(_, (_, is_stalled))| *is_stalled);
        stalled.map(|(key, (progress, _))| (key.clone(), progress.clone())).collect()
    }

    /// Forgets the reports on a deleted agent.
    pub(crate) fn forget_agent(&self, id: &AgentId) {
        self.agents.lock().expect("no holder panics").remove(id);
        self.unknown.lock().expect("no holder panics").remove(id);
    }

    /// Notes that a node has sent its complete first report, and forgets the node's agents for
    /// which `keep` returns false.
    pub(crate) fn end_first_report(&self, node: NodeId, keep: impl Fn(&AgentId) -> bool) {
        let mut agents = self.agents.lock().expect("no holder panics");
        agents.retain(|id, (from, _)| *from != node || keep(id));
        self.reported.lock().expect("no holder panics").insert(node);
    }

    /// Forgets everything that a node reported about its agents.
    pub(crate) fn forget_node(&self, node: NodeId) {
        self.agents.lock().expect("no holder panics").retain(|_, (from, _)| *from != node);
        self.reported.lock().expect("no holder panics").remove(&node);
        self.unreachable.lock().expect("no holder panics").remove(&node);
        self.channels.lock().expect("no holder panics").remove(&node);
        self.tuning.lock().expect("no holder panics").remove(&node);
    }

    /// Notes that a node answered a call, or why it did not.
    pub(crate) fn note_answer(&self, node: NodeId, answered: Result<(), String>) {
        let mut unreachable = self.unreachable.lock().expect("no holder panics");
        match answered {
            Ok(()) => drop(unreachable.remove(&node)),
            Err(why) => {
                unreachable.entry(node).or_insert_with(|| (Instant::now(), String::new())).1 = why
            }
        }
    }

    /// Returns the nodes that have not answered for at least `UNREACHABLE_AFTER`, with the reasons.
    pub fn unreachable(&self) -> BTreeMap<NodeId, String> {
        let unreachable = self.unreachable.lock().expect("no holder panics");
        let long =
            unreachable.iter().filter(|(_, (since, _))| since.elapsed() >= UNREACHABLE_AFTER);
        long.map(|(node, (_, why))| (*node, why.clone())).collect()
    }

    /// Notes the digests of a node's runtime definitions.
    pub(crate) fn note_definitions(&self, node: NodeId, digests: BTreeMap<String, String>) {
        self.definitions.lock().expect("no holder panics").insert(node, digests);
    }

    /// Returns the digests of the runtime definitions of each node that has reported.
    pub fn definitions(&self) -> BTreeMap<NodeId, BTreeMap<String, String>> {
        self.definitions.lock().expect("no holder panics").clone()
    }

    /// Notes the tuning that is installed on a node.
    pub(crate) fn note_tuning(&self, node: NodeId, tuning: Vec<InstalledTuning>) {
        self.tuning.lock().expect("no holder panics").insert(node, tuning);
    }

    /// Returns the nodes that have a version of a runtime without a part of its tuning.
    ///
    /// Without a `version`, every version counts.
    pub fn nodes_without_tuning(
        &self,
        runtime: &str,
        version: Option<&str>,
        part: &str,
    ) -> Vec<NodeId> {
        let lacks = |it: &InstalledTuning| {
            it.runtime == runtime
                && version.is_none_or(|version| it.version == version)
                && !it.parts.iter().any(|name| name == part)
        };
        let nodes = self.tuning.lock().expect("no holder panics");
        nodes.iter().filter(|(_, all)| all.iter().any(lacks)).map(|(node, _)| *node).collect()
    }

    /// Notes the channels that are installed on a node.
    pub(crate) fn note_channels(&self, node: NodeId, channels: Vec<InstalledChannels>) {
        self.channels.lock().expect("no holder panics").insert(node, channels);
    }

    /// Returns whether nodes have reported the channels of a runtime, and all of them lack
    /// `channel`.
    ///
    /// Without a `version`, every version counts. A channel that some agent runs is not lacking,
    /// because a gateway may have the plugin in its HOME.
    pub fn lacks_channel(&self, runtime: &str, version: Option<&str>, channel: &str) -> bool {
        let lacks = {
            let nodes = self.channels.lock().expect("no holder panics");
            let all = nodes.values().flatten().filter(|it| it.runtime == runtime);
            let mut all =
                all.filter(|it| version.is_none_or(|version| it.version == version)).peekable();
            all.peek().is_some() && all.all(|it| !it.names.iter().any(|name| name == channel))
        };
        let runs = |it: &v1::ChannelStatus| {
            it.state() == v1::channel_status::State::Connected
                && it.name.split('/').next() == Some(channel)
        };
        lacks && {
            let agents = self.agents.lock().expect("no holder panics");
            !agents.values().any(|(_, said)| said.channels.iter().any(runs))
        }
    }

    /// Returns the channels that some node has for a runtime, in one version or in any.
    pub fn installed_channels(&self, runtime: &str, version: Option<&str>) -> Vec<String> {
        let nodes = self.channels.lock().expect("no holder panics");
        let all = nodes.values().flatten().filter(|it| it.runtime == runtime);
        let all = all.filter(|it| version.is_none_or(|version| it.version == version));
        let mut names: Vec<String> = all.flat_map(|it| it.names.clone()).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Notes how fast agents start on a node, by runtime.
    pub(crate) fn note_paces(&self, node: NodeId, paces: BTreeMap<String, Pace>) {
        // Only some reports have the paces.
        if !paces.is_empty() {
            self.paces.lock().expect("no holder panics").insert(node, paces);
        }
    }

    /// Returns how fast agents of a runtime start on a node, if the node has measured a start.
    pub fn pace(&self, node: NodeId, runtime: &str) -> Option<Pace> {
        self.paces.lock().expect("no holder panics").get(&node)?.get(runtime).copied()
    }

    /// Stores the reports of a node in their order.
    ///
    /// Forgets an agent whose end is reported, if `is_over` says that the node was told to remove
    /// that agent, because no further report on it follows.
    pub(crate) fn store(
        &self,
        node: NodeId,
        reports: Vec<(AgentId, Observation)>,
        is_over: impl Fn(&AgentId) -> bool,
    ) {
        for (id, observation) in reports {
            if observation.gone && is_over(&id) {
                self.forget_agent(&id);
            } else {
                let mut agents = self.agents.lock().expect("no holder panics");
                agents.insert(id, (node, observation.into()));
            }
        }
    }

    /// Reads the report on an agent's current placement, if there is one.
    pub fn report_on<T>(&self, agent: &Agent, read: impl FnOnce(&Observation) -> T) -> Option<T> {
        self.shared_report(agent).map(|observation| read(&observation))
    }

    /// Returns that report, which the caller may keep without a lock.
    pub(super) fn shared_report(&self, agent: &Agent) -> Option<Arc<Observation>> {
        let placement = agent.placement.as_ref()?;
        let agents = self.agents.lock().expect("no holder panics");
        let (node, observation) = agents.get(&agent.id)?;
        (*node == placement.node && is_about(observation, agent)).then(|| observation.clone())
    }

    /// Returns whether an agent is stopped as wanted although no host reports on it.
    ///
    /// Such an agent has no placement, or its host has sent its complete first report without the
    /// agent, because the agent was never to run there.
    fn is_idle(&self, state: &core::State, agent: &Agent) -> bool {
        let has_reported = |placement: &core::Placement| {
            let node = state.nodes().get(&placement.node);
            node.is_none_or(|node| node.status != core::NodeStatus::Fenced)
                && self.reported.lock().expect("no holder panics").contains(&placement.node)
        };
        agent.desired == Desired::Stopped && agent.placement.as_ref().is_none_or(has_reported)
    }

    /// Returns an agent's state, as far as the leader knows.
    ///
    /// A report that the host sent before it heard of the last change does not count. Otherwise a
    /// restart would seem to be over before it began.
    pub fn state(&self, state: &core::State, agent: &Agent) -> State {
        match self.report_on(agent, |said| is_current(said, agent).then(|| said.state())) {
            Some(said) => said.unwrap_or(State::Unknown),
            None => self.unreported_state(state, agent),
        }
    }

    /// Returns the state of an agent on which no host reports.
    pub(super) fn unreported_state(&self, state: &core::State, agent: &Agent) -> State {
        if self.is_idle(state, agent) { State::Stopped } else { agent_state(state, agent) }
    }

    /// Returns for how long an agent's state has been unknown, counted from the first call that
    /// found it unknown; none when the state is known.
    ///
    /// A restart leaves the state unknown for a moment.
    pub fn unknown_for(&self, state: &core::State, agent: &Agent) -> Option<Duration> {
        let is_unknown = self.state(state, agent) == State::Unknown;
        let mut unknown = self.unknown.lock().expect("no holder panics");
        if !is_unknown {
            unknown.remove(&agent.id);
            return None;
        }
        Some(unknown.entry(agent.id.clone()).or_insert_with(Instant::now).elapsed())
    }

    /// Returns the load of an agent. Its report says sooner than a measurement whether it rests.
    pub fn load(&self, agent: &Agent) -> Option<v1::AgentLoad> {
        let measured: Option<v1::AgentLoad> = self.loads.of(agent);
        if self.report_on(agent, |said| said.is_resting && said.pid == 0) != Some(true) {
            return measured.filter(|it| it.rest() != v1::agent_load::Rest::Stopped);
        }
        Some(v1::AgentLoad {
            rest: v1::agent_load::Rest::Stopped.into(),
            waiting_seconds: measured.map_or(0, |it| it.waiting_seconds),
            ..v1::AgentLoad::default()
        })
    }

    /// Fills the observed fields of an agent in an API response.
    pub fn fill_in(&self, state: &core::State, agent: &Agent, shown: &mut v1::Agent) {
        shown.set_state(self.state(state, agent));
        match self.report_on(agent, Observation::clone) {
            Some(said) => {
                if is_current(&said, agent) {
                    shown.state_message = said.message;
                }
                shown.pid = said.pid;
                shown.load = self.load(agent).filter(|_| said.pid > 0 || said.is_resting);
                let obstacle = self.loads.sleep_obstacle(agent).filter(|_| !said.is_resting);
                shown.sleep_obstacle = obstacle.unwrap_or_default();
                shown.starts = said.starts;
                shown.double_run = said.double_run;
                shown.running_version = said.version;
                shown.channels = said.channels;
                shown.missing_tuning = said.missing_tuning;
                shown.refused_hosts = said.refused_hosts;
                shown.model_properties = said.model_properties;
                shown.own_config_keys = said.own_config_keys;
                shown.config_notice = said.config_notice;
            }
            // An agent without a placement keeps its message, which says why it waits.
            None if agent.placement.is_some() && self.is_idle(state, agent) => {
                shown.state_message.clear();
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Revision;

    use super::*;
    use crate::test_records::agent;

    #[test]
    fn a_report_from_before_the_last_change_is_not_the_state() {
        let (state, observed) = (core::State::default(), Observed::default());
        let placement = core::Placement::new(
            NodeId(1),
            fleet_types::PortBlock { base: 20_480, size: 1 },
            core::Evidence::First,
            fleet_types::Timestamp(0),
        );
        let mut agent = Agent { revision: Revision(7), ..agent(0) };
        agent.desired = Desired::Stopped;
        assert_eq!(observed.state(&state, &agent), State::Stopped, "it waits for no place");
        (agent.placement, agent.pending) = (Some(placement), None);
        let unheard = observed.state(&state, &agent);
        assert_eq!(unheard, State::Unknown, "it may run until its host has said all it has");
        observed.end_first_report(NodeId(1), |_| false);
        assert_eq!(observed.state(&state, &agent), State::Stopped);
        let mut said = Observation {
            fleet: agent.id.fleet.to_string(),
            agent: agent.id.agent.to_string(),
            uid: agent.uid,
            generation: agent.generation.0,
            revision: 6,
            ..Default::default()
        };
        said.set_state(State::Ready);
        let store = |said: Observation| {
            observed.store(NodeId(1), vec![(agent.id.clone(), said)], |_| false);
        };
        store(said.clone());
        assert_eq!(observed.state(&state, &agent), State::Unknown);
        store(Observation { revision: 7, ..said });
        assert_eq!(observed.state(&state, &agent), State::Ready);
    }

    #[test]
    fn the_last_report_of_a_message_counts() {
        let (id, observed) = (agent(0).id, Observed::default());
        let said = |gone| (id.clone(), Observation { gone, ..Default::default() });
        observed.store(NodeId(1), vec![said(false), said(true)], |_| true);
        assert!(observed.agents.lock().unwrap().is_empty(), "the agent has stopped");
        observed.store(NodeId(1), vec![said(true), said(false)], |_| true);
        assert!(!observed.agents.lock().unwrap()[&id].1.gone, "the agent is back");
    }

    #[test]
    fn a_stop_is_confirmed_only_by_who_was_told_of_it() {
        let agent = Agent { revision: Revision(7), ..agent(0) };
        let (uid, generation) = (agent.uid, agent.generation.0);
        let said = Observation { gone: true, uid, generation, revision: 7, ..Default::default() };
        assert!(is_stopped(&said, &agent));
        for other in [
            Observation { gone: false, ..said.clone() },
            Observation { revision: 6, ..said.clone() },
            Observation { uid: uid - 1, ..said.clone() },
            Observation { generation: generation + 1, ..said },
        ] {
            assert!(!is_stopped(&other, &agent), "{other:?}");
        }
    }
}
