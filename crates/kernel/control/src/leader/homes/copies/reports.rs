//! Stores the reports of hosts on their HOMEs and copies.
//!
//! Most reports have only the names that have changed ([`fleet_proto::home_reports`]). The leader
//! examines only those names, and remembers the few that need a look at each call.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use fleet_proto::{
    convert::host::parse_agent,
    home_reports::add_age,
    host::{AgentKey, HomeChanges, HomeReport},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};
use tokio::time::Instant;

use super::{Copies, Inner};

type ByName = BTreeMap<AgentId, Vec<HomeReport>>;

/// The last report of a host.
pub(super) struct Reported {
    pub(super) at: Instant,
    /// The host's number for this report; 0 if the host sends only complete reports.
    version: u64,
    /// Set if another node has lost HOMEs since the report.
    pub(super) is_outdated: bool,
    pub(super) homes: ByName,
    /// Beginning of the latest round that is known to have changed any copy on the host.
    pub(super) last_round: Option<Instant>,
    /// The damaged HOMEs, with their generations.
    pub(super) damaged: BTreeMap<AgentId, u64>,
    /// Has at least the names here for which [`Inner::has_state_in_gap`] holds.
    pub(super) in_gap: BTreeSet<AgentId>,
    /// Has at least the names here with two HOMEs, or with files on three nodes.
    pub(super) scattered: BTreeSet<AgentId>,
}

impl Reported {
    fn new() -> Self {
        Self {
            at: Instant::now(),
            version: 0,
            is_outdated: true,
            homes: ByName::new(),
            last_round: None,
            damaged: BTreeMap::new(),
            in_gap: BTreeSet::new(),
            scattered: BTreeSet::new(),
        }
    }

    /// Removes and returns the names that a report replaces, and makes the other names older.
    fn take_replaced(&mut self, new: &ByName, changes: Option<&HomeChanges>) -> ByName {
        let Some(changes) = changes else { return std::mem::take(&mut self.homes) };
        self.homes.values_mut().flatten().for_each(|report| add_age(report, changes.passed_ms));
        let names = changes.gone.iter().filter_map(parse).chain(new.keys().cloned());
        names.filter_map(|id| self.homes.remove_entry(&id)).collect()
    }
}

fn parse(key: &AgentKey) -> Option<AgentId> {
    parse_agent(&key.fleet, &key.agent).ok()
}

fn by_name(reports: Vec<HomeReport>) -> ByName {
    let mut homes = ByName::new();
    for mut report in reports {
        if report.is_copy && report.is_damaged {
            // No rule allows a copy of this age, so only an operator can accept it.
            report.age_ms = clock::cluster_now().0;
            report.r#final = false;
            report.problem = fleet_proto::problems::DAMAGED_COPY.into();
        }
        if let Some(agent) = report.agent.as_ref().and_then(parse) {
            homes.entry(agent).or_default().push(report);
        }
    }
    homes
}

/// Returns the facts that stay the same from one round of a copy to the next.
fn outline(homes: &ByName) -> impl Iterator<Item = (&AgentId, u32, u64, [bool; 4])> {
    homes.iter().flat_map(|(id, reports)| {
        let flags =
            |it: &HomeReport| [it.is_copy, it.r#final, it.problem.is_empty(), it.is_damaged];
        reports.iter().map(move |it| (id, it.uid, it.generation, flags(it)))
    })
}

impl Inner {
    /// Notes on each node with files of a name whether calls to that node must look at the name.
    fn classify(&mut self, id: &AgentId) {
        let is_in_gap: bool = self.has_state_in_gap(id);
        let is_scattered: bool = self.with_files.of(id).len() > 2
            || self.reports_on(id).filter(|(_, report, _)| !report.is_copy).count() > 1;
        for node in self.with_files.of(id) {
            let Some(Reported { in_gap, scattered, .. }) = self.hosts.get_mut(node) else {
                continue;
            };
            for (names, belongs) in [(in_gap, is_in_gap), (scattered, is_scattered)] {
                if belongs {
                    names.insert(id.clone());
                } else {
                    names.remove(id);
                }
            }
        }
    }
}

impl Copies {
    /// Returns the version of the last report of a host on its HOMEs; 0 for none.
    pub(in crate::leader) fn homes_version(&self, node: NodeId) -> u64 {
        self.inner().hosts.get(&node).map_or(0, |host| host.version)
    }

    /// Returns whether a node reports a problem with a numbered state. A HOME that is behind
    /// refuses to update its copies.
    pub(in crate::leader) fn has_refusal(&self, node: NodeId) -> bool {
        let is_refused = |it: &HomeReport| it.round > 0 && !it.problem.is_empty();
        let inner = self.inner();
        inner.hosts.get(&node).is_some_and(|host| host.homes.values().flatten().any(is_refused))
    }

    /// Stores the report of a host, which is complete unless it has `changes`. Returns whether more
    /// than ages and sizes has changed.
    pub(in crate::leader) fn report(
        &self,
        node: NodeId,
        reports: Vec<HomeReport>,
        version: u64,
        changes: Option<&HomeChanges>,
    ) -> bool {
        let new: ByName = by_name(reports);
        let mut inner = self.inner();
        let known: Option<u64> = inner.hosts.get(&node).map(|host| host.version);
        if changes.is_some_and(|it| Some(it.base) != known) {
            // The leader has lost the base during the call, so the next report is complete.
            inner.call(node);
            return false;
        }
        let Inner { hosts, with_files, .. } = &mut *inner;
        let host: &mut Reported = hosts.entry(node).or_insert_with(Reported::new);
        let is_first: bool = std::mem::take(&mut host.is_outdated);
        if known.is_some() {
            host.last_round = host.last_round_in(&new);
        }
        (host.at, host.version) = (Instant::now(), version);
        let old: ByName = host.take_replaced(&new, changes);
        let is_news: bool = known.is_none() || outline(&old).ne(outline(&new));
        with_files.update(node, &old, &new);
        let names: BTreeSet<AgentId> = old.into_keys().chain(new.keys().cloned()).collect();
        for id in &names {
            host.damaged.remove(id);
            host.in_gap.remove(id);
            host.scattered.remove(id);
        }
        for (id, reports) in new {
            let damaged = reports.iter().find(|it| it.is_damaged && !it.is_copy);
            host.damaged.extend(damaged.map(|it| (id.clone(), it.generation)));
            host.homes.insert(id, reports);
        }
        names.iter().for_each(|id| inner.classify(id));
        inner.note_rounds(node);
        if inner.shows_lag(node) {
            self.look_needed.notify_one();
        }
        drop(inner);
        self.reports.send_modify(|count| *count += 1);
        if is_first {
            self.first.notify_one();
        }
        is_news
    }
}
