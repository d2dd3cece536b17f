//! Records when each node renewed its lease, so that the leader can tell which nodes are lost.
//!
//! The record is in memory only. A new leader knows just until when an earlier leader may have
//! granted leases, and waits for a whole lease from that time on before it fences any node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
    time::Duration,
};

use fleet_core::{Agent, Node, NodeStatus, State};
use fleet_mutants::{Mutant, planted};
use fleet_runtime::clock::{self, raw_ms};
use fleet_types::{AgentClass, Epoch, LeaseTiming, NodeId, Revision, Timestamp, limits};

use super::machines::{LeaseState, Machines};

/// A refused node that has not retried for this long, in milliseconds, has given up. Nodes retry
/// every 5 seconds.
const REFUSED_MS: u64 = 30_000;

/// Pause between two checks of a node that registers, in milliseconds.
const REGISTERING_POLL_MS: u64 = 100;

#[derive(Clone, Copy)]
struct Term {
    began_ms: u64,
    /// Earlier leaders granted no lease after this time.
    predecessors_ms: u64,
    /// The leader fences no node before this time.
    patient_until_ms: u64,
    /// Time at which the latest granted renewal of any node arrived; 0 for none.
    heard_any_ms: u64,
    timing: LeaseTiming,
}

impl Term {
    /// Returns whether this leader is probably cut off itself, because it has heard no node, not
    /// even its own, for half of the fencing time.
    fn is_cut_off(&self, now: u64) -> bool {
        let silence_ms = now.saturating_sub(self.heard_any_ms);
        self.heard_any_ms > 0 && silence_ms >= self.timing.fence_after_ms() / 2
    }

    /// Returns for how many milliseconds a node has been silent. `heard` holds the last renewal of
    /// each node. Silence counts from the end of the earlier leaders' grants at the earliest.
    fn waited_ms(&self, heard: &BTreeMap<NodeId, u64>, node: NodeId, now: u64) -> u64 {
        let heard = heard.get(&node).copied().unwrap_or(0);
        now.saturating_sub(heard.max(self.predecessors_ms))
    }
}

#[derive(Default)]
struct Table {
    /// The current term; none while this node does not lead.
    term: Option<Term>,
    /// Time without a quorum before the earlier leaders' grants are assumed to have ended.
    outage_ms: u64,
    /// Time at which the last granted renewal of each node arrived.
    heard_ms: BTreeMap<NodeId, u64>,
    /// Time at which the last renewal that was granted for longer than usual arrived, for each
    /// node.
    held_ms: BTreeMap<NodeId, u64>,
    /// Number of registrations in progress for each node.
    registering: BTreeMap<NodeId, u32>,
    /// Time and reason of the last refused registration of each node.
    refused: BTreeMap<NodeId, (u64, String)>,
    /// Epochs that are about to be fenced. The leader no longer renews their leases.
    fencing: BTreeSet<(NodeId, Epoch)>,
}

/// The leader's record of leases.
#[derive(Default)]
pub struct Leases {
    table: Mutex<Table>,
    /// The machines that act as the nodes.
    pub machines: Machines,
    pub(crate) reports: super::reports::Reports,
}

/// A registration in progress. While this value exists, the leader does not treat the node as
/// silent.
///
/// The guard is needed because the new epoch is in the state before the node's first lease under
/// that epoch is recorded.
pub struct Registering<'a> {
    leases: &'a Leases,
    node: NodeId,
}

impl Drop for Registering<'_> {
    fn drop(&mut self) {
        self.leases.with(|table| {
            // The entry is missing when a new term began meanwhile, because that clears the table.
            if let Some(under_way) = table.registering.get_mut(&self.node) {
                *under_way -= 1;
                if *under_way == 0 {
                    table.registering.remove(&self.node);
                }
            }
        });
    }
}

/// A node that has been silent for so long that the leader may fence it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverdueNode {
    /// The silent node.
    pub node: NodeId,
    /// The epoch that the fence ends.
    pub epoch: Epoch,
    /// Duration of the silence in milliseconds, by the leader's clock.
    pub waited_ms: u64,
    /// The last class of agents that must have ended by now.
    pub reach: AgentClass,
}

