//! The errors of this crate, with a code for an exit or for a status.

use fleet_proto::error::reason;
use tonic::{Code, Status};

use crate::keys::message;

/// A failure with a complete explanation, which may be too long for a status.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The code, which also chooses the exit code of a command.
    pub code: Code,
    /// The stable reason.
    pub reason: String,
    /// The explanation, in one or more lines.
    pub text: String,
}

impl Refusal {
    pub(crate) fn new(code: Code, reason: &str, text: String) -> Self {
        Self { code, reason: reason.into(), text }
    }

    /// Returns the refusal of a mistake in a manifest.
    pub(crate) fn invalid(text: String) -> Self {
        Self::new(Code::InvalidArgument, "MANIFEST_INVALID", text)
    }

    /// Returns a refusal with the code and the reason of a failed call.
    pub(crate) fn after(status: &Status, text: String) -> Self {
        match reason(status) {
            Some(reason) => Self { code: status.code(), reason, text },
            None => Self::new(status.code(), "MANIFEST_STEP_FAILED", text),
        }
    }

    /// Returns the refusal for any error of this crate.
    pub fn of(error: &anyhow::Error) -> Self {
        match (error.downcast_ref::<Self>(), error.downcast_ref::<Status>()) {
            (Some(refusal), _) => refusal.clone(),
            (_, Some(status)) => Self::after(status, message(status)),
            _ => Self::invalid(format!("{error:#}")),
        }
    }
}

/// Returns the message of a refusal with its stable reason.
pub(crate) fn why(status: &Status) -> String {
    let why = match status.code() {
        Code::Unimplemented => {
            "the node that leads runs an older version: upgrade it first".to_owned()
        }
        _ => message(status),
    };
    let reason = reason(status).unwrap_or_else(|| format!("{:?}", status.code()));
    format!("{why} [{reason}]")
}
