//! Divides definitions into parts, so that each part can belong to a change of its own.
//!
//! A part is the smallest thing that an edit can state alone, such as `spec.command` or
//! `spec.environment.TZ`. Its name is the path of an update mask. Records store these names, so a
//! name never changes.

use alloc::{boxed::Box, collections::BTreeMap, format, string::String, vec::Vec};
use core::fmt::Display;

use fleet_types::{Labels, SecretName};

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
    pub(in crate::model) fn whole<T: Clone + PartialEq>(
        &mut self,
        name: &str,
        own: &mut T,
        other: &T,
    ) {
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
    pub(in crate::model) fn pairs<V: Clone + PartialEq>(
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
    pub(in crate::model) fn names<L>(&mut self, name: &str, own: &mut L, other: &[SecretName])
    where
        L: AsRef<[SecretName]> + FromIterator<SecretName>,
    {
        let as_map = |names: &[SecretName]| names.iter().map(|name| (name.clone(), ())).collect();
        let mut map = as_map(own.as_ref());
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
        // Several fields can form one part.
        names.dedup();
        names
    }

    /// Returns this definition with the chosen parts of `other`. `is_chosen` is asked once for each
    /// field of a part.
    #[must_use]
    fn with(&self, other: &Self, mut is_chosen: impl Fn(&str) -> bool) -> Self {
        let mut mixed = self.clone();
        mixed.offer(other, &mut Chooser(&mut is_chosen));
        mixed
    }
}

// The patterns below have no `..`, so that a new field does not compile until it is offered.
// `spec_fields.rs` implements the trait for the specification of an agent.
impl Parts for Settings {
    #[deny(unused_variables, reason = "each field needs a row")]
    fn offer(&mut self, other: &Self, chooser: &mut Chooser<'_>) {
        let Self { config, secrets, secret_values, restart } = self;
        chooser.whole("fleet.config_json", config, &other.config);
        chooser.names("fleet.secrets", secrets, &other.secrets);
        chooser.map(SECRET_VALUES, secret_values, &other.secret_values);
        chooser.whole(RESTART_PART, restart, &other.restart);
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
        let Shared { files, environment } = shared;
        settings.offer(&other.settings, chooser);
        chooser.whole("fleet.files", files, &other.shared.files);
        chooser.whole("fleet.environment", environment, &other.shared.environment);
        chooser.whole("fleet.labels", labels, &other.labels);
        chooser.whole("fleet.wants", wants, &other.wants);
        chooser.whole("fleet.ports", ports, &other.ports);
        chooser.whole("fleet.priority", priority, &other.priority);
        chooser.whole("fleet.bounds", bounds, &other.models.bounds);
        let theirs = &other.models.defaults;
        let mut reach = (defaults.network, defaults.states_all, defaults.allowed_hosts.take());
        let their_reach = (theirs.network, theirs.states_all, theirs.allowed_hosts.clone());
        chooser.whole("fleet.network", &mut reach, &their_reach);
        (defaults.network, defaults.states_all, defaults.allowed_hosts) = reach;
        chooser.whole("fleet.limits", &mut defaults.limits, &other.models.defaults.limits);
        chooser.map("fleet.models", routes, &other.models.routes);
        chooser.whole("fleet.tokens_per_day", tokens_per_day, &other.models.tokens_per_day);
        offer_quota(quota, &other.models.quota, chooser);
        chooser.map("fleet.prices", &mut prices.0, &other.models.prices.0);
        chooser.whole("fleet.callers", callers, &other.models.callers);
        chooser.whole("fleet.chat_repeats", repeats_chats, &other.models.repeats_chats);
        let ignores_chats: &bool = &other.models.trials_ignore_chats;
        chooser.whole("fleet.trials_ignore_chats", trials_ignore_chats, ignores_chats);
        chooser.whole("fleet.currency", currency, &other.models.currency);
        chooser.whole("fleet.contact", contact, &other.models.contact);
    }
}

#[deny(unused_variables, reason = "each field needs a row")]
fn offer_quota(own: &mut Quota, other: &Quota, chooser: &mut Chooser<'_>) {
    let Quota { tokens_per_month, cost_per_day, cost_per_month, calls_per_minute } = own;
    chooser.whole("fleet.tokens_per_month", tokens_per_month, &other.tokens_per_month);
    chooser.whole("fleet.cost_per_day", cost_per_day, &other.cost_per_day);
    chooser.whole("fleet.cost_per_month", cost_per_month, &other.cost_per_month);
    chooser.whole("fleet.calls_per_minute", calls_per_minute, &other.calls_per_minute);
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
    const HARMLESS_IN_FLEET: &[&str] = &[
        "fleet.callers",
        "fleet.chat_repeats",
        "fleet.trials_ignore_chats",
        "fleet.currency",
        "fleet.contact",
        "fleet.bounds",
        "fleet.network",
        "fleet.limits",
        "fleet.models",
        "fleet.tokens_per_day",
        "fleet.prices",
        "fleet.tokens_per_month",
        "fleet.cost_per_day",
        "fleet.cost_per_month",
        "fleet.calls_per_minute",
        "fleet.labels",
        "fleet.wants",
        "fleet.ports",
        "fleet.priority",
    ];
    let field: &str = field_of(part);
    !HARMLESS_IN_FLEET.contains(&field) && !AgentSpec::is_harmless(field)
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
