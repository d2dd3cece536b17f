//! Chooses the version of a runtime for new agents.
//!
//! # Problem
//! During an upgrade the first nodes have a version that the others lack. An agent with
//! that version could not move to the others.
//!
//! # Choice
//! A new agent gets the newest version that more than half of the nodes have on which it could run.
//! If no version is that common, the most common one is chosen, and of equals the newest one.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{ExactVersion, FleetName, NodeId, RuntimeName};

use crate::{
    constraints::OwnedNodeConstraints,
    model::{AgentSpec, Node},
    scheduler::eligible::eligible_nodes,
    state::State,
};

/// Returns the version of its runtime that a new agent gets; none if no node has the runtime, or if
/// the runtime has no versions.
pub fn choose(state: &State, spec: &AgentSpec) -> Option<ExactVersion> {
    // A node can occur twice.
    let nodes: BTreeMap<NodeId, &Node> =
        eligible_nodes(state, spec).map(|node| (node.id, node)).collect();
    let mut counts: BTreeMap<ExactVersion, usize> = BTreeMap::new();
    for report in nodes.values().filter_map(|node| node.report.as_ref()) {
        let oldest = spec.wants.runtime_version.as_ref();
        let versions = report.versions(&spec.runtime);
        let versions = versions.filter(|found| oldest.is_none_or(|it| it.is_reached_by(found)));
        let versions: BTreeSet<ExactVersion> = versions.filter_map(|it| it.parse().ok()).collect();
        versions.into_iter().for_each(|version| *counts.entry(version).or_default() += 1);
    }
    let is_common = |count: usize| count * 2 > nodes.len();
    let common = counts.iter().rev().find(|(_, count)| is_common(**count));
    let common = common.or_else(|| counts.iter().max_by_key(|(_, count)| **count));
    common.map(|(version, _)| version.clone())
}

/// Gives new agents of a fleet that state no version the one that [`choose`] returns.
pub fn complete<'a>(
    state: &State,
    fleet: &FleetName,
    specs: impl Iterator<Item = &'a mut AgentSpec>,
) {
    // Agents that are alike get the same version, so search once for each kind.
    let mut chosen: BTreeMap<OwnedNodeConstraints, Option<ExactVersion>> = BTreeMap::new();
    for spec in specs.filter(|spec| spec.wants.version.is_none()) {
        let kind = OwnedNodeConstraints::new(fleet, spec);
        spec.wants.version = chosen.entry(kind).or_insert_with(|| choose(state, spec)).clone();
    }
}

/// Returns all versions of a runtime that nodes have, the newest first, each with its nodes.
pub fn installed(state: &State, runtime: &RuntimeName) -> Vec<(ExactVersion, Vec<NodeId>)> {
    let mut versions: BTreeMap<ExactVersion, Vec<NodeId>> = BTreeMap::new();
    for node in state.nodes().values() {
        let found = node.report.iter().flat_map(|report| report.versions(runtime));
        for version in found.filter_map(|found| found.parse().ok()) {
            versions.entry(version).or_default().push(node.id);
        }
    }
    versions.into_iter().rev().collect()
}
