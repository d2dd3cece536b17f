//! The errors of this crate, with a code for an exit or for a status.

use fleet_proto::error::{metadata, reason};
use tonic::{Code, Status};

use crate::keys::message;

/// Keys of the metadata that a refusal takes over from a failed call.
const KEPT_KEYS: [&str; 6] = ["agent", "bound", "field", "node", "subject", "value"];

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
    /// The metadata for a status.
    pub metadata: Vec<(&'static str, String)>,
}

impl Refusal {
    /// Returns a refusal without metadata.
    pub fn new(code: Code, reason: &str, text: String) -> Self {
        Self { code, reason: reason.into(), text, metadata: Vec::new() }
    }

    /// Adds an entry to the metadata, unless its value is empty.
    #[must_use]
    pub fn with(mut self, key: &'static str, value: String) -> Self {
        if !value.is_empty() {
            self.metadata.push((key, value));
        }
        self
    }

    /// Returns the refusal of a mistake in a manifest.
    pub(crate) fn invalid(text: String) -> Self {
        Self::new(Code::InvalidArgument, "MANIFEST_INVALID", text)
    }

    /// Returns a refusal with the code and the reason of a failed call.
    pub(crate) fn after(status: &Status, text: String) -> Self {
        let reason = reason(status).unwrap_or_else(|| "MANIFEST_STEP_FAILED".into());
        let kept = KEPT_KEYS.into_iter().filter_map(|key| Some((key, metadata(status, key)?)));
        Self { code: status.code(), reason, text, metadata: kept.collect() }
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
    let reason = reason(status).unwrap_or_else(|| format!("{:?}", status.code()));
    format!("{} [{reason}]", message(status))
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        Self::after(&status, why(&status))
    }
}

impl From<anyhow::Error> for Refusal {
    fn from(error: anyhow::Error) -> Self {
        error.downcast::<Status>().map_or_else(|other| Self::of(&other), Self::from)
    }
}
