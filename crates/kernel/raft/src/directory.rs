//! Knows at which addresses the other nodes are.
//!
//! The membership of Raft has only the address that a node had when it became a member, so the
//! state decides. A node that has just moved may be needed to change the state, though. Such a node
//! says its address when it asks for votes.

use std::{collections::BTreeMap, sync::Arc};

use fleet_types::NodeId;
use parking_lot::Mutex;

use crate::applied::SharedState;

/// An address that a node has said itself.
struct Said {
    /// The address that the state had at that time. Once the state has another one, it is newer.
    recorded: String,
    address: String,
}

/// The addresses of all nodes.
pub(crate) struct Directory {
    applied: Arc<SharedState>,
    said: Mutex<BTreeMap<NodeId, Said>>,
}

impl Directory {
    pub(crate) fn new(applied: Arc<SharedState>) -> Self {
        Self { applied, said: Mutex::default() }
    }

    fn recorded(&self, node: NodeId) -> Option<String> {
        self.applied.read(|applied| Some(applied.state.nodes().get(&node)?.address.peer.clone()))
    }

    /// Returns the address of a node's peer listener; none if the state does not know the node.
    pub(crate) fn find(&self, node: NodeId) -> Option<String> {
        let recorded = self.recorded(node)?;
        let said = self.said.lock();
        let newer = said.get(&node).filter(|said| said.recorded == recorded);
        Some(newer.map_or(recorded, |said| said.address.clone()))
    }

    /// Notes the address that a node says. A node that only asks for its removal says none.
    pub(crate) fn note(&self, node: NodeId, address: String) {
        if let Some(recorded) = self.recorded(node).filter(|_| !address.is_empty()) {
            self.said.lock().insert(node, Said { recorded, address });
        }
    }
}
