//! Reads the faults of a node from the present signs of all nodes.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::{String, ToString},
    vec::Vec,
};

use fleet_types::{NodeId, Timestamp};

use super::{Call, Signs};
use crate::{
    constraints::matches,
    model::{Agent, Condition, ConditionKind, Desired, Node, NodeStatus},
    restrictions::{has_route_to, uses_provider},
    state::State,
};

/// Duration of a sync from which on a disk is slow, in milliseconds. The condition ends at half.
const SLOW_SYNC_MS: u64 = 100;
/// Time for which a missing runtime stays a condition without agents that need it there, in
/// milliseconds. The condition has to end, because an operator may have removed the runtime.
const MISSING_RUNTIME_SHOWN_MS: u64 = 3_600_000;
/// Most subjects of a condition. Nodes try as many providers.
const SUBJECTS_MAX: usize = 64;
/// Most characters of the detail of a condition.
const DETAIL_CHARS_MAX: usize = 400;

/// The result of the check for one kind of fault.
pub(super) enum Reading {
    /// The node has the fault now.
    Fault(Condition),
    /// The node does not have the fault.
    Clear,
    /// The signs prove neither, so the stored judgement stays.
    Unknown,
}

impl Signs {
    /// Returns whether orders or copies cannot reach the node.
    pub fn is_cut_off(&self) -> bool {
        failed_calls(self).is_some()
    }

    /// Returns whether these signs could give a sound node a condition.
    pub fn are_suspicious(&self) -> bool {
        let Self {
            calls,
            unordered,
            providers,
            full_disk,
            failed_disk,
            sync_ms,
            uncalled_ms: _,
            are_homes_slowest: _,
        } = self;
        calls.values().any(|call| *call != Call::Works)
            || providers.values().any(Result::is_err)
            || full_disk.is_some()
            || unordered.is_some()
            || failed_disk.is_some()
            || sync_ms.is_some_and(|ms| ms >= SLOW_SYNC_MS)
    }
}

/// Returns the runtime of an agent as `NAME` or `NAME VERSION`, if the node lacks that runtime.
pub(super) fn missing_runtime(node: &Node, agent: &Agent) -> Option<String> {
    let runtime = &agent.spec.runtime;
    let mut installed = node.report.as_ref()?.versions(runtime);
    match agent.spec.wants.version.as_ref().map(|version| version.as_str()) {
        _ if installed.clone().next().is_none() => Some(runtime.to_string()),
        Some(version) if !installed.any(|it| it == version) => Some(format!("{runtime} {version}")),
        _ => None,
    }
}

/// Returns whether an agent needs a provider.
pub(super) fn needs_provider(state: &State, agent: &Agent, url: &str) -> bool {
    state.fleets().get(&agent.id.fleet).is_some_and(|fleet| uses_provider(fleet, &agent.spec, url))
}

/// Returns the providers that a node misses while another node reaches them, each with
/// the node's error.
pub(super) fn missed_providers(
    signs: &BTreeMap<NodeId, Signs>,
    node: NodeId,
) -> Vec<(&String, &String)> {
    let is_reached_elsewhere =
        |url: &String| signs.values().any(|other| other.providers.get(url) == Some(&Ok(())));
    let own = signs.get(&node).into_iter().flat_map(|own| &own.providers);
    own.filter_map(|(url, check)| Some((url, check.as_ref().err()?)))
        .filter(|(url, _)| is_reached_elsewhere(url))
        .collect()
}

/// Returns the fault of a node that most callers cannot call. One caller proves nothing, because
/// the fault may be the caller's. Only the leader's calls count alone, because the best connected
/// voter takes over before such a fault becomes a condition.
pub(super) fn failed_calls(signs: &Signs) -> Option<(ConditionKind, &String)> {
    let failed = signs.calls.values().filter_map(|call| match call {
        Call::Works => None,
        Call::Blocked(why) => Some((ConditionKind::Unreachable, why)),
        Call::Stalls(why) => Some((ConditionKind::PacketsLost, why)),
    });
    let count = failed.clone().count();
    let unordered = signs.unordered.as_ref().map(|why| (ConditionKind::Unreachable, why));
    failed.min().filter(|_| count >= 2 && 2 * count > signs.calls.len()).or(unordered)
}

