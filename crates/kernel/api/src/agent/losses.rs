//! Refuses a channel that can lose messages, unless the definition accepts the loss.

use fleet_core::{AgentSpec, rules::RULES_OF_ACCEPTED_LOSS};
use fleet_definition::{directives::Directives, tuning::Gap};
use fleet_proto::error::invalid_field;
use fleet_types::AgentId;
use serde_json::Value;
use tonic::Status;

use crate::Api;

impl Api {
    /// Returns the gaps that a definition has and does not accept. `config` is the merged one.
    pub(super) fn open_gaps(&self, config: &Value, spec: &AgentSpec) -> Vec<&Gap> {
        let Some(runtime) = self.runtimes.get(&spec.runtime) else { return Vec::new() };
        let mut channels: Vec<&str> =
            runtime.channels.iter().flat_map(|table| table.stated_in(config)).collect();
        // The cluster stores the webhooks of a bot's channel with `app_secret`.
        let of_bot = spec.bot.iter().flat_map(|bot| &bot.channels);
        for (name, _) in of_bot.filter(|(_, channel)| channel.app_secret.is_some()) {
            channels.retain(|it| *it != name.as_str());
        }
        runtime.tuning.iter().flat_map(|it| it.gaps_in(config, &channels)).collect()
    }

    /// Refuses a definition with a gap that the agent `existing` does not have now. So an agent of
    /// an earlier release can still be changed.
    pub(crate) fn check_losses(
        &self,
        existing: Option<&AgentId>,
        fleet_config: &str,
        spec: &AgentSpec,
    ) -> Result<(), Status> {
        let config: Value = self.merged_config(fleet_config, spec);
        let accepted = Directives::of(&config).ok().and_then(|it| it.may_lose_messages);
        if accepted.is_some() {
            self.check_node_rules(RULES_OF_ACCEPTED_LOSS)?;
        }
        let mut gaps: Vec<&Gap> = self.open_gaps(&config, spec);
        if gaps.is_empty() {
            return Ok(());
        }
        let before: Option<Vec<&Gap>> = self.raft.read(|state| {
            let fleet = state.fleets().get(&existing?.fleet)?;
            let present: &AgentSpec = state.agent(existing?)?.wanted();
            Some(self.open_gaps(&self.merged_config(&fleet.config, present), present))
        });
        let mut names: Vec<String> = accepted.unwrap_or_default();
        names.extend(gaps.iter().map(|gap| gap.channel.clone()));
        names.dedup();
        gaps.retain(|gap| before.iter().flatten().all(|it| it != gap));
        if gaps.is_empty() {
            return Ok(());
        }
        let why = format!(
            "would lack {}. To accept the loss, add `fleet-cluster: {{may_lose_messages: [{}]}}` \
             to `config`",
            Vec::from_iter(gaps.iter().map(|gap| gap.lacks.as_str())).join(", and "),
            names.join(", ")
        );
        Err(invalid_field("CONFIG_INVALID", "agent.spec.config_json", "", why))
    }
}
