//! Decides when the acknowledgements of one generation of an agent may leave its node.
//!
//! # Problem
//! A sender forgets a message once the agent has acknowledged it. After the loss of the agent's
//! node, the leader must know which copies have all such messages, and cannot ask that node.
//!
//! # Choice
//! The log lists those copies. Only the agent's node changes the list, so the node always knows
//! which keepers the log may name. Each acknowledgement is a numbered request, and a keeper
//! confirms all requests that were made before its round began.
//!
//! # Guarantees
//! - An acknowledgement leaves only when each node that the log may list has confirmed it. No
//!   timeout releases it: a timeout only makes the node ask for a shorter list.
//! - A node enters the list only if it has confirmed each acknowledgement that has left.
//! - An agent that outlasts its leader may acknowledge alone. [`Acknowledgements::is_untold`] then
//!   says so until the log knows.
//! - A timeout counts from the oldest request without a copy, so a broken keeper delays an agent
//!   only once.

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};

use fleet_types::NodeId;

/// Time for which an acknowledgement with one copy waits for the second keeper of a move, in
/// milliseconds.
const SECOND_KEEPER_WAIT_MS: u64 = 400;

/// The way in which an acknowledgement leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// A keeper has the agent's files.
    Copied,
    /// No keeper has confirmed the files in time.
    Late,
    /// No other node can keep a copy.
    WithoutKeeper,
}

/// A list that the log should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedList {
    /// The keepers that have every acknowledged write.
    pub nodes: BTreeSet<NodeId>,
    /// Longest time for which an acknowledgement that needs this list has waited, in milliseconds;
    /// none if no acknowledgement needs it.
    pub waited_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Waiting {
    began_ms: u64,
    limit_ms: u64,
    may_leave_alone: bool,
    /// Time at which the first keeper confirmed the request.
    copied_ms: Option<u64>,
}

/// The acknowledgements of one generation of an agent. All times are of one monotonic clock.
///
/// The default is the state of a daemon that has just started, and knows nothing of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Acknowledgements {
    /// Number of all requests.
    requests: u64,
    /// The highest request whose acknowledgement has left.
    released: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// The first request after each beginning of a round, with its time, until a keeper has it.
    uncopied: BTreeMap<u64, u64>,
    /// Number of the requests at the latest beginning of a round.
    requests_at_round: u64,
    /// The keepers that the leader has named, each with the highest request that it has confirmed.
    keepers: BTreeMap<NodeId, Option<u64>>,
    /// True if the leader will name no keeper.
    is_without_keeper: bool,
    /// All nodes that the log may list; none if they are unknown.
    listed: Option<BTreeSet<NodeId>>,
    /// The latest proposal, until the log is known to have it.
    proposed: Option<BTreeSet<NodeId>>,
    is_untold: bool,
}

impl Acknowledgements {
    /// Returns the state of a daemon whose predecessor had [`Self::is_untold`].
    pub fn untold() -> Self {
        Self { is_untold: true, ..Self::default() }
    }

    /// Follows the leader's choice of keepers. `are_available` says that one will be named soon.
    pub fn set_keepers(&mut self, named: impl Iterator<Item = NodeId>, are_available: bool) {
        self.keepers =
            named.map(|node| (node, self.keepers.get(&node).copied().flatten())).collect();
        self.is_without_keeper = self.keepers.is_empty() && !are_available;
    }

    /// Adds an acknowledgement that waits for at most `limit_ms`, and returns its number.
    pub fn request(&mut self, now_ms: u64, limit_ms: u64, may_leave_alone: bool) -> u64 {
        self.requests += 1;
        if self.uncopied.last_key_value().is_none_or(|(last, _)| *last <= self.requests_at_round) {
            self.uncopied.insert(self.requests, now_ms);
        }
        let waiting = Waiting { began_ms: now_ms, limit_ms, may_leave_alone, copied_ms: None };
        self.waiting.insert(self.requests, waiting);
        self.requests
    }

    /// Asks for a round for which no acknowledgement waits.
    pub fn request_round(&mut self) {
        self.requests += 1;
    }

    /// Forgets an acknowledgement that will not leave.
    pub fn abandon(&mut self, request: u64) {
        self.waiting.remove(&request);
    }

    fn has_confirmed(&self, keeper: NodeId, request: u64) -> bool {
        self.keepers.get(&keeper).is_some_and(|confirmed| *confirmed >= Some(request))
    }

    /// Returns whether the node has to ask a keeper for a round.
    pub fn needs_round(&self, keeper: NodeId) -> bool {
        self.requests > 0 && !self.has_confirmed(keeper, self.requests)
    }

    /// Notes that the node asks a keeper for a round, and returns the value for [`Self::confirm`].
    pub fn begin_round(&mut self) -> u64 {
        self.requests_at_round = self.requests;
        self.requests
    }

    /// Notes that a keeper has all that the agent wrote before a request. The request 0 stands for
    /// the start of this daemon.
    pub fn confirm(&mut self, keeper: NodeId, request: u64, now_ms: u64) {
        let Some(confirmed) = self.keepers.get_mut(&keeper) else { return };
        *confirmed = Some(request).max(*confirmed);
        self.uncopied.retain(|first, _| *first > request);
        for (_, waiting) in self.waiting.range_mut(..=request) {
            waiting.copied_ms.get_or_insert(now_ms);
        }
    }

