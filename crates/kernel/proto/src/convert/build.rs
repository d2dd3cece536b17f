//! Conversions of the build of an agent to and from the API.

use std::collections::BTreeMap;

use fleet_core::model::Build;
use fleet_types::limits::BUILD_INPUTS_MAX;
use tonic::Status;

use super::{api::check_variables, files::check_path, setup};
use crate::{error::invalid_field, v1};

/// Message of an agent that cannot start yet. The leader looks at the node's builds when it reads
/// this message.
pub const AWAITED: &str = "waits for its build, see `agent logs`";

/// Checks a build of the API.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field and advice.
pub fn parse(build: v1::Build) -> Result<Box<Build>, Status> {
    let v1::Build { command, timeout_seconds, inputs, variables } = build;
    let step = setup::parse_step("build", command, timeout_seconds)?;
    let (of_inputs, of_variables) = ("agent.spec.build.inputs", "agent.spec.build.variables");
    for (field, count) in [(of_inputs, inputs.len()), (of_variables, variables.len())] {
        if count > BUILD_INPUTS_MAX {
            let why = format!("has {count} entries: use at most {BUILD_INPUTS_MAX}");
            return Err(invalid_field("LIMIT_REACHED", field, &count.to_string(), why));
        }
    }
    for path in &inputs {
        check_path(path).map_err(|why| invalid_field("FILES_INVALID", of_inputs, "", why))?;
    }
    let named: BTreeMap<String, String> =
        variables.iter().map(|name| (name.clone(), String::new())).collect();
    check_variables(of_variables, &named)?;
    Ok(Box::new(Build { step, inputs, variables }))
}

/// Returns whether the entry `input` of a build names the file at `path`, or a folder above it.
pub fn covers(input: &str, path: &str) -> bool {
    path.strip_prefix(input).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(super) fn show(build: &Build) -> v1::Build {
    let Build { step, inputs, variables } = build.clone();
    v1::Build { command: step.command, timeout_seconds: step.timeout_seconds, inputs, variables }
}
