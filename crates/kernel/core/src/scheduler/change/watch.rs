//! Remembers how long agents have been ready, and how long changes have made no progress.
//!
//! This knowledge is not replicated. A new leader begins to count again, so that a change takes a
//! little longer then. A new leader misses no exit, because hosts report the last one.

use alloc::{collections::BTreeMap, string::String};

use fleet_types::{AgentName, Revision, Timestamp};

use super::{Hosts, Report, Times};
use crate::{
    model::{Agent, Desired, Rollout},
    scheduler::condition::{Condition, Reason},
};

impl Report {
    /// Returns the report on an agent whose host has no objection to the new settings.
    ///
    /// `message` is the host's. A runner is ready whatever its program does, so only outcomes
    /// show a bad definition there. Models, budgets and unanswered messages do not count, because
    /// an outage must fail no change. The host checks the channels that a change must keep up.
    /// `are_failures_new` is none if the host makes no comparison with the previous version.
    pub fn of(
        condition: &Condition,
        message: &str,
        has_runner: bool,
        are_failures_new: Option<bool>,
    ) -> Self {
        let words = |otherwise: &str| if message.is_empty() { otherwise } else { message }.into();
        let outcome = |reasons| condition.find(reasons).filter(|_| has_runner);
        let new = |reasons| outcome(reasons).filter(|_| are_failures_new != Some(false));
        let broken = outcome(&[Reason::TasksFailing]).or(new(&[Reason::ProgramFailing]));
        let silence = condition.find(&[Reason::NodeSilent, Reason::Unresponsive]);
        if let Some(finding) = broken {
            Self::Parked(finding.message.clone())
        } else if condition.has(Reason::Parked) {
            Self::Parked(words("it is parked"))
        } else if let Some(finding) = silence {
            Self::NotReady(finding.message.clone())
        } else if let Some(finding) = new(&[Reason::MessagesFailing]) {
            Self::Failing { why: finding.message.clone(), is_finding: true }
        } else if condition.is_ready() && has_runner && are_failures_new == Some(true) {
            Self::Failing { why: "its latest message has failed".into(), is_finding: false }
        } else if condition.is_ready() {
            Self::Ready
        } else if condition.has(Reason::Stopping) || condition.has(Reason::Moving) {
            Self::NotReady(words("its previous process is stopping"))
        } else {
            Self::NotReady(words("it is starting"))
        }
    }
}

/// Result of an agent's trial so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// The agent has been ready for long enough, or is stopped as its owner wants.
    Well,
    /// The agent is ready, and has to stay so.
    Proving,
    /// The agent may become ready. The text says what the agent does now.
    Starting(String),
    /// The agent has ended or is parked, for this reason.
    Failed(String),
    /// The agent or its host refuses the new definition, for this reason.
    Refused(String),
}

/// Observations of an agent since its trial began.
struct Trial {
    /// Revision at which the trial began.
    tried: Revision,
    /// Time of the last exit at the first report. Hosts of earlier releases do not say with which
    /// definition an agent ended, so only a later exit counts.
    earlier_exit: Option<Timestamp>,
    /// Time since which the agent is ready, in milliseconds on the leader's steady clock.
    ready_ms: Option<u64>,
    /// Time since which its messages fail, on the same clock.
    failing_ms: Option<u64>,
    has_passed: bool,
}

/// Progress of a running change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Number of agents that have the change and have not passed their trial.
    pub on_trial: usize,
    /// Says what the change waits for; empty if the change does not wait.
    pub waits_for: String,
    /// Time without progress beyond the time of trial, in milliseconds.
    pub stalled_ms: u64,
    /// Smallest number of steps that were left. An agent takes two steps: it gets the change, and
    /// it passes its trial.
    steps_left: usize,
    /// Time of the last progress, in milliseconds on the leader's steady clock.
    advanced_ms: u64,
}

/// The leader's memory of the changes of one fleet.
#[derive(Default)]
pub struct Watch {
    trials: BTreeMap<AgentName, Trial>,
    changes: BTreeMap<u64, (Revision, Progress)>,
}

impl Times {
    /// Returns the time for which the agents of a change must stay ready, in milliseconds.
    pub(super) fn trial_of(&self, change: &Rollout) -> u64 {
        if change.trial_ms == 0 { self.trial_ms } else { change.trial_ms.into() }
    }
}

