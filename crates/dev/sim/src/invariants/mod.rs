//! Promises that must hold after every step. Each file checks one promise.

pub mod agents_run_once;
pub mod ports_are_disjoint;
pub mod replicas_agree;
pub mod tokens_only_rise;

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// Name of the promise.
    pub promise: &'static str,
    /// Evidence, in words.
    pub seen: String,
}
