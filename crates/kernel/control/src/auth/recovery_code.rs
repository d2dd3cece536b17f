//! The recovery code, which opens the keys in a backup.
//!
//! The code is derived from a key that only voters hold. So nothing new is stored, and root on any
//! voter can print the code again. People copy the code from paper, therefore it has no letters
//! that look like digits, and a checksum tells a mistyped code from that of another cluster.

use std::{fmt, str::FromStr};

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest, Sha256};

use super::secrets::derive;

/// Random bytes of a code.
const SECRET_BYTES: usize = 14;
/// Bytes of a code, with its checksum.
const CODE_BYTES: usize = SECRET_BYTES + 1;
/// Characters of a code without the hyphens. Each stands for five bits.
const CODE_CHARS: usize = CODE_BYTES * 8 / 5;
/// Characters between two hyphens.
const GROUP_CHARS: usize = 4;
/// The characters of a code: no I, L, O and U.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/// The code that opens the keys in a cluster's backups.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryCode([u8; SECRET_BYTES]);

/// A text that is no recovery code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCode {
    /// The text has another number of characters.
    #[error("a recovery code has {CODE_CHARS} letters and digits, but this one has {0}")]
    Length(usize),
    /// The text has a character that no code has.
    #[error("a recovery code has no {0:?}")]
    Character(char),
    /// The checksum does not match.
    #[error("the recovery code is mistyped: one or more characters are wrong")]
    Mistyped,
}

fn checksum(secret: &[u8; SECRET_BYTES]) -> u8 {
    Sha256::digest(secret)[0]
}

/// Returns the number that a character stands for. Forgives letters that look like digits.
fn value_of(character: char) -> Result<u8, InvalidCode> {
    let meant = match character.to_ascii_uppercase() {
        'O' => '0',
        'I' | 'L' => '1',
        other => other,
    };
    let position = ALPHABET.iter().position(|known| char::from(*known) == meant);
    let value = position.and_then(|position| u8::try_from(position).ok());
    value.ok_or(InvalidCode::Character(character))
}

impl FromStr for RecoveryCode {
    type Err = InvalidCode;

    fn from_str(text: &str) -> Result<Self, InvalidCode> {
        let typed = text.chars().filter(|it| !it.is_whitespace() && *it != '-');
        let values = typed.map(value_of).collect::<Result<Vec<u8>, InvalidCode>>()?;
        if values.len() != CODE_CHARS {
            return Err(InvalidCode::Length(values.len()));
        }
        let bits = values.iter().fold(0_u128, |bits, value| bits << 5 | u128::from(*value));
        let bytes = bits.to_be_bytes();
        let (_, bytes) = bytes.split_at(bytes.len() - CODE_BYTES);
        let (secret, check) = bytes.split_first_chunk().expect("a code is longer than its secret");
        if checksum(secret) != check[0] {
            return Err(InvalidCode::Mistyped);
        }
        Ok(Self(*secret))
    }
}

impl fmt::Debug for RecoveryCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryCode")
    }
}

impl RecoveryCode {
    /// Returns the code of the cluster whose voters hold the key `root`.
    pub fn of(root: &[u8; 32]) -> Self {
        let derived = derive(root, "recovery code");
        Self(*derived.first_chunk().expect("32 bytes are enough"))
    }

    /// Returns the code as text, for people to write down.
    pub fn reveal(&self) -> String {
        let bytes = self.0.iter().copied().chain([checksum(&self.0)]);
        let bits = bytes.fold(0_u128, |bits, byte| bits << 8 | u128::from(byte));
        let mut text = String::new();
        for position in 0..CODE_CHARS {
            if position > 0 && position.is_multiple_of(GROUP_CHARS) {
                text.push('-');
            }
            let value = bits >> (5 * (CODE_CHARS - 1 - position)) & 31;
            text.push(char::from(ALPHABET[usize::try_from(value).expect("five bits")]));
        }
        text
    }

    fn key(&self, salt: &[u8; 32]) -> LessSafeKey {
        let code = Sha256::digest(self.0).into();
        let key = derive(&code, &format!("keys in a backup\0{}", const_hex::encode(salt)));
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("32 bytes are a key"))
    }

    /// Encrypts the keys of a backup. They open only together with the same `about`.
    ///
    /// Each `salt` must be used only once.
    pub(crate) fn seal(&self, salt: &[u8; 32], about: &[u8], keys: &[u8]) -> Vec<u8> {
        let mut bytes = keys.to_vec();
        self.key(salt)
            .seal_in_place_append_tag(nonce(), Aad::from(about), &mut bytes)
            .expect("the keys are short");
        bytes
    }

    /// Returns the keys of a backup; none if they were encrypted under another code, or if the keys
    /// or `about` were changed.
    pub(crate) fn open(&self, salt: &[u8; 32], about: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut bytes = sealed.to_vec();
        let keys = self.key(salt).open_in_place(nonce(), Aad::from(about), &mut bytes).ok()?;
        Some(keys.to_vec())
    }
}

/// Returns the nonce, which can be constant because each key encrypts only once.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_can_be_copied_from_paper() {
        let code = RecoveryCode::of(&[7; 32]);
        let text = code.reveal();
        assert_eq!(text.len(), 29, "six groups of four: {text}");
        assert_eq!(text.parse(), Ok(code.clone()));
        let typed = format!(" {}\n", text.to_lowercase().replace('-', " ").replace('0', "o"));
        assert_eq!(typed.parse(), Ok(code.clone()));
        assert_ne!(RecoveryCode::of(&[8; 32]), code);
        assert!(!format!("{code:?}").contains(&text[..4]));
    }

    #[test]
    fn a_mistyped_code_is_told_from_a_wrong_one() {
        let text = RecoveryCode::of(&[7; 32]).reveal();
        assert_eq!(text[1..].parse::<RecoveryCode>(), Err(InvalidCode::Length(23)));
        assert_eq!("U".parse::<RecoveryCode>(), Err(InvalidCode::Character('U')));
        let last = if text.ends_with('0') { '1' } else { '0' };
        let mistyped = format!("{}{last}", &text[..text.len() - 1]);
        assert_eq!(mistyped.parse::<RecoveryCode>(), Err(InvalidCode::Mistyped));
    }

    #[test]
    fn keys_open_only_with_their_code_and_their_backup() {
        let (code, salt) = (RecoveryCode::of(&[7; 32]), [3; 32]);
        let sealed = code.seal(&salt, b"a backup", b"keys");
        assert_eq!(code.open(&salt, b"a backup", &sealed).as_deref(), Some(&b"keys"[..]));
        assert_eq!(code.open(&salt, b"another", &sealed), None);
        assert_eq!(code.open(&[4; 32], b"a backup", &sealed), None);
        assert_eq!(RecoveryCode::of(&[8; 32]).open(&salt, b"a backup", &sealed), None);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(code.open(&salt, b"a backup", &changed), None, "byte {at}");
        }
    }
}
