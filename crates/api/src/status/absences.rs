//! Finds the agents that should serve, and have not served for longer than an ordinary start takes.
//!
//! One clock runs through all states of an absence, because a move can be slow although its stop,
//! its copy, its start and the connection of its channels are each fast enough.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_control::{leader::Observed, lease::table::Leases};
use fleet_core::{Agent, Desired, Lifecycle};
use fleet_proto::{
    host::{Observation, Restarted},
    v1::{agent::State, channel_status::State as ChannelState},
};
use fleet_runtime::clock;
use fleet_types::NodeId;
use tokio::time::Instant;

/// Longest absence that is no problem. The rest of a minute is left for the delay of reports.
const ORDINARY: Duration = Duration::from_secs(45);

/// The same for an absence that began under the previous leader, so that its length is unknown.
const INHERITED: Duration = Duration::from_secs(10);

/// Time in which a new leader makes its first survey, in milliseconds.
const FIRST_SURVEY_MS: u64 = 2_000;

/// Time for which an agent must serve until its absence is over.
const STEADY: Duration = Duration::from_secs(15);

/// Number of relapses from which on an agent counts as absent between them, too.
const RELAPSES: u32 = 2;

/// The time in which an agent has not served steadily.
struct Absence {
    began: Instant,
    /// Time from which on the absence is a problem, if the agent's state is known.
    due: Instant,
    last_absent: Instant,
    is_back: bool,
    relapses: u32,
}

/// The current absences, by the uid of the agent.
#[derive(Default)]
pub(crate) struct Absences(Mutex<BTreeMap<u32, Absence>>);

/// Returns the nodes that have been silent for longer than an ordinary absence. The agents of a
/// held node still look ready then.
pub(super) fn silent_nodes(state: &fleet_core::State, leases: &Leases) -> BTreeSet<NodeId> {
    let is_silent = |node: &NodeId| {
        leases.age_ms(*node).is_some_and(|ms| Duration::from_millis(ms) >= ORDINARY)
    };
    state.nodes().keys().copied().filter(is_silent).collect()
}

/// Returns why an agent in this state does not serve; none if it serves.
fn obstacle(observed: &Observed, agent: &Agent, state: State) -> Option<String> {
    if matches!(state, State::Starting | State::Provisioning)
        && let Some(why) = observed.report_on(agent, start_after_exit).flatten()
    {
        return Some(why);
    }
    let is_moving: bool = agent.placement.as_ref().is_some_and(|placement| placement.evicting);
    let what: &str = match state {
        State::Ready => return observed.report_on(agent, unconnected_channel).flatten(),
        State::Unknown | State::Unspecified => return Some("its node does not report".into()),
        State::Stopping | State::Stopped if is_moving => "it is still stopping for a move",
        State::Stopping => "it is still stopping",
        State::Starting => "it is still starting",
        State::Unready | State::BackingOff | State::CrashLooping => "it fails",
        State::Provisioning | State::Stopped | State::Pending | State::Fenced => {
            "it still waits for its start"
        }
    };
    let detail: String = observed.report_on(agent, |it| it.message.clone()).unwrap_or_default();
    Some(if detail.is_empty() { what.into() } else { format!("{what} ({detail})") })
}

/// Describes a start that directly follows an exit, so that a crash loop does not look like one
/// slow start.
fn start_after_exit(report: &Observation) -> Option<String> {
    let exit: &Restarted = report.restarted.as_ref().filter(|exit| !exit.is_for_repair)?;
    let ended: u32 = report.starts.saturating_sub(u32::from(report.state() == State::Starting));
    (exit.start == ended)
        .then(|| format!("run {ended} has ended ({}), and it starts again", exit.why))
}

fn unconnected_channel(report: &Observation) -> Option<String> {
    let is_down = |state| matches!(state, ChannelState::Connecting | ChannelState::Failing);
    let down = report.channels.iter().find(|channel| is_down(channel.state()));
    down.map(|channel| format!("its channel {} is not connected", channel.name))
}

/// Returns for how long an absence that the leader sees for the first time may last.
fn allowance(agent: &Agent, leases: &Leases) -> Duration {
    let is_new_leader: bool = leases.term_age_ms().is_none_or(|ms| ms < FIRST_SURVEY_MS);
    let age: Duration = Duration::from_millis(clock::now().0.saturating_sub(agent.created.0));
    if is_new_leader { ORDINARY.saturating_sub(age).max(INHERITED) } else { ORDINARY }
}

impl Absences {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u32, Absence>> {
        self.0.lock().expect("no holder panics")
    }

    /// Forgets all absences, because this node no longer gets reports.
    pub(crate) fn clear(&self) {
        self.all().clear();
    }

    /// Forgets the absences of deleted agents, which no survey visits.
    pub(super) fn prune(&self) {
        self.all().retain(|_, absence| absence.last_absent.elapsed() < ORDINARY);
    }

    /// Notes the state of an agent. Returns why the agent does not serve, if that is a problem.
    pub(super) fn note(
        &self,
        observed: &Observed,
        leases: &Leases,
        silent: &BTreeSet<NodeId>,
        agent: &Agent,
        state: State,
    ) -> Option<String> {
        if agent.desired != Desired::Running || agent.lifecycle != Lifecycle::Live {
            self.all().remove(&agent.uid);
            return None;
        }
        let overdue: Option<String> = match obstacle(observed, agent, state) {
            Some(why) => {
                self.note_absent(agent.uid, state, allowance(agent, leases)).then_some(why)
            }
            None => self.note_serving(agent.uid).then(|| "it keeps dropping out".into()),
        };
        if agent.placement.as_ref().is_some_and(|placement| silent.contains(&placement.node)) {
            return Some("its node is silent, so no call reaches the agent".into());
        }
        let waited_s: u64 = observed.loads.of(agent).map_or(0, |load| load.waiting_seconds);
        let is_stuck: bool = waited_s >= ORDINARY.as_secs();
        overdue.or_else(|| is_stuck.then(|| "it has work, and still waits to be woken".into()))
    }

    /// Returns whether the absence is a problem.
    fn note_absent(&self, uid: u32, state: State, allowance: Duration) -> bool {
        let now: Instant = Instant::now();
        let mut all = self.all();
        let absence: &mut Absence = all.entry(uid).or_insert(Absence {
            began: now,
            due: now + allowance,
            last_absent: now,
            is_back: false,
            relapses: 0,
        });
        absence.relapses += u32::from(std::mem::take(&mut absence.is_back));
        absence.last_absent = now;
        now >= if state == State::Unknown { absence.began + ORDINARY } else { absence.due }
    }

    /// Returns whether the agent has dropped out again and again for long.
    fn note_serving(&self, uid: u32) -> bool {
        let mut all = self.all();
        let Some(absence) = all.get_mut(&uid) else { return false };
        if absence.last_absent.elapsed() >= STEADY {
            all.remove(&uid);
            return false;
        }
        absence.is_back = true;
        absence.due = absence.began + ORDINARY;
        absence.relapses >= RELAPSES && absence.last_absent >= absence.due
    }
}
