//! Imitates the leader's memory and its loops: leases, fences, placements and keepers.

use std::ops::Range;

use fleet_core::{
    Agent, Evidence, HomePlan, NodeStatus, Operation, is_failover_allowed,
    scheduler::{
        failover::{self, KnownAt},
        healing::Pending,
        pending,
    },
};
use fleet_types::{AgentClass, Generation, LeaseTiming, NodeId, Timestamp};
use rand::seq::IteratorRandom;

use super::{Mistake, NODES_MAX, TIMING, World, index_of, lease_ms, node_id, reports::Report};

/// The leader's memory of one node.
#[derive(Default)]
pub(super) struct Peer {
    /// Time of the latest renewal, or of the election.
    pub(super) heard_ms: u64,
    /// Time without a leader's call, as the latest renewal told it.
    pub(super) uncalled_ms: u64,
    /// The class whose lease has ended, while the fence awaits reports.
    pub(super) dying: Option<AgentClass>,
    /// Set by [`Mistake::FencesFromMemory`] instead of an entry.
    pub(super) is_revoked: bool,

    pub(super) report: Option<Report>,
    /// Time of the latest report, or since which the leader awaits the first.
    pub(super) reported_ms: u64,
    /// Set if there was a loss since the report.
    pub(super) is_outdated: bool,
    pub(super) next_call_ms: Option<u64>,
}

/// All that an election makes the cluster forget.
pub(super) struct Leader {
    pub(super) node: usize,
    term: u64,
    pub(super) peers: [Peer; NODES_MAX],
    keepers: Vec<Vec<usize>>,
    pub(super) pending: Pending,
    pub(super) next_diagnosis_ms: u64,
}

impl Leader {
    pub(super) fn new(node: usize, term: u64, now_ms: u64, agents: usize) -> Self {
        let peer = |_| Peer { heard_ms: now_ms, reported_ms: now_ms, ..Peer::default() };
        Self {
            node,
            term,
            peers: std::array::from_fn(peer),
            keepers: vec![Vec::new(); agents],
            pending: Pending::default(),
            next_diagnosis_ms: 0,
        }
    }
}

impl World {
    pub(super) fn leader(&self) -> &Leader {
        self.leader.as_ref().expect("only a leader's events ask")
    }

    pub(super) fn leader_mut(&mut self) -> &mut Leader {
        self.leader.as_mut().expect("only a leader's events ask")
    }

    pub(super) fn peer(&self, node: usize) -> &Peer {
        &self.leader().peers[node]
    }

    pub(super) fn peer_mut(&mut self, node: usize) -> &mut Peer {
        &mut self.leader_mut().peers[node]
    }

    /// Plans an event that happens only if the present leader still leads then.
    pub(super) fn lead_after(
        &mut self,
        delay_ms: Range<u64>,
        event: impl FnOnce(&mut Self) + 'static,
    ) {
        let Some(term) = self.leader.as_ref().map(|leader| leader.term) else { return };
        self.after(delay_ms, move |world| {
            if world.leader.as_ref().is_some_and(|leader| leader.term == term) {
                event(world);
            }
        });
    }

    /// Answers a renewal, and returns whether the lease goes on.
    pub(super) fn grant_lease(&mut self, node: usize) -> bool {
        let record = self.node(node);
        let is_current = self.is_active(node) && self.machines[node].epoch == Some(record.epoch);
        let is_refused = !is_current || record.is_revoked;
        let now_ms = self.now_ms;
        let uncalled_ms = now_ms - self.machines[node].called_ms;
        let peer = self.peer_mut(node);
        if is_refused || peer.is_revoked || peer.dying.is_some() {
            return false;
        }
        peer.heard_ms = now_ms;
        peer.uncalled_ms = uncalled_ms;
        true
    }

    /// Forgets a node's earlier epoch.
    pub(super) fn note_registration(&mut self, node: NodeId, asked_ms: u64) {
        let now_ms = self.now_ms;
        let peer = self.peer_mut(index_of(node));
        let heard_ms = peer.heard_ms.max(asked_ms);
        *peer = Peer { heard_ms, reported_ms: now_ms, ..Peer::default() };
        let is_moving = |it: &Agent| it.placement.as_ref().is_none_or(|it| it.evicting);
        if self.agents().any(|agent| is_moving(self.agent(agent))) {
            self.outdate_reports();
        }
        self.call_all();
    }

    /// Makes one pass of the leader's loops, and plans the next one.
    pub(super) fn lead(&mut self) {
        self.agents().for_each(|agent| self.choose_keeper(agent));
        for node in self.nodes() {
            self.fence_if_silent(node);
        }
        // The real proposer lets each decision see the entries before it.
        if !self.log.is_busy() {
            self.place();
        }
        if !self.log.is_busy() {
            self.heal();
        }
        self.lead_after(500..1_000, Self::lead);
    }

