//! Stands for `mod.rs` in a build without the server, whose machine is never a node.

use std::path::Path;

use anyhow::Result;
use fleet_client::{Context, JoinError};

/// Returns no context, because only a context file can name the cluster.
pub fn context(_config: &Path) -> Result<Option<Context>> {
    Ok(None)
}

/// Returns no error, because this build cannot join.
pub fn join_error(_error: &anyhow::Error) -> Option<&JoinError> {
    None
}

/// Returns false, because this machine is no node.
pub fn have_certificates_ended(_config: &Path, _cluster: &str) -> bool {
    false
}
