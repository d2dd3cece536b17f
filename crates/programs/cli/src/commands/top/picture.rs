//! The cluster as the stream of changes has described it.

use std::collections::{BTreeMap, VecDeque};

use fleet_proto::v1::{AgentSummary, ClusterStatus, Happening, WatchResponse, agent::State};
use prost_types::Timestamp;

/// Number of happenings that are kept.
const HAPPENINGS_MAX: usize = 50;

/// The orders of the list of agents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Order {
    #[default]
    Trouble,
    Memory,
    Processor,
}

/// The cluster as the stream of changes has described it.
#[derive(Default)]
pub(super) struct Picture {
    pub(super) status: ClusterStatus,
    pub(super) agents: BTreeMap<String, AgentSummary>,
    /// The latest happenings, the latest first.
    pub(super) happenings: VecDeque<Happening>,
    /// Time of the last response, on the leader's clock.
    pub(super) time: Timestamp,
    /// Reason why the picture is not current; none while it is.
    pub(super) failure: Option<String>,
    /// Sentences about the effect and the cause of the failure, once they are known.
    pub(super) explanation: Vec<String>,
    /// Numbers of agents by node: those on their way up, and those with problems.
    pub(super) troubles: BTreeMap<String, (u32, u32)>,
    /// Number of ready agents.
    pub(super) ready: usize,
    /// Number of agents that are not stopped.
    pub(super) wanted: usize,
}

impl Picture {
    pub(super) fn apply(&mut self, response: WatchResponse) {
        let is_recounted = response.begins_snapshot
            || !response.agents.is_empty()
            || !response.removed_agents.is_empty();
        if response.begins_snapshot {
            self.agents.clear();
        }
        for name in &response.removed_agents {
            self.agents.remove(name);
        }
        self.agents.extend(response.agents.into_iter().map(|agent| (agent.name.clone(), agent)));
        response.happenings.into_iter().for_each(|it| self.happenings.push_front(it));
        self.happenings.truncate(HAPPENINGS_MAX);
        if let Some(status) = response.status {
            self.status = status;
        }
        self.time = response.time.unwrap_or_default();
        self.failure = None;
        self.explanation.clear();
        if is_recounted {
            self.count();
        }
    }

    fn count(&mut self) {
        self.troubles.clear();
        self.ready = 0;
        self.wanted = 0;
        for agent in self.agents.values() {
            let is_starting = matches!(agent.state(), State::Provisioning | State::Starting);
            if is_starting || !agent.problem.is_empty() {
                let (starting, unwell) = self.troubles.entry(agent.node.clone()).or_default();
                *starting += u32::from(is_starting);
                *unwell += u32::from(!agent.problem.is_empty());
            }
            self.ready += usize::from(agent.state() == State::Ready);
            self.wanted += usize::from(agent.state() != State::Stopped);
        }
    }

    /// Returns the name that the operator gave a node.
    pub(super) fn node_name(&self, node: &str) -> &str {
        let found = self.status.nodes.iter().find(|it| it.name == node);
        found.map_or("-", |it| &it.display_name)
    }

    /// Returns the agents whose name, state or node has each word of `query`.
    pub(super) fn find(&self, query: &str, order: Order) -> Vec<&AgentSummary> {
        let query = query.to_lowercase();
        let has = |agent: &AgentSummary, word: &str| {
            crate::lookup::display_agent(&agent.name).contains(word)
                || crate::output::short(agent.state().as_str_name()).starts_with(word)
                || self.node_name(&agent.node) == word
        };
        let found =
            self.agents.values().filter(|it| query.split_whitespace().all(|word| has(it, word)));
        let mut found: Vec<&AgentSummary> = found.collect();
        found.sort_by_key(|agent| {
            let load = agent.load.unwrap_or_default();
            let is_unusual = !matches!(agent.state(), State::Ready | State::Stopped);
            std::cmp::Reverse(match order {
                Order::Trouble => 2 * u64::from(!agent.problem.is_empty()) + u64::from(is_unusual),
                Order::Memory => load.memory_bytes,
                Order::Processor => load.cpu_millis.into(),
            })
        });
        found
    }
}