/// Returns the timings of a node's lease. The lease is longer while the node is held.
fn timing_of(node: &Node, timing: &LeaseTiming) -> LeaseTiming {
    let lease_ms = node.hold.map_or(timing.lease_ms, |hold| hold.lease_ms.max(timing.lease_ms));
    LeaseTiming { lease_ms, ..*timing }
}

/// Returns how many milliseconds a leader waits before it assumes that agents of `class` on a
/// silent node have ended; none if the leader never assumes that.
pub fn wait_ms(class: AgentClass, node: &Node, timing: &LeaseTiming) -> Option<u64> {
    // A hold extends the leases of all agents on the node, so the longer of the two times applies.
    let held_ms = timing_of(node, timing).fence_after_ms();
    Some(class.fence_after_ms(timing)?.max(held_ms))
}

/// Returns when the lease of agents of `class` ended that a node renewed `silent_ms` ago. Returns
/// the present time if the lease still lasts.
pub(crate) fn lease_end(
    silent_ms: u64,
    node: &Node,
    class: AgentClass,
    timing: &LeaseTiming,
) -> Timestamp {
    let lease_ms = class.lease_ms(timing.lease_ms).max(timing_of(node, timing).lease_ms);
    Timestamp(clock::cluster_now().0.saturating_sub(silent_ms.saturating_sub(lease_ms)))
}

/// Returns how many milliseconds a leader waits for a node that has not come back since a recovery.
///
/// Nobody knows whether the node was held, so it may have the longest possible lease.
fn wait_after_recovery_ms(timing: &LeaseTiming) -> u64 {
    let sticky_ms = AgentClass::Sticky.lease_ms(timing.lease_ms);
    let lease_ms = sticky_ms.max(*limits::HOLD_MS.end());
    LeaseTiming { lease_ms, ..*timing }.fence_after_ms()
}

/// Returns the class of agents whose waiting time on a silent node ends next, if any.
fn next_to_end(state: &State, node: &Node) -> Option<AgentClass> {
    let sticky =
        |id| state.agent(id).is_some_and(|agent: &Agent| agent.spec.class == AgentClass::Sticky);
    match node.status {
        NodeStatus::Joining => None,
        NodeStatus::Active => Some(AgentClass::Strict),
        NodeStatus::Fenced => {
            let may_run = state.is_awaited(node.id) || state.placed_on(node.id).any(sticky);
            may_run.then_some(AgentClass::Sticky)
        }
    }
}

impl Leases {
    fn with<T>(&self, act: impl FnOnce(&mut Table) -> T) -> T {
        act(&mut self.table.lock().expect("no holder panics"))
    }

    /// Begins a term, once this node leads and has committed an entry of its own term.
    ///
    /// No earlier leader can have granted a lease within the last `since_predecessors`, as measured
    /// by a clock that may run fast.
    pub(crate) fn begin_term(&self, since_predecessors: Duration, timing: &LeaseTiming) {
        let now = raw_ms();
        let ago = u64::try_from(since_predecessors.as_millis()).unwrap_or(0);
        let surely_ago = ago * (1_000 - LeaseTiming::WAITER_MARGIN_PERMILLE) / 1_000;
        let mut term = Term {
            began_ms: now,
            predecessors_ms: now.saturating_sub(surely_ago),
            patient_until_ms: now + timing.patience_ms(),
            heard_any_ms: 0,
            timing: *timing,
        };
        if planted(Mutant::NewLeaderDoesNotWait) {
            let waited = timing.fence_after_ms() - 2 * timing.renew_ms;
            (term.predecessors_ms, term.patient_until_ms) = (now.saturating_sub(waited), now);
        }
        self.with(|table| {
            // Keep renewals that this node granted before it learned that it leads again.
            let since = |known: &mut BTreeMap<NodeId, u64>| {
                let mut known = std::mem::take(known);
                known.retain(|_, at| *at > term.predecessors_ms);
                known
            };
            let (heard_ms, held_ms) = (since(&mut table.heard_ms), since(&mut table.held_ms));
            *table = Table { term: Some(term), heard_ms, held_ms, ..Table::default() };
        });
    }

    /// Notes for how long no quorum had existed before this term. Call this after
    /// [`Leases::begin_term`].
    pub(crate) fn note_outage(&self, outage: Duration) {
        self.with(|table| table.outage_ms = u64::try_from(outage.as_millis()).unwrap_or(0));
    }

