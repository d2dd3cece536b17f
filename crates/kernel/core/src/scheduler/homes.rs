//! Decides with which HOME an agent continues on its next node.
//!
//! # Problem
//! An agent that lost its node may continue with a copy of its HOME. The copy lacks the changes of
//! the last seconds, or of days if copying had failed. An agent that starts with an old HOME
//! forgets what it did since, and nobody notices.
//!
//! # Choice
//! An agent continues at once with its newest HOME, wherever that is. After a loss it continues
//! with the newest copy, if the copy lacks no more than the owner allows. Otherwise the agent waits
//! and says why, until its node returns or an operator accepts the copy.
//!
//! A new agent inherits the newest state of its name in the same way, from a deleted agent or from
//! an earlier cluster.
//!
//! # Guarantees
//! - No agent continues with a copy while the leader awaits a report that may name a newer state.
//! - No agent starts empty while a live node is unheard, unless an operator accepts the loss.
//! - The state with the highest number wins. An epoch in which no acknowledgement has left counts
//!   last, because a disk may have gone back before it. Ages decide only among copies without
//!   numbers, and whether the owner allows the loss of the writes that nobody acknowledged.
//! - If no state within reach has all acknowledged writes by the list in the log, the agent waits
//!   until one returns or an operator accepts the loss. An agent with a loose HOME waits only for a
//!   while, unless its node was shut down. The plan names each loss.
//!
//! Example: an agent ran on node 1 until 12:00:00, and node 2 has a copy of 11:59:57. The copy is 3
//! seconds behind, so the agent continues on node 2. If the copy were of 11:50:00, the agent would
//! wait, because by default a copy may be 60 seconds behind.

use alloc::{collections::BTreeMap, vec, vec::Vec};

use fleet_types::{AgentClass, AgentId, Generation, NodeId, Owner, StateNumber, Timestamp};

use crate::{
    model::{
        Agent, CopyList, Desired, Evidence, HomeMode, HomePolicy, HomeSource, Node, NodeStatus,
        PendingReason, Predecessor,
    },
    scheduler::pending::waits_for_home,
    state::{State, recovery::is_unplaced_since_recovery},
};

/// A HOME or a copy that a live node reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownHome {
    /// The node.
    pub node: NodeId,
    /// The agent that used the HOME last.
    pub owner: Owner,
    /// Generation under which that agent last used the HOME.
    pub generation: Generation,
    /// Set for a copy, and not set for a HOME in which the agent ran.
    pub is_copy: bool,
    /// Set for a copy that was made while the agent was stopped.
    pub is_final: bool,
    /// Latest time at which the copy was equal to the HOME, on the leader's clock; 0 for a damaged
    /// copy.
    pub current: Timestamp,
    /// Epoch and round of the state's [number](Self::number); zeros if the state has none.
    pub round: (u64, u64),
    /// Epoch and round of the state's [`fleet_types::Numbering::acknowledged`].
    pub acknowledged: (u64, u64),
    /// Set for a HOME that went back to before one of its copies, and for later copies of it.
    pub is_behind: bool,
}

impl KnownHome {
    /// Returns the number of the state.
    pub fn number(&self) -> StateNumber {
        let (epoch, round) = self.round;
        StateNumber { generation: self.generation.0, epoch, round }
    }

    /// Returns how far the state has followed its HOME through the epochs with acknowledgements.
    pub(super) fn progress(&self, list: Option<&CopyList>) -> (u64, u64) {
        let list = list.filter(|it| self.is_copy && it.generation == self.generation);
        match list.map(|it| (it.epoch.0, self.is_listed(it))) {
            // The copy for the first acknowledgement of an epoch precedes the HOME's note of it.
            Some((epoch, _)) if self.round.0 == epoch => self.round,
            // The agent has acknowledged nothing in that epoch, and its keeper has gone on since.
            Some((epoch, true)) if self.acknowledged.0 < epoch && epoch < self.round.0 => {
                (epoch, u64::MAX)
            }
            _ => self.acknowledged,
        }
    }

