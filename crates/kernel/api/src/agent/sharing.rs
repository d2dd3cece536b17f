//! Refuses agents without the key `bot` whose people would share a conversation or a shell.

use fleet_core::{AgentSpec, rules::RULES_OF_TRUST};
use fleet_definition::{config_merge, directives::Directives};
use fleet_proto::error::invalid_field;
use fleet_types::AgentId;
use tonic::Status;

use crate::Api;

/// The ways to end the sharing, or to accept it.
pub const SHARING_REMEDY: &str = "move the channels from `config` to `bot.channels`, or add \
                                  `fleet-cluster: {people_trust_each_other: true}` to `config`";

impl Api {
    fn shared_by_people(&self, fleet_config: &str, spec: &AgentSpec) -> Vec<&str> {
        let runtime = self.runtimes.get(&spec.runtime).filter(|_| spec.bot.is_none());
        let config = || config_merge::combine([fleet_config, &spec.config]).unwrap_or_default();
        runtime.map(|it| it.shared_by_guests(&config())).unwrap_or_default()
    }

    /// Refuses a definition whose people share more than the agent `existing` lets them share now.
    /// So an agent of an earlier release can still be changed, while `status` names it.
    pub(crate) fn check_sharing(
        &self,
        existing: Option<&AgentId>,
        fleet_config: &str,
        spec: &AgentSpec,
    ) -> Result<(), Status> {
        let config = config_merge::combine([fleet_config, &spec.config]).unwrap_or_default();
        if Directives::of(&config).is_ok_and(|it| it.people_trust_each_other.is_some()) {
            self.check_node_rules(RULES_OF_TRUST)?;
        }
        let shared: Vec<&str> = self.shared_by_people(fleet_config, spec);
        if shared.is_empty() {
            return Ok(());
        }
        let before: Option<Vec<&str>> = self.raft.read(|state| {
            let fleet = state.fleets().get(&existing?.fleet)?;
            Some(self.shared_by_people(&fleet.config, state.agent(existing?)?.wanted()))
        });
        if before.is_some_and(|before| shared.iter().all(|it| before.contains(it))) {
            return Ok(());
        }
        let shared: String = shared.join(" and ");
        let why = format!("admits several people, who would share {shared}: {SHARING_REMEDY}");
        let field =
            if spec.config.is_empty() { "fleet.config_json" } else { "agent.spec.config_json" };
        Err(invalid_field("CONFIG_INVALID", field, "", why))
    }
}
