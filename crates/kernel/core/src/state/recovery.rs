//! Continues a cluster that lost its majority, from the state that one voter or a backup has.
//!
//! # Problem
//! That state can lack the last decisions of the lost voters. An agent may run where the state does
//! not know of it, and numbers may be in use that the state would give out next.
//!
//! # Solution
//! - No agent has a node at first, and every epoch ends. A node that registers has ended everything
//!   that ran there before.
//! - No agent starts anywhere until each node has registered, or has been silent for so long that
//!   its agents have ended, or an operator has confirmed that its machine is off.
//! - Numbers continue far above those that may be in use.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec::Vec,
};

use fleet_types::{AgentClass, AgentId, Epoch, Generation, NodeId, NodeName, Revision, Timestamp};

use crate::{
    model::{
        Agent, AuditNote, Backups, EventKind, Evidence, Home, HomeMode, Lifecycle, Node,
        NodeAddress, NodeStatus, PendingReason, Quarantine, QuarantineCause, Record, Recovery,
    },
    state::{Moment, State},
};

/// Distance to the next numbers. The lost voters cannot have given out as many that nobody knows.
pub const LEAP: u64 = 1_000_000;

/// Circumstances of a recovery.
#[derive(Clone, Debug)]
pub struct Circumstances {
    /// The nodes that are lost or have to join again, with the time until which agents may have run
    /// there.
    pub lost: BTreeMap<NodeId, Timestamp>,
    /// Time of the recovery.
    pub at: Timestamp,
    /// Revision of the records that change.
    pub revision: Revision,
    /// The machine with which the cluster continues, if it is no node of the cluster yet.
    pub new_voter: Option<NewVoter>,
}

/// A machine that becomes the only voter of a cluster. Its number is the revision of the recovery.
#[derive(Clone, Debug)]
pub struct NewVoter {
    /// Name of the node.
    pub name: NodeName,
    /// Addresses of its listeners.
    pub address: NodeAddress,
    /// Id of its data directory.
    pub storage: String,
}

/// Returns the distance to the next epochs and generations.
///
/// The distance grows with time, so that two recoveries from the same state do not give out the
/// same numbers.
fn leap(how: &Circumstances) -> u64 {
    LEAP.max(how.at.0 / 1_000)
}

/// Returns the record of a new voter. Its machine may have been a node before, so agents may still
/// run there until it registers.
fn joined(new: &NewVoter, how: &Circumstances) -> Node {
    let id = NodeId(how.revision.0);
    let voter = Node::new_voter(id, &new.name, &new.address, &new.storage, how.at, how.revision);
    Node { status: NodeStatus::Fenced, epoch: Epoch(leap(how)), ..voter }
}

/// Returns a node after the recovery. It has no lease until it registers.
fn node(node: &Node, how: &Circumstances) -> Node {
    Node {
        status: NodeStatus::Fenced,
        epoch: Epoch(node.epoch.0 + leap(how)),
        hold: None,
        is_revoked: false,
        revision: how.revision,
        ..node.clone()
    }
}

/// Returns an agent after the recovery. It has no node.
fn agent(agent: &Agent, how: &Circumstances) -> Agent {
    let mut next = agent.clone();
    next.generation = Generation(agent.generation.0 + leap(how));
    next.pending = Some(PendingReason::NodesAwaited);
    next.revision = how.revision;
    // The lost part of the log may have had a later list.
    next.change_writes(|writes| writes.list = None);
    if let Some(placement) = next.placement.take() {
        next.former = Some((placement.node, agent.generation));
        (next.left, next.evidence) = match how.lost.get(&placement.node) {
            Some(left) => {
                let by = String::from("the operator who recovered the cluster");
                (*left, Evidence::Asserted { by })
            }
            // The agent is placed only after its node has registered, and a node registers only
            // after its agents have ended.
            None => (how.at, Evidence::ConfirmedEmpty),
        };
    }
    next
}

