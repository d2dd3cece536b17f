//! Records the conditions of nodes, and takes the agents and the lead away from sick nodes.
//!
//! [`fleet_core::scheduler::healing`] decides. This task asks for moves, or revokes a lease, after
//! which `fencing.rs` fences the node like any silent node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::{
    Agent, Node, NodeStatus, Operation, Role, State,
    commands::RevokeLease,
    scheduler::healing::{self, Facts, Hindrance, Pending, Remedy, Signs, Waits},
};
use fleet_definition::{bots::ChannelKind, config_merge};
use fleet_runtime::clock;
use fleet_types::NodeId;
use futures::{FutureExt, future::join_all};
use tokio::time::{Instant, sleep, timeout};

use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Shortest pause between two passes.
const PAUSE: Duration = Duration::from_millis(500);
/// Longest wait for a commit. A leader whose entries do not arrive must go on to hand over.
const COMMIT_MAX: Duration = Duration::from_secs(3);
/// Longest wait for another voter to take over.
const HANDOVER_MAX: Duration = Duration::from_secs(2);
/// Pause after a handover. Each further one within the second time doubles the pause, because
/// voters with different views could pass the lead in a circle.
const HANDOVER_PAUSE: Duration = Duration::from_secs(10);
const HANDOVERS_KEPT: Duration = Duration::from_secs(600);

/// The leader's present action on each sick node, which `status` explains.
#[derive(Default)]
pub struct Remedies {
    actions: Mutex<BTreeMap<NodeId, Remedy>>,
    /// The recent times at which this node has tried to hand over, in any term.
    handovers: Mutex<Vec<Instant>>,
}

impl Remedies {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, Remedy>> {
        self.actions.lock().expect("no holder panics")
    }

    /// Returns whether this node may hand over now, and counts that handover.
    fn begin_handover(&self) -> bool {
        let mut times = self.handovers.lock().expect("no holder panics");
        times.retain(|at| at.elapsed() < HANDOVERS_KEPT);
        let is_due =
            times.last().is_none_or(|at| at.elapsed() >= HANDOVER_PAUSE * (1 << times.len()) / 2);
        times.extend(is_due.then(Instant::now));
        is_due
    }

    /// Returns the action on a node; none if no agent is known to suffer there.
    pub fn of(&self, node: NodeId) -> Option<Remedy> {
        self.all().get(&node).cloned()
    }
}

/// Returns whether an agent has a channel whose acknowledgements its node cannot hold back.
///
/// The configuration counts besides the reports, because a new leader gets no report from a node
/// that it cannot call.
fn acknowledges_directly(leader: &Leader, state: &State, agent: &Agent) -> bool {
    let table = leader.runtimes.get(&agent.spec.runtime).and_then(|it| it.channels.as_ref());
    let Some((table, fleet)) = table.zip(state.fleets().get(&agent.id.fleet)) else { return false };
    let of_bot = || agent.spec.bot.iter().flat_map(|bot| &bot.channels);
    let is_direct = |name: &str| {
        let channel = name.split_once('/').map_or(name, |(channel, _account)| channel);
        let kind: &ChannelKind = ChannelKind::of(channel);
        !kind.acknowledges_through_node
            && !table.called_channels.iter().any(|it| it == channel)
            && !of_bot().any(|(name, it)| {
                name == channel && kind.is_served_by_tuning(it.app_secret.is_some())
            })
    };
    let reported =
        leader.observed.report_on(agent, |said| said.channels.iter().any(|it| is_direct(&it.name)));
    let settings = state.fleet_spec(fleet).settings;
    let config = config_merge::combine([settings.config.as_str(), &agent.spec.config]);
    reported == Some(true)
        || of_bot().any(|(name, _)| is_direct(name))
        || config.is_ok_and(|it| table.stated_in(&it).into_iter().any(is_direct))
}

fn remedies(
    leader: &Leader,
    state: &State,
    signs: &BTreeMap<NodeId, Signs>,
    is_minority: bool,
) -> BTreeMap<NodeId, Remedy> {
    let sick: Vec<_> = state.nodes().values().filter(|node| node.health.is_sick()).collect();
    if sick.is_empty() {
        return BTreeMap::new();
    }
    let facts = Facts {
        signs,
        homes: &leader.copies.known(state, sick.iter().flat_map(|node| state.placed_on(node.id))),
        is_minority,
        silent: &leader.leases.suspected_lost(state, &leader.timing),
        leader: leader.raft.id(),
        lease_end: clock::cluster_now()
            .plus_ms(COMMIT_MAX.as_secs() * 1_000 + leader.timing.lease_ms),
        acknowledges_directly: &|agent| acknowledges_directly(leader, state, agent),
    };
    let mut remedies: BTreeMap<NodeId, Remedy> = healing::plan(state, &facts);
    for remedy in remedies.values_mut().filter(|it| it.hindrance.is_none()) {
        let homeless = leader.observed.moves.without_room(&remedy.requests);
        remedy.hindrance = homeless.map(Hindrance::NoRoom);
    }
    remedies
}

