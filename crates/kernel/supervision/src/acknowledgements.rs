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
//! - An acknowledgement waits for a keeper without a limit, unless no other node is up or the owner
//!   has chosen otherwise ([`Need`]).
//! - An acknowledgement leaves only when each node that the log may list has confirmed it. A
//!   timeout only makes the node ask for a shorter list.
//! - A node enters the list only if it has confirmed each acknowledgement that has left.
//! - An agent that outlasts its leader may acknowledge alone. [`Acknowledgements::is_untold`] then
//!   says so until the log knows.
//! - A timeout counts from the oldest request without a copy, so a broken keeper delays an agent
//!   only once.

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};

use fleet_types::{AgentClass, NodeId};

/// Time for which an acknowledgement with one copy waits for the second keeper of a move, in
/// milliseconds.
const SECOND_KEEPER_WAIT_MS: u64 = 400;

/// The way in which an acknowledgement leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// A keeper has the agent's files.
    Copied,
    /// No keeper has confirmed the files in time, and the agent does not need a copy.
    Late,
    /// No other node is up.
    WithoutKeeper,
}

/// The thing that an acknowledgement still waits for after its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Need {
    /// A keeper must have the files, so the limit has no effect.
    #[default]
    Copy,
    /// The log must know that no keeper has the files.
    List,
    /// The acknowledgement leaves.
    Nothing,
}

impl Need {
    /// Returns the need of an agent. The agent `is_loose` if its owner prefers answers to copies.
    pub fn of(class: AgentClass, is_loose: bool, has_leader: bool) -> Self {
        match () {
            () if class != AgentClass::Strict && !has_leader => Self::Nothing,
            () if is_loose => Self::List,
            () => Self::Copy,
        }
    }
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
    /// Time at which the first keeper confirmed the request.
    copied_ms: Option<u64>,
}

/// A moment up to which a round has all writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Moment {
    /// Serial number of the round.
    round: u64,
    /// Number of the requests until then.
    request: u64,
}