    fn as_source(&self, behind_ms: u64, list: Option<&CopyList>) -> HomeSource {
        let is_numbered = list.is_some() && self.owner == Owner::Present;
        let number = if is_numbered { self.number() } else { StateNumber::default() };
        HomeSource { node: self.node, behind_ms, number }
    }

    pub(super) fn is_sound(&self) -> bool {
        !self.is_behind && (!self.is_copy || self.current != Timestamp(0))
    }

    fn is_listed(&self, list: &CopyList) -> bool {
        self.is_copy && self.generation == list.generation && list.nodes.contains(&self.node)
    }

    /// Returns whether the log shows that this state has every acknowledged write.
    fn is_whole(&self, list: &CopyList) -> bool {
        let is_the_home = !self.is_copy
            && self.generation == list.generation
            && !list.is_home_lost
            && self.number() >= list.chosen;
        // A listed keeper takes no round from a HOME that lacks writes of its copy.
        let is_whole = self.is_listed(list) && self.current != Timestamp(0)
            || self.is_sound() && (self.generation > list.generation || is_the_home);
        self.owner == Owner::Present && is_whole
    }

    /// Returns the copy that the HOME on an agent's previous node is equal to: a copy from the time
    /// of the move. That copy tells the age of the HOME. Returns none for other states.
    pub fn as_of_move(self, agent: &Agent) -> Option<Self> {
        let current = agent.placement.as_ref()?.placed;
        let is_previous =
            self.owner == Owner::Present && self.generation.next() == agent.generation;
        (is_previous && !self.is_copy).then_some(Self { is_copy: true, current, ..self })
    }
}

/// All HOMEs and copies that live nodes reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Homes {
    /// HOMEs and copies by agent.
    pub known: BTreeMap<AgentId, Vec<KnownHome>>,
    /// Set when the leader waits for no further first report.
    pub is_complete: bool,
    /// Live nodes that have not reported since the latest loss. Each may have a HOME or a copy.
    pub unheard: Vec<NodeId>,
    /// The unheard nodes that may still answer. Only a choice that loses writes waits for them.
    pub awaited: Vec<NodeId>,
    /// Agents with loose HOMEs wait for their uncopied writes if they left after this time.
    pub patient_since: Timestamp,
}

/// The HOMEs with which an agent may continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    /// The agent starts with what its next node has.
    Any,
    /// The agent continues with one of these HOMEs, the best one first.
    From(Vec<HomeSource>),
    /// The agent waits for this reason.
    Wait(PendingReason),
    /// Some nodes have not reported yet, so the leader must decide later.
    Later,
}

/// How an agent left its previous node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Departure<'a> {
    pub(crate) former: Option<(NodeId, Generation)>,
    /// Time until which the agent may have run there.
    pub(crate) left: Timestamp,
    pub(crate) evidence: &'a Evidence,
    /// Node that is lost now, and counts as live until the command is applied.
    pub(crate) lost: Option<NodeId>,
}

impl<'a> Departure<'a> {
    /// Returns how an agent without a node left its previous one.
    pub(crate) fn of(agent: &'a Agent) -> Self {
        Self { former: agent.former, left: agent.left, evidence: &agent.evidence, lost: None }
    }
}

/// The loss that an agent may suffer without a question to its operator.
#[derive(Clone, Copy)]
struct Allowance {
    policy: HomePolicy,
    /// Time until which the newest HOME may have changed.
    left: Timestamp,
    /// Set when an operator has accepted any loss.
    is_accepted: bool,
}

impl Allowance {
    fn allows(self, lost_ms: u64) -> bool {
        let follows = matches!(self.policy.mode(), HomeMode::Follow | HomeMode::Loose);
        self.is_accepted || follows && lost_ms <= self.policy.age_max_ms()
    }

