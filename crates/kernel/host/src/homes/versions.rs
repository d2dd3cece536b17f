//! Prepares the HOME of an agent whose version of the runtime changes.

use fleet_definition::launch_plan::Refusal;
use fleet_home::{HomeLabel, Skip, StoreError};
use fleet_proto::host::Assignment;
use fleet_supervision::Fault;
use fleet_types::{AgentId, ExactVersion};
use tonic::Status;

use crate::homes::{
    restored::{mark_before_start, mark_restored},
    table::NodeHomes,
};

impl NodeHomes {
    /// Makes sure that a version of the runtime can use the agent's HOME. This blocks.
    ///
    /// Saves the HOME before a newer version uses it for the first time. Gives an older version the
    /// newest state that it used itself. Returns whether the runtime has to check the HOME before
    /// the agent starts, because the version is newer or the HOME was imported.
    ///
    /// # Errors
    /// If the HOME cannot be saved or marked, or if an older version never used any state here.
    pub(crate) fn fit_version(
        &self,
        agent: &AgentId,
        assignment: &Assignment,
        version: &str,
        skip: &Skip,
    ) -> Result<bool, Refusal> {
        let label = HomeLabel { uid: assignment.uid, generation: assignment.generation };
        let store = self.of(agent);
        let unusable = |error: StoreError| {
            Refusal::new(Fault::Node, format!("its earlier HOME cannot be put back: {error}"))
        };
        // A fault of the node would move the agent, and the next node knows of no missing mark.
        let unmarked = |error: Status| Refusal::new(Fault::Lasting, error.message().to_owned());
        store.finish_restoring(label).map_err(unusable)?;
        mark_before_start(agent, label.uid).map_err(unmarked)?;
        let Ok(version) = version.parse::<ExactVersion>() else { return Ok(false) };
        let Some(used) = store.version().filter(|used| *used != version) else {
            return Ok(store.is_unchecked());
        };
        if version > used {
            let saved = store.save(skip).map_err(|error| {
                Refusal::new(
                    Fault::Node,
                    format!("its HOME cannot be saved before the upgrade: {error}"),
                )
            })?;
            self.reread(agent);
            tracing::info!(%agent, %used, %version, saved, "its HOME is saved before a newer version uses it");
            return Ok(true);
        }
        match store.restore_version(&version, label) {
            Ok(state) => {
                self.reread(agent);
                mark_restored(agent, label.uid).map_err(unmarked)?;
                let news = "the agent has the HOME back that it had with this version";
                tracing::info!(%agent, %used, %version, state, "{news}");
                Ok(false)
            }
            Err(StoreError::NoVersion { .. }) => {
                let why = format!(
                    "version {used} has used its HOME, which version {version} may be unable to \
                     read, and this node has no earlier state of the HOME from version {version}: \
                     give the agent version {used} again"
                );
                Err(Refusal::new(Fault::Lasting, why))
            }
            Err(error) => Err(unusable(error)),
        }
    }

    /// Notes the version that a running agent uses, if its HOME does not say so yet. This blocks.
    pub(crate) fn note_version(&self, agent: &AgentId, version: &str) {
        let Ok(version) = version.parse::<ExactVersion>() else { return };
        if let Err(error) = self.of(agent).note_version(&version) {
            tracing::warn!(%agent, %error, "the version that uses a HOME is not noted there");
        }
    }
}
