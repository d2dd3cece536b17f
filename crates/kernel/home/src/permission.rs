//! Permissions to read the HOMEs of a node.
//!
//! A HOME contains credentials, so a node may read only the HOMEs that the leader wants it to copy.
//! The leader gives the reader a permission, and the source a key to check the permission. Each
//! node has a key of its own, so that no node can make permissions for another node.
//!
//! A signature has no end, so the source also requires that the reader is among its [`Readers`].

use std::{collections::BTreeSet, sync::Mutex};

use fleet_proto::{
    convert::host::parse_agent,
    host::{AgentKey, HomeReader, HomeReaders},
};
use fleet_types::{AgentId, NodeId};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

type Hash = Hmac<Sha256>;

fn hash(key: &[u8], parts: &[&[u8]]) -> Hash {
    let mut hash = Hash::new_from_slice(key).expect("a key may have any length");
    for part in parts {
        // The length keeps the parts apart.
        hash.update(&u64::try_from(part.len()).unwrap_or(u64::MAX).to_be_bytes());
        hash.update(part);
    }
    hash
}

/// Returns the key of a node. `secret` is known to voters only.
pub fn key(secret: &[u8], node: NodeId) -> Vec<u8> {
    let key = hash(secret, &[b"permissions to read HOMEs", &node.0.to_be_bytes()]);
    key.finalize().into_bytes().to_vec()
}

/// The right of a node to read a HOME.
pub struct Permission<'a> {
    /// Agent with this HOME.
    pub agent: &'a AgentId,
    /// Unix user id of the agent.
    pub uid: u32,
    /// Latest generation of the agent that the permission covers.
    pub generation: u64,
    /// The node that may read.
    pub reader: NodeId,
}

impl Permission<'_> {
    fn hash(&self, key: &[u8]) -> Hash {
        let (uid, generation) = (self.uid.to_be_bytes(), self.generation.to_be_bytes());
        let agent = self.agent.to_string();
        hash(key, &[agent.as_bytes(), &uid, &generation, &self.reader.0.to_be_bytes()])
    }

    /// Signs the permission with the key of the node that has the HOME.
    pub fn sign(&self, key: &[u8]) -> Vec<u8> {
        self.hash(key).finalize().into_bytes().to_vec()
    }

    /// Returns whether the leader signed this permission.
    pub fn is_signed(&self, key: &[u8], signature: &[u8]) -> bool {
        !key.is_empty() && self.hash(key).verify_slice(signature).is_ok()
    }
}

type Named = BTreeSet<(AgentId, NodeId)>;

/// The nodes that may read the HOMEs on this node, as a leader has last named them.
#[derive(Default)]
pub struct Readers(Mutex<Named>);

impl Readers {
    /// Takes the leader's list. An incomplete list only adds readers.
    pub fn set(&self, list: &HomeReaders) {
        let parse = |reader: &HomeReader| {
            let key: &AgentKey = reader.agent.as_ref()?;
            Some((parse_agent(&key.fleet, &key.agent).ok()?, NodeId(reader.node_id)))
        };
        let named: &mut Named = &mut self.0.lock().expect("no holder panics");
        if list.is_complete {
            named.clear();
        }
        named.extend(list.readers.iter().filter_map(parse));
    }

    /// Returns whether `reader` may read the files of an agent.
    pub fn includes(&self, agent: &AgentId, reader: NodeId) -> bool {
        self.0.lock().expect("no holder panics").contains(&(agent.clone(), reader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_stays_until_a_leader_has_chosen_another_keeper() {
        let agent: AgentId = "shop/support".parse().unwrap();
        let readers = Readers::default();
        let after = |node_id: u64, is_complete: bool| {
            let key = Some(fleet_proto::convert::host::agent_key(&agent));
            readers.set(&HomeReaders {
                readers: vec![HomeReader { node_id, agent: key }],
                is_complete,
            });
            [2, 3].map(|node| readers.includes(&agent, NodeId(node)))
        };
        assert_eq!(after(2, false), [true, false]);
        assert_eq!(after(3, false), [true, true], "the leader has not decided");
        assert_eq!(after(3, true), [false, true]);
    }

    #[test]
    fn a_permission_is_for_one_reader_one_agent_and_one_source() {
        let agent: AgentId = "shop/support".parse().unwrap();
        let other: AgentId = "shop/mail".parse().unwrap();
        let own = key(b"secret", NodeId(1));
        let permission = Permission { agent: &agent, uid: 7, generation: 3, reader: NodeId(2) };
        let signature = permission.sign(&own);
        assert!(permission.is_signed(&own, &signature));
        assert!(!permission.is_signed(&key(b"secret", NodeId(3)), &signature));
        assert!(!permission.is_signed(&[], &signature), "the node has no key yet");
        for forged in [
            Permission { agent: &other, ..permission },
            Permission { uid: 8, ..permission },
            Permission { generation: 4, ..permission },
            Permission { reader: NodeId(3), ..permission },
        ] {
            assert!(!forged.is_signed(&own, &signature));
        }
    }
}
