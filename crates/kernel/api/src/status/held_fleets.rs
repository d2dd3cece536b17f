//! Names the fleets that have reached their share of a node.

use fleet_control::{auth::caller::Caller, leader::Observed};
use fleet_core::State;
use fleet_proto::{problems::reasons, resource, v1::Problem};

use super::problems::{about, problem};
use crate::node_names::node_name;

/// Returns a problem for each fleet that a pool of some node has lately refused.
pub(crate) fn find(state: &State, observed: &Observed, caller: &Caller) -> Vec<Problem> {
    let action: &str = "other fleets keep their shares; let the fleet use less, or spread its \
                        agents over more nodes";
    let mut problems: Vec<Problem> = Vec::new();
    for (fleet, nodes) in observed.loads.held_back() {
        if !caller.sees(&fleet) || !state.fleets().contains_key(&fleet) {
            continue;
        }
        let describe = |(node, pools)| format!("{pools} on node {}", node_name(state, node));
        let pools: Vec<String> = nodes.into_iter().map(describe).collect();
        let message: String = format!("fleet {fleet} has used up its share: {}", pools.join("; "));
        problems.push(about(
            resource::fleet(&fleet),
            problem(reasons::FLEET_HELD_BACK, message, action),
        ));
    }
    problems
}
