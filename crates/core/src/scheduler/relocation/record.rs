//! Follows one agent from node to node, and says when it has failed for long enough.
//!
//! All times are multiples of `Facts::failing_ms`. The comments give the defaults.

use alloc::vec::Vec;

use fleet_types::{NodeId, Revision};

use super::Facts;
use crate::{
    model::{Agent, Desired},
    scheduler::condition::{Condition, Reason},
};

/// Number of other nodes that an agent tries in quick succession.
const QUICK_TRIES: u64 = 4;
/// Most doublings of the pause between later tries.
const DOUBLINGS_MAX: u64 = 6;

/// The state of an agent, as far as another node could change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// No node could do better.
    Serves,
    /// The agent starts or stops, or its node is silent.
    Unknown,
    /// A channel is about to connect, which is a failure only if it lasts.
    Connecting,
    /// The agent fails, and would show the same fault on another node by itself.
    Fails,
    /// The agent fails in a way that counts only right after a move. Either the agent must not be
    /// started again, or a move would hide the fault until the next message.
    Suspect,
    /// The agent's node fails to fetch the HOME from this other node.
    LacksHome(NodeId),
}

impl Service {
    /// Reads a condition. `is_retried` says whether the agent may be started again if it is parked.
    pub fn of(condition: &Condition, is_retried: bool) -> Self {
        let has = |reasons: &[Reason]| condition.find(reasons).is_some();
        match () {
            () if has(&[Reason::Stopped, Reason::NodeSilent]) => Self::Unknown,
            () if has(&[Reason::Parked]) && !is_retried => Self::Suspect,
            () if has(&[
                Reason::Parked,
                Reason::Exited,
                Reason::StartHindered,
                Reason::Unready,
                Reason::ChannelFailing,
            ]) =>
            {
                Self::Fails
            }
            () if !condition.is_ready() => Self::Unknown,
            () if has(&[Reason::ProgramFailing, Reason::MessagesFailing, Reason::ModelFailing]) => {
                Self::Suspect
            }
            () if has(&[Reason::ChannelConnecting]) => Self::Connecting,
            () => Self::Serves,
        }
    }
}

impl Facts<'_> {
    /// Returns the time that proves a failure after a move, or a recovery: 20 s.
    fn proof_ms(&self) -> u64 {
        self.failing_ms / 4
    }

    /// Returns the time after a move in which a failure counts against the move: 160 s.
    fn trial_ms(&self) -> u64 {
        self.failing_ms * 2
    }

    /// Returns the first pause of an agent that has failed on all its nodes: 32 min.
    fn rest_ms(&self) -> u64 {
        self.failing_ms * 24
    }
}

/// The end of a failure.
pub(super) enum News {
    RecoveredInPlace,
    FailedOnlyOn(Vec<NodeId>),
}

/// The moves of an agent that has not served since.
struct Search {
    began_ms: u64,
    tried: Vec<NodeId>,
    /// Those of the tried nodes that have had the HOME.
    failed_on: Vec<NodeId>,
    /// True if the agent had served on an earlier node.
    follows_move: bool,
}

pub(super) struct Record {
    pub(super) node: NodeId,
    pub(super) service: Service,
    /// Identifies the definition, because an earlier one says nothing about this one.
    definition: Revision,
    /// The last time at which the agent was on its way to serving on this node.
    arrived_ms: u64,
    has_served_here: bool,
    has_served_before: bool,
    /// Beginning of the failure on this node.
    failing_ms: Option<u64>,
    /// True if that failure was more than a channel that connects.
    has_failed: bool,
    serving_ms: Option<u64>,
    /// Number of moves since the agent last served for long.
    moves: u64,
    search: Option<Search>,
}

impl Record {
    pub(super) fn new(agent: &Agent, now_ms: u64) -> Self {
        Self {
            node: agent.placement.as_ref().map_or(NodeId(0), |it| it.node),
            service: Service::Unknown,
            definition: agent.rolled,
            arrived_ms: now_ms,
            has_served_here: false,
            has_served_before: false,
            failing_ms: None,
            has_failed: false,
            serving_ms: None,
            moves: 0,
            search: None,
        }
    }

    fn arrive(&mut self, agent: &Agent, now_ms: u64) {
        let mut search = self.search.take();
        if let Some(search) = &mut search
            && self.failing_ms.is_some()
        {
            search.tried.push(self.node);
            search
                .failed_on
                .extend((!matches!(self.service, Service::LacksHome(_))).then_some(self.node));
            self.moves += 1;
        }
        let has_served_before =
            (self.has_served_here || self.has_served_before) && !self.has_failed;
        *self = Self { has_served_before, search, moves: self.moves, ..Self::new(agent, now_ms) };
    }

