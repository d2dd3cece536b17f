//! Refuses a build that no node could begin.

use fleet_core::{State, model::BundleFile};
use fleet_proto::{convert::build::covers, error::invalid_field};
use tonic::Status;

use super::Stated;
use crate::Api;

/// Returns the first input that matches none of the agent's files.
fn absent_input<'a>(state: &State, agent: &Stated<'_>, inputs: &'a [String]) -> Option<&'a String> {
    let digests = [&agent.fleet.shared.files, &agent.spec.files].into_iter();
    let bundles: Vec<&[BundleFile]> =
        digests.filter(|it| !it.is_empty()).map(|it| agent.files(state, it)).collect();
    // Unknown files allow no verdict, and the node checks again before the build.
    if bundles.iter().any(|files| files.is_empty()) {
        return None;
    }
    let files = || bundles.iter().copied().flatten().filter(|file| !file.once);
    inputs.iter().find(|input| !files().any(|file| covers(input, &file.path)))
}

impl Api {
    /// Returns the refusal of a build that states an input or a variable which its agent lacks.
    pub(super) fn refusal_of_build(&self, agent: &Stated<'_>) -> Option<Status> {
        let Stated { spec, fleet, .. } = agent;
        let build = spec.build.as_deref()?;
        if let Some(input) = self.raft.read(|state| absent_input(state, agent, &build.inputs)) {
            let why = format!(
                "{input:?} is not among the agent's files: state a file or a folder of `files`, \
                 without a pattern and without `once`"
            );
            return Some(invalid_field("FILES_INVALID", "agent.spec.build.inputs", input, why));
        }
        let is_absent = |name: &&String| !self.has_variable(spec, &fleet.variables, name);
        let name: &String = build.variables.iter().find(is_absent)?;
        let why =
            format!("the agent lacks {name}: add it to `environment` or `secret_environment`");
        Some(invalid_field("ENVIRONMENT_INVALID", "agent.spec.build.variables", name, why))
    }
}
