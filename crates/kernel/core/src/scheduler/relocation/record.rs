//! Follows one agent from node to node, and says when it has failed for long enough.
//!
//! All times are multiples of `Facts::failing_ms`. The comments give the defaults.

use fleet_types::{Generation, NodeId, Timestamp};

use alloc::vec::Vec;

use super::{Facts, Service};
use crate::model::{Agent, Crashes, Desired, Failure, Search, Symptom};

/// Number of other nodes that an agent tries in quick succession.
const QUICK_TRIES: u32 = 4;
/// Most doublings of the pause between later tries.
const DOUBLINGS_MAX: u32 = 6;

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

    fn since(&self, time: Timestamp) -> u64 {
        self.now.0.saturating_sub(time.0)
    }
}

/// The end of a failure.
pub(super) enum News {
    RecoveredInPlace,
    /// The agent serves, after it has failed on the blamed nodes of this search.
    FailedOnlyOn(Search),
}

pub(super) struct Record {
    pub(super) service: Service,
    /// The part that the log stores.
    failure: Failure,
    /// True while a failure counts against the move that brought the agent to this node.
    is_on_trial: bool,
    /// The first time at which this leader has seen the agent serve on this node.
    first_served: Option<Timestamp>,
    /// Time since which the agent serves without a break.
    serving: Option<Timestamp>,
    /// Earliest time at which the present run can have begun.
    run_began: Timestamp,
    /// True if the agent has served in that run.
    has_served: bool,
    /// Identifies the latest exit that is counted.
    counted_exit: Option<Timestamp>,
    pub(super) crashes: Option<Crashes>,
}

fn has_moved(agent: &Agent) -> bool {
    let former = agent.former.filter(|(_, generation)| *generation > Generation(0));
    former.zip(agent.placement.as_ref()).is_some_and(|((node, _), now)| node != now.node)
}

impl Record {
    fn new(agent: &Agent, now: Timestamp) -> Self {
        let failure = Failure {
            definition: agent.rolled,
            node: agent.placement.as_ref().map_or(NodeId(0), |it| it.node),
            since: None,
            symptom: Symptom::None,
            awaits_reply: None,
            moves: 0,
            search: None,
            ran_ms: 0,
        };
        Self {
            service: Service::Unknown,
            failure,
            is_on_trial: false,
            first_served: None,
            serving: None,
            run_began: now,
            has_served: false,
            counted_exit: agent.placement.as_ref().map(|it| it.restarted),
            crashes: None,
        }
    }

    /// Goes on from what earlier leaders have stored.
    pub(super) fn resume(agent: &Agent, facts: &Facts<'_>) -> Self {
        let placed: Timestamp = agent.placement.as_ref().map_or(facts.now, |it| it.placed);
        let crashes: Option<Crashes> = agent.troubles.as_ref().and_then(|it| it.crashes);
        // The time of a crash follows the steps of the calendar, and that of a placement does not.
        let began: Timestamp = crashes.map_or(placed, |it| it.last);
        let mut record = Self { crashes, ..Self::new(agent, began) };
        // Earlier releases stored no end of a trial.
        let is_open = agent.placement.as_ref().is_some_and(|placement| {
            !placement.is_trial_over && facts.since(placement.placed) < facts.rest_ms()
        });
        record.is_on_trial = is_open && has_moved(agent);
        if let Some(stored) = agent.failure() {
            record.is_on_trial &= stored.node == record.failure.node;
            record.failure.clone_from(stored);
        }
        record.set_times(|time| time.min(facts.now));
        record
    }

    /// Changes all times, for example because the calendar has jumped.
    pub(super) fn set_times(&mut self, change: impl Fn(Timestamp) -> Timestamp) {
        let began = self.failure.search.as_mut().map(|search| &mut search.began);
        let others = [&mut self.failure.since, &mut self.first_served, &mut self.serving];
        let crashes = self.crashes.iter_mut().flat_map(|it| [&mut it.first, &mut it.last]);
        for time in
            others.into_iter().flatten().chain(began).chain(crashes).chain([&mut self.run_began])
        {
            *time = change(*time);
        }
    }

    /// Returns whether the agent has done more than connect a channel, or wait for its HOME.
    fn has_failed(&self) -> bool {
        self.failure.symptom >= Symptom::Unready
    }

    fn arrive(&mut self, agent: &Agent, now: Timestamp) {
        let is_on_trial: bool = !self.has_failed() && has_moved(agent);
        // The host counts the exits of each placement anew.
        let fresh = Self { crashes: self.crashes, counted_exit: None, ..Self::new(agent, now) };
        let Failure { node, since, symptom, awaits_reply, mut moves, mut search, ran_ms, .. } =
            core::mem::replace(self, fresh).failure;
        if let Some(search) = search.as_mut().filter(|_| since.is_some()) {
            search.tried.push(node);
            // The restart alone may cure an unready agent.
            let is_blamed: bool = ![Symptom::None, Symptom::Unready].contains(&symptom);
            search.blamed.extend(is_blamed.then_some(node));
            moves += 1;
        }
        // An agent that goes back after a failed move has served there, and needs no further proof.
        let goes_back = search.as_ref().is_some_and(|it| it.follows_move && it.tried.len() == 1);
        self.failure.awaits_reply = awaits_reply.filter(|_| !goes_back);
        self.failure.moves = moves;
        self.failure.ran_ms = if search.is_some() { ran_ms } else { 0 };
        self.failure.search = search;
        self.is_on_trial = is_on_trial;
    }

