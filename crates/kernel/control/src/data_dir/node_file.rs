//! `node.json`, the file that says who a node is and how it reaches the cluster.

use fleet_core::NodeAddress;
use fleet_proto::v1::{Member, Role};
use fleet_types::{ClusterId, LeaseProfile, NodeId, NodeName};
use serde::{Deserialize, Serialize};

/// The content of `node.json`, which says who this node is and how it reaches the cluster.
#[derive(Clone, Debug)]
pub struct NodeFile {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// The node's name.
    pub name: NodeName,
    /// Random id of the data directory.
    pub storage: String,
    /// The addresses at which others reach the node.
    pub address: NodeAddress,
    /// The address that the node's listeners bind, without a port.
    pub listen: String,
    /// True for a voter, false for a worker.
    pub voter: bool,
    /// True for the node that created the cluster, while it is a voter.
    pub first: bool,
    /// The cluster's profile of lease timings.
    pub profile: LeaseProfile,
    /// The voters through which this node reaches the cluster.
    pub members: Vec<Member>,
    /// Number of the last recovery that this node knows; 0 for none. Its agents from the time
    /// before have ended.
    pub recovery: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    cluster: String,
    node: u64,
    name: String,
    storage: String,
    api_address: String,
    peer_address: String,
    lease_address: String,
    listen: String,
    voter: bool,
    first: bool,
    profile: String,
    members: Vec<StoredMember>,
    #[serde(default, skip_serializing_if = "is_zero")]
    recovery: u32,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredMember {
    node: u64,
    api_address: String,
    peer_address: String,
    lease_address: String,
}

impl NodeFile {
    /// Returns the text of `node.json`.
    pub(super) fn to_json(&self) -> String {
        let member = |m: &Member| StoredMember {
            node: m.node_id,
            api_address: m.api_address.clone(),
            peer_address: m.peer_address.clone(),
            lease_address: m.lease_address.clone(),
        };
        let stored = Stored {
            cluster: self.cluster.to_string(),
            node: self.node.0,
            name: self.name.to_string(),
            storage: self.storage.clone(),
            api_address: self.address.api.clone(),
            peer_address: self.address.peer.clone(),
            lease_address: self.address.lease.clone(),
            listen: self.listen.clone(),
            voter: self.voter,
            first: self.first,
            profile: self.profile.to_string(),
            members: self.members.iter().map(member).collect(),
            recovery: self.recovery,
        };
        serde_json::to_string_pretty(&stored).expect("plain values have a JSON form")
    }

    /// Reads the text of `node.json`, or returns why the text is invalid.
    pub(super) fn from_json(text: &str) -> Result<Self, String> {
        let stored: Stored = serde_json::from_str(text).map_err(|e| e.to_string())?;
        let member = |m: StoredMember| Member {
            node_id: m.node,
            api_address: m.api_address,
            peer_address: m.peer_address,
            lease_address: m.lease_address,
            role: Role::Voter.into(),
        };
        Ok(Self {
            cluster: stored.cluster.parse().map_err(|e| format!("cluster: {e}"))?,
            node: NodeId(stored.node),
            name: stored.name.parse().map_err(|e| format!("name: {e}"))?,
            storage: stored.storage,
            address: NodeAddress {
                api: stored.api_address,
                peer: stored.peer_address,
                lease: stored.lease_address,
            },
            listen: stored.listen,
            voter: stored.voter,
            first: stored.first,
            profile: stored.profile.parse().map_err(|e| format!("profile: {e}"))?,
            members: stored.members.into_iter().map(member).collect(),
            recovery: stored.recovery,
        })
    }
}
