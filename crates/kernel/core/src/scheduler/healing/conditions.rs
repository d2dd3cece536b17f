//! Turns lasting faults into the health of each node.
//!
//! Example with the default waits: a node loses its uplink. After 15 s it is sick. The condition
//! ends 15 s after the repair, and agents return after a probation of 60 s. If the node fails again
//! within an hour, the next probation lasts 120 s.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use fleet_types::{NodeId, Timestamp};

use super::{
    Signs,
    faults::{Examination, Reading, missing_runtime},
};
use crate::{
    commands::SetHealth,
    model::{
        Condition, ConditionKind, Desired, Health, Node, NodeReport, NodeStatus, Phase,
        Schedulable, Standing,
    },
    state::State,
};

const KINDS: [ConditionKind; 7] = [
    ConditionKind::DiskFailed,
    ConditionKind::Unreachable,
    ConditionKind::PacketsLost,
    ConditionKind::DiskFull,
    ConditionKind::ProviderUnreachable,
    ConditionKind::RuntimeMissing,
    ConditionKind::DiskSlow,
];
/// Time for which a node must be sound until its failures no longer count, in milliseconds.
const FORGIVEN_AFTER_MS: u64 = 3_600_000;
/// Most doublings of the probation.
const DOUBLINGS_MAX: u32 = 6;
/// Number of failures from which on a lost lease brings a probation. A repair often needs two boots.
const FLAPPING_FAILURES: u32 = 3;

/// The waits of a diagnosis, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Waits {
    /// Time for which a fault must be present, or gone, before the condition follows.
    pub sick_after_ms: u64,
    /// Length of the first probation.
    pub sound_after_ms: u64,
}

/// The memory of a leader from one diagnosis to the next.
#[derive(Debug, Default)]
pub struct Pending {
    /// Faults that have appeared (true) or gone (false), with the monotonic time of that change.
    changes: BTreeMap<(NodeId, ConditionKind, bool), u64>,
    /// Reports that had the runtimes of all agents. Placement checks the runtimes of later agents,
    /// so only a new report needs another visit to the agents.
    complete: BTreeMap<NodeId, NodeReport>,
}

/// The result of [`diagnose`].
#[derive(Debug, Default)]
pub struct Diagnosis {
    /// Commands for the nodes whose health has changed.
    pub changes: Vec<SetHealth>,
    /// True if fewer than half of the nodes have a fault that hurts all their agents.
    pub is_minority: bool,
}

impl Pending {
    /// Returns whether time alone can change the next diagnosis.
    pub fn awaits_time(&self, state: &State) -> bool {
        let is_timed = |it: &Health| it.phase == Phase::Probation || !it.conditions.is_empty();
        !self.changes.is_empty() || state.nodes().values().any(|node| is_timed(&node.health))
    }

    fn missing_runtimes(&mut self, state: &State, node: &Node) -> BTreeSet<String> {
        let Some(report) =
            node.report.as_ref().filter(|it| self.complete.get(&node.id) != Some(it))
        else {
            return BTreeSet::new();
        };
        let agents = state.placed_on(node.id).filter_map(|id| state.agent(id));
        let lacking: Vec<_> =
            agents.filter_map(|it| Some((it.desired, missing_runtime(node, it)?))).collect();
        if lacking.is_empty() {
            self.complete.insert(node.id, report.clone());
        } else {
            self.complete.remove(&node.id);
        }
        let running = lacking.into_iter().filter(|(desired, _)| *desired == Desired::Running);
        running.map(|(_, runtime)| runtime).collect()
    }
}

