//! Compares the digests of the voters. Each answer to a heartbeat has the follower's latest one.

use std::collections::{BTreeMap, BTreeSet};

use fleet_proto::raft::StateDigest;
use fleet_types::NodeId;
use parking_lot::Mutex;

use crate::digest::LatestDigest;

/// Digests kept of each node. The previous one decides while some voters still work on the next.
const KEPT: usize = 2;

/// A voter whose stored records differ from those of other voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The voter.
    pub voter: NodeId,
    /// Index of the entry after which the voters have compared their records.
    pub index: u64,
    /// True if a majority agrees on other records. Otherwise nothing tells who is right.
    pub is_outvoted: bool,
}

/// The digest of this node, and the latest ones of each node, newest first.
#[derive(Default)]
pub(crate) struct Digests {
    pub(crate) own: LatestDigest,
    told: Mutex<BTreeMap<NodeId, Vec<StateDigest>>>,
}

impl Digests {
    pub(crate) fn new(own: LatestDigest) -> Self {
        Self { own, told: Mutex::default() }
    }

    /// Notes the latest digest of a node. A node has none after a snapshot.
    pub(crate) fn note(&self, node: NodeId, latest: Option<StateDigest>) {
        let mut told = self.told.lock();
        let known: &mut Vec<StateDigest> = told.entry(node).or_default();
        let Some(latest) = latest else { return known.clear() };
        known.retain(|it| it.index < latest.index);
        known.insert(0, latest);
        known.truncate(KEPT);
    }

    /// Returns the `voters` that differ, each by its newest digest that allows a verdict.
    pub(crate) fn differences(&self, own: NodeId, voters: &BTreeSet<NodeId>) -> Vec<Difference> {
        self.note(own, self.own.lock().clone());
        let mut told = self.told.lock();
        told.retain(|node, _| voters.contains(node));
        let verdict = |voter: NodeId, digest: &StateDigest| -> Option<Option<Difference>> {
            let all = told.values().flatten();
            let peers = all.filter(|it| it.index == digest.index && it.release == digest.release);
            let sums: Vec<u32> = peers.map(|it| it.checksum).collect();
            let count = |sum: &u32| sums.iter().filter(|it| *it == sum).count();
            let agreed: Option<&u32> = sums.iter().find(|sum| 2 * count(sum) > voters.len());
            let difference =
                Difference { voter, index: digest.index, is_outvoted: agreed.is_some() };
            (agreed.is_some() || sums.len() == voters.len())
                .then_some((agreed != Some(&digest.checksum)).then_some(difference))
        };
        let judged = told.iter().map(|(id, all)| all.iter().find_map(|it| verdict(*id, it))?);
        judged.flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the differing voters of three, of which each has told a release, index and checksum.
    fn differing(told: &[(u64, &str, u64, u32)]) -> Vec<(u64, bool)> {
        let digests = Digests::default();
        for &(node, release, index, checksum) in told {
            let digest = StateDigest { release: release.into(), index, checksum, hour: 0 };
            digests.note(NodeId(node), (index > 0).then_some(digest));
        }
        let found = digests.differences(NodeId(9), &(1..=3).map(NodeId).collect());
        found.iter().map(|it| (it.voter.0, it.is_outvoted)).collect()
    }

    #[test]
    fn only_digests_of_one_release_and_one_entry_are_compared() {
        let with = |third| differing(&[(1, "a", 5, 1), (2, "a", 5, 1), third]);
        assert_eq!(with((3, "a", 5, 1)), []);
        assert_eq!(with((3, "a", 5, 2)), [(3, true)]);
        assert_eq!(with((3, "b", 5, 2)), []);
        assert_eq!(with((3, "a", 6, 2)), []);
        assert_eq!(with((4, "a", 5, 2)), [], "the node has no vote");
    }

    #[test]
    fn without_a_majority_all_voters_differ_once_all_have_told() {
        let told = [(1, "a", 5, 1), (2, "a", 5, 2), (3, "a", 5, 3)];
        assert_eq!(differing(&told[..2]), []);
        assert_eq!(differing(&told), [(1, false), (2, false), (3, false)]);
    }

    #[test]
    fn a_difference_lasts_until_a_newer_verdict_or_a_snapshot() {
        let first = [(1, "a", 5, 1), (2, "a", 5, 1), (3, "a", 5, 2)];
        let then = |later: &[_]| differing(&[&first[..], later].concat());
        assert_eq!(then(&[(3, "a", 8, 4), (1, "a", 8, 3)]), [(3, true)]);
        assert_eq!(then(&[(3, "a", 8, 3), (1, "a", 8, 3)]), []);
        assert_eq!(then(&[(3, "a", 0, 0)]), []);
    }
}