/// Returns the records that an agent leaves on a node that goes on: its ports and, if it is being
/// deleted, the place of its HOME.
fn left_behind(agent: &Agent, how: &Circumstances) -> Vec<Record> {
    let Some(placement) = agent.placement.as_ref().filter(|it| !how.lost.contains_key(&it.node))
    else {
        return Vec::new();
    };
    let (node, block, revision) = (placement.node, placement.block, how.revision);
    let (cause, since) = (QuarantineCause::Freed, how.at);
    let mut left =
        Vec::from([Record::Quarantine(Quarantine { node, block, cause, since, revision })]);
    if agent.lifecycle == Lifecycle::Deleting {
        left.push(Record::Home(Home::on(agent.id.clone(), node, revision)));
    }
    left
}

/// Returns the state with which a cluster continues after the loss of its majority.
pub fn recovered(before: &State, how: &Circumstances) -> State {
    let is_lost = |node: &NodeId| how.lost.contains_key(node);
    let mut records = Vec::new();
    for record in before.records() {
        match record {
            Record::Cluster(mut cluster) => {
                let left = before.nodes().keys().filter(|id| !is_lost(id)).copied();
                let left = left.chain(how.new_voter.is_some().then_some(NodeId(how.revision.0)));
                let leap = u32::try_from(LEAP).unwrap_or(u32::MAX);
                cluster.next_uid = cluster.next_uid.saturating_add(leap);
                // The lost voters may be the only sign of the previous release.
                cluster.compatibility = before.compatibility();
                // Two recoveries from the same state have different numbers, so that nodes follow
                // only the later one.
                let seconds = u32::try_from(how.at.0 / 1_000).unwrap_or(u32::MAX);
                let number = seconds.max(cluster.recovery.number + 1);
                cluster.recovery =
                    Recovery { number, awaited: left.collect(), lapsed: BTreeSet::new() };
                cluster.revision = how.revision;
                records.push(Record::Cluster(cluster));
            }
            Record::Node(it) if is_lost(&it.id) => {}
            Record::Node(it) => records.push(Record::Node(Box::new(node(&it, how)))),
            Record::Agent(it) => {
                records.extend(left_behind(&it, how));
                if it.lifecycle == Lifecycle::Live {
                    records.push(Record::Agent(Box::new(agent(&it, how))));
                }
            }
            Record::Quarantine(kept) if is_lost(&kept.node) => {}
            Record::Home(home) if is_lost(&home.node) => {}
            Record::Purge(mut purge) => {
                purge.nodes.retain(|node| !is_lost(node));
                records.extend((!purge.nodes.is_empty()).then_some(Record::Purge(purge)));
            }
            // These records stay as they are. A new kind that names a node needs an arm above.
            Record::Fleet(_)
            | Record::Backups(_)
            | Record::Grant(_)
            | Record::Audit(_)
            | Record::Usage(_)
            | Record::MonthlyUsage(_)
            | Record::Notifier(_)
            | Record::Site(_)
            | Record::Task(_)
            | Record::TaskText(_)
            | Record::Schedule(_)
            | Record::Webhook(_)
            | Record::WebhookCounts(..)
            | Record::Tenancy(_)
            | Record::Token(_)
            | Record::Request(_)
            | Record::Quarantine(_)
            | Record::Event(_)
            | Record::Bundle(_)
            | Record::Home(_)
            | Record::Secret(_) => records.push(record),
        }
    }
    let new = how.new_voter.iter().map(|new| joined(new, how));
    records.extend(new.map(Box::new).map(Record::Node));
    let mut state = State::restore(records);
    let now = Moment { at: how.at, revision: how.revision };
    for lost in before.nodes().values().filter(|node| is_lost(&node.id)) {
        let name = String::from(lost.name.as_str());
        state.record_event(now, Some(lost.id), None, EventKind::NodeRemoved { name });
    }
    state.fail_open_tasks(how.at);
    for deleted in before.agents().values().filter(|it| it.lifecycle == Lifecycle::Deleting) {
        state.forget_webhooks_of(&deleted.id);
    }
    state.forget_events();
    state.forget_old_homes();
    state.take_changed();
    state
}

/// Returns whether an agent has had no node since a recovery or a restore.
pub(crate) fn is_unplaced_since_recovery(agent: &Agent) -> bool {
    let former: u64 = agent.former.map_or(0, |(_, generation)| generation.0);
    agent.placement.is_none() && agent.generation.0.saturating_sub(former) >= LEAP
}

