//! Links each problem that follows from the fault of a node to the problem of that fault, and
//! dates the problems whose beginning the log has.

use std::collections::BTreeMap;

use fleet_control::leader::{Copies, Observed};
use fleet_core::{
    Agent, Evidence, Node, NodeStatus, Role, State,
    model::ConditionKind,
    scheduler::pending::{waits_for_home, waits_for_its_node},
};
use fleet_proto::{
    convert::api::timestamp,
    problems::reasons,
    resource,
    v1::{Problem, agent::State as Seen, problem::Cause},
};
use fleet_raft::Stalls;
use fleet_types::NodeId;

/// The problems that take a node out of the cluster. Each one explains the later ones of its node.
const OUTAGES: [&str; 6] = [
    reasons::NODE_MOVED,
    reasons::NODE_SICK,
    reasons::NODE_UNREACHABLE,
    reasons::NODE_REFUSED,
    reasons::NODE_FENCED,
    reasons::VOTER_STALLED,
];

pub(super) fn node_of<'a>(state: &'a State, problem: &Problem) -> Option<&'a Node> {
    state.nodes().get(&NodeId(problem.subject.strip_prefix("nodes/")?.parse().ok()?))
}

pub(super) fn agent_of<'a>(state: &'a State, problem: &Problem) -> Option<&'a Agent> {
    let subject = Some(problem.subject.as_str()).filter(|it| it.contains("/agents/"))?;
    state.agent(&resource::parse_agent("subject", subject).ok()?)
}

/// Returns the position of a node's problem in [`OUTAGES`]. Most sicknesses leave the node in.
fn rank(node: &Node, problem: &Problem) -> Option<usize> {
    let is_out =
        node.health.is_cut_off() || node.health.condition(ConditionKind::DiskFailed).is_some();
    OUTAGES.iter().position(|it| *it == problem.reason && (is_out || *it != reasons::NODE_SICK))
}

/// The problems that can be causes, by their nodes.
struct Causes<'a> {
    state: &'a State,
    observed: &'a Observed,
    copies: &'a Copies,
    stalls: &'a Stalls,
    /// The first problem of [`OUTAGES`] that each node has, with its rank.
    outages: BTreeMap<NodeId, (usize, &'a Problem)>,
    sicknesses: BTreeMap<NodeId, &'a Problem>,
}

impl<'a> Causes<'a> {
    fn outage(&self, node: NodeId) -> Option<&'a Problem> {
        self.outages.get(&node).map(|(_, problem)| *problem)
    }

    /// Returns the sickness of a node that has this condition, or the cause of that sickness.
    fn sickness(&self, node: &Node, kind: ConditionKind) -> Option<&'a Problem> {
        let sick = *self.sicknesses.get(&node.id)?;
        node.health.condition(kind)?;
        rank(node, sick).map_or(Some(sick), |_| self.outage(node.id))
    }

    fn of_node(&self, node: &Node, problem: &Problem) -> Option<&'a Problem> {
        let own: usize = match problem.reason.as_str() {
            reasons::NODE_DISK_LOW => return self.sickness(node, ConditionKind::DiskFull),
            // These follow only from the three faults that keep calls from the node.
            reasons::PORT_BLOCKED | reasons::NODE_DRAINING | reasons::NODE_JOINING => 3,
            _ => rank(node, problem)?,
        };
        self.outages.get(&node.id).filter(|(first, _)| *first < own).map(|(_, cause)| *cause)
    }

    /// Returns the node whose loss has displaced an agent, until the agent's first start elsewhere
    /// is over. Later trouble is the agent's own, however long that node stays away.
    fn lost_node(&self, agent: &Agent) -> Option<NodeId> {
        let evidence: &Evidence =
            agent.placement.as_ref().map_or(&agent.evidence, |it| &it.evidence);
        let follows_loss: bool =
            matches!(evidence, Evidence::LeaseExpired { .. } | Evidence::Asserted { .. });
        let report = self.observed.report_on(agent, |it| (it.state(), it.starts));
        let is_on_its_way: bool =
            matches!(report, None | Some((Seen::Provisioning, 0) | (Seen::Starting, 0 | 1)));
        agent.former.filter(|_| follows_loss && is_on_its_way).map(|(node, _)| node)
    }

    fn of_agent(&self, agent: &Agent, problem: &Problem) -> Option<&'a Problem> {
        // A voter that takes no entries still runs agents and keeps copies.
        let outage = |node| self.outage(node).filter(|it| it.reason != reasons::VOTER_STALLED);
        let own = || outage(agent.placement.as_ref()?.node);
        let lost = || outage(self.lost_node(agent)?);
        match problem.reason.as_str() {
            reasons::HOME_BEHIND | reasons::HOME_UNKEPT | reasons::ANSWERS_UNCOPIED
                if !problem.is_loss =>
            {
                own().or_else(|| outage(self.copies.keeper(agent)?)).or_else(lost)
            }
            reasons::AGENT_UNKNOWN => own(),
            reasons::AGENT_NOT_SERVING => own().or_else(lost).or_else(|| {
                let node = self.state.node_without_provider(agent)?;
                self.sickness(node, ConditionKind::ProviderUnreachable)
            }),
            reasons::AGENT_PENDING
                if waits_for_home(agent) || waits_for_its_node(self.state, agent) =>
            {
                outage(self.state.home_of(&agent.id)?)
            }
            reasons::AGENT_PENDING => lost(),
            _ => None,
        }
    }

    fn of(&self, problem: &Problem) -> Option<&'a Problem> {
        if problem.reason == reasons::NO_SPARE_VOTER {
            let voters = self.state.nodes().values().filter(|node| node.role == Role::Voter);
            let is_down =
                |it: &&Node| it.status != NodeStatus::Active || self.stalls.voters.contains(&it.id);
            return voters.filter(is_down).find_map(|node| self.outage(node.id));
        }
        match node_of(self.state, problem) {
            Some(node) => self.of_node(node, problem),
            None => self.of_agent(agent_of(self.state, problem)?, problem),
        }
    }
}