    /// Measures the run that a failure has ended.
    fn end_run(&mut self, facts: &Facts<'_>) {
        let ran_ms: u64 = facts.since(core::mem::replace(&mut self.run_began, facts.now));
        if core::mem::take(&mut self.has_served) {
            // A first failure after long service shows no rhythm, and the next node would otherwise
            // have to prove itself for days.
            let is_first: bool = self.crashes.is_none() && !self.has_fled();
            let counts: bool = ran_ms < if is_first { facts.trial_ms() } else { facts.rest_ms() };
            self.failure.ran_ms = if counts { self.failure.ran_ms.max(ran_ms) } else { 0 };
        }
    }

    /// Counts a new crash. The host restarts an agent at once, so no condition need show the crash.
    fn note_crash(&mut self, agent: &Agent, facts: &Facts<'_>) {
        self.crashes.take_if(|it| !it.concern(agent, facts.now));
        let Some(exit) = (facts.last_crash)(agent) else { return };
        if self.counted_exit.replace(exit) == Some(exit) {
            return;
        }
        // A new leader may not have seen the run.
        self.has_served = true;
        self.end_run(facts);
        self.crashes = Some(Crashes::after(self.crashes, agent, facts.now));
        self.serving = None;
        if self.failure.search.is_some() {
            self.failure.since.get_or_insert(facts.now);
            self.failure.symptom = self.failure.symptom.max(Symptom::Other);
        }
    }

    /// Takes the present state of the agent.
    pub(super) fn note(&mut self, agent: &Agent, facts: &Facts<'_>) -> Option<News> {
        if agent.rolled != self.failure.definition || agent.desired != Desired::Running {
            *self = Self::new(agent, facts.now);
            return None;
        }
        let placement = agent.placement.as_ref().filter(|it| !it.evicting)?;
        if placement.node != self.failure.node {
            self.arrive(agent, facts.now);
        }
        self.note_crash(agent, facts);
        // A restart ends the finding, and proves nothing about the earlier nodes.
        if self.failure.awaits_reply.take_if(|restarts| *restarts != agent.restarts).is_some() {
            self.failure.search = None;
        }
        let has_passed = self.first_served.is_some_and(|at| facts.since(at) >= facts.trial_ms());
        self.is_on_trial &= !has_passed || self.failure.since.is_some();
        self.service = match (facts.service)(agent) {
            Service::AwaitsReply if self.failure.symptom == Symptom::Messages => {
                Service::Fails(Symptom::Messages)
            }
            service => service,
        };
        if self.service == Service::Serves {
            return self.note_service(facts);
        }
        self.serving = None;
        let symptom: Symptom = self.service.symptom()?;
        self.end_run(facts);
        self.failure.since.get_or_insert(facts.now);
        self.failure.symptom = self.failure.symptom.max(symptom);
        if symptom == Symptom::Messages {
            self.failure.awaits_reply = Some(agent.restarts);
        }
        None
    }

    fn note_service(&mut self, facts: &Facts<'_>) -> Option<News> {
        self.first_served.get_or_insert(facts.now);
        self.has_served = true;
        self.failure.awaits_reply = None;
        if !self.has_failed() {
            self.failure.since = None;
            self.failure.symptom = Symptom::None;
        }
        let served_ms: u64 = facts.since(*self.serving.get_or_insert(facts.now));
        let failure: &mut Failure = &mut self.failure;
        // An agent that fails late looks well on every node at first.
        let is_proving: bool = failure.since.is_none() && failure.search.is_some();
        if served_ms < facts.proof_ms() + if is_proving { failure.ran_ms } else { 0 } {
            return None;
        }
        if served_ms >= facts.rest_ms() {
            failure.moves = 0;
        }
        failure.symptom = Symptom::None;
        let search: Option<Search> = failure.search.take();
        match failure.since.take() {
            // A single crash is no outage.
            Some(since) => (facts.since(since) >= served_ms + facts.proof_ms())
                .then_some(News::RecoveredInPlace),
            None => {
                let mut search: Search = search?;
                search.blamed.retain(|node| *node != failure.node);
                if let Some(crashes) = &mut self.crashes {
                    crashes.is_cured |= !search.blamed.is_empty();
                }
                Some(News::FailedOnlyOn(search))
            }
        }
    }

