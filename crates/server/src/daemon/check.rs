//! Checks the configuration for `run --check-config`.

use anyhow::{Context, Result};
use fleet_host::runtimes::Runtimes;
use fleet_runtime::Config;

/// Checks all that a start of the daemon reads: its settings, the runtime definitions and the
/// certificate for webhooks.
///
/// # Errors
/// The first thing that is wrong, with its file.
pub fn check(config: &Config) -> Result<()> {
    config.check()?;
    Runtimes::load(&config.runtime_dirs, &config.runtime_variables)?;
    config.webhooks.iter().try_for_each(crate::webhooks::check).context("[webhooks]")?;
    Ok(())
}
