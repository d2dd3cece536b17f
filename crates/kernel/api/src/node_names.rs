//! Names nodes in messages.

use fleet_core::State;
use fleet_types::NodeId;

/// Returns the name of a node, or its number if the node was removed.
pub(crate) fn node_name(state: &State, node: NodeId) -> String {
    state.nodes().get(&node).map_or_else(|| node.to_string(), |node| node.name.to_string())
}