    /// Takes the present state of the agent.
    pub(super) fn note(&mut self, agent: &Agent, facts: &Facts<'_>) -> Option<News> {
        let now_ms = facts.steady_ms;
        if agent.rolled != self.definition || agent.desired != Desired::Running {
            *self = Self::new(agent, now_ms);
            return None;
        }
        let placement = agent.placement.as_ref().filter(|it| !it.evicting)?;
        if placement.node != self.node {
            self.arrive(agent, now_ms);
        }
        self.service = (facts.service)(agent);
        if !self.has_served_here && self.failing_ms.is_none() {
            self.arrived_ms = now_ms;
        }
        if self.service != Service::Serves {
            self.serving_ms = None;
            self.failing_ms =
                self.failing_ms.or((self.service != Service::Unknown).then_some(now_ms));
            self.has_failed |= matches!(self.service, Service::Fails | Service::Suspect);
            return None;
        }
        self.has_served_here = true;
        self.failing_ms.take_if(|_| !self.has_failed);
        let served_ms = now_ms - *self.serving_ms.get_or_insert(now_ms);
        if served_ms < facts.proof_ms() {
            return None;
        }
        if served_ms >= facts.rest_ms() {
            self.moves = 0;
        }
        let search = self.search.take();
        self.has_failed = false;
        match self.failing_ms.take() {
            // A single crash is no outage.
            Some(since_ms) => (now_ms - served_ms - since_ms >= facts.proof_ms())
                .then_some(News::RecoveredInPlace),
            None => search.map(|it| {
                News::FailedOnlyOn(
                    it.failed_on.into_iter().filter(|node| *node != self.node).collect(),
                )
            }),
        }
    }

    fn fails_trial(&self, facts: &Facts<'_>) -> bool {
        self.has_served_before
            && self.failing_ms.is_some_and(|at_ms| at_ms - self.arrived_ms < facts.trial_ms())
    }

    /// Returns the beginning of the failure, if the agent should try another node now.
    /// `has_evidence` says whether more than the agent's own failure speaks against its node.
    pub(super) fn due_since(&mut self, facts: &Facts<'_>, has_evidence: bool) -> Option<u64> {
        let failing_ms = self.failing_ms?;
        let lasted_ms = facts.steady_ms - failing_ms;
        let rest_ms = facts.rest_ms() << self.moves.saturating_sub(QUICK_TRIES).min(DOUBLINGS_MAX);
        let fails_trial = self.fails_trial(facts);
        let wait_ms = match self.service {
            Service::Serves | Service::Unknown => return None,
            Service::LacksHome(_) => 0,
            Service::Fails | Service::Suspect if fails_trial => facts.proof_ms(),
            Service::Suspect => return None,
            _ if self.moves >= QUICK_TRIES => rest_ms,
            Service::Fails if has_evidence || !self.tried().is_empty() => {
                facts.proof_ms() * (2 + self.moves) / 2
            }
            Service::Fails | Service::Connecting => facts.failing_ms,
        };
        if let Some(search) = &mut self.search
            && lasted_ms >= rest_ms
        {
            self.moves = self.moves.max(QUICK_TRIES);
            search.tried.clear();
            search.failed_on.clear();
        }
        (lasted_ms >= wait_ms).then_some(failing_ms)
    }

    pub(super) fn begin_search(&mut self, began_ms: u64) {
        self.search.get_or_insert(Search {
            began_ms,
            tried: Vec::new(),
            failed_on: Vec::new(),
            follows_move: self.has_served_before,
        });
    }

    pub(super) fn search_began_ms(&self) -> Option<u64> {
        self.search.as_ref().map(|it| it.began_ms)
    }

    pub(super) fn tried(&self) -> &[NodeId] {
        self.search.as_ref().map_or(&[], |it| &it.tried)
    }

    pub(super) fn is_troubled(&self) -> bool {
        self.failing_ms.is_some() || self.search.is_some()
    }

    pub(super) fn holds_balance(&self, facts: &Facts<'_>) -> bool {
        let of_search = self.search.as_ref().filter(|it| it.follows_move).map(|it| it.began_ms);
        let since_ms = of_search.or(self.failing_ms.filter(|_| self.fails_trial(facts)));
        let is_proving =
            !self.tried().is_empty() && self.failing_ms.is_none() && self.serving_ms.is_some();
        is_proving || since_ms.is_some_and(|at_ms| facts.steady_ms - at_ms < facts.trial_ms())
    }

    /// Returns whether the agent has recently left a node because it failed there.
    pub(super) fn has_fled(&self) -> bool {
        self.search.is_some() || self.moves > 0
    }

    /// Returns whether a pass is due soon. The full pass of each minute is enough for old failures.
    pub(super) fn awaits_time(&self, facts: &Facts<'_>) -> bool {
        self.is_troubled()
            && (self.serving_ms.is_some()
                || self.failing_ms.is_some_and(|at_ms| facts.steady_ms - at_ms < facts.trial_ms()))
    }
}