    /// Returns whether a copy counts as made after the agent's last stop. A former keeper may have a
    /// final copy of an earlier stop under the same generation.
    fn is_of_last_stop(self, copy: &KnownHome) -> bool {
        copy.is_final && self.left.0.saturating_sub(copy.current.0) <= self.policy.age_max_ms()
    }

    /// Continues with the best of some states that may all lack the latest changes.
    fn choose(self, known: &[&KnownHome], list: Option<&CopyList>) -> Option<Choice> {
        let (best, current) = best(known, list)?;
        let behind_ms = self.left.0.saturating_sub(current.0).max(1);
        Some(match self.allows(behind_ms) {
            true => Choice::From(vec![best.as_source(behind_ms, list)]),
            false => Choice::Wait(PendingReason::HomeOld),
        })
    }
}

fn is_up(state: &State, node: NodeId) -> bool {
    state.nodes().get(&node).is_some_and(|node| node.status == NodeStatus::Active)
}

/// Returns the newest of some states, and the latest time at which that state is known to have
/// been current; 0 if no copy tells such a time.
fn best<'a>(
    known: &[&'a KnownHome],
    list: Option<&CopyList>,
) -> Option<(&'a KnownHome, Timestamp)> {
    let standing = |home: &KnownHome| (home.owner, home.generation);
    let highest = known.iter().map(|home| standing(home)).max()?;
    let rivals = || known.iter().copied().filter(|home| standing(home) == highest);
    // A node of release 0.6.0 keeps no number, and its copy may still be the newest one.
    let are_numbered = rivals().all(|home| !home.is_copy || home.number().round > 0);
    let is_listed = |home: &KnownHome| list.is_some_and(|list| home.is_listed(list));
    let best = rivals().max_by_key(|home| {
        let numbers = are_numbered.then(|| (home.progress(list), home.round));
        // A HOME has everything that its copies have, unless it is behind.
        (home.is_sound(), !home.is_copy, numbers, is_listed(home), home.current)
    })?;
    let copies = known.iter().filter(|home| home.is_copy && standing(home) == standing(best));
    Some((best, copies.map(|copy| copy.current).max().unwrap_or(Timestamp(0))))
}

impl Homes {
    fn awaits_report(&self, lost: Option<NodeId>) -> bool {
        self.awaited.iter().any(|node| lost != Some(*node))
    }

    /// Returns whether the best of the `known` states has every acknowledged write.
    ///
    /// A whole state vouches for another one with a higher number, but not by a report from before
    /// the loss, because it may have got further writes since.
    fn has_all_acknowledged(&self, known: &[&KnownHome], list: &CopyList) -> bool {
        let vouches_for = |best: &KnownHome| {
            let is_witness = |it: &KnownHome| it == best || !self.unheard.contains(&it.node);
            best.is_sound() && known.iter().any(|it| it.is_whole(list) && is_witness(it))
        };
        list.generation == Generation(0)
            || best(known, Some(list)).is_some_and(|it| vouches_for(it.0))
    }