    /// Returns the nodes that may be lost, and are not fenced yet.
    pub(super) fn silent(&self) -> Vec<NodeId> {
        let is_silent = |node: &usize| {
            self.now_ms - self.peer(*node).heard_ms >= TIMING.fence_after_ms() / 2
                && self.is_active(*node)
        };
        self.nodes().filter(is_silent).map(node_id).collect()
    }

    fn fence_if_silent(&mut self, node: usize) {
        let heard_ms = self.peer(node).heard_ms;
        let waited_ms = self.now_ms - heard_ms;
        if waited_ms < TIMING.fence_after_ms() || self.log.is_busy() {
            return;
        }
        let reach = match self.node(node).status {
            NodeStatus::Active => AgentClass::Strict,
            _ if self.state.placed_on(node_id(node)).next().is_some() => AgentClass::Sticky,
            _ => return,
        };
        let lease_ms = lease_ms(reach);
        if waited_ms < (LeaseTiming { lease_ms, ..TIMING }).fence_after_ms() {
            return;
        }
        if self.peer_mut(node).dying.replace(reach) != Some(reach) {
            return self.outdate_reports();
        }
        let homes = self.homes();
        let known = Some(KnownAt { homes: &homes, left: Timestamp(heard_ms + lease_ms) });
        let evidence = Evidence::LeaseExpired { waited_ms };
        let epoch = self.node(node).epoch;
        let silent = self.silent().len();
        let mut fence =
            failover::fence(&self.state, node_id(node), epoch, evidence, reach, silent, known);
        self.guess_losses(&mut fence.homes);
        self.tally.count("fences");
        self.propose(Operation::FenceNode(fence));
    }

    fn place(&mut self) {
        if self.state.unplaced().next().is_none() {
            return;
        }
        let paused = !is_failover_allowed(&self.state, self.silent().len());
        let mut place = pending::place(&self.state, Some(&self.homes()), 100, paused);
        self.guess_losses(&mut place.homes);
        if !place.moves.is_empty() || !place.homes.waiting.is_empty() {
            self.propose(Operation::PlaceAgents(place));
        }
    }

    fn guess_losses(&self, plan: &mut HomePlan) {
        if self.has(Mistake::GuessesLosses) {
            let old = plan.sources.iter().filter(|(_, source)| source.behind_ms > 35_000);
            plan.losses.extend(old.map(|(agent, _)| agent.clone()));
        }
    }

    /// Returns the live node with the HOME that keepers copy.
    pub(super) fn home_node(&self, agent: usize) -> Option<usize> {
        let former = || self.agent(agent).former.filter(|(_, it)| *it > Generation(0));
        let node = self.place_of(agent).or_else(|| former().map(|(node, _)| index_of(node)));
        node.filter(|node| self.is_active(*node))
    }

    pub(super) fn keepers_of(&self, agent: usize) -> &[usize] {
        &self.leader().keepers[agent]
    }

    /// Replaces keepers that are lost or silent. A listed node comes first.
    fn choose_keeper(&mut self, agent: usize) {
        let Some(home) = self.home_node(agent) else { return };
        let suits =
            |node: &usize| *node != home && self.is_active(*node) && !self.has_fallen_silent(*node);
        let present = self.keepers_of(agent);
        if !present.is_empty() && present.iter().all(suits) {
            return;
        }
        let mut keepers: Vec<usize> = present.iter().copied().filter(suits).collect();
        if keepers.is_empty() {
            let listed = self.agent(agent).writes().list.iter().flat_map(|list| &list.nodes);
            let listed = listed.copied().map(index_of).find(suits);
            let others: Vec<usize> = self.nodes().filter(suits).collect();
            keepers.extend(listed.or_else(|| others.into_iter().choose(&mut self.rng)));
        }
        self.set_keepers(agent, keepers);
    }

    fn set_keepers(&mut self, agent: usize, keepers: Vec<usize>) {
        if self.keepers_of(agent) != keepers {
            let names = keepers.iter().map(|node| node + 1);
            tell!(self, "the keepers of a{agent} are {:?}", names.collect::<Vec<_>>());
            self.leader_mut().keepers[agent] = keepers;
            self.call_all();
        }
    }

    pub(super) fn add_keeper(&mut self, agent: usize, node: usize) {
        let Some(leader) = &self.leader else { return };
        let keepers = &leader.keepers[agent];
        if !keepers.contains(&node) && self.home_node(agent).is_some_and(|home| home != node) {
            self.set_keepers(agent, keepers.iter().copied().chain([node]).collect());
        }
    }

    pub(super) fn keep_only(&mut self, agent: usize, node: usize) {
        if self.keepers_of(agent).contains(&node) {
            self.set_keepers(agent, vec![node]);
        }
    }
}
