//! The options for the setup of an agent, and its lines in `agent get`.

use anyhow::{Context as _, Result};
use clap::Parser;
use fleet_proto::v1::{AgentSpec, Setup};
use fleet_text::words::duration;
use fleet_types::units;

use crate::commands::change::Mask;

/// Options for the setup of an agent.
#[derive(Parser)]
pub struct SetupOptions {
    /// Shell command that prepares the agent, such as an installation into $FLEET_SETUP_DIR; '' for
    /// none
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
