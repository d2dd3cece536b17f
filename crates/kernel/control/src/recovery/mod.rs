//! Continues a cluster that lost its majority, or all of its voters.
//!
//! With a voter that is left, `survivor.rs`:
//!
//! 1. [`Survivor::open`] reads everything that the voter knows, while its daemon is stopped.
//! 2. [`Survivor::check_others`] refuses when the other voters could do better.
//! 3. The operator confirms that each other voter is off. Otherwise agents would run twice.
//! 4. [`Survivor::recover`] writes new storage with this node as the only voter, and keeps the old.
//!
//! `fleet_core::recovered` says how the new state keeps agents from running twice.
//!
//! This folder may import the folders before it, `data_dir` and `backup`.

mod survivor;

use std::{io, path::PathBuf, time::Duration};

use fleet_client::{Identity, connect_node};
use fleet_core::{Node, Role};
use fleet_proto::error::reason;
use fleet_raft::{OpenError, Position, Saved, ask_position};
use fleet_types::NodeId;
use futures::future::join_all;

pub use self::survivor::Survivor;
use crate::data_dir::DataDirError;

/// Longest time to wait for the answer of another voter.
const PATIENCE: Duration = Duration::from_secs(3);

/// The reason why a cluster is not recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A daemon runs in the data directory.
    #[error("the daemon runs here: stop it first with `systemctl stop fleet-cluster`")]
    Runs,
    /// The voter's storage cannot be used.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The machine has no state.
    #[error(
        "this machine is a worker and does not know the state of the cluster: run the command on a \
         voter that is left, or restore a backup with `fleet-cluster restore`"
    )]
    Worker,
    /// There is no other voter.
    #[error(
        "{0} is the only voter, so nothing is lost: start its daemon with `systemctl start \
         fleet-cluster`"
    )]
    Alone(String),
    /// Enough voters are left.
    #[error(
        "{others} answers, and together with this voter that is a majority: start the daemon here \
         with `systemctl start fleet-cluster`. Nothing is lost then"
    )]
    Majority {
        /// Names of the voters that answer.
        others: String,
    },
    /// Another voter knows more.
    #[error(
        "{other} knows of more changes than this voter: run `fleet-cluster recover` on {other} \
         instead"
    )]
    KnowsMore {
        /// Name of the other voter.
        other: String,
    },
    /// Another voter still runs.
    #[error(
        "{others} still runs, but cannot continue the cluster: stop it there with `systemctl \
         disable --now fleet-cluster fleet-guard@{{strict,sticky,pinned}}`, then run this command \
         again"
    )]
    StillRuns {
        /// Names of the voters that answer.
        others: String,
    },
    /// The cluster continues on another voter already.
    #[error(
        "{other} continues the cluster without this voter: to use this machine again, remove its data \
         directory {}, and join it to {other}",
        data.display()
    )]
    Recovered {
        /// Name of the other voter.
        other: String,
        /// The data directory of this machine.
        data: PathBuf,
    },
    /// A file cannot be written.
    #[error("cannot write to {}", path.display())]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The keys of this voter cannot be used.
    #[error("the keys of this voter cannot be used: {0}")]
    Keys(crate::auth::pki::PkiError),
}

/// A voter other than the one on this machine.
#[derive(Clone, Debug)]
pub struct OtherVoter {
    /// Number of the node.
    pub node: NodeId,
    /// Name of the node.
    pub name: String,
    /// The `host:port` of its peer listener.
    address: String,
}

fn names(voters: &[&OtherVoter]) -> String {
    voters.iter().map(|voter| voter.name.as_str()).collect::<Vec<_>>().join(" and ")
}

/// Returns the position of another voter's log; none if the voter does not answer.
async fn ask(identity: &Identity, me: NodeId, other: &OtherVoter) -> Option<Position> {
    let channel = connect_node(identity, other.node, &other.address).ok()?;
    let asked = tokio::time::timeout(PATIENCE, ask_position(channel, me, other.node)).await.ok()?;
    match asked {
        Ok(position) => Some(position),
        // The voter knows that this node was removed.
        Err(status) if reason(&status).as_deref() == Some("NODE_NOT_FOUND") => {
            Some(Position { term: u64::MAX, index: u64::MAX })
        }
        Err(_) => None,
    }
}

/// Returns the voters that answer, with the positions of their logs.
pub async fn answering<'a>(
    identity: &Identity,
    me: NodeId,
    voters: &'a [OtherVoter],
) -> Vec<(&'a OtherVoter, Position)> {
    let answers = join_all(voters.iter().map(|voter| ask(identity, me, voter))).await;
    voters.iter().zip(answers).filter_map(|(voter, known)| Some((voter, known?))).collect()
}

/// Returns all nodes that a state knows. Some workers may have become voters since.
pub fn nodes_of(saved: &Saved) -> Vec<OtherVoter> {
    let nodes = saved.state.nodes().values();
    let other = |node: &Node| OtherVoter {
        node: node.id,
        name: node.name.to_string(),
        address: node.address.peer.clone(),
    };
    nodes.map(other).collect()
}

/// Returns the voters that a state knows. They include nodes that were about to get a vote.
pub fn voters_of(saved: &Saved) -> Vec<OtherVoter> {
    let nodes = saved.state.nodes();
    let mut addresses = saved.voters.clone();
    let named = nodes.values().filter(|node| node.role == Role::Voter);
    addresses.extend(named.map(|node| (node.id, node.address.peer.clone())));
    let name = |id: NodeId| nodes.get(&id).map_or_else(|| id.to_string(), |it| it.name.to_string());
    let other = |(node, address)| OtherVoter { node, name: name(node), address };
    addresses.into_iter().map(other).collect()
}
