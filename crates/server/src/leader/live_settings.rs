//! Decides whether a running agent can take new settings.
//!
//! The runtime says which keys of its configuration a running agent takes, and whether the agent
//! reads its secrets again when it is asked to. The leader needs the answer to change agents, and
//! the API to say beforehand what a change costs.

use fleet_core::{Agent, AgentSpec, Fleet, RULES_OF_LIVE_CHANGES, State};
use fleet_host::{config_merge, runtimes::Runtimes};
use fleet_types::{Revision, SecretName};

/// Settings that agents have from their fleet.
#[derive(Clone, Copy)]
pub(crate) struct FleetSettings<'a> {
    /// Configuration overlay.
    pub(crate) config: &'a str,
    /// Names of the secrets.
    pub(crate) secrets: &'a [SecretName],
    /// Revision of the settings, which decides the values of the secrets.
    pub(crate) revision: Revision,
}

impl<'a> From<&'a Fleet> for FleetSettings<'a> {
    fn from(fleet: &'a Fleet) -> Self {
        let revision = fleet.config_revision;
        Self { config: &fleet.config, secrets: &fleet.secrets, revision }
    }
}

/// Knowledge about agents that take new settings while they run.
#[derive(Clone, Copy)]
pub(crate) struct LiveSettings<'a> {
    /// The runtimes that this node knows.
    pub(crate) runtimes: &'a Runtimes,
    /// Newest rules version that all voters can apply.
    pub(crate) rules: u32,
}

impl LiveSettings<'_> {
    /// Returns whether a running agent can take a new specification together with new settings of
    /// its fleet.
    pub(crate) fn takes(
        &self,
        state: &State,
        agent: &Agent,
        new: &AgentSpec,
        settings: FleetSettings<'_>,
    ) -> bool {
        let Some(fleet) = state.fleets().get(&agent.id.fleet) else { return false };
        self.is_known_to_all(state, agent)
            && self.takes_secrets(state, fleet, agent, new, settings)
            && self.takes_config(state, fleet, agent, [settings.config, &new.config])
    }

    fn takes_config(&self, state: &State, fleet: &Fleet, agent: &Agent, new: [&str; 2]) -> bool {
        let old = config_merge::combine([state.base_config(fleet, agent), &agent.spec.config]);
        let both = old.ok().zip(config_merge::combine(new).ok());
        both.is_some_and(|(old, new)| self.runtimes.takes_live(&agent.spec.runtime, &old, &new))
    }

    fn takes_secrets(
        &self,
        state: &State,
        fleet: &Fleet,
        agent: &Agent,
        spec: &AgentSpec,
        new: FleetSettings<'_>,
    ) -> bool {
        let old = agent.spec.all_secrets(fleet.secrets_at(agent.base));
        let names = spec.all_secrets(new.secrets);
        let versions = |names, at| state.secret_versions(&fleet.name, names, at);
        let (before, after) = (versions(&old, agent.base), versions(&names, new.revision));
        if before == after {
            return true;
        }
        // The environment of a process is fixed when the process starts.
        let mut fixed = agent.spec.secret_environment.iter().map(|(_, name)| name);
        let is_fixed = fixed.any(|name| before.get(name) != after.get(name));
        // A process without secrets may not read the directory with the file.
        !old.is_empty() && !is_fixed && self.runtimes.reloads_secrets(&agent.spec.runtime)
    }

    /// Returns whether all voters and the agent's host know live changes.
    fn is_known_to_all(&self, state: &State, agent: &Agent) -> bool {
        let node = agent.placement.as_ref().and_then(|it| state.nodes().get(&it.node));
        let report = node.and_then(|node| node.report.as_ref());
        let known = self.rules.min(report.map_or(0, |report| report.rules));
        known >= RULES_OF_LIVE_CHANGES
    }
}
