//! Divides definitions into parts, so that each part can belong to a change of its own.
//!
//! A part is the smallest thing that an edit can state alone, such as `spec.command` or
//! `spec.environment.TZ`. Its name is the path of an update mask. Records store these names, so a
//! name never changes.

use alloc::{boxed::Box, collections::BTreeMap, format, string::String, vec::Vec};
use core::fmt::Display;

use fleet_types::{Labels, ResourceLimits, SecretName};

use crate::model::{AgentSpec, Models, Quota, Shared, Wants};

/// Begins the parts that are the values of secrets.
const SECRET_VALUES: &str = "fleet.secret_values";
/// The part that a rolling restart changes.
pub const RESTART_PART: &str = "fleet.restart";

/// Settings of a fleet that reach its running agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Configuration overlay: a JSON object, or empty.
    pub config: String,
    /// Secrets that all agents get, sorted by name.
    pub secrets: Vec<SecretName>,
    /// Numbers of the values of all secrets, also of those that no agent gets. A secret without a
    /// value has no entry.
    pub secret_values: BTreeMap<SecretName, u64>,
    /// Number of the change that last asked for a restart of all agents; 0 for none.
    pub restart: u64,
}

impl Settings {
    /// Returns the secrets of an agent with the numbers of their values; 0 for no value.
    ///
    /// An agent keeps a secret that its environment needs, even if a stopped change holds back the
    /// name of that secret.
    pub fn secrets_of(&self, spec: &AgentSpec) -> BTreeMap<SecretName, u64> {
        let value = |name| self.secret_values.get(name).copied().unwrap_or(0);
        self.names_for(spec).map(|name| (name.clone(), value(name))).collect()
    }

    /// Returns the number of the value that an agent has of one secret; none if the agent does not
    /// get the secret.
    pub fn value_for(&self, spec: &AgentSpec, name: &SecretName) -> Option<u64> {
        let value = || self.secret_values.get(name).copied().unwrap_or(0);
        self.names_for(spec).any(|it| it == name).then(value)
    }

    fn names_for<'a>(&'a self, spec: &'a AgentSpec) -> impl Iterator<Item = &'a SecretName> {
        let in_environment = spec.secret_environment.iter().map(|(_, name)| name);
        self.secrets.iter().chain(spec.own_secrets()).chain(in_environment)
    }
}

/// Everything that the owner of a fleet can change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FleetSpec {
    /// Settings that reach running agents.
    pub settings: Settings,
    /// Files and variables, which reach running agents as parts of their specifications.
    pub shared: Shared,
    /// Labels of the fleet.
    pub labels: Labels,
    /// Placement wishes for new agents that do not state their own.
    pub wants: Wants,
    /// Block size for new agents that do not state one, in ports.
    pub ports: u16,
    /// Priority for new agents that do not state one.
    pub priority: i32,
    /// Model routes and the budget of the fleet.
    pub models: Models,
}

/// Is asked about each part that differs, and answers whether the part is to be copied.
pub struct Chooser<'a>(&'a mut dyn FnMut(&str) -> bool);

impl Chooser<'_> {
    /// Offers a field as one part.
    fn field<T: Clone + PartialEq>(&mut self, name: &str, own: &mut T, other: &T) {
        if own != other && (self.0)(name) {
            own.clone_from(other);
        }
    }

    /// Offers each key of a map as a part.
    fn map<K: Clone + Ord + Display, V: Clone + PartialEq>(
        &mut self,
        name: &str,
        own: &mut BTreeMap<K, V>,
        other: &BTreeMap<K, V>,
    ) {
        let added = other.keys().filter(|key| !own.contains_key(key));
        let keys: Vec<K> = own.keys().chain(added).cloned().collect();
        for key in keys {
            if own.get(&key) != other.get(&key) && (self.0)(&format!("{name}.{key}")) {
                match other.get(&key) {
                    Some(value) => own.insert(key, value.clone()),
                    None => own.remove(&key),
                };
            }
        }
    }

    /// Offers each key of a sorted list of pairs as a part.
    fn pairs<V: Clone + PartialEq>(
        &mut self,
        name: &str,
        own: &mut Box<[(String, V)]>,
        other: &[(String, V)],
    ) {
        if **own != *other {
            let mut map = own.iter().cloned().collect();
            self.map(name, &mut map, &other.iter().cloned().collect());
            *own = map.into_iter().collect();
        }
    }

    /// Offers each name of a sorted list as a part.
    fn names(&mut self, name: &str, own: &mut Vec<SecretName>, other: &[SecretName]) {
        let as_map = |names: &[SecretName]| names.iter().map(|name| (name.clone(), ())).collect();
        let mut map = as_map(own);
        self.map(name, &mut map, &as_map(other));
        *own = map.into_keys().collect();
    }
}

