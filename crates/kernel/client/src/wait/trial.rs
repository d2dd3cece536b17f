//! Decides when an agent counts as working. This module reads no clock.
//!
//! Problem: an agent without a probe is ready as soon as its program runs, and may end a moment
//! later.
//!
//! Choice: such an agent must keep its process for a short time. A probe is proof enough, so other
//! agents get a trial only if the caller states one.
//!
//! Guarantees: one process is ready at both ends of the trial, and a parked agent fails at once.

use std::{collections::BTreeSet, time::Duration};

use fleet_proto::v1::{Agent, agent::State, agent_condition::Reason};

use super::Verdict;

/// Number of exits at which an agent fails the usual trial. An agent may end once or twice because
/// it needs another agent that is still starting.
const EXITS_MAX: usize = 3;
/// Time for which a process must be ready even without a trial, so that the report of an immediate
/// exit can arrive.
const READY_MIN: Duration = Duration::from_millis(200);
/// Shortest trial of [`Proof::Wary`] after an exit.
const AFTER_EXIT: Duration = Duration::from_secs(30);

/// The proof that a caller asks of agents.
#[derive(Clone, Copy)]
pub(super) enum Proof {
    /// The agent is ready.
    Ready,
    /// The agent is ready. Without a probe, the agent must also keep its process for this time.
    Usual(Duration),
    /// Like [`Proof::Usual`], but an exit makes the trial long, so that a slow crash loop fails.
    Wary(Duration),
    /// The agent keeps its process for this time, and fails with its first exit.
    Strict(Duration),
}

impl Proof {
    /// Returns the time for which an agent must keep its process.
    pub(super) fn time_for(self, agent: &Agent) -> Duration {
        match self {
            Self::Usual(time) | Self::Wary(time) if agent.has_no_probe => time,
            Self::Strict(time) => time,
            Self::Ready | Self::Usual(_) | Self::Wary(_) => Duration::ZERO,
        }
    }
}

/// Observations of one agent since a wait began.
#[derive(Default)]
pub(super) struct Trial {
    /// Generation of the observed placement. Each node numbers the starts anew.
    generation: u64,
    /// Number of the start and id of the process that was last seen ready, and since when.
    ready: Option<((u32, u32), Duration)>,
    /// Since when the wait has seen the agent rest.
    resting: Option<Duration>,
    /// Numbers of the starts that have ended.
    ended: BTreeSet<u32>,
}

impl Trial {
    /// Returns for how long the wait has seen the latest process ready, or the agent at rest.
    pub(super) fn ready_for(&self, now: Duration) -> Duration {
        let since: Option<Duration> = self.resting.or(self.ready.map(|(_, since)| since));
        since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    /// Notes the state of an agent at the time `now` of the wait, and judges the agent.
    pub(super) fn judge(&mut self, agent: &Agent, proof: Proof, now: Duration) -> Verdict {
        let reason = agent.condition.as_ref().map(|condition| condition.reason());
        if agent.state() == State::Unknown || reason == Some(Reason::NodeSilent) {
            return Verdict::Waiting;
        }
        if agent.generation != self.generation {
            *self = Self { generation: agent.generation, ..Self::default() };
        }
        // A node lets an agent rest only after it has been ready, and has ended cleanly.
        if super::goal::is_resting(agent) {
            self.ready = None;
            self.resting.get_or_insert(now);
            return Verdict::Done;
        }
        self.resting = None;
        let seen_start = self.ready.map(|((start, _), _)| start);
        self.ended.extend(seen_start.filter(|start| *start != agent.starts));
        let is_backing_off = agent.state() == State::BackingOff;
        if is_backing_off && agent.starts > 0 && reason != Some(Reason::StartHindered) {
            self.ended.insert(agent.starts);
        }
        let mut time = proof.time_for(agent);
        if matches!(proof, Proof::Wary(_)) && !self.ended.is_empty() {
            time = time.max(AFTER_EXIT);
        }
        let has_failed = match proof {
            Proof::Strict(_) => is_backing_off || !self.ended.is_empty(),
            _ => !time.is_zero() && self.ended.len() >= EXITS_MAX,
        };
        if has_failed || agent.state() == State::CrashLooping {
            return Verdict::Failed;
        }
        if agent.state() != State::Ready {
            return Verdict::Waiting;
        }
        let process = (agent.starts, agent.pid);
        match self.ready.filter(|(known, _)| *known == process) {
            Some((_, since)) if now >= since + time.max(READY_MIN) => return Verdict::Done,
            Some(_) => {}
            None => self.ready = Some((process, now)),
        }
        Verdict::Waiting
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Verdict::{Done, Failed, Waiting},
        *,
    };

    /// Returns the verdicts on an agent that is ready each second, with these numbers of starts.
    /// The number 0 stands for a missing report.
    fn verdicts(has_no_probe: bool, proof: Proof, starts: [u32; 4]) -> [Verdict; 4] {
        let mut trial = Trial::default();
        let mut now = Duration::ZERO;
        starts.map(|starts| {
            now += Duration::from_secs(1);
            let state = if starts == 0 { State::Unknown } else { State::Ready }.into();
            trial.judge(&Agent { starts, state, has_no_probe, ..Agent::default() }, proof, now)
        })
    }

    #[test]
    fn only_an_agent_without_a_probe_has_a_trial_by_default() {
        let hour = Duration::from_secs(3_600);
        assert_eq!(verdicts(false, Proof::Usual(hour), [1; 4]), [Waiting, Done, Done, Done]);
        assert_eq!(verdicts(true, Proof::Usual(hour), [1; 4]), [Waiting; 4]);
        assert_eq!(verdicts(true, Proof::Usual(hour), [1, 2, 3, 4])[2..], [Waiting, Failed]);
        assert_eq!(verdicts(true, Proof::Ready, [1, 2, 2, 2]), [Waiting, Waiting, Done, Done]);
        assert_eq!(verdicts(false, Proof::Strict(hour), [1, 1, 2, 2])[1..3], [Waiting, Failed]);
    }

    #[test]
    fn an_exit_makes_a_wary_trial_long() {
        let proof = Proof::Wary(Duration::from_secs(1));
        assert_eq!(verdicts(true, proof, [1; 4])[1], Done);
        assert_eq!(verdicts(true, proof, [1, 2, 2, 2]), [Waiting; 4]);
    }

    #[test]
    fn the_patience_with_a_resting_agent_runs_out_and_its_start_is_no_exit() {
        use fleet_proto::v1::{AgentLoad, agent_load::Rest};

        let (mut trial, second) = (Trial::default(), Duration::from_secs(1));
        let running = Agent { starts: 2, state: State::Ready.into(), ..Agent::default() };
        let load = Some(AgentLoad { rest: Rest::Stopped.into(), ..AgentLoad::default() });
        let resting = Agent { starts: 1, load, ..running.clone() };
        for now in [second, 4 * second] {
            assert_eq!(trial.judge(&resting, Proof::Strict(second), now), Done);
        }
        assert_eq!(trial.ready_for(4 * second), 3 * second);
        assert_eq!(trial.judge(&running, Proof::Strict(second), 5 * second), Waiting);
        assert_eq!(trial.ready_for(5 * second), Duration::ZERO);
    }

    #[test]
    fn a_missing_report_is_no_exit() {
        assert_eq!(verdicts(true, Proof::Strict(Duration::from_secs(3)), [1, 0, 1, 1])[3], Done);
    }
}
