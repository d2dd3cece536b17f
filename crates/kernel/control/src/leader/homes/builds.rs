//! Decides which nodes run, fetch and remove builds.
//!
//! # Problem
//! An installation takes minutes and needs a server of packages. Neither must lie between the stop
//! of an agent and its next start.
//!
//! # Choice
//! A build is named by a digest of its fleet and its inputs. One node of each platform runs it, and
//! the others fetch the result: the agent's node, its keepers, and the nodes for which a change or
//! a move has a wish. As with copies, nothing enters the log, and a new leader asks the hosts.
//!
//! `agents/hosts/builds.rs` names the builds and calls the hosts.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::{Agent, AgentSpec, Desired, State, scheduler::change::Unbuilt};
use fleet_definition::masking::without_setup_output;
use fleet_proto::host::SyncBuildsResponse;
use fleet_types::{
    AgentId, NodeId,
    limits::{BUILDS_AT_ONCE, BUILDS_AT_ONCE_PER_FLEET},
};
use tokio::{sync::Notify, time::Instant};

/// Times for which the wishes of a move and of a change last after the last request. The drains of
/// a large cluster ask rarely.
const MOVE_WISH_MAX: Duration = Duration::from_secs(60);
const CHANGE_WISH_MAX: Duration = Duration::from_secs(8);
/// First pause before a failed build runs again. Unless a move waits, the pause doubles up to
/// `DOUBLINGS` times.
const RETRY_MIN: Duration = Duration::from_secs(15);
const DOUBLINGS: u32 = 6;
/// Most nodes that a host asks for a result before it runs the build itself.
const SOURCES_MAX: usize = 3;

/// The request of a change or a move that a node gets the result for a specification.
struct Wish {
    spec: Arc<AgentSpec>,
    first: Instant,
    last: Instant,
    /// Name of the build; empty until the next plan for the node.
    name: String,
}

struct Failure {
    why: String,
    /// Time of the order for the run. A later wish may bring other limits or hosts, so it gets a
    /// run of its own.
    ordered: Instant,
    at: Instant,
    /// Number of earlier failures in a row.
    earlier: u32,
}

/// The leader's knowledge of one node.
#[derive(Default)]
struct Node {
    /// The last report; none before the first.
    report: Option<SyncBuildsResponse>,
    /// True if the host has answered the last call.
    is_answering: bool,
    /// The times at which this leader has ordered the running builds.
    ordered: BTreeMap<String, Instant>,
    failures: BTreeMap<String, Failure>,
    wishes: BTreeMap<AgentId, Vec<Wish>>,
    /// The agents that run elsewhere and whose builds have failed here, with the reasons.
    unkept: BTreeMap<AgentId, String>,
    call: Arc<Notify>,
}

impl Node {
    fn has(&self, name: &str) -> bool {
        self.report.iter().flat_map(|it| &it.results).any(|it| it == name)
    }

    fn runs(&self, name: &str) -> bool {
        self.report.iter().flat_map(|it| &it.running).any(|it| it == name)
    }
}

/// A build that a node should have.
pub(in crate::leader) struct Need<'a> {
    pub(in crate::leader) name: String,
    pub(in crate::leader) agent: &'a Agent,
    pub(in crate::leader) spec: Arc<AgentSpec>,
    /// Time of the wish for the build; none if only a placement or a copy asks for it.
    wished: Option<Instant>,
}

/// Returns the name of the build in a specification of an agent; none if it has no build.
pub(in crate::leader) type Naming<'a> = dyn Fn(&Agent, &AgentSpec) -> Option<String> + 'a;

#[derive(Default)]
struct Inner {
    nodes: BTreeMap<NodeId, Node>,
    /// False until an agent with a build has appeared, so that other clusters pay nothing.
    is_used: bool,
}

