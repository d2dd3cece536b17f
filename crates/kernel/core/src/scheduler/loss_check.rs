//! Checks whether new agents would leave the cluster unable to survive the loss of a node.
//!
//! # Problem
//! If the largest node were lost after the new agents started, would all its agents find another
//! node? The sums in [`crate::capacity::Totals`] cannot answer that when agents differ in size or
//! match only some nodes.
//!
//! # Choice
//! The leader plans the loss, exactly as a fence would. It refuses the new agents if more agents
//! than before would be left without a node. Agents that match no node at all do not count, because
//! they wait with or without the loss.
//!
//! # Cost
//! A plan costs as much as the lost node has agents, so the leader first looks for a quick answer.
//! It counts *slots*: one slot is room for an agent that requests as much of everything as the
//! largest agent does. If the matching nodes have enough slots for all agents of a lost node, every
//! one of them finds a place, whoever chooses first. Only otherwise is the loss planned.
//!
//! # Limits
//! While a node is down, the loss that the check prepares for has already happened. Then only the
//! sums are compared. An agent also needs a second node that matches it, which needs no plan to
//! see.

use alloc::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::cmp::Reverse;

use fleet_types::{AgentClass, AgentId, FleetName, NodeId};

use crate::{
    capacity::{Amounts, needed},
    commands::{Admission, AgentDraft},
    constraints::OwnedNodeConstraints,
    model::{AgentSpec, Lifecycle},
    rejection::Rejection,
    scheduler::{eligible, planner::Planner},
    state::State,
};

/// Placements after which no further loss is planned for a call, which takes some milliseconds. If
/// many nodes are equally large, some losses are therefore not planned.
const PLANNED_MAX: usize = 1_000;

/// Largest number of kinds of agents whose slots are counted. With more kinds, the loss is planned
/// at once.
const KINDS_MAX: usize = 100;

/// Largest number of nodes whose slots are counted for a kind. After that, the loss is planned.
const COUNTED_MAX: usize = 1_000;

/// Slots on the nodes that match a kind of agents.
///
/// A slot is room for an agent that requests as much of everything as the largest agent does. An
/// agent uses up at most one slot of its node. If the remaining nodes have as many slots as the
/// lost node has agents, all of these find a place.
#[derive(Clone, Copy, Default)]
struct Slots {
    /// Slots on the node that has the most.
    most: u64,
    /// Slots on all other nodes.
    others: u64,
}

/// Need for slots, whichever node is lost.
#[derive(Clone, Copy, Default)]
struct Wanted {
    /// Largest request for each resource.
    largest: Amounts,
    /// Number of new agents, including refused ones.
    agents: u64,
    /// Number of anti-affine new agents. Each may keep others of its fleet from its node.
    anti_affine: u64,
}

impl Wanted {
    /// Returns the number of slots that must exist besides those of the lost node. `most` is the
    /// number of slots on the largest node.
    fn slots(&self, state: &State, most: u64) -> u64 {
        let lost = state.index().busy.last().map_or(0, |(agents, _)| *agents);
        u64::try_from(lost).unwrap_or(u64::MAX >> 1) + self.agents + self.anti_affine * most
    }

    /// Counts the slots for a kind of agents, until there are twice as many as needed.
    ///
    /// If no node matches the kind, the agents wait with or without a loss, so the result is
    /// unlimited. The exception is a new agent that only anti-affinity keeps from all nodes: for
    /// it, the result is 0.
    fn count(&self, state: &State, kind: &Kind<'_>) -> Slots {
        let index = state.index();
        let mut eligible = index.eligible((&*kind.constraints).into());
        if let Some(fleet) =
            kind.constraints.anti_affine_fleet.as_ref().filter(|_| !eligible.is_empty())
        {
            eligible.subtract(index.distribution.anti_affine(fleet));
            if eligible.is_empty() && kind.drafted {
                return Slots::default();
            }
        }
        if eligible.is_empty() {
            return Slots { most: 0, others: u64::MAX };
        }
        let mut found = Slots::default();
        for room in index.rooms_of(&eligible).take(COUNTED_MAX) {
            let slots = room.slots(self.largest);
            found.others += slots.min(found.most);
            found.most = slots.max(found.most);
            if found.others >= 2 * self.slots(state, found.most) {
                break;
            }
        }
        found
    }
}

