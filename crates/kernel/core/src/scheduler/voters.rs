//! Decides which nodes vote in Raft, one change at a time.
//!
//! # Problem
//! The cluster survives the loss of a minority of its voters. A voter that is gone for good must be
//! replaced before the next one fails, but a wrong change can cost the majority.
//!
//! # Choice
//! - The policy sets the number of voters. A smaller cluster uses the largest odd number of nodes,
//!   because an even number survives no more losses than the odd number below.
//! - A lost voter is replaced in two steps: another node gets a vote, then the lost one loses its
//!   own. The number of working votes therefore never drops.
//! - Without a replacement, the lost voter keeps its vote, unless an odd number of at least three
//!   other voters remains.
//! - Sick nodes get no vote. If Raft does not count a new vote for long, another node gets it.
//! - New voters come from the value of the policy's label that has the fewest voters. Among
//!   equal nodes, the lowest number wins.
//! - If one value has at least two voters more than another could have, a node of the other value
//!   gets a vote, and one of the first value loses its own.
//!
//! # Guarantees
//! Nothing changes while a majority of the voters is down.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use fleet_types::NodeId;

use crate::{
    commands::SetRole,
    model::{Node, Role, RoleCause},
    rejection::Rejection,
    state::{
        State,
        quorum::{self, count_live_voters, has_enough_voters, is_up, is_voter},
    },
};

/// Observations of the leader about a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The node has been up for a long time.
    pub steady: bool,
    /// The node has been down for a long time.
    pub gone: bool,
    /// Raft counts the vote of the node.
    pub votes: bool,
    /// The node has been up for a very long time since it got its vote, but Raft does not count the
    /// vote.
    pub stuck: bool,
}

/// Returns the value of a node's label.
fn place(node: &Node, key: Option<&str>) -> Option<String> {
    let report = node.report.as_ref()?;
    report.labels.get(key?).map(Into::into)
}

/// Returns how many nodes should vote.
fn wanted(state: &State, seen: &BTreeMap<NodeId, Seen>) -> usize {
    let rules = state.rules();
    let may = |node: &&Node| {
        let gone = seen.get(&node.id).is_some_and(|seen| seen.gone);
        let may_vote = node.may_vote && knows(node, rules);
        is_up(node) && !gone && (may_vote || node.role == Role::Voter)
    };
    let able = state.nodes().values().filter(may).count();
    let odd = if able.is_multiple_of(2) { able.saturating_sub(1) } else { able };
    odd.clamp(1, state.placement_policy().voters.into())
}

/// Returns whether a node can apply this version of the rules.
fn knows(node: &Node, rules: u32) -> bool {
    node.report.as_ref().is_some_and(|report| report.rules >= rules)
}

/// Refuses to give a node a vote if enough live nodes vote, or if its build is older than the rules
/// of the voters.
///
/// A node that was not allowed to vote before is accepted as a candidate.
pub fn check_promotion(state: &State, node: NodeId) -> Result<(), Rejection> {
    let wanted = state.require_node(node)?;
    if !knows(wanted, state.rules()) {
        return Err(Rejection::TooOld(node));
    }
    let is_new = wanted.role != Role::Voter && wanted.may_vote;
    let (voters, limit) = (count_live_voters(state), state.placement_policy().voters);
    if is_new && has_enough_voters(state) {
        return Err(Rejection::EnoughVoters { node, voters, limit });
    }
    Ok(())
}

/// Refuses to take the vote of a node if the remaining voters would have no majority without the
/// nodes in `lost`.
///
/// The leader knows of lost nodes before the state does.
pub fn check_demotion(state: &State, node: NodeId, lost: &[NodeId]) -> Result<(), Rejection> {
    let is_voter = is_voter(state.require_node(node)?);
    if is_voter { quorum::check_quorum(state, node, lost) } else { Ok(()) }
}

