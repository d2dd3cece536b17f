//! Finds the agents whose acknowledgements are held, and the keepers that hang.
//!
//! A hanging disk reports no error. So the leader waits for about as long as a further copy would
//! take, and then names another keeper. The first keeper goes on meanwhile (`succession.rs`), and
//! whichever is faster ends the wait. A keeper that finishes any round is only busy, and further
//! copies would add to the load.

use std::{collections::BTreeMap, time::Duration};

use fleet_core::{Agent, State};
use fleet_proto::host::HomeReport;
use fleet_types::{AgentId, NodeId};
use tokio::time::Instant;

use super::{Copies, Inner, LOOK, Reported, is_listed, setbacks::RECENT};

/// Wait of an acknowledgement from which on the leader watches its keeper, in milliseconds.
pub(super) const WATCHED_MS: u64 = 1_000;
/// Time without a round after which a keeper of a small HOME hangs. The leader does not know the
/// size of a HOME before its first copy.
const ROUND_MAX: Duration = Duration::from_secs(3);
const FIRST_COPY_MAX: Duration = Duration::from_secs(15);
/// Number of bytes for which a round gets a further second.
const BYTES_PER_SECOND: u64 = 32 << 20;
/// The same for paths. A needless further copy would double the memory of the HOME's index.
const ENTRIES_PER_SECOND: u64 = 10_000;

impl Reported {
    /// Returns the value of `last_round` for the next report of the host.
    pub(super) fn last_round_in(
        &self,
        next: &BTreeMap<AgentId, Vec<HomeReport>>,
    ) -> Option<Instant> {
        let number = |it: &HomeReport| (it.generation, it.epoch, it.round);
        let changed = next.iter().filter_map(|(id, reports)| {
            let copy = reports.iter().find(|it| it.is_copy && it.generation > 0)?;
            let mut earlier = self.homes.get(id).into_iter().flatten();
            (!earlier.any(|it| it.is_copy && number(it) == number(copy))).then_some(copy.age_ms)
        });
        let began =
            changed.min().and_then(|ms| Instant::now().checked_sub(Duration::from_millis(ms)));
        began.max(self.last_round)
    }
}

impl Inner {
    /// Returns the agents of which any host reports a long wait, without a visit to the others.
    pub(super) fn maybe_held<'a>(&self, state: &'a State) -> BTreeMap<&'a AgentId, &'a Agent> {
        let homes = self.hosts.values().flat_map(|host| &host.homes);
        let names = homes.filter(|(_, reports)| reports.iter().any(|it| it.held_ms >= WATCHED_MS));
        names.filter_map(|(id, _)| state.agent(id)).map(|agent| (&agent.id, agent)).collect()
    }

    /// Returns for how long the node of an agent has held its acknowledgements; none if briefly.
    pub(super) fn held(&self, agent: &Agent) -> Option<Duration> {
        let host: &Reported = self.hosts.get(&agent.placement.as_ref()?.node)?;
        let held_ms: u64 = host.homes.get(&agent.id)?.iter().map(|it| it.held_ms).max()?;
        (held_ms >= WATCHED_MS && host.at.elapsed() < RECENT)
            .then(|| Duration::from_millis(held_ms))
    }

    /// Returns whether a keeper hangs that the leader has `watched` for this long. Asks for the
    /// reports that the next answer needs.
    pub(super) fn hangs(&self, agent: &Agent, keeper: NodeId, watched: Duration) -> bool {
        let Some(held) = self.held(agent) else { return false };
        agent.placement.iter().map(|it| it.node).chain([keeper]).for_each(|node| self.call(node));
        let seconds = self
            .reports_on(&agent.id)
            .map(|(_, it, _)| it.bytes / BYTES_PER_SECOND + it.entries / ENTRIES_PER_SECOND);
        let (round_max, watched_min) = match is_listed(agent, keeper) {
            true => (ROUND_MAX, LOOK),
            // Each further keeper gets longer, so that one of them finishes however slow all are.
            false => (FIRST_COPY_MAX, held / 2),
        };
        let last_round: Option<Instant> = self.hosts.get(&keeper).and_then(|it| it.last_round);
        held >= round_max + Duration::from_secs(seconds.max().unwrap_or(0))
            && watched >= watched_min
            && last_round.is_none_or(|began| began.elapsed() >= ROUND_MAX)
    }
}

impl Copies {
    /// Returns the agents whose acknowledgements are held for `least` or longer, with the times.
    pub fn held<'a>(&self, state: &'a State, least: Duration) -> Vec<(&'a Agent, Duration)> {
        let inner: &Inner = &self.inner();
        let agents: BTreeMap<&AgentId, &Agent> = inner.maybe_held(state);
        let held = agents.into_values().filter_map(|agent| Some((agent, inner.held(agent)?)));
        held.filter(|(_, held)| *held >= least).collect()
    }
}

#[cfg(test)]
mod tests {
    use fleet_core::{Evidence, Placement};
    use fleet_proto::convert::host::agent_key;
    use fleet_types::{PortBlock, Timestamp};

    use super::*;
    use crate::test_records::{NODE, agent};

    #[test]
    fn a_keeper_gets_time_for_many_files() {
        let block: PortBlock = PortBlock { base: 10_240, size: 1 };
        let placement = Placement::new(NODE, block, Evidence::First, Timestamp(1));
        let agent = Agent { placement: Some(placement), ..agent(0) };
        let report = HomeReport { agent: Some(agent_key(&agent.id)), ..HomeReport::default() };
        let hangs = |entries: u64, held_ms: u64| {
            let copies: Copies = Copies::default();
            copies.report(NODE, vec![HomeReport { held_ms, ..report.clone() }], 0, None);
            let copy = HomeReport { is_copy: true, entries, ..report.clone() };
            copies.report(NodeId(2), vec![copy], 0, None);
            copies.inner().hangs(&agent, NodeId(2), Duration::MAX)
        };
        assert!(hangs(10, 20_000));
        assert!(!hangs(200_000, 20_000));
        assert!(hangs(200_000, 40_000));
    }
}