/// A definition that consists of parts.
pub trait Parts: Clone {
    /// Offers each part that has another value in `other`, and copies the chosen parts from there.
    fn offer(&mut self, other: &Self, chooser: &mut Chooser<'_>);

    /// Returns the names of the parts that have another value in `other`.
    fn differing(&self, other: &Self) -> Vec<String> {
        let mut names = Vec::new();
        let mut note = |name: &str| {
            names.push(name.into());
            false
        };
        self.clone().offer(other, &mut Chooser(&mut note));
        names
    }

    /// Returns this definition with the chosen parts of `other`.
    #[must_use]
    fn with(&self, other: &Self, mut is_chosen: impl FnMut(&str) -> bool) -> Self {
        let mut mixed = self.clone();
        mixed.offer(other, &mut Chooser(&mut is_chosen));
        mixed
    }
}

// The patterns below have no `..`, so that a new field does not compile until it is offered.
impl Parts for AgentSpec {
    #[deny(unused_variables, reason = "each field needs a row")]
    fn offer(&mut self, other: &Self, chooser: &mut Chooser<'_>) {
        let Self {
            runtime,
            config,
            command,
            environment,
            secret_environment,
            secrets,
            files,
            shared,
            public_paths,
            stored_paths,
            limit_senders,
            public_sockets,
            host_names,
            open_ports,
            ports,
            labels,
            limits,
            class,
            priority,
            wants,
            model,
            tokens_per_day,
            quota,
            network,
            allowed_hosts,
            idle,
            idle_after_seconds,
            description,
            bot,
            setup,
            build,
        } = self;
        chooser.field("spec.runtime", runtime, &other.runtime);
        chooser.field("spec.class", class, &other.class);
        chooser.field("spec.ports", ports, &other.ports);
        chooser.field("spec.config_json", config, &other.config);
        chooser.field("spec.command", command, &other.command);
        chooser.pairs("spec.environment", environment, &other.environment);
        chooser.pairs("spec.secret_environment", secret_environment, &other.secret_environment);
        let mut names = secrets.to_vec();
        chooser.names("spec.secrets", &mut names, &other.secrets);
        *secrets = names.into();
        chooser.field("spec.files", files, &other.files);
        offer_shared(shared, &other.shared, chooser);
        chooser.pairs("spec.public_paths", public_paths, &other.public_paths);
        chooser.field("spec.stored_paths", stored_paths, &other.stored_paths);
        chooser.field("spec.limit_senders", limit_senders, &other.limit_senders);
        chooser.pairs("spec.public_sockets", public_sockets, &other.public_sockets);
        chooser.field("spec.host_names", host_names, &other.host_names);
        chooser.field("spec.open_ports", open_ports, &other.open_ports);
        offer_limits(limits, &other.limits, chooser);
        // Labels are one part, because a mixture of two sets could exceed their limit.
        chooser.field("spec.labels", labels, &other.labels);
        chooser.field("spec.priority", priority, &other.priority);
        offer_wants(wants, &other.wants, chooser);
        chooser.field("spec.model", model, &other.model);
        chooser.field("spec.tokens_per_day", tokens_per_day, &other.tokens_per_day);
        offer_quota("spec", quota, &other.quota, chooser);
        // Network and hosts are one part, because a list limits nothing beside an open network.
        let mut reach = (*network, allowed_hosts.take());
        chooser.field("spec.network", &mut reach, &(other.network, other.allowed_hosts.clone()));
        (*network, *allowed_hosts) = reach;
        // The idle time belongs to its treatment, because only a stop has one.
        let mut rest = (*idle, *idle_after_seconds);
        chooser.field("spec.idle", &mut rest, &(other.idle, other.idle_after_seconds));
        (*idle, *idle_after_seconds) = rest;
        chooser.field("spec.description", description, &other.description);
        // A bot is one part, because its audience and its channels must fit together.
        chooser.field("spec.bot", bot, &other.bot);
        chooser.field("spec.setup", setup, &other.setup);
        chooser.field("spec.build", build, &other.build);
    }
}

/// A fleet and its agents have these parts under the same names. The fleet records their owners.
#[deny(unused_variables, reason = "each field needs a row")]
fn offer_shared(own: &mut Shared, other: &Shared, chooser: &mut Chooser<'_>) {
    let Shared { files, environment } = own;
    chooser.field("fleet.files", files, &other.files);
    chooser.field("fleet.environment", environment, &other.environment);
}

#[deny(unused_variables, reason = "each field needs a row")]
fn offer_limits(own: &mut ResourceLimits, other: &ResourceLimits, chooser: &mut Chooser<'_>) {
    let ResourceLimits { memory_bytes, cpu_millis, processes, open_files, home_bytes, log_bytes } =
        own;
    chooser.field("spec.limits.memory_bytes", memory_bytes, &other.memory_bytes);
    chooser.field("spec.limits.cpu_millis", cpu_millis, &other.cpu_millis);
    chooser.field("spec.limits.processes", processes, &other.processes);
    chooser.field("spec.limits.open_files", open_files, &other.open_files);
    chooser.field("spec.limits.home_bytes", home_bytes, &other.home_bytes);
    chooser.field("spec.limits.log_bytes", log_bytes, &other.log_bytes);
}

#[deny(unused_variables, reason = "each field needs a row")]
fn offer_wants(own: &mut Wants, other: &Wants, chooser: &mut Chooser<'_>) {
    let Wants { requests, node_labels, runtime_version, version, distinct_nodes, spread_by, home } =
        own;
    chooser.field("spec.requests", requests, &other.requests);
    chooser.field("spec.node_labels", node_labels, &other.node_labels);
    chooser.field("spec.runtime_version", runtime_version, &other.runtime_version);
    chooser.field("spec.apart", distinct_nodes, &other.distinct_nodes);
    chooser.field("spec.spread_by", spread_by, &other.spread_by);
    chooser.field("spec.home", home, &other.home);
    chooser.field("spec.version", version, &other.version);
}

fn offer_quota(owner: &str, own: &mut Quota, other: &Quota, chooser: &mut Chooser<'_>) {
    if own == other {
        return;
    }
    let Quota { tokens_per_month, cost_per_day, cost_per_month, calls_per_minute } = own;
    chooser.field(&format!("{owner}.tokens_per_month"), tokens_per_month, &other.tokens_per_month);
    chooser.field(&format!("{owner}.cost_per_day"), cost_per_day, &other.cost_per_day);
    chooser.field(&format!("{owner}.cost_per_month"), cost_per_month, &other.cost_per_month);
    chooser.field(&format!("{owner}.calls_per_minute"), calls_per_minute, &other.calls_per_minute);
}

impl Parts for Settings {
    #[deny(unused_variables, reason = "each field needs a row")]
    fn offer(&mut self, other: &Self, chooser: &mut Chooser<'_>) {
        let Self { config, secrets, secret_values, restart } = self;
        chooser.field("fleet.config_json", config, &other.config);
        chooser.names("fleet.secrets", secrets, &other.secrets);
        chooser.map(SECRET_VALUES, secret_values, &other.secret_values);
        chooser.field(RESTART_PART, restart, &other.restart);
    }
}

impl Parts for FleetSpec {
    #[deny(unused_variables, reason = "each field needs a row")]
    fn offer(&mut self, other: &Self, chooser: &mut Chooser<'_>) {
        let Self { settings, shared, labels, wants, ports, priority, models } = self;
        let Models {
            routes,
            tokens_per_day,
            quota,
            prices,
            callers,
            bounds,
            defaults,
            repeats_chats,
            trials_ignore_chats,
            currency,
            contact,
        } = models;
        settings.offer(&other.settings, chooser);
        offer_shared(shared, &other.shared, chooser);
        chooser.field("fleet.labels", labels, &other.labels);
        chooser.field("fleet.wants", wants, &other.wants);
        chooser.field("fleet.ports", ports, &other.ports);
        chooser.field("fleet.priority", priority, &other.priority);
        chooser.field("fleet.bounds", bounds, &other.models.bounds);
        let theirs = &other.models.defaults;
        let mut reach = (defaults.network, defaults.states_all, defaults.allowed_hosts.take());
        let their_reach = (theirs.network, theirs.states_all, theirs.allowed_hosts.clone());
        chooser.field("fleet.network", &mut reach, &their_reach);
        (defaults.network, defaults.states_all, defaults.allowed_hosts) = reach;
        chooser.field("fleet.limits", &mut defaults.limits, &other.models.defaults.limits);
        chooser.map("fleet.models", routes, &other.models.routes);
        chooser.field("fleet.tokens_per_day", tokens_per_day, &other.models.tokens_per_day);
        offer_quota("fleet", quota, &other.models.quota, chooser);
        chooser.map("fleet.prices", &mut prices.0, &other.models.prices.0);
        chooser.field("fleet.callers", callers, &other.models.callers);
        chooser.field("fleet.chat_repeats", repeats_chats, &other.models.repeats_chats);
        let ignores_chats: &bool = &other.models.trials_ignore_chats;
        chooser.field("fleet.trials_ignore_chats", trials_ignore_chats, ignores_chats);
        chooser.field("fleet.currency", currency, &other.models.currency);
        chooser.field("fleet.contact", contact, &other.models.contact);
    }
}

/// Returns the field that contains a part, such as `spec.environment` for `spec.environment.TZ`.
pub fn field_of(part: &str) -> &str {
    part.match_indices('.').nth(1).map_or(part, |(end, _)| &part[..end])
}

/// Returns the part that is the value of a secret.
pub fn secret_value_part(name: &SecretName) -> String {
    format!("{SECRET_VALUES}.{name}")
}

/// Returns whether a part is the value of a secret.
pub fn is_secret_value(part: &str) -> bool {
    field_of(part) == SECRET_VALUES
}

/// Returns the name of the secret whose value a part is.
pub(crate) fn secret_of(part: &str) -> Option<SecretName> {
    part.strip_prefix(SECRET_VALUES)?.strip_prefix('.')?.parse().ok()
}

/// Returns whether a part can be the reason why a change has failed. Only a new value of such a
/// part corrects the change.
pub(crate) fn may_fail(part: &str) -> bool {
    const HARMLESS: &[&str] = &[
        "spec.description",
        "fleet.callers",
        "fleet.chat_repeats",
        "fleet.trials_ignore_chats",
        "fleet.currency",
        "fleet.contact",
        "fleet.bounds",
        "fleet.network",
        "fleet.limits",
        "spec.tokens_per_day",
        "fleet.models",
        "fleet.tokens_per_day",
        "fleet.prices",
        "spec.tokens_per_month",
        "spec.cost_per_day",
        "spec.cost_per_month",
        "spec.calls_per_minute",
        "fleet.tokens_per_month",
        "fleet.cost_per_day",
        "fleet.cost_per_month",
        "fleet.calls_per_minute",
        "spec.labels",
        "spec.priority",
        "spec.public_paths",
        "spec.stored_paths",
        "spec.limit_senders",
        "spec.public_sockets",
        "spec.host_names",
        "spec.open_ports",
        "fleet.labels",
        "fleet.wants",
        "fleet.ports",
        "fleet.priority",
    ];
    !HARMLESS.contains(&field_of(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_variable_is_a_part_of_its_own() {
        let with = |pairs: &[(&str, &str)]| AgentSpec {
            environment: pairs
                .iter()
                .map(|(key, value)| ((*key).into(), (*value).into()))
                .collect(),
            ..AgentSpec::new("exec".parse().unwrap(), 1)
        };
        let old = with(&[("A", "1"), ("B", "1"), ("D", "1")]);
        let new = with(&[("A", "2"), ("C", "2"), ("D", "1")]);
        assert_eq!(old.differing(&new), ["A", "B", "C"].map(|it| format!("spec.environment.{it}")));
        let mixed = old.with(&new, |part| part != "spec.environment.A");
        assert_eq!(mixed, with(&[("A", "1"), ("C", "2"), ("D", "1")]));
        assert_eq!(field_of("spec.public_paths./a.b"), "spec.public_paths");
        assert_eq!(field_of("spec.command"), "spec.command");
    }
}