    /// Returns the time until which agents of `class` may have run on a silent node, which is the
    /// end of the last lease that a leader can have granted.
    pub(crate) fn ran_until(
        &self,
        node: &Node,
        class: AgentClass,
        timing: &LeaseTiming,
    ) -> Timestamp {
        let silent_ms = self.with(|table| {
            let waited_ms = table.term?.waited_ms(&table.heard_ms, node.id, raw_ms());
            let is_heard = table.heard_ms.contains_key(&node.id);
            Some(waited_ms + if is_heard { 0 } else { table.outage_ms })
        });
        lease_end(silent_ms.unwrap_or(0), node, class, timing)
    }

    /// Ends the term, because this node no longer leads. Renewals stay recorded, in case it leads
    /// again.
    pub(crate) fn end_term(&self) {
        self.with(|table| {
            let Table { heard_ms, held_ms, .. } = std::mem::take(table);
            *table = Table { heard_ms, held_ms, ..Table::default() };
        });
    }

    /// Notes that a node is about to register. Keep the returned value until the registration is
    /// settled.
    pub(crate) fn registering(&self, node: NodeId) -> Registering<'_> {
        self.with(|table| *table.registering.entry(node).or_default() += 1);
        Registering { leases: self, node }
    }

    /// Records a renewal that arrived at `receipt_ms` and that a quorum has confirmed since.
    ///
    /// `held` says that the lease lasts longer than usual. Returns false when the renewal must not
    /// be granted.
    pub(crate) fn grant(&self, node: NodeId, epoch: Epoch, receipt_ms: u64, held: bool) -> bool {
        self.with(|table| {
            let Some(term) = table.term.as_mut() else { return false };
            if table.fencing.contains(&(node, epoch)) {
                return false;
            }
            if term.is_cut_off(receipt_ms) {
                // The other nodes need time to come back, as after an election.
                term.patient_until_ms = receipt_ms + term.timing.patience_ms();
            }
            term.heard_any_ms = receipt_ms.max(term.heard_any_ms);
            let heard = table.heard_ms.entry(node).or_insert(receipt_ms);
            *heard = receipt_ms.max(*heard);
            if held {
                let last = table.held_ms.entry(node).or_insert(receipt_ms);
                *last = receipt_ms.max(*last);
            }
            true
        })
    }

    /// Returns how many milliseconds ago a node last renewed its lease; none if this leader has no
    /// record of that.
    pub fn age_ms(&self, node: NodeId) -> Option<u64> {
        let now = raw_ms();
        self.with(|table| {
            table.term?;
            table.heard_ms.get(&node).map(|at| now.saturating_sub(*at))
        })
    }

    /// Returns the milliseconds since this term began. Early in a term the leader does not know yet
    /// which nodes are alive.
    pub fn term_age_ms(&self) -> Option<u64> {
        let now = raw_ms();
        self.with(|table| table.term.map(|term| now.saturating_sub(term.began_ms)))
    }

    /// Returns whether a node renews its lease, which means that one of its last three renewals was
    /// granted in this term.
    pub(crate) fn is_renewed(&self, node: NodeId) -> bool {
        let now = raw_ms();
        self.with(|table| {
            let heard = table.term.zip(table.heard_ms.get(&node));
            heard.is_some_and(|(term, at)| now.saturating_sub(*at) < 3 * term.timing.renew_ms)
        })
    }

    /// Returns whether a node's lease is renewed, may still last, or has ended.
    pub(crate) fn lease_state(&self, node: &Node) -> LeaseState {
        if self.is_renewed(node.id) {
            return LeaseState::Renewed;
        }
        let is_within_lease = self.with(|table| {
            table.term.is_some_and(|term| {
                let waited_ms = term.waited_ms(&table.heard_ms, node.id, raw_ms());
                waited_ms < timing_of(node, &term.timing).fence_after_ms()
            })
        });
        // An operator who confirms the death of a node fences it before the end of its lease.
        let may_last = is_within_lease && node.status == NodeStatus::Active;
        if may_last { LeaseState::Lasting } else { LeaseState::Ended }
    }

    /// Returns the registered nodes that have been silent for half of their fencing time and may be
    /// lost.
    pub fn suspected_lost(&self, state: &State, timing: &LeaseTiming) -> Vec<NodeId> {
        let now = raw_ms();
        self.with(|table| {
            let Some(term) = table.term else { return Vec::new() };
            let active = state.nodes().values().filter(|n| n.status == NodeStatus::Active);
            let suspected = active.filter(|node| {
                let wait = timing_of(node, timing).fence_after_ms();
                term.waited_ms(&table.heard_ms, node.id, now) >= wait / 2
            });
            suspected.map(|node| node.id).collect()
        })
    }

    /// Records that a node registered, or why its registration was refused.
    pub(crate) fn registered(&self, node: NodeId, registered: Result<(), String>) {
        self.with(|table| match registered {
            Ok(()) => drop(table.refused.remove(&node)),
            Err(why) => drop(table.refused.insert(node, (raw_ms(), why))),
        });
    }

    /// Returns the nodes that keep trying to register and are refused, with the reasons.
    pub fn refused(&self) -> BTreeMap<NodeId, String> {
        let now = raw_ms();
        self.with(|table| {
            let of_late =
                table.refused.iter().filter(|(_, (at, _))| now.saturating_sub(*at) < REFUSED_MS);
            of_late.map(|(node, (_, why))| (*node, why.clone())).collect()
        })
    }

    /// Returns when the last renewal of a node that was granted for longer than usual arrived.
    pub fn held_ms(&self, node: NodeId) -> Option<u64> {
        self.with(|table| table.held_ms.get(&node).copied())
    }

    /// Returns the nodes whose hold is ending and whose last long lease has run out, with the
    /// revision of the hold.
    pub(crate) fn ended_holds(
        &self,
        state: &State,
        timing: &LeaseTiming,
    ) -> Vec<(NodeId, Revision)> {
        let now = raw_ms();
        self.with(|table| {
            let Some(term) = table.term else { return Vec::new() };
            let ending = state.nodes().values().filter_map(|node| {
                let hold = node.hold.filter(|hold| hold.ending)?;
                let waited_ms = term.waited_ms(&table.held_ms, node.id, now);
                let over = waited_ms >= timing_of(node, timing).fence_after_ms();
                over.then_some((node.id, hold.since))
            });
            ending.collect()
        })
    }

    /// Returns the nodes that the leader may fence now, and the milliseconds until the next node
    /// may be due.
    ///
    /// An active node is due when it has been silent for its fencing time. A fenced node is due
    /// again once its sticky agents must have ended. The leader grants no more leases to the
    /// returned nodes.
    pub(crate) fn overdue(
        &self,
        state: &State,
        timing: &LeaseTiming,
    ) -> (Vec<OverdueNode>, Option<u64>) {
        let now = raw_ms();
        self.with(|table| {
            let Some(term) = table.term else { return (Vec::new(), None) };
            if now < term.patient_until_ms {
                return (Vec::new(), Some(term.patient_until_ms - now));
            }
            if term.is_cut_off(now) {
                return (Vec::new(), None);
            }
            let mut overdue = Vec::new();
            // A registration can fail at any moment, and its node may be overdue then.
            let mut next = (!table.registering.is_empty()).then_some(REGISTERING_POLL_MS);
            let nodes = state.nodes().values();
            for node in nodes.filter(|node| !table.registering.contains_key(&node.id)) {
                let Some(reach) = next_to_end(state, node) else { continue };
                let wait = match state.is_awaited(node.id) {
                    true => Some(wait_after_recovery_ms(timing)),
                    false => wait_ms(reach, node, timing),
                };
                let Some(wait) = wait else { continue };
                let waited_ms = term.waited_ms(&table.heard_ms, node.id, now);
                if waited_ms >= wait {
                    table.fencing.insert((node.id, node.epoch));
                    overdue.push(OverdueNode {
                        node: node.id,
                        epoch: node.epoch,
                        waited_ms,
                        reach,
                    });
                } else {
                    let left = wait - waited_ms;
                    next = Some(next.map_or(left, |n: u64| n.min(left)));
                }
            }
            (overdue, next)
        })
    }
}