fn ask_for_moves(leader: &Leader, remedies: &BTreeMap<NodeId, Remedy>) {
    let sick: Vec<_> = remedies.values().flat_map(|it| it.requests.clone()).collect();
    if leader.observed.moves.requests().sick != sick {
        leader.observed.moves.requests().sick = sick;
        leader.driver.wake(&[Topic::Requests]);
    }
}

/// The decisions of one pass.
struct Pass {
    operations: Vec<Operation>,
    /// The nodes that must not take over, if this leader hands over.
    handover: Option<BTreeSet<NodeId>>,
    /// True if time alone can change the decisions.
    is_waiting: bool,
}

fn decide(leader: &Leader, state: &State, pending: &mut Pending) -> Pass {
    let signs = leader.signs(state);
    let waits = Waits {
        sick_after_ms: leader.timers.sick_after_ms,
        sound_after_ms: leader.timers.sound_after_ms,
    };
    let diagnosis =
        healing::diagnose(state, &signs, pending, waits, clock::cluster_now(), clock::raw_ms());
    let remedies = remedies(leader, state, &signs, diagnosis.is_minority);
    let revocations = remedies.iter().filter(|(_, remedy)| remedy.fences).filter_map(|(id, _)| {
        let node: &Node = state.nodes().get(id).filter(|node| !node.is_revoked)?;
        Some(Operation::RevokeLease(RevokeLease { node: node.id, epoch: node.epoch }))
    });
    ask_for_moves(leader, &remedies);
    let operations = diagnosis.changes.into_iter().map(Operation::SetHealth);
    let operations = operations.chain(revocations).collect();
    let is_waiting = !remedies.is_empty()
        || pending.awaits_time(state)
        || signs.values().any(Signs::are_suspicious);
    *leader.observed.remedies.all() = remedies;
    let unfit = healing::unfit_to_lead(state, &signs, diagnosis.is_minority);
    let handover = worse_voters(leader, state, &signs, &unfit);
    Pass { operations, is_waiting: is_waiting || handover.is_some() || !unfit.is_empty(), handover }
}

/// Returns the voters that must not take over, if another voter would lead better than this node.
fn worse_voters(
    leader: &Leader,
    state: &State,
    signs: &BTreeMap<NodeId, Signs>,
    unfit: &BTreeSet<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    let findings = leader.links.findings();
    let rank = |node: &Node| {
        let is_unfit = unfit.contains(&node.id);
        let is_cut_off = is_unfit && signs.get(&node.id).is_some_and(Signs::is_cut_off);
        // The previous leader may have had worse links, which a new leader does not know at once.
        let are_links_known: bool = findings.leader.is_some();
        // The leader's own calendar still dates its requests to the target of backups.
        let has_wrong_clock: bool =
            !findings.is_time_disputed && findings.clocks_ahead_ms.contains_key(&node.id);
        let broken: [usize; 2] = findings.count_broken(state, node.id);
        (is_cut_off, broken, is_unfit && are_links_known, has_wrong_clock && are_links_known)
    };
    let voters = state.nodes().values().filter(|it| it.role == Role::Voter);
    let is_able = |it: &Node| {
        it.status == NodeStatus::Active && !it.is_shut_down && findings.why_unordered(it).is_none()
    };
    let best = voters.clone().filter(|it| is_able(it)).map(rank).min()?;
    (best < rank(state.nodes().get(&leader.raft.id())?))
        .then(|| voters.filter(|it| !is_able(it) || rank(it) != best).map(|it| it.id).collect())
}

async fn commit(leader: &Leader, operation: Operation) -> Result<(), String> {
    match &operation {
        Operation::SetHealth(set) => {
            tracing::info!(node.id = set.node.0, health = ?set.health, "the health of a node changes");
        }
        Operation::RevokeLease(it) => {
            tracing::warn!(node.id = it.node.0, "revoking the lease of a sick node")
        }
        _ => {}
    }
    let result = timeout(COMMIT_MAX, leader.proposer.submit(operation)).await;
    let result = result.map_err(|_| format!("no commit within {COMMIT_MAX:?}"))?;
    result.map(drop).map_err(|status| fleet_client::cause(&status))
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("healing of sick nodes", &[Topic::Nodes, Topic::Agents, Topic::Signs])
        .with_pause(PAUSE)
        .stretched(20, Duration::MAX);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut pending = Pending::default();

    let mut is_waiting = true;
    leader.observed.remedies.all().clear();
    loop {
        let disk_failed =
            sleep(duty.pause()).then(|()| leader.leases.reports.disk_failed.notified());
        duty.rest_or(Next::poll_if(is_waiting, PAUSE), disk_failed).await;
        let pass = leader.raft.read(|state| decide(&leader, state, &mut pending));
        is_waiting = pass.is_waiting || leader.links.probes.are_suspicious();
        let commits = pass.operations.into_iter().map(|operation| commit(&leader, operation));
        if let Some(error) = duty.wait(join_all(commits)).await.into_iter().find_map(Result::err) {
            tracing::warn!(status = error, "could not record a step of healing; trying again");
            duty.fail(error);
        }
        if let Some(unfit) = pass.handover.filter(|_| leader.observed.remedies.begin_handover()) {
            tracing::warn!("another voter takes over, whose health, links or clock are better");
            duty.wait(leader.raft.transfer_leadership_avoiding(&unfit, HANDOVER_MAX)).await;
        }
    }
}
