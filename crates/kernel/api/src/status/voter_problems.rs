//! Finds the problems of consensus: too few voters, and logs that stand still.

use fleet_core::{Node, NodeStatus, Role, State};
use fleet_proto::{problems::reasons, v1::Problem};
use fleet_raft::{STALL, Stalls};
use fleet_types::NodeId;

use super::problems::{about_node, problem};

/// Returns the number of voters, and how many of them are up and not among the `lost`.
pub(crate) fn voters(state: &State, lost: &[NodeId]) -> (usize, usize) {
    let voters = state.nodes().values().filter(|node| node.role == Role::Voter);
    voters.fold((0, 0), |(all, up), node| {
        let is_up = node.status == NodeStatus::Active && !lost.contains(&node.id);
        (all + 1, up + usize::from(is_up))
    })
}

fn of_stalled(node: &Node) -> Problem {
    let message = format!(
        "node {} ({}) renews its lease, but has taken no entry of the log for {} s or more, so its \
         vote does not count",
        node.id,
        node.name,
        STALL.as_secs()
    );
    let action = "check the disk of its data directory and its port 7401 with `fleet-cluster \
                  doctor` there; a voter that receives a large snapshot recovers by itself";
    about_node(node.id, problem(reasons::VOTER_STALLED, message, action))
}

/// Returns the problems of the voters. `is_explained` says whether a node's silence has another
/// problem, or gets one soon.
pub(crate) fn find(
    state: &State,
    leader: NodeId,
    stalls: &Stalls,
    is_explained: impl Fn(&Node) -> bool,
) -> Vec<Problem> {
    let mut found: Vec<Problem> = Vec::new();
    if stalls.is_commit_stalled {
        let message = format!(
            "nothing has been committed for {} s or more: no command takes effect, no lost node is \
             fenced, and the states of nodes and agents may be out of date",
            STALL.as_secs()
        );
        let action = "bring a majority of the voters back, and check the disks of their data \
                      directories with `fleet-cluster doctor`";
        found.push(problem(reasons::NOTHING_COMMITS, message, action));
    }
    let (all, up) = voters(state, &Vec::from_iter(stalls.voters.iter().copied()));
    if let Some(leader) = state.nodes().get(&leader).filter(|_| all > 1 && up <= all / 2) {
        // Only a leader with a majority answers, so the voters run.
        let message = format!(
            "node {} ({}) leads with a majority, but only {up} of {all} voters have a lease and \
             take entries",
            leader.id, leader.name
        );
        let action = format!(
            "`fleet-cluster doctor` on the voters tries their disks, and their way to the leader \
             at {} and {}",
            leader.address.peer, leader.address.lease
        );
        found.push(problem(reasons::NO_SPARE_VOTER, message, &action));
    } else if all > 1 && up <= all / 2 + 1 {
        let message =
            format!("{up} of {all} voters are up: the loss of one more stops the cluster");
        let action =
            "bring a voter back, `fleet-cluster node promote` a worker, or join another node";
        found.push(problem(reasons::NO_SPARE_VOTER, message, action));
    }
    let stalled = stalls.voters.iter().filter_map(|id| state.nodes().get(id));
    let stalled = stalled.filter(|it| it.status == NodeStatus::Active && !is_explained(it));
    found.extend(stalled.map(of_stalled));
    found
}

#[cfg(test)]
mod tests {
    use fleet_core::Record;

    use super::*;

    /// Returns the problems of three voters, of which the first leads and the last ones are fenced.
    fn problems(fenced: u64, stalls: &Stalls, is_explained: bool) -> Vec<Problem> {
        let first: Node = fleet_control::test_records::state().nodes()[&NodeId(1)].clone();
        let voters = (1..=3).map(|id| {
            let status = if id + fenced > 3 { NodeStatus::Fenced } else { NodeStatus::Active };
            let name = format!("n{id}").parse().unwrap();
            Record::Node(Node { id: NodeId(id), name, status, ..first.clone() }.into())
        });
        find(&State::restore(voters), NodeId(1), stalls, |_| is_explained)
    }

    #[test]
    fn logs_that_stand_still_are_named_once() {
        let reasons = |stalls: Stalls, is_explained| {
            Vec::from_iter(problems(0, &stalls, is_explained).into_iter().map(|it| it.reason))
        };
        let one = Stalls { voters: [NodeId(3)].into(), ..Stalls::default() };
        assert!(reasons(Stalls::default(), false).is_empty());
        assert_eq!(reasons(one.clone(), false), ["NO_SPARE_VOTER", "VOTER_STALLED"]);
        assert_eq!(reasons(one, true), ["NO_SPARE_VOTER"]);
        let all = Stalls { is_commit_stalled: true, ..Stalls::default() };
        assert_eq!(reasons(all, false), ["NOTHING_COMMITS"]);
    }

    #[test]
    fn a_running_leader_does_not_call_its_majority_down() {
        let said = |fenced| problems(fenced, &Stalls::default(), false).remove(0).message;
        assert!(said(1).starts_with("2 of 3 voters are up"));
        assert!(said(3).starts_with("node 1 (n1) leads with a majority, but only 0 of 3"));
    }
}