/// Returns the next change of a vote, if one is due.
pub fn next(state: &State, seen: &BTreeMap<NodeId, Seen>, leader: NodeId) -> Option<SetRole> {
    let policy = state.placement_policy();
    let key = policy.voters_spread_by.as_deref();
    let of = |id: NodeId| seen.get(&id).copied().unwrap_or_default();
    let voters: Vec<&Node> = state.nodes().values().filter(|node| is_voter(node)).collect();
    let alive = voters.iter().filter(|node| is_up(node)).count();
    if alive * 2 <= voters.len() {
        return None;
    }
    // Take a vote only if a majority of the remaining voters is up.
    let rest_is_safe = |node: &Node| {
        let rest_alive = alive - usize::from(is_up(node));
        rest_alive * 2 > voters.len() - 1
    };
    // A node that the leader cannot call never catches up with the log.
    let cannot_catch_up = |node: &Node| node.health.is_cut_off() && !of(node.id).votes;
    let stuck = |node: &Node| is_up(node) && (of(node.id).stuck || cannot_catch_up(node));
    // Wait until Raft counts the last vote that was given.
    let settled = voters.iter().all(|node| !is_up(node) || of(node.id).votes || stuck(node));
    if !settled {
        return None;
    }
    let mut beside: BTreeMap<Option<String>, usize> = BTreeMap::new();
    for node in voters.iter().filter(|node| is_up(node)) {
        *beside.entry(place(node, key)).or_default() += 1;
    }
    let crowd = |node: &Node| beside.get(&place(node, key)).copied().unwrap_or(0);
    let wanted = wanted(state, seen);
    let change = |node: &Node, role, cause| Some(SetRole { node: node.id, role, cause });
    let rules = state.rules();
    let least_crowded = || {
        let able = state.nodes().values().filter(|node| {
            let able = node.may_vote && is_up(node) && of(node.id).steady;
            node.role == Role::Worker && able && knows(node, rules) && !node.health.is_sick()
        });
        able.min_by_key(|node| (crowd(node), node.id))
    };

    // Without another candidate, the node may take its time.
    if let Some(node) = voters.iter().find(|node| stuck(node) && rest_is_safe(node))
        && least_crowded().is_some()
    {
        return change(node, Role::Worker, RoleCause::Gone);
    }
    let lasting = voters.iter().filter(|node| !of(node.id).gone && !stuck(node)).count();
    if lasting < wanted {
        let replaces = lasting < voters.len();
        let cause = if replaces { RoleCause::VoterGone } else { RoleCause::TooFew };
        return change(least_crowded()?, Role::Voter, cause);
    }
    let lost = voters.iter().find(|node| of(node.id).gone && rest_is_safe(node));
    // With fewer than three lasting voters, or an even number, the vote of a lost node does no
    // harm.
    let enough = lasting >= 3 && !lasting.is_multiple_of(2);
    if let Some(lost) = lost.filter(|_| enough) {
        return change(lost, Role::Worker, RoleCause::Gone);
    }
    let surplus = voters.iter().filter(|node| node.id != leader && rest_is_safe(node));
    if let Some(surplus) = surplus.max_by_key(|node| (!is_up(node), crowd(node), node.id))
        && voters.len() > wanted.max(usize::from(policy.voters))
    {
        return change(surplus, Role::Worker, RoleCause::TooMany);
    }
    let most = beside.values().max().copied().unwrap_or(0);
    let better = least_crowded().filter(|node| key.is_some() && crowd(node) + 2 <= most);
    // If a voter is down, wait. Otherwise its vote would be the one to take.
    let full = voters.len() == usize::from(policy.voters) && alive == voters.len();
    change(better.filter(|_| full)?, Role::Voter, RoleCause::Spread)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        scheduler::failover,
        tests::fixtures::{command, register, report, with_nodes},
        *,
    };
    use fleet_types::Labels;

    /// Returns a cluster with this many nodes. All may vote, and the first three do.
    fn cluster(count: u64) -> (State, Vec<NodeId>) {
        with_nodes(count)
    }

    fn steady(state: &State) -> BTreeMap<NodeId, Seen> {
        let seen = |node: &Node| Seen {
            steady: is_up(node),
            gone: !is_up(node),
            votes: node.role == Role::Voter,
            stuck: false,
        };
        state.nodes().values().map(|node| (node.id, seen(node))).collect()
    }

    fn fence(state: &mut State, node: NodeId) {
        let epoch = state.nodes()[&node].epoch;
        let reach = fleet_types::AgentClass::Strict;
        let fence = failover::fence(state, node, epoch, Evidence::ConfirmedEmpty, reach, 0, None);
        apply(state, 3_000, &command(Operation::FenceNode(fence))).unwrap();
    }

    fn set_policy(state: &mut State, policy: PlacementPolicy) {
        let set = Operation::SetPlacementPolicy(SetPlacementPolicy { policy });
        apply(state, 2_001, &command(set)).unwrap();
    }

    fn in_rack(state: &mut State, node: NodeId, rack: &str) {
        let storage = state.nodes()[&node].storage.clone();
        let labels = Labels::new([("rack".to_owned(), rack.to_owned())]).unwrap();
        let report = NodeReport { labels, ..report(255) };
        let register = RegisterNode { node, storage, held: None, report };
        apply(state, 2_000, &command(Operation::RegisterNode(register))).unwrap();
    }

    /// Carries out changes until none is due.
    fn settle(state: &mut State) -> Vec<(NodeId, Role)> {
        let mut made = Vec::new();
        while let Some(change) = next(state, &steady(state), NodeId(1)) {
            apply(state, 3_001, &command(Operation::SetRole(change))).unwrap();
            made.push((change.node, change.role));
            assert!(made.len() < 20, "it never settles: {made:?}");
        }
        made
    }

    #[test]
    fn a_lost_voter_is_replaced_before_its_vote_is_taken() {
        let (mut state, nodes) = cluster(5);
        assert_eq!(settle(&mut state), [], "three vote, as the policy says");
        fence(&mut state, nodes[2]);
        assert_eq!(settle(&mut state), [(nodes[3], Role::Voter), (nodes[2], Role::Worker)]);
        fence(&mut state, nodes[1]);
        assert_eq!(settle(&mut state), [(nodes[4], Role::Voter), (nodes[1], Role::Worker)]);
    }

    #[test]
    fn a_node_that_cannot_be_called_gets_no_vote_and_returns_one_that_does_not_count() {
        let (mut state, nodes) = cluster(5);
        fence(&mut state, nodes[2]);
        let promotion = next(&state, &steady(&state), NodeId(1)).unwrap();
        let condition = model::Condition {
            kind: model::ConditionKind::Unreachable,
            detail: "no answer".into(),
            subjects: Vec::new(),
            since: fleet_types::Timestamp(1),
        };
        let health = model::Health { conditions: [condition].into(), ..Default::default() };
        let sickness = commands::SetHealth { node: promotion.node, health };
        apply(&mut state, 3_001, &command(Operation::SetHealth(sickness))).unwrap();
        let seen = steady(&state);
        assert_eq!(next(&state, &seen, NodeId(1)).unwrap().node, nodes[4]);

        apply(&mut state, 3_002, &command(Operation::SetRole(promotion))).unwrap();
        let change = next(&state, &seen, NodeId(1)).unwrap();
        assert_eq!((change.node, change.role), (promotion.node, Role::Worker));
    }

    #[test]
    fn a_voter_that_raft_does_not_count_is_replaced() {
        let (mut state, nodes) = cluster(5);
        fence(&mut state, nodes[2]);
        let change = next(&state, &steady(&state), NodeId(1)).unwrap();
        assert_eq!((change.node, change.role), (nodes[3], Role::Voter));
        apply(&mut state, 3_001, &command(Operation::SetRole(change))).unwrap();
        let mut seen = steady(&state);
        seen.get_mut(&nodes[3]).unwrap().votes = false;
        assert_eq!(next(&state, &seen, NodeId(1)), None, "it may take its time");
        seen.get_mut(&nodes[3]).unwrap().stuck = true;
        let mut alone = seen.clone();
        alone.get_mut(&nodes[4]).unwrap().steady = false;
        assert_eq!(next(&state, &alone, NodeId(1)), None, "no other could have it");
        let change = next(&state, &seen, NodeId(1)).unwrap();
        assert_eq!((change.node, change.role), (nodes[3], Role::Worker));
        apply(&mut state, 3_002, &command(Operation::SetRole(change))).unwrap();
        let mut seen = steady(&state);
        seen.get_mut(&nodes[3]).unwrap().steady = false;
        let change = next(&state, &seen, NodeId(1)).unwrap();
        assert_eq!((change.node, change.role), (nodes[4], Role::Voter), "the next in turn");
    }

    #[test]
    fn commands_are_applied_by_rules_that_every_voter_knows() {
        let (mut state, nodes) = cluster(4);
        let old = NodeReport { rules: 0, ..report(255) };
        register(&mut state, nodes[3], old.clone());
        assert_eq!(state.rules(), RULES, "a worker applies nothing");
        assert_eq!(check_promotion(&state, nodes[3]), Err(Rejection::TooOld(nodes[3])));
        fence(&mut state, nodes[2]);
        assert_eq!(settle(&mut state), [], "nor is it given a vote");
        register(&mut state, nodes[2], report(255));
        register(&mut state, nodes[1], old);
        assert_eq!(state.rules(), 0);
        register(&mut state, nodes[1], NodeReport { rules: RULES + 1, ..report(255) });
        assert_eq!(state.rules(), RULES);
    }

    #[test]
    fn no_vote_is_taken_while_a_needed_voter_may_be_lost() {
        let (state, nodes) = cluster(4);
        let refused = |node, up| Err(Rejection::QuorumAtRisk { node, up, voters: 2 });
        assert_eq!(check_demotion(&state, nodes[1], &[]), Ok(()));
        assert_eq!(check_demotion(&state, nodes[1], &[nodes[2]]), refused(nodes[1], 1));
        assert_eq!(check_demotion(&state, nodes[2], &[nodes[2]]), Ok(()));
        assert_eq!(check_demotion(&state, nodes[3], &[nodes[2]]), Ok(()), "it has none");
    }

    #[test]
    fn no_more_nodes_get_a_vote_than_the_policy_allows() {
        let (mut state, nodes) = cluster(4);
        let node = nodes[3];
        let set = |state: &mut State, node, role| {
            let set = SetRole { node, role, cause: RoleCause::Operator };
            apply(state, 3_000, &command(Operation::SetRole(set))).unwrap();
        };
        let refused = Rejection::EnoughVoters { node, voters: 3, limit: 3 };
        assert_eq!(check_promotion(&state, node), Err(refused.clone()));
        set(&mut state, node, Role::Worker);
        fence(&mut state, nodes[1]);
        assert_eq!(settle(&mut state), [], "none else may vote");
        register(&mut state, nodes[1], report(255));
        // The node may replace a lost voter from now on.
        assert_eq!(check_promotion(&state, node), Ok(()));
        set(&mut state, node, Role::Voter);
        assert_eq!(
            (state.nodes()[&node].role, state.nodes()[&node].may_vote),
            (Role::Worker, true)
        );
        assert_eq!(check_promotion(&state, node), Err(refused));
        fence(&mut state, nodes[1]);
        assert_eq!(settle(&mut state), [(node, Role::Voter), (nodes[1], Role::Worker)]);
    }

    #[test]
    fn a_node_that_was_never_up_has_no_vote_to_lose() {
        let (mut state, nodes) = cluster(1);
        let mut admit = |n: u64| {
            let (token, secret_sha256) = ("0123456789ab".parse().unwrap(), [7; 32]);
            let (name, storage) = (format!("n{n}").parse().unwrap(), format!("s{n}"));
            let address = state.nodes()[&nodes[0]].address.clone();
            let admit = AdmitNode { token, secret_sha256, name, address, storage };
            apply(&mut state, 1_000 + n, &command(Operation::AdmitNode(admit))).unwrap();
            *state.nodes().keys().next_back().unwrap()
        };
        let [never, neither, third, fourth] = [2, 3, 4, 5].map(&mut admit);
        for node in [third, fourth] {
            in_rack(&mut state, node, "a");
            let set = SetRole { node, role: Role::Worker, cause: RoleCause::TooMany };
            let _ = apply(&mut state, 2_000, &command(Operation::SetRole(set)));
        }
        settle(&mut state);
        let votes = [third, fourth].map(|node| state.nodes()[&node].role);
        assert_eq!(votes, [Role::Voter; 2], "they have the votes that count");
        for node in [never, neither] {
            let remove = Operation::RemoveNode(RemoveNode { node });
            apply(&mut state, 4_000, &command(remove)).unwrap();
        }
    }

    #[test]
    fn without_a_replacement_lost_nodes_keep_their_votes() {
        let (mut state, nodes) = cluster(3);
        fence(&mut state, nodes[2]);
        assert_eq!(settle(&mut state), []);
    }

    #[test]
    fn five_voters_that_lose_two_become_three() {
        let (mut state, nodes) = cluster(5);
        set_policy(&mut state, PlacementPolicy { voters: 5, ..PlacementPolicy::default() });
        assert_eq!(settle(&mut state).len(), 2, "five vote");
        fence(&mut state, nodes[1]);
        assert_eq!(
            settle(&mut state),
            [],
            "four votes stand no more losses than five with one lost"
        );
        fence(&mut state, nodes[2]);
        assert_eq!(settle(&mut state), [(nodes[1], Role::Worker), (nodes[2], Role::Worker)]);
    }

    #[test]
    fn nothing_is_changed_without_a_majority() {
        let (mut state, nodes) = cluster(5);
        fence(&mut state, nodes[1]);
        fence(&mut state, nodes[2]);
        assert_eq!(settle(&mut state), []);
    }

    #[test]
    fn voters_are_spread_once_there_are_several_racks() {
        let (mut state, nodes) = cluster(5);
        for (node, rack) in nodes.iter().zip(["a", "a", "a", "b", "c"]) {
            in_rack(&mut state, *node, rack);
        }
        assert_eq!(settle(&mut state), [], "no label to spread them by");
        let voters_spread_by = Some("rack".to_owned());
        set_policy(&mut state, PlacementPolicy { voters_spread_by, ..Default::default() });
        let made = settle(&mut state);
        let swapped = [(nodes[3], Role::Voter), (nodes[2], Role::Worker)];
        let again = [(nodes[4], Role::Voter), (nodes[1], Role::Worker)];
        assert_eq!(made, [swapped, again].concat());
        assert_eq!(check_promotion(&state, nodes[0]), Ok(()), "it votes");
        let full = Rejection::EnoughVoters { node: nodes[2], voters: 3, limit: 3 };
        assert_eq!(check_promotion(&state, nodes[2]), Err(full));
        let mut down = steady(&state);
        for (node, seen) in &mut down {
            seen.gone &= *node != nodes[3];
        }
        fence(&mut state, nodes[3]);
        assert_eq!(next(&state, &down, NodeId(1)), None, "it may be back at once");
        assert_eq!(check_promotion(&state, nodes[2]), Ok(()), "one of three is lost");
    }

    #[test]
    fn five_voters_are_spread_over_racks() {
        let (mut state, nodes) = cluster(8);
        for (n, node) in nodes.iter().enumerate() {
            in_rack(&mut state, *node, if n < 5 { "a" } else { "b" });
        }
        let voters_spread_by = Some("rack".to_owned());
        let policy = PlacementPolicy { voters: 5, voters_spread_by, ..PlacementPolicy::default() };
        set_policy(&mut state, policy);
        assert_eq!(settle(&mut state), [(nodes[5], Role::Voter), (nodes[6], Role::Voter)]);
        set_policy(&mut state, PlacementPolicy::default());
        assert_eq!(settle(&mut state).len(), 2, "and three again");
    }
}