/// Agents with the same constraints.
struct Kind<'a> {
    constraints: Cow<'a, OwnedNodeConstraints>,
    /// Says whether some of them are new.
    drafted: bool,
    found: Slots,
}

/// A new agent with the node that was chosen for it.
struct Drafted {
    id: AgentId,
    spec: AgentSpec,
    node: Option<NodeId>,
}

impl Drafted {
    /// Returns whether the same nodes are eligible for another new agent.
    fn is_like(&self, other: &Self) -> bool {
        let (one, two) = (&self.spec, &other.spec);
        self.id.fleet == other.id.fleet
            && one.runtime == two.runtime
            && one.ports == two.ports
            && one.wants == two.wants
            && one.stops_when_idle() == two.stops_when_idle()
            && one.class == two.class
            && one.has_sandbox() == two.has_sandbox()
    }
}

/// Collects the new agents of one log entry and checks them together.
pub struct LossCheck<'a> {
    state: &'a State,
    drafted: Vec<Drafted>,
    names: BTreeSet<AgentId>,
    wanted: Wanted,
    /// Kinds of the present and of the new agents.
    kinds: Vec<Kind<'a>>,
}

impl<'a> LossCheck<'a> {
    /// Returns a check without new agents.
    pub fn new(state: &'a State) -> Self {
        let totals = state.totals();
        let wanted = Wanted { largest: totals.largest_needed(), ..Wanted::default() };
        let kind = |constraints| Kind {
            constraints: Cow::Borrowed(constraints),
            drafted: false,
            found: Slots::default(),
        };
        let kinds = totals.constraints().take(KINDS_MAX + 1).map(kind).collect();
        Self { state, drafted: Vec::new(), names: BTreeSet::new(), wanted, kinds }
    }