#[cfg(test)]
mod tests {
    use fleet_core::Hold;
    use fleet_types::LeaseProfile;

    use super::*;
    use crate::lease::machines::Machine;
    use crate::test_records::{NODE, state};

    /// Leases of a leader that fences a node at once if it has not heard the node.
    fn leases() -> Leases {
        let leases = Leases::default();
        let timing = LeaseTiming::of(LeaseProfile::Default);
        let (began_ms, predecessors_ms, patient_until_ms, heard_any_ms) = (0, 0, 0, 0);
        let term = Term { began_ms, predecessors_ms, patient_until_ms, heard_any_ms, timing };
        leases.with(|table| table.term = Some(term));
        leases
    }

    fn overdue(leases: &Leases, state: &State) -> usize {
        leases.overdue(state, &LeaseTiming::of(LeaseProfile::Default)).0.len()
    }

    #[test]
    fn a_node_that_registers_is_not_overdue() {
        let (state, leases) = (state(), leases());
        let (first, second) = (leases.registering(NODE), leases.registering(NODE));
        assert_eq!(overdue(&leases, &state), 0);
        drop(first);
        assert_eq!(overdue(&leases, &state), 0, "another registration is under way");
        leases.grant(NODE, state.nodes()[&NODE].epoch, raw_ms(), false);
        drop(second);
        assert_eq!(overdue(&leases, &state), 0);
    }