/// The node's knowledge of a keeper that the leader has named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Keeper {
    /// The highest request that the keeper has confirmed.
    confirmed: Option<u64>,
    is_called: bool,
    /// The first moment since the call began at which a round for this keeper read HOME. The keeper
    /// answers only when it has that moment or a later one.
    moment: Option<Moment>,
    /// Serial number of a round whose state or a later one is on the keeper's disk.
    safe_round: Option<u64>,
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
    /// Time of the oldest request that has neither left nor got its copy, also without a caller.
    held_since_ms: Option<u64>,
    keepers: BTreeMap<NodeId, Keeper>,
    /// True if no other node is up.
    is_without_keeper: bool,
    need: Need,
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

    /// Follows the leader's choice of keepers. `are_available` says that another node is up.
    pub fn set_keepers(&mut self, named: impl Iterator<Item = NodeId>, are_available: bool) {
        self.keepers = named
            .map(|node| (node, self.keepers.get(&node).copied().unwrap_or_default()))
            .collect();
        self.is_without_keeper = self.keepers.is_empty() && !are_available;
    }

    /// Sets the need of all acknowledgements, also of those that wait already.
    pub fn set_need(&mut self, need: Need) {
        self.need = need;
    }

    /// Adds an acknowledgement whose [`Need`] decides after `limit_ms`, and returns its number.
    pub fn request(&mut self, now_ms: u64, limit_ms: u64) -> u64 {
        self.requests += 1;
        self.held_since_ms.get_or_insert(now_ms);
        if self.uncopied.last_key_value().is_none_or(|(last, _)| *last <= self.requests_at_round) {
            self.uncopied.insert(self.requests, now_ms);
        }
        let waiting = Waiting { began_ms: now_ms, limit_ms, copied_ms: None };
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
        self.keepers.get(&keeper).is_some_and(|it| it.confirmed >= Some(request))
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

    /// Notes that a call to a keeper begins.
    pub fn begin_call(&mut self, keeper: NodeId) {
        if let Some(keeper) = self.keepers.get_mut(&keeper) {
            (keeper.is_called, keeper.moment) = (true, None);
        }
    }

    /// Notes that the round with this serial number will send a keeper all writes until now. So the
    /// requests that were made while the call to the keeper was under way need no further round.
    pub fn note_moment(&mut self, keeper: NodeId, round: u64) {
        let called = self.keepers.get_mut(&keeper).filter(|it| it.is_called && it.moment.is_none());
        if let Some(keeper) = called {
            keeper.moment = Some(Moment { round, request: self.requests });
            self.requests_at_round = self.requests;
        }
    }

    /// Notes that a keeper has answered its call. Returns the requests that its round is known to
    /// cover; 0 if it covers only those before the call.
    pub fn end_call(&mut self, keeper: NodeId) -> u64 {
        let Some(keeper) = self.keepers.get_mut(&keeper) else { return 0 };
        keeper.is_called = false;
        let Some(moment) = keeper.moment.take() else { return 0 };
        keeper.safe_round = Some(moment.round);
        moment.request
    }

    /// Notes the serial number of a round that a keeper has on its disk; none if the keeper may
    /// have lost its copy.
    pub fn note_safe_round(&mut self, keeper: NodeId, round: Option<u64>) {
        if let Some(keeper) = self.keepers.get_mut(&keeper) {
            keeper.safe_round = round;
        }
    }

    /// Returns the latest round that a keeper is known to have on its disk. The keeper needs no
    /// call if HOME has not changed since that round.
    pub fn safe_round(&self, keeper: NodeId) -> Option<u64> {
        self.keepers.get(&keeper)?.safe_round
    }

    /// Notes that a keeper has all that the agent wrote before a request. The request 0 stands for
    /// the start of this daemon.
    pub fn confirm(&mut self, keeper: NodeId, request: u64, now_ms: u64) {
        let Some(keeper) = self.keepers.get_mut(&keeper) else { return };
        keeper.confirmed = Some(request).max(keeper.confirmed);
        self.uncopied.retain(|first, _| *first > request);
        if self.uncopied.is_empty() {
            self.hold_only_waiting();
        }
        for (_, waiting) in self.waiting.range_mut(..=request) {
            waiting.copied_ms.get_or_insert(now_ms);
        }
    }

    fn hold_only_waiting(&mut self) {
        self.held_since_ms = self.waiting.first_key_value().map(|(_, it)| it.began_ms);
    }

    /// Returns for how long the node has held acknowledgements back.
    pub fn held_ms(&self, now_ms: u64) -> u64 {
        self.held_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }

    fn is_copied(&self, request: u64) -> bool {
        self.keepers.values().any(|it| it.confirmed >= Some(request))
    }

    /// Returns the time at which an acknowledgement stops waiting for a keeper.
    fn deadline_ms(&self, waiting: &Waiting) -> u64 {
        match self.need {
            _ if self.is_without_keeper => 0,
            Need::Copy => u64::MAX,
            Need::List | Need::Nothing => self.since_ms(waiting).saturating_add(waiting.limit_ms),
        }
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
            (is_over && self.need == Need::Nothing).then_some(())?;
            self.is_untold = true;
        }
        self.waiting.remove(&request);
        self.released = self.released.max(request);
        self.hold_only_waiting();
        Some(release)
    }

    /// Returns whether an acknowledgement is about to leave without a copy.
    fn is_late(&self, waiting: &Waiting, now_ms: u64, lead_ms: u64) -> bool {
        now_ms + lead_ms.min(waiting.limit_ms / 2) >= self.deadline_ms(waiting)
    }

    /// Returns whether an acknowledgement has waited long enough to go on without a listed node.
    fn needs_list(&self, request: u64, waiting: &Waiting, now_ms: u64, lead_ms: u64) -> bool {
        if self.is_kept_by_list(request) {
            return false;
        }
        let may_follow = |node: &NodeId| {
            self.keepers.contains_key(node)
                && waiting.copied_ms.is_some_and(|at_ms| now_ms < at_ms + SECOND_KEEPER_WAIT_MS)
        };
        let awaits_second = self.lacking(request).is_some_and(|mut all| all.any(may_follow));
        self.is_late(waiting, now_ms, lead_ms) || self.is_copied(request) && !awaits_second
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
        // A lost keeper stays listed until an acknowledgement leaves without it, as it may return.
        let is_wanted: bool = match nodes.is_empty() {
            true => {
                first.is_some() && self.waiting.values().any(|it| self.is_late(it, now_ms, lead_ms))
            }
            false => first.is_some() || is_news,
        };
        (is_wanted || self.is_untold).then(|| WantedList {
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
