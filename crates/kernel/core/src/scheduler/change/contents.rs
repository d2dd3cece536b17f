//! Tells whether the process of an agent notices other variables or files.
//!
//! An agent's own variables and files hide those of its fleet, and a `once` file that is in HOME
//! already is not written again. Two specifications can therefore differ and give the agent the
//! same.

use alloc::{collections::BTreeMap, string::String};
use core::cell::RefCell;

use fleet_types::FleetName;

use crate::{
    model::{AgentSpec, Bundle, BundleFile, FieldCost, field_of},
    state::State,
};

/// Returns whether a part can hide other parts, or can be hidden by them. The cost of such a part
/// depends on the others.
pub(super) fn is_layered(part: &str) -> bool {
    let of_agent = ["spec.environment", "spec.secret_environment", "spec.files"];
    let of_fleet = ["fleet.environment", "fleet.files"];
    of_agent.iter().chain(&of_fleet).any(|field| *field == field_of(part))
}

/// Compares the variables and files of the specifications in one fleet.
pub(super) struct Contents<'a> {
    state: &'a State,
    fleet: &'a FleetName,
    /// Bundles of a dry run, which the state does not have.
    stated: &'a [Bundle],
    /// Results of `has_same_files` by the four digests, because thousands of agents may have the
    /// same megabyte of files.
    compared: RefCell<BTreeMap<[String; 4], bool>>,
}

impl<'a> Contents<'a> {
    pub(super) fn new(state: &'a State, fleet: &'a FleetName, stated: &'a [Bundle]) -> Self {
        Self { state, fleet, stated, compared: RefCell::default() }
    }

    /// Returns whether an agent needs a new process for the step from `old` to `new`.
    pub(super) fn needs_restart(&self, old: &AgentSpec, new: &AgentSpec) -> bool {
        let mut fields = old.differences(new).filter(|(_, cost)| *cost == FieldCost::Restart);
        fields.any(|(field, _)| match field {
            "spec.environment" | "fleet.environment" => !self.has_same_variables(old, new),
            "spec.files" | "fleet.files" => !self.has_same_files(old, new),
            _ => true,
        })
    }

    fn bundle(&self, digest: &str) -> Option<&'a Bundle> {
        let stated = self.stated.iter().find(|bundle| bundle.digest == digest);
        stated.or_else(|| self.state.bundle(self.fleet, digest))
    }

    fn are_known(&self, digests: &[&String]) -> bool {
        digests.iter().all(|digest| digest.is_empty() || self.bundle(digest).is_some())
    }

    /// Returns the variables that an agent gets, without those that have the values of secrets.
    fn variables<'s>(&'s self, spec: &'s AgentSpec) -> BTreeMap<&'s String, &'s String> {
        let of_fleet = self.bundle(&spec.shared.environment).into_iter();
        let all = of_fleet.flat_map(|bundle| &bundle.environment).chain(&spec.environment);
        let is_secret = |name: &String| spec.secret_environment.iter().any(|(it, _)| it == name);
        let mut variables = BTreeMap::new();
        variables.extend(all.filter(|(name, _)| !is_secret(name)).map(|(name, it)| (name, it)));
        variables
    }

    fn has_same_variables(&self, old: &AgentSpec, new: &AgentSpec) -> bool {
        self.are_known(&[&old.shared.environment, &new.shared.environment])
            && self.variables(old) == self.variables(new)
    }

    /// Returns the files that an agent gets by their paths, with none for a `once` file.
    fn files(&self, spec: &AgentSpec) -> BTreeMap<&'a String, Option<&'a BundleFile>> {
        let bundles = [&spec.shared.files, &spec.files].map(|digest| self.bundle(digest));
        let all = bundles.into_iter().flatten().flat_map(|bundle| bundle.files.iter());
        let mut files = BTreeMap::new();
        files.extend(all.map(|file| (&file.path, (!file.once).then_some(file))));
        files
    }

    fn has_same_files(&self, old: &AgentSpec, new: &AgentSpec) -> bool {
        let digests = [&old.shared.files, &old.files, &new.shared.files, &new.files];
        let compare = || self.are_known(&digests) && self.files(old) == self.files(new);
        *self.compared.borrow_mut().entry(digests.map(String::clone)).or_insert_with(compare)
    }
}
