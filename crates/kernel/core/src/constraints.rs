//! Decides whether a node matches an agent, apart from free capacity.
//!
//! An agent names a runtime, a version of the runtime, and labels. An agent of the strict class
//! also needs a node that can stop agents in time, and a bot with a sandbox a node that can
//! confine its guests' commands. Other agents on the node do not matter here.

use fleet_types::{AgentClass, ExactVersion, FleetName, Labels, RuntimeName, Version};

use crate::model::{AgentSpec, Node, NodeReport, PendingReason};

/// Requirements of an agent that do not depend on what else runs on a node.
#[derive(Clone, Copy)]
pub(crate) struct NodeConstraints<'a> {
    /// Runtime that must be installed.
    pub(crate) runtime: &'a RuntimeName,
    /// Oldest acceptable version of the runtime.
    pub(crate) version: Option<&'a Version>,
    /// The only acceptable version of the runtime.
    pub(crate) exact: Option<&'a ExactVersion>,
    /// Labels that the node must have.
    pub(crate) labels: &'a Labels,
    /// Says whether the node must be able to stop agents in time.
    pub(crate) strict: bool,
    /// Says whether the node must be able to confine the commands of guests.
    pub(crate) sandbox: bool,
}

impl<'a> From<&'a AgentSpec> for NodeConstraints<'a> {
    fn from(spec: &'a AgentSpec) -> Self {
        Self {
            runtime: &spec.runtime,
            version: spec.wants.runtime_version.as_ref(),
            exact: spec.wants.version.as_ref(),
            labels: &spec.wants.node_labels,
            strict: spec.class == AgentClass::Strict,
            sandbox: spec.has_sandbox(),
        }
    }
}

impl NodeConstraints<'_> {
    /// Returns whether the agent can run on an installed version of its runtime.
    pub(crate) fn accept_version(&self, found: &str) -> bool {
        self.exact.is_none_or(|exact| exact.as_str() == found)
            && self.version.is_none_or(|version| version.is_reached_by(found))
    }
}

/// Owned version of [`NodeConstraints`], plus the fleet whose anti-affine agents must not be on the
/// node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnedNodeConstraints {
    runtime: RuntimeName,
    version: Option<Version>,
    exact: Option<ExactVersion>,
    labels: Labels,
    strict: bool,
    sandbox: bool,
    pub(crate) anti_affine_fleet: Option<FleetName>,
}

impl OwnedNodeConstraints {
    /// Returns the constraints of an agent that belongs to `fleet`.
    pub(crate) fn new(fleet: &FleetName, spec: &AgentSpec) -> Self {
        let NodeConstraints { runtime, version, exact, labels, strict, sandbox } = spec.into();
        let (runtime, labels) = (runtime.clone(), labels.clone());
        let (version, exact) = (version.cloned(), exact.cloned());
        let anti_affine_fleet = spec.wants.distinct_nodes.then(|| fleet.clone());
        Self { runtime, version, exact, labels, strict, sandbox, anti_affine_fleet }
    }
}

impl<'a> From<&'a OwnedNodeConstraints> for NodeConstraints<'a> {
    fn from(constraints: &'a OwnedNodeConstraints) -> Self {
        let OwnedNodeConstraints { runtime, version, exact, labels, strict, sandbox, .. } =
            constraints;
        let (version, exact) = (version.as_ref(), exact.as_ref());
        Self { runtime, version, exact, labels, strict: *strict, sandbox: *sandbox }
    }
}

/// Returns every reason why a node does not match the constraints.
pub(crate) fn mismatches(
    node: &Node,
    constraints: NodeConstraints<'_>,
) -> impl Iterator<Item = PendingReason> {
    let report = node.report.as_ref();
    let mut found = report.into_iter().flat_map(|report| report.versions(constraints.runtime));
    let has_runtime = found.clone().next().is_some();
    let lacks_version =
        constraints.exact.is_some_and(|exact| !found.clone().any(|found| exact.as_str() == found));
    let is_old = !found.any(|found| constraints.accept_version(found));
    let has_labels = report.is_some_and(|report| report.labels.have(constraints.labels));
    // A fit node stops its agents before their lease ends.
    let keeps = report.is_some_and(|report| report.unfit.is_empty());
    let confines = report.is_some_and(NodeReport::confines_guests);
    [
        (!has_runtime, PendingReason::NoRuntime),
        (!has_labels, PendingReason::NoLabels),
        (has_runtime && lacks_version, PendingReason::NoVersion),
        (has_runtime && !lacks_version && is_old, PendingReason::OldRuntime),
        (constraints.strict && !keeps, PendingReason::NoFitNode),
        (constraints.sandbox && !confines, PendingReason::NoSandbox),
    ]
    .into_iter()
    .filter_map(|(hinders, reason)| hinders.then_some(reason))
}

/// Returns whether a node matches the constraints.
pub(crate) fn matches(node: &Node, constraints: NodeConstraints<'_>) -> bool {
    mismatches(node, constraints).next().is_none()
}