/// Returns the conditions of all nodes, with their consequences for placement.
///
/// `monotonic_ms` times the faults, so that a step of the clock `now` makes no node sick.
pub fn diagnose(
    state: &State,
    signs: &BTreeMap<NodeId, Signs>,
    pending: &mut Pending,
    waits: Waits,
    now: Timestamp,
    monotonic_ms: u64,
) -> Diagnosis {
    let earlier = core::mem::take(&mut pending.changes);
    pending.complete.retain(|node, _| state.nodes().contains_key(node));
    let no_signs = Signs::default();
    let mut failing = BTreeSet::new();
    let mut examined = Vec::new();
    for node in state.nodes().values().filter(|node| node.status != NodeStatus::Joining) {
        let missing = &pending.missing_runtimes(state, node);
        let own = signs.get(&node.id).unwrap_or(&no_signs);
        let examination = Examination { state, node, own, all: signs, missing, now };
        let follow = |kind: ConditionKind| {
            let stored = node.health.condition(kind);
            let reading = examination.read(kind);
            let is_failing = match reading {
                Reading::Fault(_) => kind.hurts_all(),
                Reading::Unknown => stored.is_some() && kind.cuts_off(),
                Reading::Clear => false,
            };
            failing.extend(is_failing.then_some(node.id));
            let next = match (reading, stored) {
                (Reading::Fault(condition), None) => Some(condition),
                (Reading::Fault(new), Some(old)) if new.subjects != old.subjects => {
                    Some(Condition { since: old.since, ..new })
                }
                (Reading::Clear, Some(_)) => None,
                _ => return stored.cloned(),
            };
            let key = (node.id, kind, next.is_some());
            let first_ms = earlier.get(&key).copied().unwrap_or(monotonic_ms);
            pending.changes.insert(key, first_ms);
            // The fence confirms a failed disk, and the registration confirms its repair.
            let is_confirmed = kind == ConditionKind::DiskFailed
                && next.is_some() == (node.status == NodeStatus::Fenced);
            let told_ms = if kind.cuts_off() && next.is_some() { own.uncalled_ms } else { 0 };
            let has_lasted =
                monotonic_ms.saturating_sub(first_ms).max(told_ms) >= waits.sick_after_ms;
            if is_confirmed || has_lasted { next } else { stored.cloned() }
        };
        examined.push((node, KINDS.into_iter().filter_map(follow).collect()));
    }
    let is_minority = 2 * failing.len() < examined.len();
    let heals = state.cluster().is_some_and(|cluster| cluster.moves.heals);
    let judge = |(node, conditions)| {
        let mut health = next_health(node, conditions, waits, now);
        if !heals {
            health.end_probation(now);
        }
        health.standing = if heals { standing(&health, is_minority) } else { Standing::Trusted };
        (node, health)
    };
    let mut judged: Vec<(&Node, Health)> = examined.into_iter().map(judge).collect();
    shorten_probations(&mut judged, waits, now);
    let changed = judged.into_iter().filter(|(node, health)| *health != node.health);
    let changes = changed.map(|(node, health)| SetHealth { node: node.id, health });
    Diagnosis { changes: changes.collect(), is_minority }
}

/// Ends probations until half of the open nodes are trusted, because the next loss would otherwise
/// stop most agents. The nodes with the fewest failures come first, after one first probation.
fn shorten_probations(judged: &mut [(&Node, Health)], waits: Waits, now: Timestamp) {
    let is_open =
        |it: &Node| it.status == NodeStatus::Active && it.schedulable == Schedulable::Open;
    let mut open: Vec<&mut Health> =
        judged.iter_mut().filter(|(node, _)| is_open(node)).map(|(_, health)| health).collect();
    let trusted: usize = open.iter().filter(|it| it.standing == Standing::Trusted).count();
    let lacking: usize = open.len().div_ceil(2).saturating_sub(trusted);
    open.retain(|it| it.phase == Phase::Probation);
    open.sort_by_key(|it| it.failures);
    for health in open.into_iter().take(lacking) {
        if now.0.abs_diff(health.since.0) >= waits.sound_after_ms {
            health.end_probation(now);
        }
    }
}

/// Returns the health of a node with these conditions, apart from the standing.
fn next_health(node: &Node, conditions: Vec<Condition>, waits: Waits, now: Timestamp) -> Health {
    let old = &node.health;
    let mut new = Health { conditions, ..old.clone() };
    let is_up = node.status == NodeStatus::Active;
    new.absent_since = (!is_up || new.is_cut_off()).then(|| old.absent_since.unwrap_or(now));
    // A time in the future comes from a wrong clock, and must not prolong the probation for good.
    let age_ms = now.0.abs_diff(old.since.0);
    new.phase = match old.phase {
        _ if new.is_sick() => Phase::Sick,
        Phase::Sound | Phase::Probation if !is_up && !node.is_shut_down => Phase::Lost,
        phase if !is_up => phase,
        Phase::Sick => Phase::Probation,
        Phase::Lost if old.failures >= FLAPPING_FAILURES => Phase::Probation,
        Phase::Probation if age_ms < old.probation_ms => Phase::Probation,
        _ => Phase::Sound,
    };
    if new.phase == old.phase {
        return new;
    }
    new.since = now;
    new.probation_ms = 0;
    match (old.phase, new.phase) {
        (Phase::Sound, _) if age_ms >= FORGIVEN_AFTER_MS => new.failures = 1,
        (Phase::Sound | Phase::Probation, Phase::Sick | Phase::Lost) => {
            new.failures = old.failures.saturating_add(1);
        }
        (_, Phase::Probation) => {
            let doublings = old.failures.saturating_sub(1).min(DOUBLINGS_MAX);
            new.probation_ms = waits.sound_after_ms << doublings;
        }
        _ => {}
    }
    new
}

fn standing(health: &Health, is_minority: bool) -> Standing {
    let serves_nobody = health.is_cut_off() || health.condition(ConditionKind::DiskFull).is_some();
    let hurts_all = health.conditions.iter().any(|it| it.kind.hurts_all());
    match health.phase {
        Phase::Sick if serves_nobody && is_minority => Standing::Closed,
        Phase::Sick if health.is_sick() && !hurts_all => Standing::Trusted,
        Phase::Sick | Phase::Probation => Standing::Avoided,
        Phase::Lost if health.failures >= FLAPPING_FAILURES => Standing::Avoided,
        Phase::Lost | Phase::Sound => Standing::Trusted,
    }
}
