//! Fleets, and the placement wishes that agents inherit from them.

use alloc::{boxed::Box, collections::BTreeMap, string::String, vec::Vec};

use fleet_types::{
    ExactVersion, FleetName, Labels, Resources, Revision, SecretName, Timestamp, Version,
};

use crate::model::{AgentSpec, Change, FleetDefinition, HomePolicy, Models, Rollouts, Shared};

/// A named set of agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fleet {
    /// Its name.
    pub name: FleetName,
    /// Configuration overlay for its agents: a JSON object, or empty.
    pub config: String,
    /// Its labels.
    pub labels: Labels,
    /// Placement wishes for agents that do not state their own.
    pub wants: Wants,
    /// Block size for agents that do not state one, in ports; 0 for the default of the runtime.
    pub ports: u16,
    /// Priority for agents that do not state one, or state 0.
    pub priority: i32,
    /// Key of the settings that are asked for: `config`, `secrets` and the values of the secrets.
    pub config_revision: Revision,
    /// The changes, with the settings that agents still run with. Rules before version 9 use the
    /// next three fields instead. `State::rollouts` reads both forms.
    pub rollouts: Option<Box<Rollouts>>,
    /// Earlier configurations with which agents still run, by their revisions.
    pub old_configs: BTreeMap<Revision, String>,
    /// Names of the secrets that belong to these configurations.
    pub old_secrets: BTreeMap<Revision, Vec<SecretName>>,
    /// The latest change; none if the fleet was never changed.
    pub change: Option<Box<Change>>,
    /// Secrets that its agents get, sorted by name. A secret need not exist.
    pub secrets: Vec<SecretName>,
    /// Files and variables that the fleet gives all its agents.
    pub shared: Shared,
    /// Time of its creation.
    pub created: Timestamp,
    /// Revision of its creation; 0 under rules before version 14.
    pub born: Revision,
    /// Revision of its last change.
    pub revision: Revision,
    /// Model routes and the budget of the fleet.
    pub models: Models,
}

impl Fleet {
    /// Returns the definition that the owner asks for.
    pub(crate) fn definition(&self) -> FleetDefinition {
        FleetDefinition {
            config_revision: self.config_revision,
            labels: self.labels.clone(),
            wants: self.wants.clone(),
            ports: self.ports,
            priority: self.priority,
            secrets: self.secrets.clone(),
            shared: self.shared.clone(),
            models: self.models.clone(),
        }
    }

    /// Returns the names of the secrets that belong to a revision of the fleet's configuration.
    pub(crate) fn secrets_at(&self, settings: Revision) -> &[SecretName] {
        let old = self.old_secrets.get(&settings).filter(|_| settings != self.config_revision);
        old.unwrap_or(&self.secrets)
    }
}

impl AgentSpec {
    /// Returns the names of all secrets that the agent gets, if its fleet names `of_fleet`.
    pub fn all_secrets(&self, of_fleet: &[SecretName]) -> Vec<SecretName> {
        let own = self.own_secrets().filter(|name| !of_fleet.contains(name));
        of_fleet.iter().chain(own).cloned().collect()
    }
}

/// Placement wishes: constraints on the node, and requested resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wants {
    /// Memory and processor time that the node reserves for the agent.
    pub requests: Resources,
    /// Labels that the node must have.
    pub node_labels: Labels,
    /// Oldest runtime version that can run the agent. An older version could not read a HOME that a
    /// newer version wrote.
    pub runtime_version: Option<Version>,
    /// Version of the runtime that the agent runs, wherever it is. None if the runtime has no
    /// versions or the agent has not run yet; always none for a fleet.
    pub version: Option<ExactVersion>,
    /// Anti-affinity: two agents of a fleet that both set this never share a node.
    pub distinct_nodes: bool,
    /// Label, such as rack, over whose values the fleet's agents are spread.
    pub spread_by: Option<String>,
    /// Choice for the HOME of an agent that changes nodes.
    pub home: HomePolicy,
}

impl Wants {
    /// Fills the wishes that are not stated from `others`.
    ///
    /// An agent that requires one value of a label is not spread by that label, even if its fleet
    /// is.
    #[must_use]
    pub fn or(self, others: &Self) -> Self {
        let pick = |own: u64, other: u64| if own == 0 { other } else { own };
        let (own, other) = (self.requests, others.requests);
        let stated = self.node_labels.iter().next().is_some();
        let others_spread = others.spread_by.clone();
        let others_spread = others_spread.filter(|key| self.node_labels.get(key).is_none());
        Self {
            requests: Resources {
                memory_bytes: pick(own.memory_bytes, other.memory_bytes),
                cpu_millis: pick(own.cpu_millis, other.cpu_millis),
                resting_memory_bytes: pick(own.resting_memory_bytes, other.resting_memory_bytes),
            },
            node_labels: if stated { self.node_labels } else { others.node_labels.clone() },
            runtime_version: self.runtime_version.or_else(|| others.runtime_version.clone()),
            version: self.version,
            distinct_nodes: self.distinct_nodes || others.distinct_nodes,
            spread_by: self.spread_by.or(others_spread),
            home: self.home.or(others.home),
        }
    }
}
