//! Masks a text that arrives in pieces, wherever the pieces divide a secret.

use super::{Masks, WITHHELD, with_masks};

/// Fewest new bytes for which the text is searched again, so that tiny pieces become larger ones.
const GROWTH_BYTES_MIN: usize = 32;

/// Returns whether a character separates words. Chinese has punctuation, but no spaces.
pub(super) fn is_gap(character: char) -> bool {
    character.is_whitespace() || !character.is_ascii() && !character.is_alphanumeric()
}

/// The end of a text, which waits because the next piece may complete a secret in it.
///
/// The length of that end does not depend on whether it resembles a secret. A reader could
/// otherwise test a guess by watching what waits.
#[derive(Default)]
pub struct Pieces {
    held: String,
    /// Number of the first bytes of `held` that [`Self::flush`] has returned already.
    returned: usize,
    /// Length of `held` from which it is searched again.
    next_search: usize,
}

impl Pieces {
    /// Adds a piece, and returns the masked text that no later piece can change.
    pub fn push(&mut self, masks: &Masks, piece: &str) -> String {
        self.held += piece;
        if self.held.len() < self.next_search {
            return String::new();
        }
        let hidden: Vec<bool> = self.hidden(masks);
        let settled: usize = self.held.len().saturating_sub(masks.gapped_bytes_max);
        let mut characters = self.held[..self.held.floor_char_boundary(settled)].char_indices();
        let gap: Option<(usize, char)> = characters.rfind(|(at, it)| is_gap(*it) && !hidden[*at]);
        let end: usize = gap.map_or(0, |(at, it)| at + it.len_utf8());
        let shown: String = self.shown(masks, &hidden, end);
        self.held.drain(..end);
        self.returned = self.returned.saturating_sub(end);
        // The steps grow with the text, because a text without gaps would take quadratic time.
        self.next_search = self.held.len() + GROWTH_BYTES_MIN.max(self.held.len() / 8);
        shown
    }

    /// Returns all text that waits, masked. A secret that goes on later is masked from here on.
    pub fn flush(&mut self, masks: &Masks) -> String {
        if self.returned == self.held.len() {
            return String::new();
        }
        let shown: String = self.shown(masks, &self.hidden(masks), self.held.len());
        self.returned = self.held.len();
        shown
    }

    fn hidden(&self, masks: &Masks) -> Vec<bool> {
        let mut hidden: Vec<bool> = masks.hidden_bytes(&self.held);
        // A short secret counts only as a word of its own, which it may be after a flush.
        if self.returned > 0 {
            let alone: Vec<bool> = masks.hidden_bytes(&self.held[self.returned..]);
            hidden[self.returned..].iter_mut().zip(alone).for_each(|(it, alone)| *it |= alone);
        }
        hidden
    }

    fn shown(&self, masks: &Masks, hidden: &[bool], end: usize) -> String {
        match self.held.get(self.returned..end) {
            None | Some("") => String::new(),
            Some(_) if masks.is_blind => WITHHELD.into(),
            Some(text) => with_masks(text, &hidden[self.returned..]),
        }
    }
}