impl Watch {
    /// Returns the progress of each running change, by its number.
    pub fn progress(&self) -> impl Iterator<Item = (u64, &Progress)> {
        self.changes.iter().map(|(number, (_, progress))| (*number, progress))
    }

    /// Returns for how long a change has been overdue, in milliseconds.
    pub(super) fn stalled_ms(&self, number: u64) -> u64 {
        self.changes.get(&number).map_or(0, |(_, progress)| progress.stalled_ms)
    }

    /// Forgets the progress of the changes for which `is_kept` returns false.
    pub(super) fn retain(&mut self, is_kept: impl Fn(u64) -> bool) {
        self.changes.retain(|number, _| is_kept(*number));
    }

    /// Returns how an agent is with a change that it tries.
    pub(super) fn health(
        &mut self,
        hosts: &impl Hosts,
        agent: &Agent,
        change: &Rollout,
        times: &Times,
    ) -> Health {
        if agent.desired == Desired::Stopped {
            return Health::Well;
        }
        let report = hosts.report(agent);
        if let Report::Unknown(why) = report {
            return Health::Starting(why);
        }
        let tried = agent.edits.as_ref().map_or(agent.rolled, |edits| edits.tried);
        let exit = hosts.last_exit(agent);
        let first = || Trial {
            tried,
            earlier_exit: exit.as_ref().map(|it| it.at),
            ready_ms: None,
            failing_ms: None,
            has_passed: false,
        };
        let trial = self.trials.entry(agent.id.agent.clone()).or_insert_with(first);
        if trial.tried != tried {
            *trial = first();
        }
        let exit = exit.filter(|exit| match exit.definition {
            Revision(0) => Some(exit.at) != trial.earlier_exit,
            definition => definition >= tried,
        });
        let ready_ms = trial.ready_ms.take().unwrap_or(times.steady_ms);
        let failing_ms = trial.failing_ms.take().unwrap_or(times.steady_ms);
        // One bad request must neither undo a passed trial nor keep a new key from an agent.
        let needs_finding = change.is_secret || trial.has_passed;
        let has_taken = match (report, exit) {
            (Report::Parked(why), _) => return Health::Failed(why),
            (_, Some(exit)) => return Health::Failed(exit.why),
            (Report::Refused(why), _) => return Health::Refused(why),
            (Report::NotReady(why) | Report::Unknown(why), _) => return Health::Starting(why),
            (Report::Failing { why, is_finding }, _) if is_finding || !needs_finding => {
                trial.failing_ms = Some(failing_ms);
                trial.ready_ms = Some(ready_ms);
                // Callers may have caused the failures, so the agent gets some time for a reply.
                let is_over = times.steady_ms - failing_ms >= 2 * times.trial_ms;
                let why = why + ", which is new with this change";
                return if is_over { Health::Failed(why) } else { Health::Starting(why) };
            }
            (Report::Ready | Report::Failing { .. }, _) => false,
            (Report::Taken, _) => true,
        };
        trial.ready_ms = Some(ready_ms);
        // An agent that has taken new settings has said so, which is proof enough unless the owner
        // asks for a time.
        let has_proof = has_taken && change.trial_ms == 0;
        let is_well = has_proof || times.steady_ms - ready_ms >= times.trial_of(change);
        trial.has_passed |= is_well;
        if is_well { Health::Well } else { Health::Proving }
    }

    /// Notes how far a running change is, and returns for how long it has been overdue.
    ///
    /// `is_queued` says that the change only waits for other changes, which have limits of their
    /// own. `extra_start_ms` is the time that the agents on trial state for their starts.
    pub(super) fn note(
        &mut self,
        change: &Rollout,
        [waiting, on_trial]: [usize; 2],
        waits_for: String,
        is_queued: bool,
        extra_start_ms: u64,
        times: &Times,
    ) -> u64 {
        let steps_left = 2 * waiting + on_trial;
        let fresh = || Progress { steps_left, advanced_ms: times.steady_ms, ..Progress::default() };
        let (since, progress) =
            self.changes.entry(change.number).or_insert((change.since, fresh()));
        if is_queued || *since != change.since || steps_left < progress.steps_left {
            (*since, *progress) = (change.since, fresh());
        }
        let waited_ms = times.steady_ms - progress.advanced_ms;
        progress.stalled_ms = waited_ms.saturating_sub(times.trial_of(change) + extra_start_ms);
        (progress.on_trial, progress.waits_for) = (on_trial, waits_for);
        progress.stalled_ms
    }
}