impl Inner {
    /// Renews a wish. Returns the name of the build, and why the node lacks the result.
    fn wish(
        &mut self,
        agent: &Agent,
        spec: &Arc<AgentSpec>,
        on: NodeId,
    ) -> (String, Option<Unbuilt>) {
        self.is_used = true;
        let node: &mut Node = self.nodes.entry(on).or_default();
        let (now, wishes) = (Instant::now(), node.wishes.entry(agent.id.clone()).or_default());
        let position: usize = wishes.iter().position(|it| it.spec == *spec).unwrap_or_else(|| {
            node.call.notify_one();
            wishes.push(Wish { spec: spec.clone(), first: now, last: now, name: String::new() });
            wishes.len() - 1
        });
        wishes[position].last = now;
        let (name, first) = (wishes[position].name.clone(), wishes[position].first);
        let unbuilt: Option<Unbuilt> = match node.failures.get(&name) {
            _ if node.has(&name) => None,
            Some(it) if it.ordered >= first && !node.runs(&name) => {
                Some(Unbuilt::Failed(it.why.clone()))
            }
            _ => Some(Unbuilt::Awaited(String::new())),
        };
        (name, unbuilt)
    }

    /// Returns whether the node of an agent is known to lack a result, so that the agent cannot
    /// serve there.
    fn lacks(&self, agent: &Agent, name: &str) -> bool {
        let own = agent.placement.as_ref().and_then(|it| self.nodes.get(&it.node));
        !name.is_empty() && own.is_some_and(|own| own.report.is_some() && !own.has(name))
    }

    /// Returns whether a node should begin a build now, if it has a free slot.
    fn is_due(&self, on: NodeId, need: &Need<'_>) -> bool {
        let (node, name) = (&self.nodes[&on], &need.name);
        let Some(report) = node.report.as_ref().filter(|_| !node.has(name)) else { return false };
        // A move needs no result that the agent does without.
        let is_moving: bool = need.agent.placement.as_ref().is_some_and(|it| it.node != on)
            && need.spec == need.agent.spec;
        let wished = need.wished.filter(|_| !(is_moving && self.lacks(need.agent, name)));
        let failure: Option<&Failure> = node.failures.get(name);
        let is_asked: bool = report.awaited.contains(name)
            || wished.is_some_and(|first| failure.is_none_or(|it| it.ordered < first));
        let doublings: u32 = if wished.is_some() { 0 } else { DOUBLINGS };
        let pause = |it: &Failure| RETRY_MIN * (1 << it.earlier.min(doublings));
        let is_ahead: bool = failure.is_none_or(|it| it.at.elapsed() >= pause(it))
            && (wished.is_some() || self.nodes.values().any(|it| it.has(name)));
        // Nodes wait for each other's run, so that all get the same result.
        let is_running: bool = self.peers(on).any(|(_, it)| it.runs(name))
            && !self.peers(on).any(|(_, it)| it.has(name));
        (is_asked || is_ahead) && !is_running && !node.runs(name)
    }

    /// Returns the other nodes that answer, and whose results fit the node `of`.
    fn peers(&self, of: NodeId) -> impl Iterator<Item = (&NodeId, &Node)> {
        fn platform(node: &Node) -> Option<&String> {
            node.report.as_ref().map(|it| &it.platform)
        }
        let own: Option<&String> = platform(&self.nodes[&of]);
        self.nodes
            .iter()
            .filter(move |(id, it)| **id != of && it.is_answering && platform(it) == own)
    }
}

/// The leader's knowledge of builds.
#[derive(Default)]
pub struct Builds(Mutex<Inner>);

