//! The keys with which voters encrypt values.
//!
//! The first key is the cluster's `agent-token.key`. A later key is first only *stored*, and
//! becomes *active* once every voter has it. The newest active key encrypts, and every key
//! decrypts. Keys are only added and activated, so voters can merge their keyrings in any order.
//!
//! The file of the later keys has one line for each key: `NUMBER HEX stored|active`.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_client::private_file;
use fleet_proto::v1::SealingKey;
use fleet_types::limits::SEALING_KEYS_MAX;

use super::recovery_code::RecoveryCode;

/// The later keys by number and value, each with whether the key is active.
type Later = BTreeMap<(u32, [u8; 32]), bool>;

/// The keys of one voter. Clones share the keys.
#[derive(Clone)]
pub struct Keyring(Arc<Shared>);

struct Shared {
    first: [u8; 32],
    later: Mutex<Later>,
    /// The file of the later keys. Writers hold this lock, so that readers never wait for a disk.
    file: Mutex<Option<PathBuf>>,
    replacing: tokio::sync::Mutex<()>,
}

fn merged(mut later: Later, keys: &[SealingKey]) -> Option<Later> {
    for key in keys {
        *later.entry((key.number, key.key.as_slice().try_into().ok()?)).or_default() |= key.active;
    }
    // Several leaders may each have added a last key.
    (later.len() <= 2 * SEALING_KEYS_MAX).then_some(later)
}

fn text_of(later: &Later) -> String {
    let line = |((number, key), is_active): (&(u32, [u8; 32]), &bool)| {
        let state: &str = if *is_active { "active" } else { "stored" };
        format!("{number} {} {state}\n", const_hex::encode(key))
    };
    later.iter().map(line).collect()
}

fn parse_line(line: &str) -> Option<((u32, [u8; 32]), bool)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [number, key, state @ ("active" | "stored")] = words[..] else { return None };
    Some(((number.parse().ok()?, const_hex::decode_to_array(key).ok()?), state == "active"))
}

impl Keyring {
    fn with(first: [u8; 32], later: Later, file: Option<PathBuf>) -> Self {
        let replacing: tokio::sync::Mutex<()> = tokio::sync::Mutex::default();
        Self(Arc::new(Shared { first, later: later.into(), file: file.into(), replacing }))
    }

    /// Returns the keyring of a new cluster.
    pub fn new(first: [u8; 32]) -> Self {
        Self::with(first, Later::new(), None)
    }

    /// Reads the later keys from a message; none if they are malformed.
    pub(crate) fn from_wire(first: [u8; 32], keys: &[SealingKey]) -> Option<Self> {
        Some(Self::with(first, merged(Later::new(), keys)?, None))
    }

    /// Reads the `text` of `file`, which also gets all changes; none if the text is malformed.
    pub(crate) fn from_file(first: [u8; 32], text: &str, file: PathBuf) -> Option<Self> {
        Some(Self::with(first, text.lines().map(parse_line).collect::<Option<_>>()?, Some(file)))
    }

    fn later(&self) -> MutexGuard<'_, Later> {
        self.0.later.lock().expect("no holder panics")
    }

    /// Returns the content of the file.
    pub(crate) fn to_text(&self) -> String {
        text_of(&self.later())
    }

    /// Returns the later keys for another voter, the oldest first.
    pub(crate) fn to_wire(&self) -> Vec<SealingKey> {
        let key = |((number, key), active): (&(u32, [u8; 32]), &bool)| SealingKey {
            number: *number,
            key: key.to_vec(),
            active: *active,
        };
        self.later().iter().map(key).collect()
    }

    /// Returns a copy that later changes do not reach.
    pub(crate) fn snapshot(&self) -> Self {
        Self::with(self.0.first, self.later().clone(), None)
    }

    /// Returns the key that encrypts.
    pub fn current(&self) -> [u8; 32] {
        self.later().iter().rfind(|(_, active)| **active).map_or(self.0.first, |((_, key), _)| *key)
    }

    /// Returns all keys, the newest first.
    pub fn all(&self) -> Vec<[u8; 32]> {
        self.later().keys().rev().map(|(_, key)| *key).chain([self.0.first]).collect()
    }

    /// Returns the recovery code for new backups.
    pub fn code(&self) -> RecoveryCode {
        RecoveryCode::of(&self.current())
    }

    /// Returns a new random key that is not active; none if the keyring is full.
    pub(crate) fn generate(&self) -> Option<SealingKey> {
        let later: MutexGuard<'_, Later> = self.later();
        let number: u32 = later.keys().next_back().map_or(0, |(it, _)| *it).checked_add(1)?;
        let key: Vec<u8> = rand::random::<[u8; 32]>().to_vec();
        (later.len() < SEALING_KEYS_MAX).then_some(SealingKey { number, key, active: false })
    }

    /// Waits until no other replacement of the key runs on this voter.
    pub async fn begin_replacing(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.replacing.lock().await
    }

    fn merge_blocking(&self, keys: &[SealingKey]) -> io::Result<()> {
        let file: MutexGuard<'_, Option<PathBuf>> = self.0.file.lock().expect("no holder panics");
        let before: Later = self.later().clone();
        let after: Later = merged(before.clone(), keys)
            .ok_or_else(|| io::Error::other("the keys are malformed or too many"))?;
        if let Some(file) = file.as_ref().filter(|_| after != before) {
            private_file::write(file, text_of(&after).as_bytes())?;
        }
        *self.later() = after;
        Ok(())
    }

    /// Adds and activates keys. A key is on disk before it encrypts a value.
    pub(crate) async fn merge(&self, keys: Vec<SealingKey>) -> io::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let keyring: Self = self.clone();
        tokio::task::spawn_blocking(move || keyring.merge_blocking(&keys)).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file of the first format. Every later build must read it.
    const FILE: &str = "\
        1 0101010101010101010101010101010101010101010101010101010101010101 active\n\
        2 0202020202020202020202020202020202020202020202020202020202020202 stored\n";

    fn key(number: u8, active: bool) -> SealingKey {
        SealingKey { number: number.into(), key: vec![number; 32], active }
    }

    #[test]
    fn the_newest_active_key_encrypts_and_a_late_message_undoes_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("keys");
        let keyring = Keyring::from_file([0; 32], FILE, file.clone()).unwrap();
        assert_eq!((keyring.current(), keyring.all()), ([1; 32], vec![[2; 32], [1; 32], [0; 32]]));
        keyring.merge_blocking(&[key(2, true)]).unwrap();
        keyring.merge_blocking(&[key(1, true), key(2, false)]).unwrap();
        assert_eq!(keyring.current(), [2; 32]);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), FILE.replace("stored", "active"));
        assert!(Keyring::from_file([0; 32], &FILE[..100], file).is_none());
        drop(folder);
        assert!(keyring.merge_blocking(&[key(3, true)]).is_err());
        assert_eq!(keyring.current(), [2; 32], "a key that is not on disk encrypts nothing");
    }
}
