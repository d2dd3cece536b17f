//! Decides whether a told problem that the status no longer has is really over.
//!
//! A problem also vanishes when it turns into a worse problem, when its node or agent stops
//! reporting, and when a new leader has not found it yet.

use std::{collections::BTreeSet, time::Duration};

use fleet_core::{Agent, NodeStatus, State, model::ToldProblem};
use fleet_proto::{
    problems::{self, reasons},
    resource,
    v1::{Problem, agent::State as AgentState},
};
use fleet_runtime::Timers;
use fleet_types::NodeId;
use tokio::time::Instant;

use super::news::{Key, key};
use crate::Api;

/// Problems that go on under another reason.
const SUCCESSORS: [(&str, &str); 9] = [
    (reasons::BUDGET_LOW, reasons::BUDGET_SPENT),
    (reasons::HOME_BEHIND, reasons::HOME_UNKEPT),
    (reasons::HOME_UNKEPT, reasons::HOME_BEHIND),
    (reasons::CHANGE_STALLED, reasons::CHANGE_STOPPED),
    (reasons::RENEWAL_FAILING, reasons::DOMAIN_DOWN),
    (reasons::WEBHOOK_CERTIFICATE_ENDS, reasons::WEBHOOKS_DOWN),
    (reasons::AGENT_UNREADY, reasons::AGENT_NOT_SERVING),
    (reasons::AGENT_NOT_SERVING, reasons::AGENT_CHANNEL_DOWN),
    (reasons::AGENT_CHANNEL_DOWN, reasons::AGENT_NOT_SERVING),
];

/// Time that a new leader needs beyond its longest timer to find every problem.
const LEARNING: Duration = Duration::from_secs(60);

/// The knowledge of one leader about the ends of problems.
pub(super) struct Endings {
    /// The problems that an earlier leader has told, and that this leader has not seen yet.
    unconfirmed: BTreeSet<Key>,
    /// Time from which on this leader would have seen them.
    informed: Instant,
}

/// The reasons and the subjects of all current problems.
pub(super) type Present<'a> = BTreeSet<(&'a str, &'a str)>;

/// Returns whether a problem goes on under another reason or subject.
fn has_successor(told: &ToldProblem, present: &Present<'_>) -> bool {
    let (reason, subject) = (told.reason.as_str(), told.subject.as_str());
    let first_from = |start: (&str, &str), is_match: &dyn Fn(&str, &str) -> bool| {
        present.range(start..).next().is_some_and(|(reason, subject)| is_match(reason, subject))
    };
    match reason {
        // Stored notifiers may still list these problems, which stood for many agents at once.
        "AGENTS_UNWELL" => first_from(("AGENT_", ""), &|found, _| found.starts_with("AGENT_")),
        reasons::TASKS_FAILING | reasons::TASKS_WAITING => {
            let below: String = format!("{subject}/");
            first_from((reason, &below), &|found, of| found == reason && of.starts_with(&below))
        }
        _ => {
            SUCCESSORS.iter().any(|(from, to)| *from == reason && present.contains(&(to, subject)))
        }
    }
}

/// Returns whether the subject of a problem is in no state to show that the problem is over.
fn is_unobservable(api: &Api, state: &State, told: &ToldProblem) -> bool {
    if let Some(id) = told.subject.strip_prefix("nodes/").and_then(|id| id.parse().ok()) {
        return state.nodes().get(&NodeId(id)).is_some_and(|it| it.status != NodeStatus::Active);
    }
    if let Some(name) = told.subject.strip_prefix("notifiers/") {
        let mut named = state.notifiers().values().filter(|it| it.name.as_str() == name);
        return named.any(|notifier| api.deliveries.latest(notifier).success.is_none());
    }
    let agent: Option<&Agent> =
        resource::parse_agent("subject", &told.subject).ok().and_then(|id| state.agent(&id));
    agent.is_some_and(|agent| {
        !matches!(api.observed.state(state, agent), AgentState::Ready | AgentState::Stopped)
    })
}

impl Endings {
    /// Begins with the problems that earlier leaders have told.
    pub(super) fn new(told: &[ToldProblem], timers: &Timers) -> Self {
        // The replicated state shows these problems, so every leader knows them at once.
        let is_stored = |it: &ToldProblem| {
            matches!(it.reason.as_str(), reasons::NODE_FENCED | reasons::NO_SPARE_VOTER)
        };
        let longest_ms: u64 = timers.change_stall_ms.max(timers.port_check_pause_ms);
        Self {
            unconfirmed: told.iter().filter(|it| !is_stored(it)).map(key).collect(),
            informed: Instant::now() + Duration::from_millis(longest_ms) + LEARNING,
        }
    }

    /// Notes the current problems, and returns their keys.
    pub(super) fn note<'a>(&mut self, current: &'a [Problem]) -> Present<'a> {
        let present: Present<'a> = current.iter().map(problems::key).collect();
        let is_learning: bool = Instant::now() < self.informed;
        self.unconfirmed.retain(|it| is_learning && !present.contains(&(&it.0, &it.1)));
        present
    }

    /// Returns whether a problem that is not among the `present` ones may still exist.
    pub(super) fn may_last(&self, api: &Api, present: &Present<'_>, told: &ToldProblem) -> bool {
        self.unconfirmed.contains(&key(told))
            || has_successor(told, present)
            || api.raft.read(|state| is_unobservable(api, state, told))
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Timestamp;

    use super::*;

    fn told(reason: &str, subject: &str) -> ToldProblem {
        let (reason, subject, at) = (reason.into(), subject.into(), Timestamp(0));
        ToldProblem { reason, subject, title: String::new(), since: at, told: at }
    }

    #[test]
    fn a_problem_goes_on_under_another_name() {
        let present =
            [("BUDGET_SPENT", "fleets/f"), ("TASKS_WAITING", "fleets/ff/agents/a")].into();
        assert!(has_successor(&told("BUDGET_LOW", "fleets/f"), &present));
        assert!(!has_successor(&told("BUDGET_LOW", "fleets/ff"), &present));
        assert!(has_successor(&told("TASKS_WAITING", "fleets/ff"), &present));
        assert!(!has_successor(&told("TASKS_WAITING", "fleets/f"), &present));
        let absent = [("AGENT_NOT_SERVING", "x")].into();
        assert!(has_successor(&told("AGENT_CHANNEL_DOWN", "x"), &absent));
        assert!(!has_successor(&told("AGENTS_UNWELL", ""), &present));
        assert!(has_successor(&told("AGENTS_UNWELL", ""), &[("AGENT_PENDING", "x")].into()));
    }

    #[test]
    fn a_new_leader_doubts_a_problem_until_it_has_seen_it_or_had_time() {
        let earlier = ["NODE_FENCED", "PORT_BLOCKED", "CHANGE_STALLED"].map(|it| told(it, ""));
        let mut endings = Endings::new(&earlier, &Timers::default());
        endings.note(&[Problem { reason: "PORT_BLOCKED".into(), ..Problem::default() }]);
        assert_eq!(endings.unconfirmed, [key(&earlier[2])].into());
        endings.informed = Instant::now();
        endings.note(&[]);
        assert!(endings.unconfirmed.is_empty());
    }
}
