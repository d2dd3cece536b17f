//! Resets the keys that an agent has written into its configuration file.

use fleet_proto::{host::observation::Update, v1::ResetConfigResponse};
use fleet_runtime::shares::on_thread;
use fleet_types::AgentId;
use tonic::{Code, Status};

use super::refused;
use crate::host::Host;

impl Host {
    /// Makes the host drop the own keys of an agent on this node, which need not run. With
    /// `only_check`, only reports on an earlier reset.
    ///
    /// # Errors
    /// If the agent's HOME is not here, its runtime keeps no own keys, or the agent refuses the file.
    pub async fn reset_config(
        &self,
        id: &AgentId,
        only_check: bool,
    ) -> Result<ResetConfigResponse, Status> {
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
        let earlier_file = file.replaced();
        let reset = move || {
            if !only_check {
                file.reset()?;
            }
            Ok::<_, std::io::Error>(file.awaits_reset())
        };
        let reset = on_thread(&id.fleet, reset).await;
        let reset = reset.unwrap_or_else(|error| Err(error.into()));
        let is_unwritten =
            reset.map_err(|error| self.away(id, &format!("its configuration file: {error}")))?;
        let seen = self.observed().of(id).unwrap_or_default();
        if only_check && !is_unwritten && seen.update() == Update::Refused {
            let why = format!(
                "refuses its configuration without its own keys ({}); correct the manifest, or take \
                 the keys back from ~/{earlier_file}",
                seen.refusal
            );
            return Err(refused(Code::FailedPrecondition, "CONFIG_INVALID", id, &why));
        }
        let is_pending = is_unwritten || seen.update() == Update::Pending;
        Ok(ResetConfigResponse { earlier_file, is_pending })
    }
}