impl Builds {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("no holder panics")
    }

    /// Forgets everything, because another node led before.
    pub(super) fn clear(&self) {
        *self.inner() = Inner::default();
    }

    /// Notes that an agent has a build.
    pub(in crate::leader) fn note_use(&self) {
        self.inner().is_used = true;
    }

    /// Returns the signal to call a host at once.
    pub(in crate::leader) fn calls(&self, node: NodeId) -> Arc<Notify> {
        self.inner().nodes.entry(node).or_default().call.clone()
    }

    /// Returns whether the leader has no reason to call a host.
    pub(in crate::leader) fn is_idle(&self, node: NodeId) -> bool {
        let inner = self.inner();
        let report = inner.nodes.get(&node).and_then(|it| it.report.as_ref());
        !inner.is_used && report.is_some_and(|it| it.results.is_empty() && it.leftovers.is_empty())
    }

    /// Asks for the result that an agent needs for a change, first on `node` and then on its
    /// `keepers`. The failure of a keeper holds no change back, because `status` names it.
    pub(in crate::leader) fn request_for_change(
        &self,
        state: &State,
        (agent, spec): (&Agent, &Arc<AgentSpec>),
        node: NodeId,
        keepers: &[NodeId],
    ) -> Option<Unbuilt> {
        spec.build.as_ref()?;
        let inner: &mut Inner = &mut self.inner();
        let words = |node: NodeId| {
            let name: &str = state.nodes().get(&node).map_or("a node", |it| it.name.as_str());
            Some(Unbuilt::Awaited(format!("waits for its build on {name}")))
        };
        let (name, unbuilt) = inner.wish(agent, spec, node);
        match unbuilt {
            Some(Unbuilt::Awaited(_)) => return words(node),
            Some(failed) => {
                // The next request is that of a resumed change, which runs the build again.
                inner
                    .nodes
                    .get_mut(&node)?
                    .wishes
                    .get_mut(&agent.id)?
                    .retain(|it| it.spec != *spec);
                return Some(failed);
            }
            None => {}
        }
        let can_keep = |it: &Node| it.is_answering && !it.failures.contains_key(&name);
        let mut keepers = keepers.iter().copied();
        words(keepers.find(|keeper| {
            inner.nodes.get(keeper).is_some_and(|it| can_keep(it) && !it.has(&name))
                && inner.wish(agent, spec, *keeper).1.is_some()
        })?)
    }

    /// Asks for the result of an agent's build on its next node. Returns none once the agent can
    /// move there without a longer stop.
    pub(super) fn request_for_move(&self, agent: &Agent, to: NodeId) -> Option<Unbuilt> {
        agent.spec.build.as_ref().filter(|_| agent.desired == Desired::Running)?;
        let inner: &mut Inner = &mut self.inner();
        let (name, unbuilt) = inner.wish(agent, &agent.spec, to);
        unbuilt.filter(|_| !inner.lacks(agent, &name))
    }

    /// Describes why a move waits for a build, in words that follow the agent's name.
    pub fn describe_move(&self, state: &State, agent: &Agent, to: NodeId) -> Option<String> {
        let inner = self.inner();
        let node: &Node = inner.nodes.get(&to)?;
        let name: &str = &node.wishes.get(&agent.id)?.iter().find(|it| it.spec == agent.spec)?.name;
        if node.has(name) || inner.lacks(agent, name) {
            return None;
        }
        let mut words = format!("stays until {} has its build", state.nodes().get(&to)?.name);
        let failure = node.failures.get(name).map(|it| without_setup_output(&it.why));
        words.extend(failure.map(|why| format!(" ({why})")));
        Some(words)
    }

    /// Returns the agents whose builds have failed on their keepers, with the reasons.
    pub(super) fn unkept(&self, state: &State) -> BTreeMap<AgentId, String> {
        let inner = self.inner();
        let nodes = inner.nodes.iter().filter(|(_, it)| it.is_answering);
        let named = nodes.filter_map(|(id, it)| Some((&state.nodes().get(id)?.name, &it.unkept)));
        let all = named.flat_map(|(node, unkept)| unkept.iter().map(move |it| (node, it)));
        all.map(|(node, (id, why))| (id.clone(), format!("on {node}, {why}"))).collect()
    }

    /// Returns the builds that a node should have, the most urgent first. `agents` are those that
    /// run there, and then those that the node keeps.
    pub(in crate::leader) fn needs<'a>(
        &self,
        state: &'a State,
        node: NodeId,
        agents: &[&'a Agent],
        naming: &Naming<'_>,
    ) -> Vec<Need<'a>> {
        let running = agents.iter().filter(|it| it.desired == Desired::Running && !it.is_ending());
        let present = running.filter_map(|&agent| {
            let spec: Arc<AgentSpec> = agent.spec.clone();
            Some(Need { name: naming(agent, &spec)?, agent, spec, wished: None })
        });
        let mut needs: Vec<Need<'a>> = present.collect();
        let mut inner = self.inner();
        let known: &mut Node = inner.nodes.entry(node).or_default();
        let is_away =
            |it: &&Need<'_>| it.agent.placement.as_ref().is_some_and(|it| it.node != node);
        let unkept = needs.iter().filter(is_away).filter_map(|need| {
            let why: &str = without_setup_output(&known.failures.get(&need.name)?.why);
            Some((need.agent.id.clone(), why.to_owned()))
        });
        known.unkept = unkept.collect();
        known.wishes.retain(|id, wishes| {
            let Some(agent) = state.agent(id).filter(|it| !it.is_ending()) else { return false };
            wishes.retain(|it| {
                let most = if it.spec == agent.spec { MOVE_WISH_MAX } else { CHANGE_WISH_MAX };
                it.last.elapsed() < most
            });
            for wish in wishes.iter_mut() {
                wish.name = naming(agent, &wish.spec).unwrap_or_default();
                let (name, spec) = (wish.name.clone(), wish.spec.clone());
                needs.push(Need { name, agent, spec, wished: Some(wish.first) });
            }
            !wishes.is_empty()
        });
        known.failures.retain(|name, _| needs.iter().any(|it| it.name == *name));
        let awaited = known.report.as_ref().map_or(&[][..], |it| &it.awaited);
        needs.sort_by_key(|it| (!awaited.contains(&it.name), it.wished.is_none()));
        needs
    }

    /// Chooses the `needs` that a node begins now, each with the nodes that have the result.
    pub(in crate::leader) fn begin<'a, 'b>(
        &self,
        node: NodeId,
        needs: &'b [Need<'a>],
    ) -> Vec<(&'b Need<'a>, Vec<NodeId>)> {
        let mut inner = self.inner();
        let mut begun: Vec<(&Need<'a>, Vec<NodeId>)> = Vec::new();
        for need in needs {
            if !inner.is_due(node, need) {
                continue;
            }
            let holders = inner.peers(node).filter(|(_, it)| it.has(&need.name));
            let sources: Vec<NodeId> = holders.map(|(id, _)| *id).take(SOURCES_MAX).collect();
            let Some(Node { report: Some(report), ordered, .. }) = inner.nodes.get_mut(&node)
            else {
                break;
            };
            let fleet: String = format!("{}/", need.agent.id.fleet);
            let of_fleet: usize = report.running.iter().filter(|it| it.starts_with(&fleet)).count();
            if report.running.len() < BUILDS_AT_ONCE && of_fleet < BUILDS_AT_ONCE_PER_FLEET {
                report.running.push(need.name.clone());
                ordered.insert(need.name.clone(), Instant::now());
                begun.push((need, sources));
            }
        }
        begun
    }

    /// Returns the names of all builds on a node, each with true if the build runs.
    pub(in crate::leader) fn present(&self, node: NodeId) -> BTreeMap<String, bool> {
        let inner = self.inner();
        let Some(report) = inner.nodes.get(&node).and_then(|it| it.report.as_ref()) else {
            return BTreeMap::new();
        };
        let stored = report.results.iter().chain(&report.leftovers).map(|it| (it.clone(), false));
        stored.chain(report.running.iter().map(|it| (it.clone(), true))).collect()
    }

    /// Stores the answer of a host, or that it gave none. Returns whether builds are under way.
    pub(in crate::leader) fn note(&self, on: NodeId, answer: Option<SyncBuildsResponse>) -> bool {
        let mut inner = self.inner();
        let mut results = answer.iter().flat_map(|it| &it.results);
        if results.any(|name| inner.nodes.values().all(|it| !it.has(name))) {
            // Keepers and the other members of a group fetch the result at once.
            inner.nodes.values().for_each(|it| it.call.notify_one());
        }
        let node: &mut Node = inner.nodes.entry(on).or_default();
        node.is_answering = answer.is_some();
        let Some(mut report) = answer else { return false };
        for (name, why) in std::mem::take(&mut report.failures) {
            let earlier: u32 = node.failures.get(&name).map_or(0, |it| it.earlier + 1);
            let at: Instant = Instant::now();
            let ordered: Instant = node.ordered.remove(&name).unwrap_or(at);
            node.failures.insert(name, Failure { why, ordered, at, earlier });
        }
        node.ordered.retain(|name, _| report.running.contains(name));
        node.failures.retain(|name, _| !report.results.contains(name));
        let is_busy: bool = !report.running.is_empty() || !report.awaited.is_empty();
        node.report = Some(report);
        let mut wishes = node.wishes.values().flatten();
        is_busy || wishes.any(|it| !node.has(&it.name) && !node.failures.contains_key(&it.name))
    }
}

#[cfg(test)]
mod tests;