    fn is_copied(&self, request: u64) -> bool {
        self.keepers.values().any(|confirmed| *confirmed >= Some(request))
    }

    /// Returns the time at which an acknowledgement stops waiting for a keeper.
    fn deadline_ms(&self, waiting: &Waiting) -> u64 {
        if self.is_without_keeper {
            return 0;
        }
        self.since_ms(waiting).saturating_add(waiting.limit_ms)
    }

    /// Returns the time from which the wait of an acknowledgement counts.
    fn since_ms(&self, waiting: &Waiting) -> u64 {
        let oldest_ms = self.uncopied.first_key_value().map_or(u64::MAX, |(_, at_ms)| *at_ms);
        oldest_ms.min(waiting.began_ms)
    }

    /// Returns the listed nodes that lack a request; none if the list is unknown.
    fn lacking(&self, request: u64) -> Option<impl Iterator<Item = &NodeId>> {
        Some(self.listed.as_ref()?.iter().filter(move |node| !self.has_confirmed(**node, request)))
    }

    fn is_kept_by_list(&self, request: u64) -> bool {
        self.lacking(request).is_some_and(|mut lacking| lacking.next().is_none())
    }

    /// Lets an acknowledgement leave, if it may. Otherwise returns none.
    pub fn release(&mut self, request: u64, now_ms: u64) -> Option<Release> {
        let waiting: Waiting = *self.waiting.get(&request)?;
        let is_over = now_ms >= self.deadline_ms(&waiting);
        let release = match () {
            () if self.is_copied(request) => Release::Copied,
            () if !is_over => return None,
            () if self.is_without_keeper => Release::WithoutKeeper,
            () => Release::Late,
        };
        if !self.is_kept_by_list(request) {
            (is_over && waiting.may_leave_alone).then_some(())?;
            self.is_untold = true;
        }
        self.waiting.remove(&request);
        self.released = self.released.max(request);
        Some(release)
    }

    /// Returns whether an acknowledgement has waited long enough to go on without a listed node.
    fn needs_list(&self, request: u64, waiting: &Waiting, now_ms: u64, lead_ms: u64) -> bool {
        if self.is_kept_by_list(request) {
            return false;
        }
        let is_late = now_ms + lead_ms.min(waiting.limit_ms / 2) >= self.deadline_ms(waiting);
        let may_follow = |node: &NodeId| {
            self.keepers.contains_key(node)
                && waiting.copied_ms.is_some_and(|at_ms| now_ms < at_ms + SECOND_KEEPER_WAIT_MS)
        };
        let awaits_second = self.lacking(request).is_some_and(|mut all| all.any(may_follow));
        is_late || self.is_copied(request) && !awaits_second
    }

    /// Returns the list to propose, if the list in the log should change.
    ///
    /// The node gives a keeper up `lead_ms` before the end of a wait, because the commit takes time.
    pub fn wanted_list(&self, now_ms: u64, lead_ms: u64) -> Option<WantedList> {
        let waiting = self.waiting.iter();
        let mut needing = waiting.filter(|(it, of)| self.needs_list(**it, of, now_ms, lead_ms));
        let first = needing.next();
        let needed = needing.next_back().or(first).map_or(0, |(request, _)| *request);
        let is_whole = |node: &NodeId| self.has_confirmed(*node, needed.max(self.released));
        let nodes: BTreeSet<NodeId> = self.keepers.keys().copied().filter(is_whole).collect();
        let is_news = self.proposed.is_some() || self.listed.as_ref() != Some(&nodes);
        // A lost keeper stays listed until an acknowledgement lacks it, because it may return.
        (first.is_some() || self.is_untold || is_news && !nodes.is_empty()).then(|| WantedList {
            nodes,
            waited_ms: first.map(|(_, waiting)| now_ms.saturating_sub(self.since_ms(waiting))),
        })
    }

    /// Notes that a list is on its way to the log. It may arrive at any time, until the log has a
    /// later one.
    pub fn propose(&mut self, nodes: &BTreeSet<NodeId>) {
        if let Some(listed) = &mut self.listed {
            listed.extend(nodes);
        }
        self.proposed = Some(nodes.clone());
    }

    /// Notes that the log has the latest proposal.
    pub fn commit(&mut self) {
        self.listed = self.proposed.take().or(self.listed.take());
        self.is_untold &= !self.is_kept_by_list(self.released);
    }

    /// Returns whether an acknowledgement has left that a listed node may lack. The node must store
    /// that fact first.
    pub fn is_untold(&self) -> bool {
        self.is_untold
    }

    /// Returns whether the list is unknown, or lacks a keeper.
    pub fn is_changing(&self) -> bool {
        self.listed.as_ref().is_none_or(|it| self.keepers.keys().any(|node| !it.contains(node)))
    }

    /// Returns whether an acknowledgement lacks a copy.
    pub fn awaits_copy(&self) -> bool {
        !self.uncopied.is_empty() || !self.waiting.is_empty()
    }
}
