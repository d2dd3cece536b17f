//! Holds the latest picture of the cluster, and knows when each part of it has changed.
//!
//! Readers have no queues. Each agent carries the number of the survey in which it last changed,
//! and a reader only remembers the last number that it has read.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::{Bound, RangeBounds},
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_control::leader::Observed;
use fleet_core::{Agent, Evidence};
use fleet_proto::{
    convert::api::timestamp,
    problems::ProblemKind,
    resource,
    v1::{AgentLoad, AgentSummary, ClusterStatus, Problem, agent::State, problem::Severity},
};
use fleet_runtime::{
    clock,
    shares::{Part, Pool},
};
use fleet_types::{AgentId, FleetName, NodeId, Timestamp, limits::WATCHERS_MAX};
use prometheus::{HistogramOpts, HistogramVec};
use tokio::sync::{Notify, watch};

use crate::status::{absences::Absences, listing, notifier::news::time_of, returns::Returns};

/// Most removed agents that the board remembers. A reader that is further behind gets a snapshot.
const REMOVED_MAX: usize = 2_000;

/// Smallest change of an agent's processor time that readers get, in thousandths of a core.
const CPU_STEP_MILLIS: u32 = 20;

/// An agent's problem that returns within this time keeps its start, in milliseconds. Otherwise an
/// agent that keeps crashing would never have a problem that lasts.
const PROBLEM_GAP_MS: u64 = 45_000;

/// Age of a picture up to which a new reader gets it without a further survey, in milliseconds.
const FRESH_MS: u64 = 2_000;

/// Upper bounds of the histogram of absences, in seconds.
const AWAY_BUCKETS: [f64; 9] = [2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 900.0];

/// The facts about all agents, in the order of their names.
pub(super) type AllFacts = Vec<(AgentId, Facts)>;

/// The facts that a survey finds about an agent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Facts {
    pub(super) state: State,
    /// The node, and the time of the placement.
    pub(super) place: Option<(NodeId, Timestamp)>,
    /// The agent's node before this placement.
    former: Option<NodeId>,
    /// Time for which that node had been silent when it was fenced, in milliseconds.
    silent_ms: Option<u64>,
    problem: &'static str,
    /// Number of the agent's starts on its node; none without a report.
    starts: Option<u32>,
    pub(super) load: Option<AgentLoad>,
}

impl Facts {
    pub(crate) fn of(
        agent: &Agent,
        state: State,
        problem: Option<&Problem>,
        observed: &Observed,
    ) -> Self {
        let kind = problem.and_then(|problem| ProblemKind::of(&problem.reason));
        let placement = agent.placement.as_ref();
        Self {
            state,
            place: placement.map(|it| (it.node, it.placed)),
            former: agent.former.filter(|(_, generation)| generation.0 > 0).map(|(node, _)| node),
            silent_ms: placement.and_then(|it| match it.evidence {
                Evidence::LeaseExpired { waited_ms } => Some(waited_ms),
                _ => None,
            }),
            starts: observed.report_on(agent, |it| it.starts),
            problem: kind.map_or("", |kind| kind.reason),
            load: observed.load(agent).filter(|_| state != State::Stopped),
        }
    }

    /// Returns whether the other facts differ at most by a small change of the load.
    fn is_like(&self, other: &Self) -> bool {
        let is_near = |(old, new): (AgentLoad, AgentLoad)| {
            old.rest == new.rest
                && old.memory_bytes.abs_diff(new.memory_bytes) <= old.memory_bytes / 10
                && old.cpu_millis.abs_diff(new.cpu_millis)
                    <= CPU_STEP_MILLIS.max(old.cpu_millis / 10)
        };
        let load =
            if self.load.zip(other.load).is_some_and(is_near) { self.load } else { other.load };
        *self == Self { load, ..*other }
    }
}

/// Marks the agents that run well, but have another critical problem, such as a spent budget.
fn mark_troubled(agents: &mut AllFacts, problems: &[Problem]) {
    let critical = problems.iter().filter(|it| it.severity() == Severity::Critical);
    for problem in critical.filter(|it| it.subject.contains("/agents/")) {
        if let Ok(id) = resource::parse_agent("subject", &problem.subject)
            && let Ok(position) = agents.binary_search_by(|(known, _)| known.cmp(&id))
            && agents[position].1.problem.is_empty()
            && let Some(kind) = ProblemKind::of(&problem.reason)
        {
            agents[position].1.problem = kind.reason;
        }
    }
}

/// An agent on the board.
struct Row {
    facts: Facts,
    /// Number of the survey in which the row last changed.
    changed: u64,
    state_since: Option<Timestamp>,
    /// Time at which the agent first was ready on its node.
    ready: Option<Timestamp>,
    /// Time at which the agent last stopped being ready.
    left: Option<Timestamp>,
}

