//! The leader's observations of one node, from which the node's conditions follow.
//!
//! A sign is the latest measurement, without any delay. Daemons take the measurements themselves,
//! so that no agent can cause a sign. A measurement that is missing or outdated is left out.

use alloc::{collections::BTreeMap, string::String};

use fleet_types::NodeId;

/// The result of a check. A failure has its cause in words, such as "10.0.0.3:7401: no answer".
pub type Check = Result<(), String>;

/// The signs of one node. The default stands for a node of which the leader knows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signs {
    /// Results of the other nodes' calls to the API port and the peer port of this node, by caller.
    pub calls: BTreeMap<NodeId, Call>,
    /// Reason why the leader's orders do not reach the node, whoever else reaches it.
    pub unordered: Option<String>,
    /// Time for which the node has missed the leaders' regular calls, by its own count, in
    /// milliseconds. Unlike a leader's count, it outlasts elections.
    pub uncalled_ms: u64,
    /// Results of the daemon's own connections to model providers, by the URL of the route.
    pub providers: BTreeMap<String, Check>,
    /// Description of a disk of HOMEs that files of other programs have filled.
    pub full_disk: Option<String>,
    /// Description of a disk that fails or hangs, so that the node does not renew its lease.
    pub failed_disk: Option<String>,
    /// Typical duration of the latest syncs on the slowest disk, in milliseconds.
    pub sync_ms: Option<u64>,
    /// True if that disk is the one of the HOMEs, and not that of the data directory.
    pub are_homes_slowest: bool,
}

/// The result of a call from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// A large message went there and back.
    Works,
    /// The caller got no connection. The text names the addresses and the error.
    Blocked(String),
    /// The caller got a connection, but a large message did not return. The text names the address.
    Stalls(String),
}