    /// Returns the beginning of the failure, if the agent should try another node now.
    /// `has_evidence` says whether more than the agent's own failure speaks against its node.
    pub(super) fn due_since(&mut self, facts: &Facts<'_>, has_evidence: bool) -> Option<Timestamp> {
        let since: Timestamp = self.failure.since?;
        let moves: u32 = self.failure.moves;
        let rest_ms: u64 = facts.rest_ms() << moves.saturating_sub(QUICK_TRIES).min(DOUBLINGS_MAX);
        let wait_ms: u64 = match self.service {
            Service::Serves | Service::Unknown | Service::AwaitsReply => return None,
            Service::LacksHome(_) => 0,
            Service::Fails(Symptom::Connecting) if moves < QUICK_TRIES => facts.failing_ms,
            _ if self.is_on_trial && self.has_failed() => facts.proof_ms(),
            Service::Suspect => return None,
            _ if moves >= QUICK_TRIES => rest_ms,
            _ if has_evidence || !self.tried().is_empty() => {
                facts.proof_ms() * u64::from(2 + moves) / 2
            }
            _ => facts.failing_ms,
        };
        if let Some(search) = self.failure.search.as_mut().filter(|_| facts.since(since) >= rest_ms)
        {
            search.tried.clear();
            search.blamed.clear();
            self.failure.moves = moves.max(QUICK_TRIES);
        }
        (facts.since(since) >= wait_ms).then_some(since)
    }

    pub(super) fn begin_search(&mut self, began: Timestamp) {
        let follows_move: bool = self.is_on_trial;
        let search = Search { began, tried: Vec::new(), blamed: Vec::new(), follows_move };
        self.failure.search.get_or_insert(search);
    }

    pub(super) fn node(&self) -> NodeId {
        self.failure.node
    }

    pub(super) fn search_began(&self) -> Option<Timestamp> {
        self.failure.search.as_ref().map(|it| it.began)
    }

    /// Returns the beginning of the agent's failure on its present node, until it has recovered.
    pub(super) fn failing_since(&self) -> Option<Timestamp> {
        self.failure.since.filter(|_| self.has_failed())
    }

    pub(super) fn tried(&self) -> &[NodeId] {
        self.failure.search.as_ref().map_or(&[], |it| &it.tried)
    }

    pub(super) fn serves_steadily(&self, facts: &Facts<'_>) -> bool {
        self.serving.is_some_and(|at| facts.since(at) >= facts.proof_ms())
    }

    /// Returns whether the agent fails lastingly, although it had proved itself on this node.
    pub(super) fn fails_again(&self, facts: &Facts<'_>) -> bool {
        // A failure right after a further move speaks against that move.
        let searches = self.failure.search.as_ref().is_some_and(|it| !it.follows_move);
        searches || self.crashes.is_some_and(|it| it.go_on(facts.now)) && !self.is_troubled()
    }

    pub(super) fn is_troubled(&self) -> bool {
        self.failure.since.is_some() || self.failure.search.is_some()
    }

    pub(super) fn holds_balance(&self, facts: &Facts<'_>) -> bool {
        let Failure { since, search, .. } = &self.failure;
        let of_search = search.as_ref().filter(|it| it.follows_move).map(|it| it.began);
        let began: Option<Timestamp> = of_search.or(since.filter(|_| self.is_on_trial));
        let is_young = self.serving.is_some_and(|at| facts.since(at) < facts.trial_ms());
        let is_proving = !self.tried().is_empty() && since.is_none() && is_young;
        is_proving || began.is_some_and(|at| facts.since(at) < facts.trial_ms())
    }

    /// Returns whether the agent has recently left a node because it failed there.
    pub(super) fn has_fled(&self) -> bool {
        self.failure.search.is_some() || self.failure.moves > 0
    }

    /// Returns whether a pass is due soon. The full pass of each minute is enough for old failures.
    pub(super) fn awaits_time(&self, facts: &Facts<'_>) -> bool {
        let is_young = self.failure.since.is_some_and(|at| facts.since(at) < facts.trial_ms());
        self.is_troubled() && (self.serving.is_some() || is_young)
    }

    /// Returns what the log should say. Each start of a bot connects channels, which needs no entry.
    pub(super) fn to_store(&self, facts: &Facts<'_>) -> Option<&Failure> {
        let has_lasted =
            self.failure.since.is_some_and(|at| facts.since(at) >= facts.proof_ms() / 2);
        let is_news: bool = self.has_failed() || has_lasted || self.failure.awaits_reply.is_some();
        (is_news || self.has_fled()).then_some(&self.failure)
    }

    /// Returns whether the log has yet to learn that the trial of the agent's move is over.
    pub(super) fn has_passed_trial(&self, agent: &Agent) -> bool {
        let placement = agent.placement.as_ref().filter(|it| !it.is_trial_over && !it.evicting);
        !self.is_on_trial && placement.is_some() && has_moved(agent)
    }
}
