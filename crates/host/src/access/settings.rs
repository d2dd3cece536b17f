//! Resets the keys that an agent has written into its configuration file.

use fleet_types::AgentId;
use tonic::{Code, Status};

use super::refused;
use crate::host::Host;

impl Host {
    /// Makes the host drop the own keys of an agent on this node, which need not run. Returns the
    /// path below HOME under which the host keeps the earlier file.
    ///
    /// # Errors
    /// If the agent's HOME is not here, or its runtime keeps no own keys.
    pub async fn reset_config(&self, id: &AgentId) -> Result<String, Status> {
        let assignment = self.assigned(id).ok_or_else(|| self.moved(id))?;
        let plan = self.node().plan(id, &assignment).map_err(|it| self.away(id, &it.why))?;
        let Some(file) = plan.shared_file else {
            let why = "has a runtime that keeps no keys of the agent, so there is nothing to reset";
            return Err(refused(Code::FailedPrecondition, "NOT_SUPPORTED", id, why));
        };
        // This node may still have an earlier HOME, which the one on its way will replace.
        if self
            .observed()
            .of(id)
            .is_none_or(|seen| seen.starts == 0 && assignment.home_source.is_some())
        {
            return Err(self.away(id, "it has not started here yet; start it first"));
        }
        let earlier = file.replaced();
        let reset = tokio::task::spawn_blocking(move || file.reset()).await;
        let reset = reset.unwrap_or_else(|error| Err(error.into()));
        reset.map_err(|error| self.away(id, &format!("its configuration file: {error}")))?;
        Ok(earlier)
    }
}
