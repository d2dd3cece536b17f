//! Forwards calls that this node does not answer, from a voter to the leader and from a worker to a
//! voter.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use fleet_client::{Identity, connect_any_member, connect_for_one_call};
use fleet_proto::{error::status, v1::Member};
use fleet_raft::Node;
use fleet_types::NodeId;
use tokio::sync::watch;
use tokio_util::sync::DropGuard;
use tonic::{Code, Status, transport::Channel};

use super::methods::Answerer;
use crate::proposer::not_leader;

/// Returns the refusal of a call that only voters may see.
fn needs_voter(members: &[Member]) -> Status {
    let addresses: Vec<&str> = members.iter().map(|it| it.api_address.as_str()).collect();
    let voters = addresses.join(", ");
    let message = format!(
        "this node is a worker, and workers must not see the values of secrets: call a voter, at \
         {voters}"
    );
    status(Code::FailedPrecondition, "VOTER_NEEDED", message, &[("voters", &voters)])
}

/// The destination of a forwarded call.
pub(crate) struct Destination {
    pub(crate) channel: Channel,
    pub(crate) address: String,
    /// The turn to report to [`ForwardedCall`].
    pub(crate) turn: usize,
}

/// A forwarded call.
///
/// If this value is dropped before [`ForwardedCall::answered`], for example because the caller gave
/// up, the next call goes to another member.
pub(crate) struct ForwardedCall {
    forwarder: Arc<Forwarder>,
    turn: usize,
    answered: bool,
}

impl ForwardedCall {
    /// Notes a call that `forwarder` forwarded, with the [`Destination::turn`] of that call.
    pub(crate) fn new(forwarder: Arc<Forwarder>, turn: usize) -> Self {
        Self { forwarder, turn, answered: false }
    }

    /// Notes that the member answered, so that the next call goes to the same member.
    pub(crate) fn answered(mut self) {
        self.answered = true;
    }
}

impl Drop for ForwardedCall {
    fn drop(&mut self) {
        if !self.answered {
            self.forwarder.skip(self.turn);
        }
    }
}

/// A connection to a node at an address.
type Link = (String, Channel);

/// Chooses the node to which a call is forwarded.
pub struct Forwarder {
    raft: Option<Node>,
    members: watch::Receiver<Vec<Member>>,
    identity: Identity,
    /// Connections by node. The flag marks those for [`Answerer::LeaderOnOwnConnection`].
    links: Mutex<BTreeMap<(NodeId, bool), Link>>,
    /// Counter that selects the member to which a worker forwards its calls.
    turn: AtomicUsize,
}

impl Forwarder {
    /// Forwards from a voter with `raft` to the leader, and from a worker to one of `members`.
    ///
    /// Workers begin with different members, so that their calls are spread over the voters.
    pub fn new(
        node: NodeId,
        raft: Option<Node>,
        members: watch::Receiver<Vec<Member>>,
        identity: Identity,
    ) -> Self {
        let turn = usize::try_from(node.0).unwrap_or(0).into();
        Self { raft, members, identity, links: Mutex::default(), turn }
    }

    /// Returns the destination of a call for the leader; none when this node leads.
    pub(crate) fn next(&self, answerer: Answerer) -> Result<Option<Destination>, Status> {
        let turn = self.turn.load(Ordering::Relaxed);
        let (node, address) = match &self.raft {
            Some(raft) => {
                let leader = raft.leader().ok_or_else(|| not_leader(None))?;
                if leader == raft.id() {
                    return Ok(None);
                }
                let address =
                    raft.read(|state| state.nodes().get(&leader).map(|n| n.address.api.clone()));
                (leader, address.ok_or_else(|| not_leader(Some(leader)))?)
            }
            None => {
                let members = self.members.borrow();
                if answerer == Answerer::LeaderNotViaWorker {
                    return Err(needs_voter(&members));
                }
                let member = members.get(turn % members.len().max(1));
                let member = member.ok_or_else(|| not_leader(None))?;
                (NodeId(member.node_id), member.api_address.clone())
            }
        };
        let is_separate = answerer == Answerer::LeaderOnOwnConnection;
        let channel = self.link((node, is_separate), address.clone())?;
        Ok(Some(Destination { channel, address, turn }))
    }

    /// Returns a new connection from a worker to a voter, which closes when the guard is dropped.
    pub(crate) fn to_voter(&self) -> Result<(Destination, DropGuard), Status> {
        let turn = self.turn.load(Ordering::Relaxed);
        let members = self.members.borrow();
        let member = members.get(turn % members.len().max(1)).ok_or_else(|| not_leader(None))?;
        let (channel, closes) =
            connect_for_one_call(&self.identity, NodeId(member.node_id), &member.api_address)?;
        Ok((Destination { channel, address: member.api_address.clone(), turn }, closes))
    }

    fn link(&self, to: (NodeId, bool), address: String) -> Result<Channel, Status> {
        let mut links = self.links.lock().expect("no holder panics");
        if let Some((at, channel)) = links.get(&to)
            && *at == address
        {
            return Ok(channel.clone());
        }
        let channel = connect_any_member(&self.identity, &address)?;
        links.insert(to, (address, channel.clone()));
        Ok(channel)
    }

    /// Selects the next member, because the member selected by `next` did not answer or knew no
    /// leader. Does nothing if another call has selected the next member already.
    fn skip(&self, next: usize) {
        let (same, after) = (Ordering::Relaxed, next.wrapping_add(1));
        let _ = self.turn.compare_exchange(next, after, same, same);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{auth::pki::Authority, network::methods::Method};

    #[tokio::test]
    async fn a_worker_stays_with_the_voter_that_answers() {
        let cluster = "0123456789abcdef".parse().unwrap();
        let identity = Authority::create(&cluster).unwrap().issue_admin().unwrap();
        let member = |node_id| Member {
            node_id,
            api_address: format!("192.0.2.{node_id}:7400"),
            ..Member::default()
        };
        let (_members, known) = watch::channel((1..=3).map(member).collect());
        let forwarder = Forwarder::new(NodeId(9), None, known, identity);
        let set_secret = Method::of("/fleet.v1.SecretService/SetSecret").answerer;
        let tail_logs = Method::of("/fleet.v1.AgentService/TailAgentLogs").answerer;
        let turn = || forwarder.next(Answerer::Leader).unwrap().unwrap().turn % 3;
        assert_eq!([turn(), turn()], [0, 0]);
        let refused = forwarder.next(set_secret).err().expect("a worker does not forward it");
        assert!(refused.message().contains("192.0.2.1:7400, 192.0.2.2:7400"), "{refused}");
        // Both calls went to the same member.
        let first = forwarder.next(tail_logs).unwrap().unwrap().turn;
        forwarder.skip(first);
        forwarder.skip(first);
        assert_eq!([turn(), turn()], [1, 1]);
        assert_eq!(
            forwarder.links.lock().unwrap().len(),
            3,
            "a call that follows a log has a connection of its own"
        );
    }
}
