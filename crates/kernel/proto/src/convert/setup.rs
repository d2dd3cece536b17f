//! Conversions of the setup of an agent to and from the API.

use fleet_core::model::Setup;
use fleet_types::limits::{COMMAND_WORD_BYTES_MAX, START_TIMEOUT_S_MAX};
use tonic::Status;

use crate::{error::invalid_field, v1};

/// Folder in HOME that holds the results of the setup. Copies and backups lack the folder.
pub const FOLDER: &str = ".fleet-setup";

/// Checks a setup of the API.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field and advice.
pub fn parse(setup: v1::Setup) -> Result<Box<Setup>, Status> {
    parse_step("setup", setup.command, setup.timeout_seconds).map(Box::new)
}

/// Checks the command and the timeout of the field `key` of a specification.
pub(super) fn parse_step(key: &str, command: String, seconds: u32) -> Result<Setup, Status> {
    let field: String = format!("agent.spec.{key}.command");
    let invalid = |why: &str| invalid_field("COMMAND_INVALID", &field, "", why);
    if command.trim().is_empty() {
        return Err(invalid(&format!("is empty: state a command, or leave the {key} out")));
    }
    if command.contains('\0') {
        return Err(invalid("holds a NUL, which no shell can read: remove it"));
    }
    if command.len() > COMMAND_WORD_BYTES_MAX {
        return Err(invalid(&format!(
            "has {} bytes, and at most {COMMAND_WORD_BYTES_MAX} are possible: put a long script \
             into `files`",
            command.len()
        )));
    }
    if seconds > START_TIMEOUT_S_MAX {
        let field: String = format!("agent.spec.{key}.timeout_seconds");
        let why = format!("{seconds} s is too long: use at most {START_TIMEOUT_S_MAX} s");
        return Err(invalid_field("LIMIT_REACHED", &field, &seconds.to_string(), why));
    }
    Ok(Setup { command, timeout_seconds: seconds })
}

pub(super) fn show(setup: &Setup) -> v1::Setup {
    v1::Setup { command: setup.command.clone(), timeout_seconds: setup.timeout_seconds }
}