impl Row {
    fn summary(&self, id: &AgentId) -> AgentSummary {
        AgentSummary {
            name: resource::agent(id),
            state: self.facts.state.into(),
            node: self.facts.place.map(|(node, _)| format!("nodes/{node}")).unwrap_or_default(),
            problem: self.facts.problem.into(),
            state_time: self.state_since.map(timestamp),
            place_time: self.facts.place.map(|(_, placed)| timestamp(placed)),
            ready_time: self.ready.map(timestamp),
            load: self.facts.load,
        }
    }
}

/// The position of a reader. The numbers of surveys count only within one term of Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) term: u64,
    pub(super) survey: u64,
}

/// The picture of one term.
#[derive(Default)]
struct Picture {
    now: Position,
    /// Time of the first survey.
    began: Timestamp,
    /// Time of the latest survey.
    surveyed: Timestamp,
    /// False while a quorum does not confirm that this node leads.
    is_current: bool,
    status: Arc<ClusterStatus>,
    /// The problems of `status`, and those that it has no room for.
    all_problems: Arc<Vec<Problem>>,
    /// The agents in the order of their names.
    rows: Vec<(AgentId, Row)>,
    removed: VecDeque<(u64, AgentId)>,
    /// Number of the last survey whose removals are forgotten in part.
    forgotten: u64,
    /// The first and the last time at which each recent problem was seen, by reason and subject.
    problems: BTreeMap<(String, String), (Timestamp, Timestamp)>,
}

/// The beginning of a reader's round.
pub(super) struct Round {
    /// The position after the round.
    pub(super) to: Position,
    /// Number of the survey after which the round has changes; 0 for a snapshot.
    pub(super) after: u64,
    pub(super) status: Arc<ClusterStatus>,
    pub(super) removed: Vec<AgentId>,
}

/// The latest picture of the cluster. It is empty unless this node leads.
pub struct Board {
    picture: Mutex<Picture>,
    surveys: watch::Sender<()>,
    readers: Pool<FleetName>,
    survey_wanted: Notify,
    /// The agents that do not serve.
    pub(in crate::status) absences: Arc<Absences>,
    /// The times at which agents served again after losses.
    pub(crate) returns: Arc<Returns>,
    /// The times for which agents were away, by cause.
    pub(super) away_seconds: HistogramVec,
}

impl Default for Board {
    fn default() -> Self {
        let help =
            "Time from an agent's last sign of life on one node until it is ready on the next.";
        let options = HistogramOpts::new("fleet_agent_away_seconds", help);
        let away = HistogramVec::new(options.buckets(AWAY_BUCKETS.into()), &["cause"]);
        let away_seconds = away.expect("a valid name");
        for cause in ["loss", "move"] {
            away_seconds.with_label_values(&[cause]);
        }
        Self {
            picture: Mutex::default(),
            surveys: watch::Sender::new(()),
            readers: Pool::for_customers(WATCHERS_MAX),
            survey_wanted: Notify::new(),
            absences: Arc::default(),
            returns: Arc::default(),
            away_seconds,
        }
    }
}

