//! Reads an operator's texts for owners, and names the keys of a bot that an owner edits.

use std::collections::{BTreeMap, BTreeSet};

use fleet_types::{letters::steers_terminal, limits::NOTICE_BYTES_MAX};
use tonic::Status;

use super::files;
use crate::{error::invalid_field, v1::Bot};

/// Reads the code of a currency, which may be empty.
pub(super) fn parse_currency(code: &str) -> Result<String, Status> {
    if matches!(code.len(), 0 | 3) && code.bytes().all(|it| it.is_ascii_alphabetic()) {
        return Ok(code.to_ascii_uppercase());
    }
    let why = "is no code of a currency: write three letters, such as EUR or USD";
    Err(invalid_field("PRICE_INVALID", "fleet.currency", code, why))
}

/// Reads one line of text for an owner.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` for a text that is too long or has control characters.
pub fn parse_notice(field: &str, text: &str) -> Result<String, Status> {
    let text = text.trim();
    if text.len() > NOTICE_BYTES_MAX
        || text.chars().any(|it| it.is_control() || steers_terminal(it))
    {
        let why = format!("write one line of plain text with at most {NOTICE_BYTES_MAX} bytes");
        return Err(invalid_field("NOTICE_INVALID", field, text, why));
    }
    Ok(text.into())
}

/// A key of a bot that its owner can edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerKey {
    /// The persona.
    Persona,
    /// The apology.
    Apology,
    /// The audience, with the invited guests of all channels.
    Audience,
}

impl OwnerKey {
    /// All keys.
    pub const ALL: [Self; 3] = [Self::Persona, Self::Apology, Self::Audience];

    /// Returns the key as manifests write it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Persona => "persona",
            Self::Apology => "apology",
            Self::Audience => "audience",
        }
    }

    /// Returns the key with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.as_str() == name)
    }

    /// Returns the digest of this key with its value. Records store such digests, so the
    /// computation must not change.
    pub fn digest(self, bot: &Bot) -> String {
        let mut guests = BTreeSet::new();
        let value: &str = match self {
            Self::Persona => &bot.persona,
            Self::Apology => &bot.apology,
            Self::Audience => {
                for (name, channel) in &bot.channels {
                    guests.extend(channel.invited.iter().map(|id| [name.as_str(), id.trim()]));
                }
                bot.audience_name()
            }
        };
        let parts = [self.as_str(), value].into_iter().chain(guests.into_iter().flatten());
        files::digest(parts.map(str::as_bytes))
    }

    /// Returns the entry of an agent's `owner_digests` that notes the operator's value of this key,
    /// which an owner replaces. Records store such entries, too.
    pub fn note_replaced(self, bot: &Bot) -> String {
        format!("{}={}", self.as_str(), self.digest(bot))
    }

    /// Returns the digest in an entry of [`OwnerKey::note_replaced`] for this key.
    pub fn replaced_in(self, entry: &str) -> Option<&str> {
        entry.strip_prefix(self.as_str())?.strip_prefix('=')
    }

    /// Copies the value of this key from one bot to another.
    pub fn copy(self, from: &Bot, to: &mut Bot) {
        match self {
            Self::Persona => to.persona.clone_from(&from.persona),
            Self::Apology => to.apology.clone_from(&from.apology),
            Self::Audience => {
                to.audience = from.audience;
                for (name, channel) in &mut to.channels {
                    if let Some(known) = from.channels.get(name) {
                        channel.invited.clone_from(&known.invited);
                    }
                }
            }
        }
    }
}

/// Returns the keys of an agent's bot whose present values its owner has written.
pub(super) fn owner_edited_keys(agent: &fleet_core::Agent) -> Vec<String> {
    let Some((edits, bot)) = agent.edits.as_ref().zip(agent.wanted().bot.as_ref()) else {
        return Vec::new();
    };
    let bot = super::bots::bot(bot);
    let edited =
        OwnerKey::ALL.into_iter().filter(|it| edits.owner_digests.contains(&it.digest(&bot)));
    edited.map(|key| key.as_str().into()).collect()
}

/// Returns the digests of the operator's values that the owner of a bot has replaced, by key.
pub(super) fn replaced_digests(agent: &fleet_core::Agent) -> BTreeMap<String, String> {
    let replaced = |name: String| {
        let (key, entries) = (OwnerKey::named(&name)?, &agent.edits.as_ref()?.owner_digests);
        Some((name, entries.iter().find_map(|it| key.replaced_in(it))?.to_owned()))
    };
    owner_edited_keys(agent).into_iter().filter_map(replaced).collect()
}
