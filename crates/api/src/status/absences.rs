//! Finds the agents that should serve, and have not served for longer than an ordinary start takes.
//!
//! One clock runs through all states of an absence, because a move can be slow although its stop,
//! its copy, its start and the connection of its channels are each fast enough.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_control::lease::table::Leases;
use fleet_core::{
    Agent,
    scheduler::condition::{Condition, Reason, SILENCE_MAX_MS},
};
use fleet_runtime::clock;
use tokio::time::Instant;

/// Longest absence that is no problem.
const ORDINARY: Duration = Duration::from_millis(SILENCE_MAX_MS);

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

/// Returns for how long an absence that the leader sees for the first time may last.
fn allowance(agent: &Agent, leases: &Leases) -> Duration {
    let is_new_leader: bool = leases.term_age_ms().is_none_or(|ms| ms < FIRST_SURVEY_MS);
    let age: Duration =
        Duration::from_millis(clock::cluster_now().0.saturating_sub(agent.created.0));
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

    /// Returns whether all agents serve steadily, or are stopped.
    pub(super) fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    /// Forgets the absences of deleted agents, which no survey visits.
    pub(super) fn prune(&self) {
        self.all().retain(|_, absence| absence.last_absent.elapsed() < ORDINARY);
    }

    /// Notes the condition of an agent. Returns why the agent is absent, if that is a problem.
    pub(super) fn note(
        &self,
        leases: &Leases,
        agent: &Agent,
        condition: &Condition,
    ) -> Option<String> {
        if condition.has(Reason::Stopped) {
            self.all().remove(&agent.uid);
            return None;
        }
        let obstacle = match condition.is_ready() {
            true => condition.find(&[Reason::ChannelFailing, Reason::ChannelConnecting]),
            false => condition.findings.first(),
        };
        let overdue: Option<String> = match obstacle {
            Some(it) => self
                .note_absent(agent.uid, it.reason, allowance(agent, leases))
                .then(|| it.message.clone()),
            None => self.note_serving(agent.uid).then(|| "it keeps dropping out".into()),
        };
        let lasting = |reason| condition.find(&[reason]).map(|it| it.message.clone());
        lasting(Reason::NodeSilent).or(overdue).or_else(|| lasting(Reason::WaitsToWake))
    }

    /// Returns whether the absence is a problem.
    fn note_absent(&self, uid: u32, reason: Reason, allowance: Duration) -> bool {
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
        now >= if reason == Reason::Unknown { absence.began + ORDINARY } else { absence.due }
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
