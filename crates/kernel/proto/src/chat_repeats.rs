//! Converts the choice about repeats of chats between numbers, words and plain values.

use tonic::Status;

use crate::{error::invalid_field, v1::ChatRepeats};

impl From<Option<bool>> for ChatRepeats {
    fn from(allows: Option<bool>) -> Self {
        match allows {
            None => Self::Unspecified,
            Some(false) => Self::Never,
            Some(true) => Self::AfterLoss,
        }
    }
}

impl ChatRepeats {
    /// Returns whether repeats are allowed; none if this value does not choose.
    pub fn allows(self) -> Option<bool> {
        (self != Self::Unspecified).then_some(self == Self::AfterLoss)
    }

    /// Reads a field of a request, and returns the same as [`Self::allows`].
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an unknown number.
    pub fn parse(field: &str, number: i32) -> Result<Option<bool>, Status> {
        Self::try_from(number).map(Self::allows).map_err(|_| {
            let why =
                format!("{number} is no choice: use CHAT_REPEATS_NEVER or CHAT_REPEATS_AFTER_LOSS");
            invalid_field("INVALID_ARGUMENTS", field, &number.to_string(), why)
        })
    }

    /// Returns the word for options, manifests and headers.
    pub fn word(self) -> &'static str {
        match self {
            Self::Unspecified => "default",
            Self::Never => "never",
            Self::AfterLoss => "after-loss",
        }
    }

    /// Reads a [`Self::word`].
    ///
    /// # Errors
    /// Names the valid words.
    pub fn from_word(word: &str) -> Result<Self, String> {
        [Self::Unspecified, Self::Never, Self::AfterLoss]
            .into_iter()
            .find(|it| it.word() == word)
            .ok_or_else(|| format!("\"{word:.40}\" is unknown: write never, after-loss or default"))
    }
}
