//! Removes a provider's key from the provider's answers.

use std::collections::HashSet;

use hyper::body::Bytes;
use memchr::memmem;

/// Length of the pieces of a key that are removed from an error, in bytes.
const PIECE_BYTES: usize = 8;

/// Shortest key that is removed from a good answer, in bytes. A shorter key is a placeholder, such
/// as `anything`, and may be a word of the model.
const KEY_BYTES_MIN: usize = 16;

/// Returns an error or a header with stars for every piece of the key.
///
/// Pieces count, because a provider may shorten the key or escape some of its characters.
fn without_pieces(text: &[u8], key: &str) -> Vec<u8> {
    let mut masked = text.to_vec();
    let size = key.len().clamp(1, PIECE_BYTES);
    let pieces: HashSet<&[u8]> = key.as_bytes().windows(size).collect();
    for (start, _) in text.windows(size).enumerate().filter(|(_, it)| pieces.contains(it)) {
        masked[start..start + size].fill(b'*');
    }
    masked
}

/// Replaces a key by stars in an answer that arrives piece by piece.
#[derive(Clone)]
struct Mask {
    key: Vec<u8>,
    /// The end of the previous piece, if the key begins like that. A stream has no such end,
    /// because each of its events ends with a line end.
    held: Vec<u8>,
}

impl Mask {
    fn new(key: &str) -> Self {
        let key = if key.len() < KEY_BYTES_MIN { "" } else { key };
        Self { key: key.into(), held: Vec::new() }
    }

    /// Returns the bytes that may pass now.
    fn pass(&mut self, piece: Bytes) -> Bytes {
        if self.key.is_empty() {
            return piece;
        }
        let mut text = std::mem::take(&mut self.held);
        text.extend_from_slice(&piece);
        let starts: Vec<usize> = memmem::find_iter(&text, &self.key).collect();
        for start in starts {
            text[start..start + self.key.len()].fill(b'*');
        }
        let earliest = text.len().saturating_sub(self.key.len() - 1);
        if let Some(start) =
            (earliest..text.len()).find(|start| self.key.starts_with(&text[*start..]))
        {
            self.held = text.split_off(start);
        }
        text.into()
    }

    /// Returns the last bytes of a complete answer.
    fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.held).into()
    }
}

/// Removes all keys of a route: the provider's key, and the secrets in headers.
#[derive(Clone)]
pub(super) struct Masks(Vec<(String, Mask)>);

impl Masks {
    pub(super) fn new(keys: &[&str]) -> Self {
        Self(keys.iter().map(|key| ((*key).to_owned(), Mask::new(key))).collect())
    }

    /// Returns an error with stars for every piece of a key.
    pub(super) fn without_pieces(&self, text: Vec<u8>) -> Vec<u8> {
        self.0.iter().fold(text, |text, (key, _)| without_pieces(&text, key))
    }

    /// Returns the bytes of a good answer that may pass now.
    pub(super) fn pass(&mut self, piece: Bytes, is_last: bool) -> Bytes {
        self.0.iter_mut().fold(piece, |piece, (_, mask)| {
            let passed: Bytes = mask.pass(piece);
            if is_last { [passed, mask.rest()].concat().into() } else { passed }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "sk-0123456789/abcdefghij";

    #[test]
    fn a_key_is_found_wherever_the_pieces_end() {
        let text = format!("a sk {KEY}{KEY} sk-0");
        for size in 1..=text.len() {
            let mut mask = Mask::new(KEY);
            let pieces = text.as_bytes().chunks(size).map(Bytes::copy_from_slice);
            let mut passed: Vec<u8> = pieces.flat_map(|piece| mask.pass(piece)).collect();
            passed.extend(mask.rest());
            assert_eq!(
                String::from_utf8(passed).unwrap(),
                text.replace(KEY, &"*".repeat(KEY.len()))
            );
        }
        assert_eq!(Mask::new(KEY).pass("data: s\n\n".into()), "data: s\n\n", "no event waits");
    }

    #[test]
    fn an_error_loses_an_escaped_key_too() {
        let masked = without_pieces(br"bad key sk-0123456789\/abcdefghij.", KEY);
        assert_eq!(masked, br"bad key *************\***********.");
        assert_eq!(without_pieces(b"bad key", ""), b"bad key");
    }
}
