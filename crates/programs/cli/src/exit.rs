//! Exit codes, as `fleet-cluster --help` lists them.

use std::{
    io::{Write, stderr},
    process::ExitCode,
};

use fleet_client::JoinError;
pub use fleet_client::is_unanswered;
use fleet_manifest::{Refusal, apply::CHANGE_FAILED};
use tonic::{Code, Status};

use crate::{keys::message, own_node::join_error};

/// Exit code of wrong usage.
pub const USAGE: u8 = 2;

/// Exit code of `status` and `doctor` when something is wrong.
pub const UNHEALTHY: u8 = 6;

/// Exit code when the named thing does not exist.
pub const NOT_FOUND: u8 = 4;

/// Exit code when the cluster or an agent refuses.
pub const REFUSED: u8 = 5;

/// Exit code when the reader of the output is gone, as with `| head`. Shells use this code for
/// SIGPIPE.
pub const READER_GONE: u8 = 141;

/// Exit code when the user pressed Ctrl+C. Shells use this code for SIGINT.
pub const INTERRUPTED: u8 = 130;

/// The command waited too long for its result.
#[derive(Debug)]
pub struct TimedOut(pub String);

impl std::fmt::Display for TimedOut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TimedOut {}

/// A refusal with a complete explanation, which may have several lines.
#[derive(Debug)]
pub struct Refused {
    /// The explanation.
    pub text: String,
    /// Exit code of the command.
    pub exit: u8,
}

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Refused {}

fn of_status(status: &Status) -> u8 {
    match status.code() {
        _ if is_unanswered(status) => 3,
        Code::NotFound => NOT_FOUND,
        Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::ResourceExhausted
        | Code::Aborted
        | Code::PermissionDenied
        | Code::Unauthenticated => REFUSED,
        _ => 1,
    }
}

/// Returns the message of a failed call. A broken connection has its cause instead of a message.
fn in_words(status: &Status) -> String {
    match std::error::Error::source(status) {
        Some(_) => format!("the connection to the node failed: {}", fleet_client::cause(status)),
        None => message(status),
    }
}

/// Returns the exit code for an error.
pub fn code_of(error: &anyhow::Error) -> u8 {
    if let Some(status) = error.downcast_ref::<Status>() {
        return of_status(status);
    }
    if let Some(refused) = error.downcast_ref::<Refused>() {
        return refused.exit;
    }
    if let Some(refusal) = error.downcast_ref::<Refusal>() {
        return match refusal.reason.as_str() {
            CHANGE_FAILED | "AGENT_FAILED" => 1,
            "WAIT_TIMED_OUT" => 7,
            _ => of_status(&Status::new(refusal.code, "")),
        };
    }
    if error.downcast_ref::<TimedOut>().is_some() {
        return 7;
    }
    match join_error(error) {
        Some(JoinError::Refused(status)) if !is_unanswered(status) => 5,
        Some(_) => 3,
        _ => 1,
    }
}

/// Returns whether the reader of the output is gone.
fn reader_is_gone(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<std::io::Error>();
    io.is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

/// Returns the message of an error, followed by its stable reason if it has one.
pub fn describe(error: &anyhow::Error) -> String {
    if let Some(status) = error.downcast_ref::<Status>() {
        let reason = fleet_proto::error::reason(status);
        let reason = reason.unwrap_or_else(|| format!("{:?}", status.code()));
        return format!("{} [{reason}]", in_words(status));
    }
    match join_error(error) {
        // The TLS library describes the bytes of another program with the names of its own types.
        Some(join @ JoinError::NotACluster { address, source })
            if source.kind() == std::io::ErrorKind::InvalidData =>
        {
            let why = "another program answers there";
            format!("{address} is not a fleet-cluster API port: {why} [{}]", join.reason())
        }
        Some(join) => format!("{join} [{}]", join.reason()),
        _ => chain(error),
    }
}

/// Joins an error and its causes. A failed call among them ends the list, because its own text and
/// its causes show the insides of libraries.
fn chain(error: &anyhow::Error) -> String {
    let mut parts = Vec::new();
    for cause in error.chain() {
        if let Some(status) = cause.downcast_ref::<Status>() {
            parts.push(in_words(status));
            break;
        }
        parts.push(cause.to_string());
    }
    parts.join(": ")
}

/// Prints a line to standard error. Ignores a failure, so that a daemon whose log is gone still
/// ends with the right code.
fn say(line: impl std::fmt::Display) {
    let line = line.to_string();
    let line = crate::output::escape::visible(&line);
    let _ = writeln!(stderr(), "{}", fleet_runtime::journal::last_error(&line));
}

/// Prints the error of a command, if there is one, and returns the exit code.
pub fn code(result: anyhow::Result<ExitCode>) -> ExitCode {
    let error = match result {
        Ok(code) => return code,
        Err(error) => error,
    };
    if reader_is_gone(&error) {
        return ExitCode::from(READER_GONE);
    }
    say(format_args!("error: {}", describe(&error)));
    if let Some(status) = error.downcast_ref::<Status>()
        && status.code() == Code::Unavailable
        && let Some(hint) = hint(fleet_proto::error::reason(status).as_deref())
    {
        say(format_args!("hint: {hint}"));
    }
    ExitCode::from(code_of(&error))
}

/// Returns the next step after a call that was unavailable for `reason`.
fn hint(reason: Option<&str>) -> Option<&'static str> {
    match reason {
        Some("NODE_UNREACHABLE") => None,
        Some("AGENT_AWAY" | "AGENT_MOVED") => Some(
            "`fleet-cluster agent explain` says why the agent does not run, and `fleet-cluster \
                  status` names blocked ports",
        ),
        _ => Some(
            "check that most voters run, with `systemctl status fleet-cluster` on each of them",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_call_asks_for_an_upgrade() {
        assert!(describe(&Status::unimplemented("").into()).contains("upgrade all nodes"));
    }

    #[test]
    fn an_absent_agent_does_not_send_the_operator_to_the_voters() {
        assert!(hint(Some("AGENT_AWAY")).unwrap().contains("agent explain"));
        assert!(hint(None).unwrap().contains("most voters"));
    }

    #[test]
    fn a_failed_call_inside_another_error_is_no_dump() {
        let broken = Status::from_error(Box::new(std::io::Error::from_raw_os_error(104)));
        let said = "the connection to the node failed: connection reset by peer";
        let wrapped = anyhow::Error::from(JoinError::Refused(broken)).context("reading");
        assert!(describe(&wrapped).ends_with(said), "{}", describe(&wrapped));
    }

    #[test]
    fn an_error_has_its_reason_and_a_missing_reader_is_no_error() {
        let missing = anyhow::Error::from(Status::not_found("no agent demo/a1"));
        assert_eq!(describe(&missing), "no agent demo/a1 [NotFound]");
        assert_eq!(code_of(&missing), 4);
        let gone = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        assert!(reader_is_gone(&gone.into()) && !reader_is_gone(&missing));
    }
}
