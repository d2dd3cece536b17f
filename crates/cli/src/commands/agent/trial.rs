//! Decides when an agent that a command has started counts as working.
//!
//! An agent without a probe is ready as soon as its program runs, and may end a moment later. Such
//! an agent must therefore keep its process for a short time. A probe is proof enough, so other
//! agents get a trial only if the user states one.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result};
use fleet_proto::v1::{Agent, agent::State};
use tokio::time::Instant;

use crate::args::seconds;

/// Time for which an agent without a probe must keep its process, unless the user states one.
const FIRST_TRIAL: Duration = Duration::from_secs(2);
/// Environment variable that replaces [`FIRST_TRIAL`], for scripts that start many agents.
const FIRST_TRIAL_VARIABLE: &str = "FLEET_CLUSTER_FIRST_TRIAL";
/// Number of exits at which an agent fails that trial. An agent may end once or twice because it
/// needs another agent that is still starting.
const EXITS_MAX: usize = 3;

/// The proof that a command asks of agents.
#[derive(Clone, Copy)]
pub enum Proof {
    /// The agent is ready.
    Ready,
    /// The agent is ready. Without a probe, the agent must also keep its process for this time.
    Usual(Duration),
    /// The agent keeps its process for this time, and fails with its first exit.
    Strict(Duration),
}

/// Returns the time for which an agent without a probe must keep its process.
pub fn first_trial() -> Result<Duration> {
    let Ok(text) = std::env::var(FIRST_TRIAL_VARIABLE) else { return Ok(FIRST_TRIAL) };
    let stated = seconds(&text).with_context(|| format!("{FIRST_TRIAL_VARIABLE} is {text:?}"))?;
    Ok(Duration::from_secs(stated))
}

impl Proof {
    /// Returns the proof for the value of `--trial`, in seconds.
    pub fn stated(seconds: Option<u64>) -> Result<Self> {
        Ok(match seconds {
            None => Self::Usual(first_trial()?),
            Some(0) => Self::Ready,
            Some(seconds) => Self::Strict(Duration::from_secs(seconds)),
        })
    }

    /// Returns the time for which an agent must keep its process.
    pub fn time_for(self, agent: &Agent) -> Duration {
        match self {
            Self::Usual(time) if agent.has_no_probe => time,
            Self::Strict(time) => time,
            Self::Ready | Self::Usual(_) => Duration::ZERO,
        }
    }
}

/// Result of one look at an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The agent has given the proof.
    Works,
    /// The agent may still give the proof.
    Waits,
    /// The agent is parked, or has ended too often.
    Failed,
}

/// Observations of one agent since a command began to wait.
#[derive(Default)]
pub struct Observed {
    /// Number of the start and id of the process that was last seen ready, and since when.
    ready: Option<((u32, u32), Instant)>,
    /// Numbers of the starts that have ended.
    ended: BTreeSet<u32>,
}

impl Observed {
    /// Notes the present state of an agent, and judges the agent.
    pub fn judge(&mut self, agent: &Agent, proof: Proof) -> Verdict {
        let seen_start = self.ready.map(|((start, _), _)| start);
        self.ended.extend(seen_start.filter(|start| *start != agent.starts));
        let is_backing_off = agent.state() == State::BackingOff;
        // A node also backs off when it cannot launch the agent yet, which is no exit.
        if is_backing_off && agent.state_message.starts_with("ended by itself") {
            self.ended.insert(agent.starts);
        }
        let time = proof.time_for(agent);
        let has_failed = match proof {
            Proof::Strict(_) => is_backing_off || !self.ended.is_empty(),
            Proof::Ready | Proof::Usual(_) => !time.is_zero() && self.ended.len() >= EXITS_MAX,
        };
        if has_failed || agent.state() == State::CrashLooping {
            return Verdict::Failed;
        }
        if agent.state() != State::Ready {
            return Verdict::Waits;
        }
        // Even without a trial, the same process must be ready twice.
        let process = (agent.starts, agent.pid);
        match self.ready.filter(|(known, _)| *known == process) {
            Some((_, since)) if since.elapsed() >= time => return Verdict::Works,
            Some(_) => {}
            None => self.ready = Some((process, Instant::now())),
        }
        Verdict::Waits
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    /// Returns the verdicts on an agent that is ready at each look, with these numbers of starts.
    fn verdicts(has_no_probe: bool, proof: Proof, starts: [u32; 4]) -> [Verdict; 4] {
        let (mut observed, state) = (Observed::default(), State::Ready.into());
        let agent = |starts| Agent { starts, state, has_no_probe, ..Agent::default() };
        starts.map(|starts| observed.judge(&agent(starts), proof))
    }

    #[test]
    fn only_an_agent_without_a_probe_has_a_trial_by_default() {
        let hour = Duration::from_secs(3_600);
        assert_eq!(verdicts(false, Proof::Usual(hour), [1; 4]), [Waits, Works, Works, Works]);
        assert_eq!(verdicts(true, Proof::Usual(hour), [1; 4]), [Waits; 4]);
        assert_eq!(verdicts(true, Proof::Usual(hour), [1, 2, 3, 4]), [Waits, Waits, Waits, Failed]);
        assert_eq!(verdicts(true, Proof::Ready, [1, 2, 2, 2]), [Waits, Waits, Works, Works]);
        assert_eq!(verdicts(false, Proof::Strict(hour), [1, 1, 2, 2])[1..3], [Waits, Failed]);
    }
}