    /// Leaves out the copies on nodes that have stopped reporting, if the other states are whole.
    fn without_silent_copies<'a>(
        &self,
        known: Vec<&'a KnownHome>,
        list: Option<&CopyList>,
    ) -> Vec<&'a KnownHome> {
        let is_silent = |node: &NodeId| self.unheard.contains(node) && !self.awaited.contains(node);
        let others: Vec<&KnownHome> =
            known.iter().copied().filter(|it| !it.is_copy || !is_silent(&it.node)).collect();
        let list = list.filter(|it| it.generation > Generation(0));
        if list.is_some_and(|list| self.has_all_acknowledged(&others, list)) {
            others
        } else {
            known
        }
    }

    /// Returns the states of a name on live nodes, without those on the node that is `lost` now.
    fn reachable(&self, state: &State, id: &AgentId, lost: Option<NodeId>) -> Vec<&KnownHome> {
        let known = self.known.get(id).into_iter().flatten();
        known.filter(|home| is_up(state, home.node) && lost != Some(home.node)).collect()
    }

    /// Returns the node with the newest state for a waiting agent, and the time at which that state
    /// is known to have been current; 0 if that time is unknown.
    pub fn best_for(&self, state: &State, id: &AgentId) -> Option<(NodeId, Timestamp)> {
        self.best_of(state, id).map(|(home, current)| (home.node, current))
    }

    fn best_of(&self, state: &State, id: &AgentId) -> Option<(&KnownHome, Timestamp)> {
        best(
            &self.reachable(state, id, None),
            state.agent(id).and_then(|it| it.writes().list.as_ref()),
        )
    }

    /// Returns the newest state of a name on a live node.
    pub fn newest_of(&self, state: &State, id: &AgentId) -> Option<KnownHome> {
        self.best_of(state, id).map(|(home, _)| *home)
    }

    /// Returns whether an agent that is created `now` may start on `node` at once, because its name
    /// has no state or because that node has the newest state.
    ///
    /// The leader creates any other agent without a node, and then chooses a HOME for the agent.
    pub fn may_begin_on(
        &self,
        state: &State,
        id: &AgentId,
        policy: HomePolicy,
        node: NodeId,
        now: Timestamp,
    ) -> bool {
        let former = state.deleted_home(id).map(|home| (home.node, home.last));
        let allowance = Allowance { policy, left: now, is_accepted: false };
        match self.inherit(state, id, former, None, allowance) {
            Choice::Any => true,
            Choice::From(sources) => {
                sources.iter().map(|it| (it.node, it.behind_ms)).eq([(node, 0)])
            }
            Choice::Wait(_) | Choice::Later => false,
        }
    }

    /// Returns the HOMEs with which an agent may continue.
    pub(crate) fn choose(&self, state: &State, agent: &Agent, from: Departure<'_>) -> Choice {
        let policy = agent.spec.wants.home;
        let allowance = Allowance { policy, left: from.left, is_accepted: agent.takes_any_home };
        // A restore has failed for this HOME. Neither a young agent nor an agent with a local HOME
        // may start empty then, because its next backup would hide the loss.
        let is_missing: bool = waits_for_home(agent) && is_unplaced_since_recovery(agent);
        if is_missing && !agent.takes_any_home && self.newest_of(state, &agent.id).is_none() {
            return if self.is_complete {
                Choice::Wait(PendingReason::HomeAway)
            } else {
                Choice::Later
            };
        }
        let Some((former, generation)) = from.former.filter(|(_, it)| *it > Generation(0)) else {
            // An earlier agent of this name had ended when this agent was created.
            let left = if from.left == Timestamp(0) { agent.created } else { from.left };
            let former = from.former.map(|(node, _)| (node, agent.inherits.unwrap_or_default()));
            return self.inherit(
                state,
                &agent.id,
                former,
                from.lost,
                Allowance { left, ..allowance },
            );
        };
        // An earlier release did not record when the agent left, and made no copies.
        if policy.mode() == HomeMode::Local && !is_missing || from.left == Timestamp(0) {
            return Choice::Any;
        }
        let list = agent.writes().list.as_ref();
        let known = self.without_silent_copies(self.reachable(state, &agent.id, from.lost), list);
        let is_whole = list.is_none_or(|list| self.has_all_acknowledged(&known, list));
        // A state of a later generation exists only after a recovery.
        let newest = best(&known, list)
            .map(|(home, _)| home)
            .filter(|home| home.owner == Owner::Present && home.generation >= generation);
        let without_loss = |home: &KnownHome| Choice::From(vec![home.as_source(0, list)]);
        // After a recovery, the agent may have run where the state does not know of it. A node that
        // has not reported yet can then have a newer HOME.
        let is_certain = agent.generation == generation || self.is_complete;
        // Only a copy can show that the HOME went back. Without a listed one, any copy may.
        let is_checked = list.is_none_or(|list| match known.iter().any(|it| it.is_listed(list)) {
            true => !list.nodes.iter().any(|node| self.awaited.contains(node)),
            false => !self.awaits_report(from.lost),
        });
        let newest = newest.filter(|_| is_whole);
        if let Some(home) = newest.filter(|home| !home.is_copy && is_certain && is_checked) {
            return without_loss(home);
        }
        // A silent node may be lost, too. A generation that never runs there would make the last
        // HOME look old when its node returns.
        let is_silent = best(&known, list).is_some_and(|it| self.unheard.contains(&it.0.node));
        if !self.is_complete || self.awaits_report(from.lost) || is_silent && !allowance.is_accepted
        {
            return Choice::Later;
        }
        // A node that is up without the HOME cannot know whether the agent ran after a final copy.
        let has_stopped = *from.evidence == Evidence::ConfirmedEmpty && !is_up(state, former);
        if let Some(copy) = newest.filter(|copy| has_stopped && allowance.is_of_last_stop(copy)) {
            return without_loss(copy);
        }
        if self.awaits_return(state, agent, from) {
            return Choice::Wait(if known.is_empty() {
                PendingReason::HomeAway
            } else {
                PendingReason::HomeOld
            });
        }
        allowance.choose(&known, list).unwrap_or_else(|| {
            // A HOME that is younger than the allowed age of a copy may be lost as a whole.
            let created = if agent.inherits.is_some() { Timestamp(0) } else { agent.created };
            let is_young: bool = allowance.allows(from.left.0.saturating_sub(created.0));
            let may_have_copy: bool = self.unheard.iter().any(|node| from.lost != Some(*node));
            match allowance.is_accepted || is_young && !may_have_copy {
                true => Choice::Any,
                false => Choice::Wait(PendingReason::HomeAway),
            }
        })
    }

    /// Returns whether the states within reach may lack acknowledged writes.
    fn may_lack_writes(&self, state: &State, agent: &Agent, from: Departure<'_>) -> bool {
        let known = self.reachable(state, &agent.id, from.lost);
        if let Some(list) = agent.writes().list.as_ref() {
            return !self.has_all_acknowledged(&known, list);
        }
        // Without a list, any node that has gone since the newest copy may have been the keeper.
        let copied = best(&known, None).map_or(Timestamp(0), |(_, current)| current);
        let has_gone = |node: &Node| {
            let is_away = node.status == NodeStatus::Fenced || self.unheard.contains(&node.id);
            from.former.is_none_or(|it| it.0 != node.id)
                && node.health.absent_since.map_or(is_away, |at| at > copied)
        };
        agent.writes().are_uncopied || state.nodes().values().any(has_gone)
    }

    /// Returns whether an agent waits for a lost node, because the states within reach may lack
    /// acknowledged writes.
    fn awaits_return(&self, state: &State, agent: &Agent, from: Departure<'_>) -> bool {
        let former: Option<&Node> = from.former.and_then(|(id, _)| state.nodes().get(&id));
        let away = former.filter(|it| from.lost == Some(it.id) || it.status != NodeStatus::Active);
        let may_return = away.filter(|_| !matches!(from.evidence, Evidence::Asserted { .. }));
        let is_patient: bool = match agent.spec.wants.home.mode() {
            HomeMode::Loose => {
                may_return.is_some_and(|node| node.is_shut_down || from.left > self.patient_since)
            }
            // Without a list, only the lost node is known to have more than the copies.
            _ => agent.writes().list.is_some() || may_return.is_some(),
        };
        is_patient && !agent.takes_any_home && self.may_lack_writes(state, agent, from)
    }

    /// Returns whether an agent may lack acknowledged writes if it continues with `source`.
    pub(crate) fn may_lose(
        &self,
        state: &State,
        agent: &Agent,
        from: Departure<'_>,
        source: Option<HomeSource>,
    ) -> bool {
        let has_run =
            from.former.is_some_and(|(_, it)| it > Generation(0)) && from.left != Timestamp(0);
        if !has_run
            || source.is_some_and(|it| it.behind_ms == 0)
            || agent.spec.wants.home.mode() == HomeMode::Local
        {
            return false;
        }
        let mut known = self.known.get(&agent.id).into_iter().flatten();
        let has_damaged_keeper = agent.writes().list.is_none() && !known.all(KnownHome::is_sound);
        // Such an agent may acknowledge while its node reaches no leader.
        let outlasts_leader =
            agent.spec.class != AgentClass::Strict && agent.desired == Desired::Running;
        self.may_lack_writes(state, agent, from)
            || (has_damaged_keeper || outlasts_leader) && !agent.takes_any_home
    }

    /// Returns the HOMEs with which an agent may begin that has never had a node. `former` is the
    /// last node and HOME of a deleted agent of the same name.
    fn inherit(
        &self,
        state: &State,
        id: &AgentId,
        former: Option<(NodeId, Predecessor)>,
        lost: Option<NodeId>,
        allowance: Allowance,
    ) -> Choice {
        let known = self.reachable(state, id, lost);
        if allowance.policy.mode() == HomeMode::Local || known.is_empty() && former.is_none() {
            return Choice::Any;
        }
        if !self.is_complete {
            return Choice::Later;
        }
        let is_down = |node: &Node| node.status == NodeStatus::Fenced || lost == Some(node.id);
        let are_all_up = self.unheard.is_empty() && !state.nodes().values().any(is_down);
        let is_newest = |home: &KnownHome| match former {
            // An earlier release noted only the node.
            Some((node, Predecessor { uid: 0, .. })) => home.node == node,
            Some((_, last)) => {
                (home.owner, home.generation) >= (Owner::Deleted(last.uid), last.generation)
            }
            // Nobody knows where the name ran last, so any node that is down may have more.
            None => are_all_up,
        };
        if let Some((home, _)) =
            best(&known, None).filter(|(home, _)| !home.is_copy && is_newest(home))
        {
            return Choice::From(vec![home.as_source(0, None)]);
        }
        if self.awaits_report(lost) {
            return Choice::Later;
        }
        // The deleted agent left nothing if all nodes are up and have nothing.
        let without_state = match are_all_up || allowance.is_accepted {
            true => Choice::Any,
            false => Choice::Wait(PendingReason::HomeAway),
        };
        allowance.choose(&known, None).unwrap_or(without_state)
    }
}