/// These methods complete the result of [`recovered`], before any log has that state.
impl State {
    fn audit_root(&mut self, at: Timestamp, node: &NodeName, action: &str, of: Option<String>) {
        let subjects: BTreeSet<String> = of.into_iter().collect();
        let caller: String = format!("root@{node}");
        self.record_audit(at, AuditNote::new(&caller, action, &subjects, &BTreeSet::new()));
    }

    /// Records that root has recovered the cluster on `node`.
    pub fn note_recovery(&mut self, how: &Circumstances, node: &NodeName) {
        self.audit_root(how.at, node, "RecoverCluster", None);
    }

    /// Records a restore from the backup with the id `snapshot`, or from a file.
    pub fn note_restore(&mut self, how: &Circumstances, snapshot: Option<&str>) {
        if let Some(voter) = &how.new_voter {
            let backup: Option<String> = snapshot.map(|id| format!("backups/{id:.8}"));
            self.audit_root(how.at, &voter.name, "RestoreCluster", backup);
        }
        if let Some(backups) = self.backups().cloned() {
            let restored_from: String = snapshot.unwrap_or_default().into();
            self.put_backups(Backups { restored: how.at, restored_from, ..backups }, how.revision);
        }
        // An agent that waited at the time of the backup may have run since.
        let has_run = self.agents().values().filter(|agent| agent.left > Timestamp(0));
        for id in has_run.map(|agent| agent.id.clone()).collect::<Vec<AgentId>>() {
            self.note_left(&id, how.at);
        }
    }

    /// Lets agents start with their HOMEs of a backup, because the operator has accepted that loss.
    ///
    /// An agent waits if its HOME is `missing`, or if the agent needs its exact HOME and that HOME
    /// may be on a node that returns.
    pub fn accept_restored_homes(&mut self, how: &Circumstances, missing: &BTreeSet<AgentId>) {
        let now: Moment = Moment { at: how.at, revision: how.revision };
        for id in self.agents().keys().cloned().collect::<Vec<AgentId>>() {
            let Some(agent) = self.tables.agents.get_mut(&id) else { continue };
            let may_return: bool =
                agent.former.is_some_and(|(node, _)| self.tables.nodes.contains_key(&node));
            if missing.contains(&id) {
                agent.takes_any_home = false;
                self.wait(&id, PendingReason::HomeAway, now);
            } else if !(may_return && agent.spec.wants.home.mode() == HomeMode::Exact) {
                agent.takes_any_home = true;
                self.record_event(now, None, Some(id), EventKind::HomeAccepted);
            }
        }
        self.forget_events();
    }
}

/// Certainty that nothing from the time before a recovery still runs on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Certainty {
    /// The node was silent for so long that only pinned agents can still run there.
    Silent,
    /// Nothing runs there.
    Ended,
}

impl State {
    /// Returns whether agents of a class must not start anywhere yet, because an earlier copy may
    /// still run on a node that has not come back since a recovery.
    pub fn awaits_nodes(&self, class: AgentClass) -> bool {
        self.cluster().is_some_and(|cluster| {
            let Recovery { awaited, lapsed, .. } = &cluster.recovery;
            !awaited.is_empty() || class == AgentClass::Pinned && !lapsed.is_empty()
        })
    }

    /// Returns whether agents from the time before a recovery may still run on a node.
    pub fn is_awaited(&self, node: NodeId) -> bool {
        self.cluster().is_some_and(|cluster| cluster.recovery.awaited.contains(&node))
    }

    /// Notes what is certain about a node since the last recovery.
    pub(crate) fn account_for(&mut self, node: NodeId, certainty: Certainty, revision: Revision) {
        let Some(cluster) = self.cluster() else { return };
        let Recovery { awaited, lapsed, .. } = &cluster.recovery;
        if !awaited.contains(&node) && (certainty == Certainty::Silent || !lapsed.contains(&node)) {
            return;
        }
        let mut cluster = cluster.clone();
        cluster.recovery.awaited.remove(&node);
        match certainty {
            Certainty::Silent => drop(cluster.recovery.lapsed.insert(node)),
            Certainty::Ended => drop(cluster.recovery.lapsed.remove(&node)),
        }
        cluster.revision = revision;
        self.put_cluster(cluster);
    }
}
