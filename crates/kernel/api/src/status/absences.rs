//! Finds the agents that should serve, and have not served for longer than an ordinary start takes.
//!
//! One clock runs through all states of an absence, because a move can be slow although its stop,
//! its copy, its start and the connection of its channels are each fast enough.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_control::{leader::Observed, lease::table::Leases};
use fleet_core::{
    Agent,
    scheduler::condition::{Condition, Reason, SILENCE_MAX_MS},
};
use fleet_proto::v1::agent::State as Seen;
use fleet_runtime::clock;
use fleet_types::{Generation, NodeId};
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

/// Age up to which an agent without a start counts as new, in milliseconds.
const NEW_MS: u64 = 3_600_000;

/// The time in which an agent has not served steadily.
struct Absence {
    began: Instant,
    /// Time from which on the absence is a problem, if the agent's state is known.
    due: Instant,
    last_absent: Instant,
    is_back: bool,
    relapses: u32,
    /// True if the agent is new, and waited for its first start at the last survey.
    is_queued: bool,
}

/// The current absences.
#[derive(Default)]
pub(crate) struct Absences {
    by_uid: Mutex<BTreeMap<u32, Absence>>,
    /// Time at which each node last began the first start of an agent that had waited.
    queues_moved: Mutex<BTreeMap<NodeId, Instant>>,
}

/// Returns whether an agent is new, and waits for its first start.
fn awaits_first_start(observed: &Observed, agent: &Agent) -> bool {
    agent.generation == Generation(1)
        && clock::cluster_now() < agent.created.plus_ms(NEW_MS)
        && observed.report_on(agent, |it| (it.state(), it.starts)) == Some((Seen::Provisioning, 0))
}

/// Returns for how long an absence that the leader sees for the first time may last.
fn allowance(agent: &Agent, leases: &Leases) -> Duration {
    let is_new_leader: bool = leases.term_age_ms().is_none_or(|ms| ms < FIRST_SURVEY_MS);
    let age: Duration =
        Duration::from_millis(clock::cluster_now().0.saturating_sub(agent.created.0));
    if is_new_leader { ORDINARY.saturating_sub(age).max(INHERITED) } else { ORDINARY }
}

impl Absences {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u32, Absence>> {
        self.by_uid.lock().expect("no holder panics")
    }

    fn queues_moved(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        self.queues_moved.lock().expect("no holder panics")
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
        self.queues_moved().retain(|_, at| at.elapsed() < ORDINARY);
    }

    /// Gives a new agent more time while the queue of its node moves, because the agent has never
    /// served, and a thousand first starts take a while.
    pub(super) fn follow_queue(&self, observed: &Observed, agent: &Agent, condition: &Condition) {
        let is_known: bool = !condition.has(Reason::Unknown) && !condition.has(Reason::Stopped);
        let Some(placement) = agent.placement.as_ref().filter(|_| is_known) else { return };
        let mut all = self.all();
        let Some(absence) = all.get_mut(&agent.uid) else { return };
        let is_queued: bool = awaits_first_start(observed, agent);
        if !std::mem::replace(&mut absence.is_queued, is_queued) {
            return;
        }
        let mut queues_moved = self.queues_moved();
        if !is_queued {
            queues_moved.insert(placement.node, Instant::now());
        }
        if let Some(at) = queues_moved.get(&placement.node) {
            absence.due = absence.due.max(*at + ORDINARY);
        }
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
            is_queued: false,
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
