//! Rejects assignments that are outdated or meant for another node.

use std::io;

use fleet_process::GroupError;
use fleet_proto::host::AssignRequest;
use fleet_types::{AgentId, Epoch, InvalidName, NodeId};

use crate::assignments::Assignments;

/// Reason why an assignment was rejected. Nothing of a rejected assignment takes effect.
#[derive(Debug, thiserror::Error)]
pub enum AssignError {
    /// The assignment is for another node.
    #[error("this is node {0}")]
    WrongNode(NodeId),
    /// The assignment is for an epoch that is not in force.
    #[error("the epoch in force is {0}")]
    StaleEpoch(Epoch),
    /// A leader with a later term has already sent assignments.
    #[error("a leader of the later term {0} has already sent assignments")]
    StaleTerm(u64),
    /// The same leader has already sent a later message.
    #[error("the leader has already sent a later message")]
    Late,
    /// The assignment contains an invalid agent name.
    #[error("the assignment contains an invalid agent name")]
    Malformed(#[from] InvalidName),
    /// The task of an agent has not processed its earlier orders yet.
    #[error("agent {0} has not processed earlier orders yet; send the complete assignment again")]
    Busy(AgentId),
    /// The assignment could not be written to disk.
    #[error("cannot write the assignments to disk")]
    Ledger(#[from] io::Error),
    /// The kernel has refused the rules for the ports of an agent.
    #[error("cannot update the port filter")]
    PortFilter(#[source] io::Error),
    /// A HOME of an earlier cluster still has a uid that a new agent may get.
    #[error("cannot give the HOMEs of an earlier cluster to root: repair or remove that folder")]
    OldHomes(#[source] io::Error),
    /// A control group could not be created.
    #[error(transparent)]
    Group(#[from] GroupError),
}

/// Sender and recipient of a message from a leader.
pub struct Addressee {
    /// Term of the leader.
    pub term: u64,
    /// The receiving node.
    pub node: NodeId,
    /// Epoch of that node.
    pub epoch: Epoch,
}

impl Addressee {
    /// Rejects a message that is not meant for this node in its current epoch, or that comes from
    /// an old leader.
    pub fn check(&self, meant: &Self) -> Result<(), AssignError> {
        if meant.node != self.node {
            return Err(AssignError::WrongNode(self.node));
        }
        if meant.epoch != self.epoch || meant.epoch.0 == 0 {
            return Err(AssignError::StaleEpoch(self.epoch));
        }
        if meant.term < self.term {
            return Err(AssignError::StaleTerm(self.term));
        }
        Ok(())
    }
}

/// Returns whether the leader has already sent a later message. A call can outlast its connection
/// and arrive after later calls.
pub fn is_late(known: &Assignments, new: &AssignRequest) -> bool {
    let is_of = (known.term, known.epoch) == (new.term, new.epoch);
    new.number > 0 && is_of && new.number <= known.number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_message_of_the_same_leader_is_rejected() {
        let said =
            |term, epoch, number| AssignRequest { term, epoch, number, ..AssignRequest::default() };
        let mut known = Assignments::default();
        known.apply(said(5, 7, 3)).unwrap();
        for (new, late) in [
            (said(5, 7, 2), true),
            (said(5, 7, 3), true),
            (said(5, 7, 4), false),
            (said(6, 7, 1), false),
            (said(5, 8, 1), false),
            (said(5, 7, 0), false),
        ] {
            assert_eq!(is_late(&known, &new), late, "{new:?}");
        }
    }

    #[test]
    fn an_assignment_for_another_node_epoch_or_old_term_is_rejected() {
        let at = |term, node, epoch| Addressee { term, node: NodeId(node), epoch: Epoch(epoch) };
        let here = at(5, 1, 7);
        assert!(here.check(&at(5, 1, 7)).is_ok());
        assert!(here.check(&at(6, 1, 7)).is_ok(), "a later leader");
        assert!(matches!(here.check(&at(5, 2, 7)), Err(AssignError::WrongNode(NodeId(1)))));
        for epoch in [0, 6, 8] {
            let refused = here.check(&at(5, 1, epoch));
            assert!(matches!(refused, Err(AssignError::StaleEpoch(Epoch(7)))), "{epoch}");
        }
        assert!(matches!(here.check(&at(4, 1, 7)), Err(AssignError::StaleTerm(5))));
        assert!(at(5, 1, 0).check(&at(5, 1, 0)).is_err(), "without a lease nothing is placed");
    }
}