    /// Accepts new agents in addition to those accepted before.
    ///
    /// A name that was accepted before is ignored here, because the log entry will tell a repeated
    /// call from a second agent of that name.
    ///
    /// # Errors
    /// Refuses an agent if some nodes match it but none is large enough. Unless overcommitment is
    /// allowed, also refuses agents if the loss of the largest node would leave more agents without
    /// a place than before.
    pub fn admit<'d>(
        &mut self,
        drafts: impl Iterator<Item = (&'d FleetName, &'d AgentDraft)>,
        admission: Admission,
    ) -> Result<(), Rejection> {
        let known = self.drafted.len();
        for (fleet, draft) in drafts {
            let id = AgentId { fleet: fleet.clone(), agent: draft.name.clone() };
            if !self.names.contains(&id) {
                self.drafted.push(Drafted { id, spec: draft.spec.clone(), node: draft.node });
            }
        }
        if let Err(rejection) = self.check(known, admission) {
            self.drafted.truncate(known);
            return Err(rejection);
        }
        self.names.extend(self.drafted[known..].iter().map(|drafted| drafted.id.clone()));
        Ok(())
    }

    /// Refuses the new agents after the first `known` ones.
    fn check(&mut self, known: usize, admission: Admission) -> Result<(), Rejection> {
        for alike in self.drafted[known..].chunk_by(Drafted::is_like) {
            let Drafted { id, spec, .. } = &alike[0];
            eligible::check_size(self.state, &id.agent, spec)?;
            let agents = u64::try_from(alike.len()).unwrap_or(u64::MAX >> 32);
            self.wanted.agents += agents;
            self.wanted.anti_affine += if spec.wants.distinct_nodes { agents } else { 0 };
            let constraints = OwnedNodeConstraints::new(&id.fleet, spec);
            if let Some(kind) = self.kinds.iter_mut().find(|kind| *kind.constraints == constraints)
            {
                // The slots were counted for present agents only, and do not say whether more
                // agents fit.
                if !kind.drafted {
                    (kind.drafted, kind.found) = (true, Slots::default());
                }
            } else if self.kinds.len() <= KINDS_MAX {
                let (constraints, found) = (Cow::Owned(constraints), Slots::default());
                self.kinds.push(Kind { constraints, drafted: true, found });
            }
            for (largest, asked) in self.wanted.largest.iter_mut().zip(needed(spec)) {
                if asked > *largest {
                    *largest = asked;
                    self.kinds.iter_mut().for_each(|kind| kind.found = Slots::default());
                }
            }
        }
        if known == self.drafted.len() || admission != Admission::SurviveLoss {
            return Ok(());
        }
        if !self.in_doubt() {
            return Ok(());
        }
        self.have_others(known)?;
        self.losses().try_for_each(|lost| self.survives(lost, known))
    }

    /// Refuses the new agents after the first `known` ones if one of them would match no other node
    /// after the loss of its own node, whatever room there is.
    fn have_others(&self, known: usize) -> Result<(), Rejection> {
        let index = self.state.index();
        for alike in self.drafted[known..].chunk_by(Drafted::is_like) {
            let Drafted { id, spec, .. } = &alike[0];
            let mut eligible = index.eligible(spec.into());
            if spec.wants.distinct_nodes {
                eligible.subtract(index.distribution.anti_affine(&id.fleet));
            }
            let in_eligible = |it: &&Drafted| {
                let position = it.node.and_then(|id| index.position_of(id));
                position.is_some_and(|position| eligible.contains(position))
            };
            // Anti-affine agents need a node each; all other agents may share one.
            let taken = if spec.wants.distinct_nodes {
                let anti_affine =
                    |it: &&Drafted| it.spec.wants.distinct_nodes && it.id.fleet == id.fleet;
                self.drafted.iter().filter(anti_affine).filter(in_eligible).count()
            } else {
                alike.iter().any(|it| it.node.is_some()).into()
            };
            if spec.class == AgentClass::Pinned || eligible.len() > taken {
                continue;
            }
            // The loss of another eligible node leaves these agents where they are.
            let mut placed = alike.iter().filter(in_eligible).filter_map(|it| Some((it, it.node?)));
            if let Some((agent, lost)) = placed.find(|(_, node)| index.totals.is_largest(*node)) {
                return Err(self.no_place(agent.id.clone(), lost));
            }
        }
        Ok(())
    }

    /// Returns the largest nodes, those with the most agents first.
    fn losses(&self) -> impl Iterator<Item = NodeId> {
        let index = self.state.index();
        let is_largest = |id: &NodeId| index.totals.is_largest(*id);
        let busiest = index.busy.iter().rev().filter(|(_, id)| is_largest(id));
        let mut agents: BTreeMap<NodeId, usize> =
            busiest.take(PLANNED_MAX).map(|(agents, id)| (*id, *agents)).collect();
        let drafted = self.drafted.iter().filter_map(|drafted| drafted.node);
        // Include a largest node without agents: its loss, too, leaves out an agent that has no
        // place.
        for id in drafted.chain(index.totals.largest()).filter(is_largest) {
            *agents.entry(id).or_insert_with(|| self.state.placed_on(id).len()) += 1;
        }
        let mut nodes: Vec<(usize, NodeId)> =
            agents.into_iter().map(|(id, agents)| (agents, id)).collect();
        nodes.sort_unstable_by_key(|node| Reverse(*node));
        let mut planned = 0;
        let more = move |(agents, _): &(usize, NodeId)| {
            let more = planned < PLANNED_MAX;
            planned += agents + self.drafted.len();
            more
        };
        nodes.into_iter().take_while(more).map(|(_, id)| id)
    }

    /// Returns whether only a plan can tell if the loss of a node can be survived.
    fn in_doubt(&mut self) -> bool {
        let (state, wanted, index) = (self.state, self.wanted, self.state.index());
        let all_up = index.open.len() == index.totals.nodes();
        let is_alone = index.totals.nodes() < 2 && index.closed.is_empty();
        let lack = |found: &Slots| found.others < wanted.slots(state, found.most);
        let mut kinds = self.kinds.iter_mut();
        all_up
            && !is_alone
            && (kinds.len() > KINDS_MAX
                || kinds.any(|kind| {
                    if lack(&kind.found) {
                        kind.found = wanted.count(state, kind);
                    }
                    lack(&kind.found)
                }))
    }

    /// Refuses the new agents after the first `known` ones if the loss of a node would leave more
    /// agents without a place.
    fn survives(&self, lost: NodeId, known: usize) -> Result<(), Rejection> {
        let left_out = self.left_out(lost, self.drafted.len());
        if left_out.is_empty() {
            return Ok(());
        }
        let before = self.left_out(lost, known);
        let agent = left_out.difference(&before).next().filter(|_| left_out.len() > before.len());
        agent.map_or(Ok(()), |agent| Err(self.no_place(AgentId::clone(agent), lost)))
    }

    /// Returns the refusal of an agent that the loss of a node would leave without a place.
    fn no_place(&self, agent: AgentId, lost: NodeId) -> Rejection {
        let anti_affine = self.is_crowded_out(&agent, lost);
        match self.state.require_node(lost) {
            Ok(node) => Rejection::NoPlaceAfterLoss { agent, lost: node.name.clone(), anti_affine },
            Err(unknown) => unknown,
        }
    }

    /// Returns whether only other anti-affine agents of its fleet would keep an agent from all
    /// nodes after a loss.
    fn is_crowded_out(&self, agent: &AgentId, lost: NodeId) -> bool {
        let index = self.state.index();
        let drafted = self.drafted.iter().find(|drafted| drafted.id == *agent);
        let placed = || self.state.agent(agent).map(|agent| &*agent.spec);
        let Some(spec) = drafted.map(|drafted| &drafted.spec).or_else(placed) else { return false };
        let mut eligible = index.eligible(spec.into());
        if let Some(position) = index.position_of(lost) {
            eligible.remove(position);
        }
        if !spec.wants.distinct_nodes || eligible.is_empty() {
            return false;
        }
        eligible.subtract(index.distribution.anti_affine(&agent.fleet));
        let others = self.drafted.iter().filter(|other| {
            other.spec.wants.distinct_nodes && other.id.fleet == agent.fleet && other.id != *agent
        });
        for position in others.filter_map(|other| index.position_of(other.node?)) {
            eligible.remove(position);
        }
        eligible.is_empty()
    }

    /// Returns the agents that the loss of a node would leave without a place, with the first
    /// `count` new agents.
    fn left_out(&self, lost: NodeId, count: usize) -> BTreeSet<&AgentId> {
        let there =
            self.drafted[..count].iter().filter(|drafted| drafted.node == Some(lost)).count();
        let agents = self.state.placed_on(lost).len() + there;
        let mut plan = Planner::after_loss(self.state, lost, agents);
        let mut to_place = Vec::new();
        for Drafted { id, spec, node } in &self.drafted[..count] {
            let stays = match *node {
                Some(node) if node == lost => spec.class == AgentClass::Pinned,
                Some(node) => plan.take_if_suits(node, &id.fleet, spec),
                // The agent waits for a closed node, with or without the loss.
                None => !eligible::could_fit(self.state, spec),
            };
            if !stays {
                to_place.push((id, spec, None));
            }
        }
        let agents = self.state.placed_on(lost).filter_map(|id| self.state.agent(id));
        let moved = agents.filter(|agent| {
            agent.lifecycle == Lifecycle::Live && agent.spec.class != AgentClass::Pinned
        });
        to_place.extend(moved.map(|agent| (&agent.id, &*agent.spec, Some(agent.uid))));
        // Use the order of a fence: by priority, and older agents before new ones.
        to_place.sort_by_key(|(_, spec, uid)| (Reverse(spec.priority), uid.is_none(), *uid));
        to_place.retain(|(id, spec, _)| plan.choose(&id.fleet, spec).is_none());
        to_place.into_iter().map(|(id, ..)| id).collect()
    }
}
