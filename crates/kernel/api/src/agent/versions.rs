//! Checks and chooses the versions of runtimes that agents run.

use std::collections::BTreeSet;

use fleet_core::{AgentSpec, State, scheduler::versions};
use fleet_proto::error::invalid_field;
use fleet_types::{FleetName, NodeId};
use tonic::Status;

use super::parse::ParsedAgent;
use crate::Api;

/// Most names of nodes in a message.
const NODES_SHOWN_MAX: usize = 5;

/// Returns the names of nodes, for people.
fn names(state: &State, nodes: &[NodeId]) -> String {
    let all = nodes.iter().filter_map(|id| state.nodes().get(id));
    let mut names: Vec<String> = all.map(|node| node.name.to_string()).collect();
    let more = names.len().saturating_sub(NODES_SHOWN_MAX);
    names.truncate(NODES_SHOWN_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{}{more}", names.join(", "))
}

/// Refuses a version of a runtime that no node has, and names those that exist.
///
/// A runtime that no node has is accepted, because the agent may wait for a node that is yet to
/// join.
pub(crate) fn check_version(state: &State, spec: &AgentSpec) -> Result<(), Status> {
    let Some(version) = &spec.wants.version else { return Ok(()) };
    let installed = versions::installed(state, &spec.runtime);
    if installed.iter().any(|(found, _)| found == version) {
        return Ok(());
    }
    let runtime = &spec.runtime;
    let has_runtime = |node: &fleet_core::Node| {
        node.report.as_ref().is_some_and(|report| report.runtimes.contains_key(runtime))
    };
    let why = if installed.is_empty() {
        if !state.nodes().values().any(has_runtime) {
            return Ok(());
        }
        format!("runtime {runtime} has no versions: leave the version out")
    } else {
        let found =
            |(version, nodes): &(_, Vec<NodeId>)| format!("{version} ({})", names(state, nodes));
        let found: Vec<String> = installed.iter().map(found).collect();
        format!(
            "no node has version {version} of runtime {runtime}; there are {}",
            found.join(", ")
        )
    };
    Err(invalid_field("VERSION_UNKNOWN", "agent.spec.version", version.as_str(), why))
}

/// Gives new agents that state no version of their runtime the one that suits the nodes best.
pub(super) fn choose_versions(state: &State, fleet: &FleetName, agents: &mut [ParsedAgent]) {
    versions::complete(state, fleet, agents.iter_mut().map(|agent| &mut agent.spec));
}

impl Api {
    /// Refuses agents with versions that no node has.
    pub(crate) fn check_versions<'a>(
        &self,
        specs: impl Iterator<Item = &'a AgentSpec>,
    ) -> Result<(), Status> {
        // Agents that are alike need one check.
        let mut checked = BTreeSet::new();
        for spec in specs {
            let Some(version) = &spec.wants.version else { continue };
            if !checked.insert((&spec.runtime, version)) {
                continue;
            }
            self.raft.read(|state| check_version(state, spec))?;
        }
        Ok(())
    }
}
