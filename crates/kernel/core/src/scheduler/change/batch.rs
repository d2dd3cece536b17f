//! Chooses the agents that get a running change next.

use alloc::{collections::BTreeSet, format, string::String, vec::Vec};

use super::{
    Hosts, Report, Tally, Unbuilt,
    contents::{Contents, is_layered},
    cost::cost,
    has_node,
    watch::Health,
};
use crate::{
    commands::RolledAgent,
    model::{
        Agent, AgentSpec, ChangeState, Cost, Desired, Parts, Rollout, may_fail, secret_value_part,
    },
    scheduler::planner::Planner,
    state::{State, fleet_draft::FleetDraft},
};

/// Part of a fleet that may be down at the same time, unless the owner states a number.
const PART_AT_ONCE: usize = 10;

/// Chooses agents for all running changes of a fleet, in one look at the fleet.
pub(super) struct Batch<'a, H> {
    pub(super) state: &'a State,
    pub(super) draft: &'a FleetDraft<'a>,
    pub(super) contents: &'a Contents<'a>,
    pub(super) hosts: &'a H,
    pub(super) planner: Planner<'a>,
    /// True if the fleet has numbered changes.
    pub(super) is_numbered: bool,
    /// Positions of the agents that are down for a running change.
    pub(super) down: BTreeSet<usize>,
    /// Positions of the agents that cannot get a further edit now, because they are on
    /// trial for another change. A failure could otherwise blame the wrong edit.
    pub(super) busy: BTreeSet<usize>,
    /// Positions of the agents in `rolled`.
    pub(super) chosen: BTreeSet<usize>,
    /// The result.
    pub(super) rolled: Vec<RolledAgent>,
}

/// Reason why agents of a change were left waiting.
#[derive(Default)]
pub(super) struct Left {
    /// True if they wait for another change, for the work of an agent, or for a copy.
    pub(super) is_queued: bool,
    /// Description of another reason; empty if there is none.
    pub(super) why: String,
}

/// Reason why a change cannot go on.
pub(super) enum Halt {
    /// No node suits the new definition of the agent at this position.
    NoNode(usize),
    /// The build of a new definition has failed, in these words.
    BuildFailed(String),
}

/// Order in which agents get a change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// The agent shows quickly whether the change is good.
    First,
    /// The agent can show whether the change is good.
    Later,
    /// The agent has no node, so that its trial keeps the others waiting.
    Last,
    /// The agent shows nothing or rests, so it gets the change without a trial once the change has
    /// proved good.
    Untried,
}

