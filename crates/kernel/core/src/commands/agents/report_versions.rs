//! Records which versions of runtimes a node has, and which ones its agents run.
//!
//! An agent without a version gets the one that it runs, and keeps that until its owner changes it.

use alloc::{collections::BTreeMap, string::String, sync::Arc, vec::Vec};

use fleet_types::{
    AgentId, Epoch, ExactVersion, Generation, NodeId, RuntimeName, limits::ENDED_MAX,
};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Agent, AgentSpec, Node},
    rejection::Rejection,
    state::State,
};

/// Installed runtimes, each with its versions, the newest first.
pub type InstalledRuntimes = BTreeMap<RuntimeName, Vec<String>>;

/// Records which versions of runtimes a node has, and which ones its agents run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportVersions {
    /// Node that reports.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// All runtimes of the node; empty if they have not changed.
    pub installed: InstalledRuntimes,
    /// Agents that run without a stated version. Those with another generation by now are ignored.
    pub running: Vec<RunningVersion>,
}

/// Version that an agent runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningVersion {
    /// The agent.
    pub agent: AgentId,
    /// Generation of the agent.
    pub generation: Generation,
    /// Version of its runtime.
    pub version: ExactVersion,
}

/// Returns whether a node's record lacks these versions.
pub(crate) fn is_news(node: &Node, installed: &InstalledRuntimes) -> bool {
    let Some(report) = node.report.as_ref().filter(|_| !installed.is_empty()) else { return false };
    report.runtimes.len() != installed.len()
        || installed.iter().any(|(runtime, versions)| !report.versions(runtime).eq(versions))
}

/// Returns whether an agent has no version yet.
pub(crate) fn lacks_version(agent: &Agent) -> bool {
    agent.spec.wants.version.is_none()
}

/// Returns a specification with a version, if it states none.
fn pinned(spec: &Arc<AgentSpec>, version: &ExactVersion) -> Arc<AgentSpec> {
    let mut spec = spec.clone();
    if spec.wants.version.is_none() {
        Arc::make_mut(&mut spec).wants.version = Some(version.clone());
    }
    spec
}

/// Returns the installed versions of runtimes without the newest one of each.
#[must_use]
pub fn older_versions(installed: &InstalledRuntimes) -> InstalledRuntimes {
    let older = installed.iter().filter_map(|(runtime, versions)| {
        let older = versions.get(1..).filter(|older| !older.is_empty())?;
        Some((runtime.clone(), older.to_vec()))
    });
    older.collect()
}

impl Apply for ReportVersions {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        state.require_epoch(self.node, self.epoch)?;
        if self.running.len() > ENDED_MAX {
            return Err(Rejection::LimitReached { what: "agents with versions", limit: ENDED_MAX });
        }
        let mut node = state.require_node(self.node)?.clone();
        if is_news(&node, &self.installed)
            && let Some(report) = &mut node.report
        {
            let newest = |(runtime, versions): (&RuntimeName, &Vec<String>)| {
                Some((runtime.clone(), versions.first()?.clone()))
            };
            report.runtimes = self.installed.iter().filter_map(newest).collect();
            report.older_versions = older_versions(&self.installed);
            node.revision = revision;
            state.put_node(node);
        }
        for RunningVersion { agent: id, generation, version } in &self.running {
            let agent = state.agent(id).filter(|agent| agent.generation == *generation);
            let here =
                |agent: &&Agent| agent.placement.as_ref().is_some_and(|it| it.node == self.node);
            let Some(agent) = agent.filter(here).filter(|agent| lacks_version(agent)) else {
                continue;
            };
            let mut agent = agent.clone();
            let spec = pinned(&agent.spec, version);
            // Definitions that wait or that an undo brings back must not take the version away.
            agent.asked = agent.asked.map(|asked| pinned(&asked, version));
            agent.before = agent.before.map(|before| pinned(&before, version));
            if let Some(edits) = &mut agent.edits {
                edits.undo = edits.undo.as_ref().map(|undo| pinned(undo, version));
            }
            state.put_agent(agent);
            state.respecify(id, spec, context.now());
        }
        Ok(Outcome::Done(revision))
    }
}