/// The examination of one node.
pub(super) struct Examination<'a> {
    pub(super) state: &'a State,
    pub(super) node: &'a Node,
    pub(super) own: &'a Signs,
    pub(super) all: &'a BTreeMap<NodeId, Signs>,
    /// Runtimes that the node's agents lack.
    pub(super) missing: &'a BTreeSet<String>,
    pub(super) now: Timestamp,
}

impl Examination<'_> {
    /// Checks for one kind of fault.
    pub(super) fn read(&self, kind: ConditionKind) -> Reading {
        let reported = |detail: &Option<String>| {
            detail.as_ref().map_or(Reading::Clear, |detail| self.fault(kind, detail, Vec::new()))
        };
        match kind {
            ConditionKind::DiskFailed => reported(&self.own.failed_disk),
            ConditionKind::Unreachable | ConditionKind::PacketsLost => self.calls(kind),
            _ if self.node.status != NodeStatus::Active => Reading::Clear,
            ConditionKind::DiskFull => reported(&self.own.full_disk),
            ConditionKind::ProviderUnreachable => self.providers(),
            ConditionKind::RuntimeMissing => self.runtimes(),
            ConditionKind::DiskSlow => match self.own.sync_ms {
                Some(ms) if ms >= SLOW_SYNC_MS => {
                    let disk = if self.own.are_homes_slowest { "HOMEs" } else { "data directory" };
                    self.fault(kind, &format!("a sync of the {disk} took {ms} ms"), Vec::new())
                }
                Some(ms) if ms < SLOW_SYNC_MS / 2 => Reading::Clear,
                _ => Reading::Unknown,
            },
        }
    }

    fn fault(&self, kind: ConditionKind, detail: &str, mut subjects: Vec<String>) -> Reading {
        subjects.truncate(SUBJECTS_MAX);
        let detail = detail.chars().take(DETAIL_CHARS_MAX).collect();
        Reading::Fault(Condition { kind, detail, subjects, since: self.now })
    }

    fn calls(&self, kind: ConditionKind) -> Reading {
        let works = self.own.calls.values().any(|call| *call == Call::Works);
        match failed_calls(self.own) {
            Some((found, why)) if found == kind => self.fault(kind, why, Vec::new()),
            None if !works && self.state.nodes().len() > 1 => Reading::Unknown,
            _ => Reading::Clear,
        }
    }

    /// Returns whether an agent that could run on this node needs a provider. Labels may keep all
    /// users of a private provider on the nodes that reach it.
    fn is_needed(&self, url: &str) -> bool {
        let fleets = self.state.fleets().values().filter(|fleet| has_route_to(fleet, url));
        fleets.flat_map(|fleet| self.state.fleet_agents(&fleet.name)).any(|agent| {
            agent.desired == Desired::Running
                && needs_provider(self.state, agent, url)
                && matches(self.node, agent.spec.as_ref().into())
        })
    }

    fn providers(&self) -> Reading {
        let kind = ConditionKind::ProviderUnreachable;
        let mut missed = missed_providers(self.all, self.node.id);
        missed.retain(|(url, _)| self.is_needed(url));
        if let Some((url, why)) = missed.first() {
            let urls = missed.iter().map(|(url, _)| (*url).clone()).collect();
            return self.fault(kind, &format!("{url}: {why}"), urls);
        }
        let is_unproven =
            |url: &String| self.own.providers.get(url) != Some(&Ok(())) && self.is_needed(url);
        match self.node.health.condition(kind) {
            Some(stored) if stored.subjects.iter().any(is_unproven) => Reading::Unknown,
            _ => Reading::Clear,
        }
    }

    fn runtimes(&self) -> Reading {
        let kind = ConditionKind::RuntimeMissing;
        if !self.missing.is_empty() {
            let names: Vec<String> = self.missing.iter().cloned().collect();
            return self.fault(kind, &names.join(", "), names);
        }
        let Some(stored) = self.node.health.condition(kind) else { return Reading::Clear };
        let is_back = |subject: &String| {
            self.node.report.iter().flat_map(|report| report.all_runtimes()).any(
                |(name, version)| {
                    name.as_str() == subject || format!("{name} {version}") == *subject
                },
            )
        };
        let is_old = stored.since.0.abs_diff(self.now.0) >= MISSING_RUNTIME_SHOWN_MS;
        if is_old || stored.subjects.iter().all(is_back) {
            Reading::Clear
        } else {
            Reading::Unknown
        }
    }
}
