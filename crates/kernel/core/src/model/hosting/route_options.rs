//! The optional settings of a model route.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use fleet_types::SecretName;

/// The optional settings of a route. An empty value selects the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteOptions {
    /// Targets to try when the provider fails, in order, each as `route` or `route/model`.
    pub fallback: Vec<String>,
    /// Longest wait for the first output before a node tries a fallback, in seconds.
    pub timeout_seconds: u32,
    /// Models that agents may name; see [`allows_model`].
    pub allowed_models: Vec<String>,
    /// Query parameters of each call.
    pub query: BTreeMap<String, String>,
    /// Headers of each call.
    pub headers: BTreeMap<String, String>,
    /// Headers of each call whose values are secrets of the fleet.
    pub secret_headers: BTreeMap<String, SecretName>,
    /// Header that carries the provider's key.
    pub key_header: String,
    /// Root certificates in PEM, which replace the machine's roots.
    pub ca: String,
    /// Address of an HTTP proxy.
    pub proxy: String,
    /// Secret with `user:password` for the proxy.
    pub proxy_secret: Option<SecretName>,
    /// The requests that pass a plain route, each as methods and a path.
    pub allow: Vec<String>,
    /// User with whom a plain route sends its key as the password of a Basic login.
    pub user: String,
    /// Name of the provider behind the address.
    pub provider: String,
    /// Port on loopback to which the clients of a TCP route connect.
    pub port: u16,
    /// Says whether the answers of a TCP route wait for a copy; none for the default, which is yes.
    pub wait_for_copy: Option<bool>,
    /// True if the server carries out requests with the same `Idempotency-Key` only once.
    pub idempotent: bool,
    /// True if a request that the provider refuses as invalid goes to no fallback. Read it with
    /// `State::refusals_skip_fallbacks`.
    pub refusals_skip_fallbacks: bool,
}

impl RouteOptions {
    /// Returns the secrets that these settings name.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.secret_headers.values().chain(&self.proxy_secret)
    }
}

/// Returns whether a list allows a model. An empty list allows all, and a final `*` any ending.
pub fn allows_model(allowed: &[String], model: &str) -> bool {
    // LiteLLM calls each model of a list with commas, so a wildcard must not match a comma.
    let matches = |pattern: &String| match pattern.strip_suffix('*') {
        Some(prefix) => model.starts_with(prefix) && !model.contains(','),
        None => pattern == model,
    };
    allowed.is_empty() || allowed.iter().any(matches)
}

/// Splits a fallback into its route and, if the fallback names a model, that model.
pub fn split_fallback(fallback: &str) -> (&str, Option<&str>) {
    fallback.split_once('/').map_or((fallback, None), |(route, model)| (route, Some(model)))
}