impl<H: Hosts> Batch<'_, H> {
    fn turn(&self, agent: &Agent, change: &Rollout, has_first: bool) -> Turn {
        if agent.desired == Desired::Stopped {
            return Turn::Untried;
        }
        let report = self.hosts.report(agent);
        let is_up = matches!(
            report,
            Report::Ready | Report::Taken | Report::Failing { is_finding: false, .. }
        );
        if !change.is_secret {
            // Agents that are down anyway come first, because the edit may be their cure.
            return match (has_node(self.state, agent), is_up) {
                (false, _) => Turn::Last,
                (true, false) => Turn::First,
                (true, true) => Turn::Later,
            };
        }
        // An agent that is broken for another reason must not keep a new key from anybody.
        let has_ended = self.hosts.last_exit(agent).is_some_and(|it| it.definition >= agent.rolled);
        match report {
            _ if !has_node(self.state, agent) => Turn::Untried,
            Report::Parked(_) => Turn::Untried,
            Report::NotReady(_) | Report::Failing { is_finding: true, .. }
                if has_first || has_ended =>
            {
                Turn::Untried
            }
            _ if is_up && self.draft.trials(agent).is_empty() => Turn::First,
            _ if is_up => Turn::Later,
            _ => Turn::Last,
        }
    }

    /// Returns whether an agent rests, and one of `others` gets the same edit from a change.
    ///
    /// Only the two nearest of `others` count, because a fleet may have thousands of agents, and the
    /// members of a group are neighbours.
    fn rests_like(&self, position: usize, others: &BTreeSet<usize>, change: &Rollout) -> bool {
        let agent: &Agent = &self.draft.agents[position];
        if others.is_empty() || !self.hosts.is_resting(agent) {
            return false;
        }
        let awaited = |agent: &Agent| -> BTreeSet<String> {
            let pending = self.draft.pending(agent).into_iter();
            pending.filter(|(_, owner)| *owner == change.number).map(|(part, _)| part).collect()
        };
        let mut parts: BTreeSet<String> = awaited(agent);
        parts.retain(|part| may_fail(part) && self.draft.reaches(agent, part));
        // Only a bot that runs can tell its chat service of a new token.
        if agent.wanted().channel_secrets().any(|name| parts.contains(&secret_value_part(name))) {
            return false;
        }
        let is_alike = |other: &Agent| {
            let mut tried: BTreeSet<String> = awaited(other);
            tried.extend(other.edits.iter().flat_map(|edits| &edits.on_trial).cloned());
            agent.spec.runtime == other.spec.runtime
                && parts.iter().all(|it| tried.contains(it) && self.draft.reaches(other, it))
                && agent.wanted().differing(other.wanted()).iter().all(|it| !parts.contains(it))
        };
        let nearest = [others.range(..position).next_back(), others.range(position..).next()];
        nearest.into_iter().flatten().any(|other| is_alike(&self.draft.agents[*other]))
    }

    /// Returns whether an agent must get an older change first. That change restarts nothing as
    /// long as its variables or files are hidden, and `change` could uncover them.
    fn awaits_older(&self, agent: &Agent, change: &Rollout) -> bool {
        let layered = self.draft.pending(agent).into_iter().filter(|(part, _)| is_layered(part));
        let owners: BTreeSet<u64> = layered.map(|(_, owner)| owner).collect();
        let is_hidden = |number: &u64| {
            let new = self.draft.with_change(agent, *number);
            self.draft.rollouts.state_of(*number) == ChangeState::Running
                && !self.contents.needs_restart(&agent.spec, &new.spec)
        };
        owners.contains(&change.number) && owners.range(..change.number).any(is_hidden)
    }

    /// Chooses the next agents of a running change.
    pub(super) fn choose(&mut self, change: &Rollout, tally: &Tally) -> Result<Left, Halt> {
        let draft = self.draft;
        let most = match usize::from(change.at_once) {
            0 => draft.agents.len().div_ceil(PART_AT_ONCE),
            most => most,
        };
        let own_most = if tally.has_first { most } else { 1 };
        let turn = |at: &usize| match self.rests_like(*at, &tally.passed, change) {
            true => (Turn::Untried, *at),
            false => (self.turn(&draft.agents[*at], change, tally.has_first), *at),
        };
        let mut waiting: Vec<(Turn, usize)> = tally.waiting.iter().map(turn).collect();
        waiting.sort_unstable();
        let (mut own_down, mut left) = (tally.unproven.len(), Left::default());
        let mut trying: BTreeSet<usize> = tally.unproven.iter().map(|(at, _)| *at).collect();
        for (turn, position) in waiting {
            let agent: &Agent = &draft.agents[position];
            let is_untried = turn == Turn::Untried;
            let is_own_turn = match is_untried {
                true => tally.has_first || own_down == 0 && !left.is_queued,
                false => own_down < own_most,
            };
            // A new key waits for no other change.
            let has_room = self.down.len() < most || self.down.contains(&position);
            let is_free_of_others =
                change.is_secret || is_untried || has_room && !self.busy.contains(&position);
            let is_harmless = || {
                let mut pending = draft.pending(agent).into_iter();
                pending.all(|(part, owner)| owner != change.number || !may_fail(&part))
            };
            if self.chosen.contains(&position)
                || !(is_own_turn && is_free_of_others || is_harmless())
                || self.awaits_older(agent, change)
                // The result of that trial may save this start.
                || !is_untried && !is_harmless() && self.rests_like(position, &trying, change)
            {
                left.is_queued |= own_down == 0;
                continue;
            }
            let rolled: RolledAgent = match self.step(position, change, is_untried)? {
                Ok(rolled) => rolled,
                Err(why) => {
                    // These waits have limits of their own.
                    left.is_queued |= own_down == 0;
                    left.why = format!("agent {} {why}", agent.id);
                    own_down += 1;
                    trying.insert(position);
                    continue;
                }
            };
            if rolled.cost != Cost::None && !is_untried {
                own_down += 1;
                self.down.insert(position);
                trying.insert(position);
            }
            self.chosen.insert(position);
            self.rolled.push(rolled);
        }
        Ok(left)
    }

    /// Returns the step that gives an agent a change, or the reason why the agent must keep running.
    fn step(
        &mut self,
        position: usize,
        change: &Rollout,
        is_untried: bool,
    ) -> Result<Result<RolledAgent, String>, Halt> {
        let agent: &Agent = &self.draft.agents[position];
        let new = self.draft.with_change(agent, change.number);
        let old = self.draft.in_force(agent);
        if called_channels(&old.spec).any(|name| called_channels(&new.spec).all(|it| it != name))
            && let Some(why) = self.hosts.awaited_webhooks(agent, change)
        {
            return Ok(Err(why));
        }
        let cost = cost(self.state, self.contents, self.hosts, agent, &old, &new);
        let next = || self.planner.choose(&agent.id.fleet, &new.spec).ok_or(Halt::NoNode(position));
        let to = (cost == Cost::Move).then(next).transpose()?;
        // A new key waits for nothing, and the values of secrets repeat no build.
        if cost >= Cost::Restart
            && agent.desired == Desired::Running
            && !change.is_secret
            && let Some(node) = to.or(agent.placement.as_ref().map(|it| it.node))
            && let Some(unbuilt) = self.hosts.request_build(agent, &new.spec, node)
        {
            return match unbuilt {
                Unbuilt::Awaited(why) => Ok(Err(why)),
                Unbuilt::Failed(why) => {
                    Err(Halt::BuildFailed(format!("agent {}: {why}", agent.id)))
                }
            };
        }
        if to.is_some_and(|node| !self.hosts.may_leave(agent, node)) {
            return Ok(Err("waits until its next node has its HOME".into()));
        }
        if cost >= Cost::Restart
            && let Some(why) = self.hosts.awaited_work(agent, change)
        {
            return Ok(Err(why));
        }
        let (number, stated) = match self.is_numbered {
            true => (change.number, agent.stated.max(change.since)),
            false => (0, agent.stated),
        };
        let skips_trial = is_untried && self.is_numbered;
        Ok(Ok(RolledAgent {
            agent: agent.id.clone(),
            change: number,
            skips_trial,
            stated,
            cost,
            to,
        }))
    }
}

/// Returns the names of a bot's channels whose services call a stored path.
fn called_channels(spec: &AgentSpec) -> impl Iterator<Item = &String> {
    let channels = spec.bot.iter().flat_map(|bot| &bot.channels);
    channels.filter(|(_, it)| it.app_secret.is_some() || !it.webhook.is_empty()).map(|it| &it.0)
}

/// Returns what a change waits for, in words.
pub(super) fn waits_for(draft: &FleetDraft<'_>, tally: &Tally, left: &Left) -> String {
    let starting = tally.unproven.iter().find(|(_, health)| *health != Health::Proving);
    match starting.or(tally.unproven.first()) {
        Some((at, Health::Starting(why))) => {
            format!("agent {} is not ready: {why}", draft.agents[*at].id)
        }
        Some((at, _)) => format!("agent {} must stay ready for its trial", draft.agents[*at].id),
        None if left.is_queued && left.why.is_empty() => {
            "another change of the fleet goes first".into()
        }
        None => left.why.clone(),
    }
}
