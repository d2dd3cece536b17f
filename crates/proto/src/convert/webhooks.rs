//! Reads the paths on which an agent gets webhooks.

use std::collections::BTreeSet;

use tonic::Status;

use super::api::check_words;
use crate::error::invalid_field;

/// Checks the form of a public or stored path.
pub(super) fn check_path(field: &str, path: &str) -> Result<(), Status> {
    let is_whole: bool = path.starts_with('/') && path.chars().all(|it| it.is_ascii_graphic());
    let above: &str = path.strip_suffix("/*").unwrap_or(path);
    if !is_whole || above.contains(['*', '?', '#', '%', ';', '\\']) {
        let why: &str = "write a path like /hooks/agent, or /hooks/* for everything below /hooks";
        return Err(invalid_field("PATH_INVALID", field, path, why));
    }
    Ok(())
}

/// Reads the stored paths of an agent. Returns them sorted, and each once.
pub(super) fn parse_stored_paths(paths: &[String]) -> Result<Box<[String]>, Status> {
    let field: &str = "agent.spec.stored_paths";
    check_words(field, paths.iter())?;
    paths.iter().try_for_each(|path| check_path(field, path))?;
    Ok(paths.iter().cloned().collect::<BTreeSet<String>>().into_iter().collect())
}
