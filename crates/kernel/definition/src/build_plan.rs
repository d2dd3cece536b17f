//! Turns the order for a build into its launch, and leads an agent to the result.

use std::{collections::BTreeMap, path::PathBuf};

use fleet_home::BuildFolder;
use fleet_process::{Confinement, LaunchSpec};
use fleet_proto::{
    convert::{api::limits, build::covers},
    host::{Assignment, BuildOrder},
    v1::{AgentSpec, Build},
};
use fleet_types::{AgentId, ResourceLimits};

use crate::{
    launch_plan::{NodeContext, PATH},
    own_place,
};

/// Folder in the HOME of a build for its temporary files, because `/tmp` is small.
const TEMPORARY: &str = ".fleet-tmp";

/// Returns the folder with the result of an agent's build; none for an agent without a build.
pub(crate) fn result(assignment: &Assignment) -> Option<PathBuf> {
    (!assignment.build.is_empty()).then(|| BuildFolder::of(&assignment.build).result())
}

/// Tells a build, or an agent with a build, where the result lies.
pub(crate) fn add_result(environment: &mut BTreeMap<String, String>, assignment: &Assignment) {
    let Some(result) = result(assignment) else { return };
    own_place::add(environment, "PATH".into(), format!("{}/bin", result.display()));
    environment.insert("FLEET_BUILD_DIR".into(), result.display().to_string());
}

/// Refuses a build that states an input which its agent lacks.
fn check_inputs(build: &Build, spec: &AgentSpec, order: &BuildOrder) -> Result<(), String> {
    let is_given = |input: &str| order.files.iter().any(|file| covers(input, &file.path));
    if let Some(input) = build.inputs.iter().find(|it| !is_given(it)) {
        return Err(format!(
            "the input {input:?} is not among the agent's files: add it to `files`, without `once`"
        ));
    }
    let has =
        |name: &str| spec.environment.contains_key(name) || order.secret_values.contains_key(name);
    match build.variables.iter().find(|name| !has(name)) {
        Some(name) => Err(format!(
            "the variable {name} has no value: add it to `environment`, or set its secret"
        )),
        None => Ok(()),
    }
}

impl NodeContext {
    /// Returns the launch of a build and its limits. `assignment` has the build's own uid. This
    /// blocks.
    ///
    /// # Errors
    /// The reason why the build cannot begin, in words.
    pub fn prepare_build(
        &self,
        id: &AgentId,
        assignment: &Assignment,
        order: &BuildOrder,
    ) -> Result<(LaunchSpec, ResourceLimits), String> {
        let definition = self.definition(assignment).map_err(|refusal| refusal.why)?;
        let spec: AgentSpec = assignment.spec.clone().unwrap_or_default();
        let build: Build = spec.build.clone().unwrap_or_default();
        check_inputs(&build, &spec, order)?;
        let limits: ResourceLimits = limits(spec.limits).or(definition.limits.limits());
        let folder: BuildFolder = BuildFolder::of(&order.name);
        let user: String = format!("agent-{}", assignment.uid);
        let given = [
            ("PATH", PATH.to_owned()),
            ("HOME", folder.work().display().to_string()),
            ("TMPDIR", folder.work().join(TEMPORARY).display().to_string()),
            ("USER", user.clone()),
            ("LOGNAME", user),
            ("LC_CTYPE", "C.UTF-8".to_owned()),
        ];
        let mut environment = given.into_iter().map(|(name, it)| (name.to_owned(), it)).collect();
        // A runtime may bring its own tools, as OpenClaw does npm.
        if let Some(path) = definition.environment.get("PATH") {
            let installed = self.installed(assignment, None).map_err(|refusal| refusal.why)?;
            let variables = self.variables(id, assignment, &folder.work(), Some(&installed));
            own_place::add(&mut environment, "PATH".into(), variables.fill(path)?);
        }
        let own = spec.environment.into_iter().chain(order.secret_values.clone()).collect();
        own_place::add_own(&mut environment, own, definition);
        add_result(&mut environment, assignment);
        environment.extend(definition.proxy_environment(assignment, self.entry_port));
        let rights: LaunchSpec = self.rights(id, assignment, &limits);
        let launch = LaunchSpec {
            home: folder.work(),
            directories: vec![TEMPORARY.into()],
            command: ["/bin/sh", "-ec", &build.command, "build"].map(String::from).into(),
            environment,
            device_groups: Vec::new(),
            confinement: Confinement { writable: vec![folder.result()], ..rights.confinement },
            ..rights
        };
        Ok((launch, limits))
    }
}