impl Board {
    fn picture(&self) -> MutexGuard<'_, Picture> {
        self.picture.lock().expect("no holder panics")
    }

    /// Forgets the picture.
    pub(super) fn clear(&self) {
        *self.picture() = Picture::default();
        self.absences.clear();
        self.surveys.send_replace(());
    }

    /// Keeps the picture from readers until the next survey.
    pub(super) fn suspend(&self) {
        self.picture().is_current = false;
        self.surveys.send_replace(());
    }

    /// Returns whether no absence is being timed, and each problem is older than `delay_ms`.
    ///
    /// Notifiers must not hear of a problem that has ended within their delay.
    pub(super) fn is_quiet(&self, delay_ms: u64) -> bool {
        let picture = self.picture();
        let is_old = |(first, last): &(Timestamp, Timestamp)| first.plus_ms(delay_ms) < *last;
        picture.is_current && picture.problems.values().all(is_old) && self.absences.is_empty()
    }

    /// Returns whether the picture is recent enough for a new reader.
    pub(super) fn is_fresh(&self) -> bool {
        let picture = self.picture();
        picture.is_current && clock::cluster_now() <= picture.surveyed.plus_ms(FRESH_MS)
    }

    /// Returns once somebody watches, or a caller has found a problem that the board lacks.
    pub(super) async fn watched(&self) {
        if self.readers.is_unused() {
            self.survey_wanted.notified().await;
        }
    }

    /// Admits a reader, and returns word of each survey; none if too many readers watch.
    pub(super) fn admit(
        &self,
        fleet: Option<&FleetName>,
    ) -> Option<(Part<FleetName>, watch::Receiver<()>)> {
        let permit = self.readers.take(fleet.cloned())?;
        self.survey_wanted.notify_one();
        Some((permit, self.surveys.subscribe()))
    }

    /// Gives a row its new facts, and measures an absence that has ended.
    fn change(&self, row: &mut Row, facts: Facts, now: Timestamp, began: Timestamp) {
        let old = row.facts;
        // A new leader knows no states at first, so the first report is no change of the agent.
        if old.state != facts.state && (old.state != State::Unknown || row.state_since.is_some()) {
            row.state_since = Some(now);
        }
        // A crash and the next start can both fall between two surveys.
        if old.starts.zip(facts.starts).is_some_and(|(before, after)| before != after) {
            row.state_since = Some(now);
        }
        if old.state == State::Ready && (facts.state != State::Ready || old.place != facts.place) {
            row.left = Some(now);
        }
        if old.place != facts.place {
            row.ready = None;
            row.state_since = Some(now);
        }
        row.facts = facts;
        let placed = facts.place.map(|(_, placed)| placed).filter(|placed| *placed >= began);
        let Some(placed) = placed.filter(|_| facts.state == State::Ready && row.ready.is_none())
        else {
            return;
        };
        row.ready = Some(now);
        let away = match (facts.silent_ms, row.left) {
            (Some(silent_ms), _) => Some(("loss", placed.0.saturating_sub(silent_ms))),
            (None, left) => facts.former.and(left).map(|left| ("move", left.0)),
        };
        if let Some((cause, since_ms)) = away {
            let time = std::time::Duration::from_millis(now.0.saturating_sub(since_ms));
            self.away_seconds.with_label_values(&[cause]).observe(time.as_secs_f64());
        }
    }

    /// Takes over the result of a survey.
    pub(super) fn update(&self, mut status: ClusterStatus, mut agents: AllFacts) {
        mark_troubled(&mut agents, &status.problems);
        let now = clock::cluster_now();
        let mut guard = self.picture();
        if guard.now.term != status.term {
            let first = Position { term: status.term, survey: 0 };
            *guard = Picture { now: first, began: now, ..Picture::default() };
        }
        let picture = &mut *guard;
        picture.now.survey += 1;
        let changed = picture.now.survey;
        let mut previous = std::mem::take(&mut picture.rows).into_iter().peekable();
        let mut rows = Vec::with_capacity(agents.len());
        for (id, facts) in agents {
            while let Some((gone, _)) = previous.next_if(|(known, _)| *known < id) {
                picture.removed.push_back((changed, gone));
            }
            let state_since = (changed > 1).then_some(now);
            let new = || Row { facts, changed, state_since, ready: None, left: None };
            let mut row =
                previous.next_if(|(known, _)| *known == id).map_or_else(new, |(_, row)| row);
            if row.changed == changed || !row.facts.is_like(&facts) {
                self.change(&mut row, facts, now, picture.began);
                row.changed = changed;
            }
            rows.push((id, row));
        }
        picture.rows = rows;
        picture.removed.extend(previous.map(|(gone, _)| (changed, gone)));
        let surplus = picture.removed.len().saturating_sub(REMOVED_MAX);
        if let Some((survey, _)) = picture.removed.drain(..surplus).next_back() {
            picture.forgotten = survey;
        }

        for problem in &mut status.problems {
            let key = (problem.reason.clone(), problem.subject.clone());
            // A beginning from the log counts if an earlier leader may have seen the problem.
            let stored = problem.start_time.map(time_of).filter(|at| *at < picture.began);
            let (since, last) = picture.problems.entry(key).or_insert((stored.unwrap_or(now), now));
            *last = now;
            problem.start_time = Some(timestamp(*since));
        }
        picture.problems.retain(|(_, subject), (_, last)| {
            *last == now || subject.contains("/agents/") && last.plus_ms(PROBLEM_GAP_MS) > now
        });
        picture.all_problems = Arc::new(listing::shorten(&mut status));
        // These figures always change, and each reader would get the whole status again.
        status.nodes.iter_mut().for_each(|node| node.memory = None);
        if *picture.status != status {
            picture.status = Arc::new(status);
        }
        picture.is_current = true;
        picture.surveyed = now;
        drop(guard);
        self.surveys.send_replace(());
    }

    /// Gives the problems that the board knows their times of start.
    pub(crate) fn date(&self, problems: &mut [Problem]) {
        let picture = self.picture();
        for problem in problems {
            let since = picture.problems.get(&(problem.reason.clone(), problem.subject.clone()));
            problem.start_time = since.map(|(since, _)| timestamp(*since));
            if since.is_none() {
                self.survey_wanted.notify_one();
            }
        }
    }

    /// Returns the latest status; none unless this node leads.
    pub fn status(&self) -> Option<Arc<ClusterStatus>> {
        let picture = self.picture();
        picture.is_current.then(|| picture.status.clone())
    }

    /// Returns all problems, however many there are; none unless this node leads.
    pub(crate) fn problems(&self) -> Option<Arc<Vec<Problem>>> {
        let picture = self.picture();
        picture.is_current.then(|| picture.all_problems.clone())
    }

    /// Begins the round of a reader at a position; none unless this node leads.
    pub(super) fn begin(&self, from: Position) -> Option<Round> {
        let picture = self.picture();
        let known = picture.forgotten..=picture.now.survey;
        let can_resume = from.term == picture.now.term && known.contains(&from.survey);
        let after = if can_resume { from.survey } else { 0 };
        let removed = picture.removed.iter().filter(|(survey, _)| after > 0 && *survey > after);
        let removed = removed.map(|(_, id)| id.clone()).collect();
        let status = picture.status.clone();
        picture.is_current.then_some(Round { to: picture.now, after, status, removed })
    }

    /// Returns up to `count` agents of a round that follow `start`; none if the term is over.
    pub(super) fn changed(
        &self,
        round: &Round,
        start: Bound<AgentId>,
        is_seen: impl Fn(&AgentId) -> bool,
        count: usize,
    ) -> Option<Vec<(AgentId, AgentSummary)>> {
        let picture = self.picture();
        let wanted: (Bound<AgentId>, Bound<AgentId>) = (start, Bound::Unbounded);
        let first: usize = picture.rows.partition_point(|(id, _)| !wanted.contains(id));
        let rows = picture.rows[first..].iter();
        let rows = rows.filter(|(id, row)| row.changed > round.after && is_seen(id)).take(count);
        let summaries = rows.map(|(id, row)| (id.clone(), row.summary(id)));
        (picture.now.term == round.to.term).then(|| summaries.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(board: &Board, term: u64, agents: impl IntoIterator<Item = (usize, State)>) {
        let facts = |state| Facts {
            starts: None,
            state,
            place: None,
            former: None,
            silent_ms: None,
            problem: "",
            load: None,
        };
        let agents =
            agents.into_iter().map(|(n, it)| (format!("f/a{n:05}").parse().unwrap(), facts(it)));
        board.update(ClusterStatus { term, ..ClusterStatus::default() }, agents.collect());
    }

    /// Returns the next position, whether a snapshot came, and the changed and removed agents.
    fn read(board: &Board, from: Position) -> (Position, (bool, usize, usize)) {
        let round = board.begin(from).unwrap();
        let changed = board.changed(&round, Bound::Unbounded, |_| true, usize::MAX).unwrap();
        (round.to, (round.after == 0, changed.len(), round.removed.len()))
    }

    #[test]
    fn the_time_of_a_state_begins_with_the_last_start() {
        let board = Board::default();
        survey(&board, 1, [(1, State::Ready)]);
        let (_, mut row) = board.picture().rows.remove(0);
        let ready: Facts = row.facts;
        for (starts, now, since) in [(1, 5, None), (2, 7, Some(7)), (2, 9, Some(7))] {
            let facts = Facts { starts: Some(starts), ..ready };
            board.change(&mut row, facts, Timestamp(now), Timestamp(0));
            assert_eq!(row.state_since, since.map(Timestamp));
        }
    }

    #[test]
    fn a_slow_reader_gets_each_agent_once() {
        let board = Board::default();
        survey(&board, 1, [(1, State::Ready), (2, State::Ready), (3, State::Ready)]);
        let (position, first) = read(&board, Position::default());
        assert_eq!(first, (true, 3, 0));
        for state in [State::Stopping, State::Stopped, State::Starting] {
            survey(&board, 1, [(1, state), (3, State::Ready)]);
        }
        let (position, changes) = read(&board, position);
        assert_eq!(changes, (false, 1, 1));
        assert_eq!(read(&board, position).1, (false, 0, 0));
    }

    #[test]
    fn a_reader_that_cannot_resume_gets_a_snapshot() {
        let board = Board::default();
        survey(&board, 1, (0..REMOVED_MAX + 2).map(|number| (number, State::Ready)));
        let (old, _) = read(&board, Position::default());
        survey(&board, 1, [(0, State::Ready)]);
        let (position, too_old) = read(&board, old);
        assert_eq!(too_old, (true, 1, 0));
        assert_eq!(read(&board, position).1, (false, 0, 0));
        (0..3).for_each(|_| survey(&board, 2, [(0, State::Ready)]));
        assert_eq!(read(&board, position).1, (true, 1, 0));
        board.suspend();
        assert!(board.begin(position).is_none());
    }
}
