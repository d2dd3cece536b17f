//! The options for the build and the setup of an agent, and their lines in `agent get`.

use anyhow::{Context as _, Result};
use clap::Parser;
use fleet_proto::v1::{AgentSpec, Build, Setup};
use fleet_text::words::duration;
use fleet_types::units;

use crate::commands::change::Mask;

/// Options for the build and the setup of an agent.
#[derive(Parser)]
pub struct SetupOptions {
    /// Shell command that installs into $FLEET_BUILD_DIR, which the agent can only read; '' for none
    ///
    /// The command sees no HOME, and runs while the previous version serves. Its failure stops the
    /// change. Other nodes get the result before the agent moves there.
    #[arg(long, value_name = "COMMAND")]
    build: Option<String>,
    /// A file or folder of the agent that the build gets; replaces the present list; '' for none
    #[arg(long, value_name = "PATH")]
    build_input: Vec<String>,
    /// A variable of the agent that the build gets; replaces the present list; '' for none
    #[arg(long, value_name = "NAME")]
    build_variable: Vec<String>,
    /// Longest run time of the build, up to 6h [default: 30m]
    #[arg(long, value_parser = units::duration_s, value_name = "TIME")]
    build_timeout: Option<u64>,
    /// Shell command that prepares the agent's HOME; '' for none
    ///
    /// The command runs before the agent starts: on each new node, and after a change of the agent's
    /// files or variables. Its failure stops the change.
    #[arg(long, value_name = "COMMAND")]
    setup: Option<String>,
    /// Longest run time of the setup, up to 6h [default: 30m]
    #[arg(long, value_parser = units::duration_s, value_name = "TIME")]
    setup_timeout: Option<u64>,
}

impl SetupOptions {
    /// Writes what the options state into a specification.
    pub(super) fn write(self, spec: &mut AgentSpec, mask: &mut Mask) -> Result<()> {
        if let Some(command) = self.build {
            let build = Build { command, ..spec.build.take().unwrap_or_default() };
            let build = Some(build).filter(|it| !it.command.is_empty());
            mask.set("build", &mut spec.build, Some(build));
        }
        let stated = |list: Vec<String>| -> Option<Vec<String>> {
            (!list.is_empty()).then(|| list.into_iter().filter(|it| !it.is_empty()).collect())
        };
        let (inputs, variables) = (stated(self.build_input), stated(self.build_variable));
        let seconds = self.build_timeout.map(|it| it.try_into().unwrap_or(u32::MAX));
        if inputs.is_some() || variables.is_some() || seconds.is_some() {
            let build = spec.build.as_mut().context("the agent has no build: add --build")?;
            mask.set("build", &mut build.inputs, inputs);
            mask.set("build", &mut build.variables, variables);
            mask.set("build", &mut build.timeout_seconds, seconds);
        }
        if let Some(command) = self.setup {
            let setup = Setup { command, ..spec.setup.take().unwrap_or_default() };
            let setup = Some(setup).filter(|it| !it.command.is_empty());
            mask.set("setup", &mut spec.setup, Some(setup));
        }
        if let Some(seconds) = self.setup_timeout {
            let setup =
                spec.setup.as_mut().context("--setup-timeout needs a setup: add --setup")?;
            let seconds = seconds.try_into().unwrap_or(u32::MAX);
            mask.set("setup", &mut setup.timeout_seconds, Some(seconds));
        }
        Ok(())
    }
}

/// Returns the command of a setup, with its timeout if that is stated.
pub(super) fn lines(setup: &Setup) -> String {
    let command = setup.command.trim_end();
    match setup.timeout_seconds {
        0 => command.into(),
        seconds => format!("{command}\n(timeout {})", duration(seconds.into())),
    }
}

/// Returns the lines of a build, which are those of a setup and the inputs.
pub(super) fn build_lines(build: &Build) -> String {
    let step = Setup { command: build.command.clone(), timeout_seconds: build.timeout_seconds };
    let variables = build.variables.iter().map(|name| format!("${name}"));
    let inputs: Vec<String> = build.inputs.iter().cloned().chain(variables).collect();
    match inputs.is_empty() {
        true => lines(&step),
        false => format!("{}\n(inputs {})", lines(&step), inputs.join(", ")),
    }
}