/// Returns the advice of the cause, if the problem's own advice would lead astray.
fn advice(problem: &Problem, cause: &Problem) -> Option<String> {
    let is_final: bool = matches!(cause.reason.as_str(), reasons::NODE_MOVED | reasons::NODE_SICK);
    let has_own_way: bool = matches!(
        problem.reason.as_str(),
        reasons::NO_SPARE_VOTER | reasons::AGENT_PENDING | reasons::AGENT_NOT_SERVING
    );
    (is_final && !has_own_way).then(|| format!("{}: {}", cause.title, cause.action))
}

/// Gives the problems their causes. The problems must have their titles.
pub(crate) fn link(
    state: &State,
    observed: &Observed,
    copies: &Copies,
    stalls: &Stalls,
    problems: &mut [Problem],
) {
    let mut causes = Causes {
        state,
        observed,
        copies,
        stalls,
        outages: BTreeMap::new(),
        sicknesses: BTreeMap::new(),
    };
    for problem in &*problems {
        let Some(node) = node_of(state, problem) else { continue };
        if problem.reason == reasons::NODE_SICK {
            causes.sicknesses.insert(node.id, problem);
        }
        if let Some(rank) = rank(node, problem)
            && causes.outages.get(&node.id).is_none_or(|(known, _)| rank < *known)
        {
            causes.outages.insert(node.id, (rank, problem));
        }
    }
    let of_problem = |problem: &Problem| {
        let cause: &Problem = causes.of(problem)?;
        let link = Cause { reason: cause.reason.clone(), subject: cause.subject.clone() };
        Some((link, advice(problem, cause)))
    };
    let links: Vec<_> = problems.iter().map(of_problem).collect();
    for (problem, link) in problems.iter_mut().zip(links) {
        let Some((cause, advice)) = link else { continue };
        problem.cause = Some(cause);
        problem.action = advice.unwrap_or_else(|| std::mem::take(&mut problem.action));
    }
}

/// Gives a problem the time of its beginning, if the log has that time.
pub(crate) fn date(state: &State, problem: &mut Problem) {
    let start = || match problem.reason.as_str() {
        reasons::NODE_FENCED => node_of(state, problem)?.health.absent_since,
        reasons::NODE_SICK => {
            let conditions = node_of(state, problem)?.health.conditions.iter();
            conditions.filter(|it| it.kind.is_sickness()).map(|it| it.since).min()
        }
        reasons::AGENT_UNREADY
        | reasons::AGENT_CRASH_LOOPING
        | reasons::AGENT_NOT_SERVING
        | reasons::AGENT_CHANNEL_DOWN
        | reasons::AGENT_MESSAGES_FAILING => agent_of(state, problem)?.failure()?.since,
        _ => None,
    };
    problem.start_time = start().map(timestamp);
}
