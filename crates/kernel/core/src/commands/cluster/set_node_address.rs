//! Records that a node is reached at another address.

use fleet_types::NodeId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::NodeAddress,
    rejection::Rejection,
    state::State,
};

/// Changes the address of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetNodeAddress {
    /// The node.
    pub node: NodeId,
    /// The new address.
    pub address: NodeAddress,
}

impl Apply for SetNodeAddress {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let mut node = state.require_node(self.node)?.clone();
        let mut others = state.nodes().values().filter(|other| other.id != self.node);
        if let Some(holder) = others.find(|other| other.address.peer == self.address.peer) {
            let (address, holder) = (self.address.api.clone(), holder.name.clone());
            return Err(Rejection::NodeAddressTaken { address, holder });
        }
        (node.address, node.revision) = (self.address.clone(), revision);
        state.put_node(node);
        Ok(Outcome::Done(revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        commands::{Operation, apply},
        tests::fixtures::{command, with_nodes},
    };

    #[test]
    fn a_node_gets_an_address_that_no_other_has() {
        let (mut state, nodes) = with_nodes(2);
        let taken = state.nodes()[&nodes[1]].address.clone();
        let mut set = |address: NodeAddress| {
            let set = Operation::SetNodeAddress(SetNodeAddress { node: nodes[0], address });
            apply(&mut state, 2_000, &command(set))
        };
        let refused = set(taken);
        assert!(matches!(refused, Err(Rejection::NodeAddressTaken { .. })), "{refused:?}");
        let at = |port: u16| format!("192.0.2.7:{port}");
        let new = NodeAddress { api: at(7400), peer: at(7401), lease: at(7402) };
        set(new.clone()).unwrap();
        assert_eq!(state.nodes()[&nodes[0]].address, new);
    }
}