/// Returns the lowest generation of the state that `reader` may fetch as an agent's HOME; 0 for any
/// state of the name. Returns none if the agent may never have had a HOME.
///
/// Without this limit, a node on which the agent never ran would serve an empty HOME or an old
/// copy, because the node cannot know what it lacks. The reader would date those files as current.
pub fn generation_min(agent: &Agent, reader: NodeId) -> Option<u64> {
    let Some(placement) = &agent.placement else {
        let (_, Generation(former)) = agent.former?;
        return (former > 1 || agent.inherits.is_some()).then_some(former);
    };
    match placement.home {
        None => placement.expects_home.then_some(agent.generation.0),
        Some(_) if reader != placement.node => Some(agent.generation.0),
        Some(source) => {
            // In a planned move, the previous node knows whether the agent has had a HOME there.
            let is_handed_over = placement.evidence == Evidence::ConfirmedEmpty
                && agent.former.is_some_and(|(node, last)| node == source && last.0 > 0);
            (!is_handed_over).then_some(0)
        }
    }
}

/// Returns the names whose newest HOME is on a node without agents: those of agents that have left
/// the node and have no other node yet, and those of deleted agents.
pub fn homes_only_on(state: &State, node: NodeId) -> Vec<AgentId> {
    let waiting = state.unplaced().filter(|id| state.home_of(id) == Some(node));
    let deleted = state.homes().filter(|home| home.node == node).map(|home| &home.agent);
    waiting.chain(deleted).cloned().collect()
}
