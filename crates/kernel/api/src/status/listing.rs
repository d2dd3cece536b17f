//! Chooses the problems that an answer lists, so that its size does not grow with the agents.

use std::collections::{BTreeMap, BTreeSet};

use fleet_proto::{
    problems::fleet_of,
    v1::{ClusterStatus, Problem},
};

/// Most problems of one reason in an answer.
const LISTED_MAX: usize = 100;

/// Shortens the problems of a status, and returns all of them.
///
/// The fleets take turns, so that a large fleet does not push a small fleet off the list.
pub(crate) fn shorten(status: &mut ClusterStatus) -> Vec<Problem> {
    let all: Vec<Problem> = std::mem::take(&mut status.problems);
    let mut in_fleet: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    // The rank of each problem within its fleet, and its position in `all`.
    let mut by_reason: BTreeMap<&str, Vec<(usize, usize)>> = BTreeMap::new();
    for (position, Problem { reason, subject, .. }) in all.iter().enumerate() {
        let rank: &mut usize = in_fleet.entry((reason, fleet_of(subject))).or_default();
        *rank += 1;
        by_reason.entry(reason).or_default().push((*rank, position));
    }
    let mut listed: BTreeSet<usize> = BTreeSet::new();
    for (reason, mut ranked) in by_reason {
        ranked.sort_unstable();
        listed.extend(ranked.iter().take(LISTED_MAX).map(|(_, position)| position));
        if let unlisted @ 1.. = ranked.len().saturating_sub(LISTED_MAX) {
            status.unlisted_problems.insert(reason.into(), unlisted.try_into().unwrap_or(u32::MAX));
        }
    }
    status.problems = listed.into_iter().map(|position| all[position].clone()).collect();
    all
}
