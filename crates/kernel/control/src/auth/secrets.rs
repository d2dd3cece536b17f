//! Derives secrets instead of storing them.
//!
//! Each secret is the HMAC-SHA-256 of its purpose, under a key that only voters hold. This has four
//! effects:
//!
//! - Every agent has a gateway token of its own, with 256 bits, which is the same on every node and
//!   after every restart.
//! - An agent that is created again under an old name gets another token, because uids are never
//!   reused.
//! - No secret is in the log.
//! - A caller that asks for a join token again, because the answer was lost, gets the same token.

use fleet_types::{AgentId, RequestId, TokenId};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// Returns the secret for a purpose.
pub(super) fn derive(key: &[u8; 32], what: &str) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("any length is a key");
    mac.update(what.as_bytes());
    mac.finalize().into_bytes().into()
}

/// Returns the key with which the ids of a fleet's erased guests are hashed.
pub fn erasure_key(key: &[u8; 32], fleet: &fleet_types::FleetName) -> [u8; 32] {
    derive(key, &format!("erased guests\0{fleet}"))
}

/// Returns the key that encrypts a result in its HOME. `revision` is that of the attempt's start.
pub fn result_key(key: &[u8; 32], task: u64, revision: u64) -> Vec<u8> {
    derive(key, &format!("result of a task\0{task}\0{revision}")).to_vec()
}

/// Returns the keyed hash of a guest's id, which the tunings of the gateways compute, too.
///
/// Case and plus signs do not count, because the gateways accept several spellings of an id.
pub fn hash_guest(erasure_key: &[u8; 32], guest: &str) -> u64 {
    let hash: [u8; 32] = derive(erasure_key, &guest.to_lowercase().replace(":+", ":"));
    u64::from_be_bytes(*hash.first_chunk().expect("32 bytes"))
}

/// Returns the gateway token of an agent, as 64 hexadecimal digits.
pub(crate) fn agent_token(key: &[u8; 32], id: &AgentId, uid: u32) -> String {
    const_hex::encode(derive(key, &format!("gateway token\0{id}\0{uid}")))
}

/// Returns the secret of the join token that a request creates.
pub fn join_secret(key: &[u8; 32], request: &RequestId, id: &TokenId) -> [u8; 32] {
    derive(key, &format!("join token\0{request}\0{id}"))
}

/// Returns the secret of the grant that a request creates.
pub fn grant_secret(key: &[u8; 32], request: &RequestId, id: &TokenId) -> [u8; 32] {
    derive(key, &format!("grant\0{request}\0{id}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log stores such hashes. The gateways find this one in the fixture `erasures-1`.
    #[test]
    fn the_hash_of_a_guest_never_changes() {
        let key: [u8; 32] = erasure_key(&[1; 32], &"cafe".parse().unwrap());
        let hash: u64 = hash_guest(&key, "WhatsApp:+15550001");
        assert_eq!(format!("{hash:016x}"), "e1f751e1520909e7");
    }

    #[test]
    fn tokens_are_stable_and_differ() {
        let (a, b): (AgentId, AgentId) = ("f/a".parse().unwrap(), "f/b".parse().unwrap());
        assert_eq!(agent_token(&[1; 32], &a, 5), agent_token(&[1; 32], &a, 5));
        assert_ne!(agent_token(&[1; 32], &a, 5), agent_token(&[1; 32], &a, 6));
        assert_ne!(agent_token(&[1; 32], &a, 5), agent_token(&[1; 32], &b, 5));
        assert_ne!(agent_token(&[1; 32], &a, 5), agent_token(&[2; 32], &a, 5));
        let join = |key: u8, request: &str, id: &str| {
            join_secret(&[key; 32], &request.parse().unwrap(), &id.parse().unwrap())
        };
        let secret = join(1, "one", "00aa00aa00aa");
        assert_eq!(secret, join(1, "one", "00aa00aa00aa"));
        assert_ne!(secret, join(2, "one", "00aa00aa00aa"));
        assert_ne!(secret, join(1, "other", "00aa00aa00aa"));
        assert_ne!(secret, join(1, "one", "00aa00aa00ab"));
    }
}
