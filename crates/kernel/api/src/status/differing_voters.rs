//! Names the voters whose stored state differs from that of the others.

use fleet_core::State;
use fleet_proto::{problems::reasons, v1::Problem};
use fleet_raft::Difference;

use super::problems::{about_node, problem};

fn of_voter(state: &State, difference: Difference) -> Option<Problem> {
    let Difference { voter, index, is_outvoted } = difference;
    let name = &state.nodes().get(&voter)?.name;
    let (others, first) = match is_outvoted {
        true => ("most voters", ""),
        false => (
            "other voters, and no majority agrees",
            "choose the voter whose disk you trust, and keep its vote; for each other one, ",
        ),
    };
    let message = format!(
        "after entry {index} of the log, node {voter} ({name}) had other records than {others}, so \
         it may answer and decide wrongly as the leader"
    );
    let action = format!(
        "{first}`fleet-cluster node demote {name}`, so that it does not lead; to use its vote \
         again, drain and remove the node, keep its data directory under another name for a bug \
         report, and `fleet-cluster join` again"
    );
    Some(about_node(voter, problem(reasons::VOTER_DIFFERS, message, &action)))
}

/// Returns one problem for each of the `differences`.
pub(crate) fn find(state: &State, differences: Vec<Difference>) -> Vec<Problem> {
    differences.into_iter().filter_map(|it| of_voter(state, it)).collect()
}
