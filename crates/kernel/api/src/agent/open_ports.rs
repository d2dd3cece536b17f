//! Checks the ports that an agent opens to other fleets.

use fleet_core::AgentSpec;
use fleet_proto::error::invalid_field;
use tonic::Status;

use crate::Api;

impl Api {
    /// Refuses an open port that the agent lacks, or that its runtime keeps private.
    pub(super) fn check_open_ports(&self, spec: &AgentSpec) -> Result<(), Status> {
        for number in &spec.open_ports {
            let why: String = if *number >= spec.ports {
                format!("the agent's ports have the numbers 0 to {}", spec.ports - 1)
            } else if self.runtimes.get(&spec.runtime).is_some_and(|it| it.is_private(*number)) {
                format!("runtime {} keeps this port private: open another port", spec.runtime)
            } else {
                continue;
            };
            let field: &str = "agent.spec.open_ports";
            return Err(invalid_field("PORT_INVALID", field, &number.to_string(), why));
        }
        Ok(())
    }
}