    #[test]
    fn a_node_that_failed_to_register_stays_overdue() {
        let (state, leases) = (state(), leases());
        drop(leases.registering(NODE));
        assert_eq!(overdue(&leases, &state), 1);
        let epoch = state.nodes()[&NODE].epoch;
        assert!(!leases.grant(NODE, epoch, raw_ms(), false), "the leader is fencing the node");
    }

    #[test]
    fn another_machine_waits_until_the_lease_of_a_silent_node_has_ended() {
        let mut node = state().nodes()[&NODE].clone();
        let boot = node.report.as_ref().unwrap().boot.clone();
        let original = Machine { boot, address: "10.0.0.3".parse().ok() };
        let copy = Machine { boot: "other".into(), address: "10.0.0.4".parse().ok() };
        let rebooted = Machine { address: original.address, ..copy.clone() };
        let moved = Machine { address: copy.address, ..original.clone() };
        let admits = |node: &Node, machine: &Machine, silent_ms: u64| {
            let leases = leases();
            leases.machines.registered(NODE, original.clone(), true);
            assert!(leases.grant(NODE, node.epoch, raw_ms() - silent_ms, false));
            leases.machines.check(node, machine, leases.lease_state(node)).is_ok()
        };

        assert!(!admits(&node, &copy, 3_500), "the lease lasts for 6 s");
        assert!(admits(&node, &rebooted, 3_500));
        assert!(admits(&node, &moved, 3_500));
        assert!(admits(&node, &copy, 10_000));

        node.hold = Some(Hold { lease_ms: 600_000, ending: false, since: node.revision });
        assert!(!admits(&node, &copy, 10_000), "a hold extends the lease");
        node.status = NodeStatus::Fenced;
        assert!(admits(&node, &copy, 10_000));
    }

    #[test]
    fn a_leader_that_was_cut_off_fences_no_node() {
        let (state, leases) = (state(), leases());
        let epoch = state.nodes()[&NODE].epoch;
        // Longer than the fencing time, and shorter than the uptime of a machine that runs this
        // test.
        let long_ago = raw_ms() - 10_000;
        assert!(leases.grant(NODE, epoch, long_ago, false));
        assert_eq!(overdue(&leases, &state), 0);
        // Another node is back first.
        assert!(leases.grant(NodeId(2), epoch, raw_ms(), false));
        assert_eq!(overdue(&leases, &state), 0, "the node gets time to come back, too");
        leases.with(|table| table.term.as_mut().unwrap().patient_until_ms = 0);
        assert_eq!(overdue(&leases, &state), 1);
    }

    #[test]
    fn renewals_granted_before_the_new_term_count() {
        let (state, leases) = (state(), leases());
        let timing = LeaseTiming::of(LeaseProfile::Default);
        leases.grant(NODE, state.nodes()[&NODE].epoch, raw_ms(), false);
        leases.end_term();
        assert_eq!(leases.age_ms(NODE), None);
        // No other node has led for a long time.
        leases.begin_term(Duration::from_secs(3_600), &timing);
        leases.with(|table| table.term.as_mut().unwrap().patient_until_ms = 0);
        assert_eq!(overdue(&leases, &state), 0);
    }
}
