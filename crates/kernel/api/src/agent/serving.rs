//! Refuses configurations with which an agent would run, but could not serve its customers.

use std::collections::BTreeSet;

use fleet_core::AgentSpec;
use fleet_definition::expand;
use fleet_proto::error::invalid_field;
use fleet_types::SecretName;
use tonic::Status;

use crate::Api;

impl Api {
    /// Refuses an agent whose configuration, merged over `fleet_config`, refers to a secret that
    /// is neither its own nor among the fleet's `secrets`, gives two webhooks one path, or states
    /// a channel that no node has. The agent may also refer only to its own variables and to the
    /// fleet's `variables`.
    pub(crate) fn check_serving(
        &self,
        fleet_config: &str,
        spec: &AgentSpec,
        secrets: &[SecretName],
        variables: &BTreeSet<String>,
    ) -> Result<(), Status> {
        let merged = self.merged_config(fleet_config, spec);

        self.check_stored_paths(spec, &merged)?;
        self.check_open_ports(spec)?;
        self.check_host_names(spec)?;
        let runtime = &spec.runtime;
        let field =
            if spec.config.is_empty() { "fleet.config_json" } else { "agent.spec.config_json" };
        let checked = self.runtimes.check_new_overlay(runtime, &merged, &spec.all_secrets(secrets));
        let has = |name: &str| self.has_variable(spec, variables, name);
        let checked = checked.and_then(|()| expand::check_references(&merged, spec.ports, has));
        checked.map_err(|why| invalid_field("CONFIG_INVALID", field, "", why))?;
        let file = self.runtimes.get(runtime).and_then(|it| it.config.as_ref());
        if let Some(file) = file.filter(|it| it.has_small_ports())
            && let Some(key) = file.listener_without_port(&merged, spec.ports)
        {
            return Err(super::defaults::too_few_ports(&key, spec.ports, file.full_block_size()));
        }
        let table = self.runtimes.get(runtime).and_then(|it| it.channels.as_ref());
        let Some(table) = table else { return Ok(()) };
        let version = spec.wants.version.as_ref().map(|version| version.as_str());
        let mut stated = table.stated_in(&merged).into_iter();
        let lacking = stated.find(|channel| {
            !table.is_brought_by(&merged, channel)
                && self.observed.lacks_channel(runtime.as_str(), version, channel)
        });
        let Some(channel) = lacking else { return Ok(()) };
        let software = format!("{runtime} {}", version.unwrap_or_default());
        let why = format!(
            "no node has the channel {channel:?} for {}: {}",
            software.trim_end(),
            table.advice_for_unknown(
                channel,
                &self.observed.installed_channels(runtime.as_str(), version)
            )
        );
        let field = if spec.bot.is_some() { "agent.spec.bot.channels" } else { field };
        Err(invalid_field("CHANNEL_UNKNOWN", field, channel, why))
    }
}
