//! The audit, which tells who changed what, and who opened an agent or a HOME.

use alloc::{
    collections::BTreeSet,
    string::{String, ToString},
    vec::Vec,
};

use fleet_types::{FleetName, Timestamp};

/// Most subjects that a note names.
const SUBJECTS_MAX: usize = 20;

/// Most fields that a note names.
const FIELDS_MAX: usize = 32;

/// Longest name of a subject or a field, in characters.
const NAME_CHARS_MAX: usize = 160;

/// The caller and the content of a call. A note has names, and never values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditNote {
    /// Name of the caller.
    pub caller: String,
    /// Name of the method.
    pub action: String,
    /// All fleets that the call concerned, sorted by name.
    pub fleets: Vec<FleetName>,
    /// Resource names of the first things that the call concerned.
    pub subjects: Vec<String>,
    /// Number of all these things.
    pub subject_count: u32,
    /// Names of the first fields that the call set or changed.
    pub fields: Vec<String>,
}

/// Returns the id of the fleet in a resource name such as `fleets/shop/agents/a1`.
pub fn fleet_in(resource: &str) -> Option<&str> {
    resource.strip_prefix("fleets/")?.split('/').next()
}

fn first_names(names: &BTreeSet<String>, count: usize) -> Vec<String> {
    let shortened = |name: &String| match name.len() {
        ..=NAME_CHARS_MAX => name.clone(),
        _ => name.chars().take(NAME_CHARS_MAX).collect(),
    };
    names.iter().take(count).map(shortened).collect()
}

impl AuditNote {
    /// Returns a note, whose size is limited however much the call names.
    pub fn new(
        caller: &str,
        action: &str,
        subjects: &BTreeSet<String>,
        fields: &BTreeSet<String>,
    ) -> Self {
        let fleets: BTreeSet<FleetName> =
            subjects.iter().filter_map(|name| fleet_in(name)?.parse().ok()).collect();
        Self {
            caller: caller.to_string(),
            action: action.to_string(),
            fleets: fleets.into_iter().collect(),
            subjects: first_names(subjects, SUBJECTS_MAX),
            subject_count: u32::try_from(subjects.len()).unwrap_or(u32::MAX),
            fields: first_names(fields, FIELDS_MAX),
        }
    }
}

/// An entry of the audit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEntry {
    /// Number of the entry. Later entries have higher numbers.
    pub serial: u64,
    /// Time of the call.
    pub at: Timestamp,
    /// The call.
    pub note: AuditNote,
}
