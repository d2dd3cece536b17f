//! The things that all commands need from the server: the keys of this machine's node, and the
//! errors of joining. `without_server.rs` replaces this file in a build without the server.

use std::path::Path;

use anyhow::Result;
use fleet_client::{Context, JoinError};
use fleet_control::data_dir::{DataDir, DataDirError};
use fleet_runtime::Config;
use fleet_server::setup::{self, SetupError};

use crate::args::CONFIG;

fn data_dir(config: &Path) -> Result<DataDir> {
    // A mistake in the daemon's settings must not keep an operator from the cluster.
    let settings = match config == Path::new(CONFIG) {
        true => Config::load(config, false).unwrap_or_default(),
        false => Config::load(config, true)?,
    };
    Ok(DataDir::new(&settings.data_dir))
}

/// Returns whether this machine is a node of `cluster`, and that cluster refuses the certificates
/// of operators.
pub fn have_certificates_ended(config: &Path, cluster: &str) -> bool {
    data_dir(config).is_ok_and(|data| {
        data.have_certificates_ended()
            && data.load().is_ok_and(|it| it.cluster.to_string() == cluster)
    })
}

/// Creates a context for one command with the keys of this machine; none if the machine is no node.
pub fn context(config: &Path) -> Result<Option<Context>> {
    match setup::root_context(&data_dir(config)?) {
        Ok(context) => Ok(Some(context)),
        Err(SetupError::DataDir(DataDirError::Missing(_))) => Ok(None),
        Err(error @ (SetupError::DataDir(DataDirError::NeedsRoot(_)) | SetupError::Worker(_))) => {
            anyhow::bail!("{error}, or name a context file with --context")
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the reason why this machine could not join, if that is the `error`.
pub fn join_error(error: &anyhow::Error) -> Option<&JoinError> {
    match error.downcast_ref() {
        Some(SetupError::Join(join)) => Some(join),
        _ => None,
    }
}
