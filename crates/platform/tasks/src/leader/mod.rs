//! Gives waiting tasks to ready agents.
//!
//! This file asks the scheduler for work. `attempt.rs` follows one attempt to its end,
//! `prompt.rs` puts its text together, and `turns.rs` lets drains and changes wait for it.
//! `preparing.rs` asks hosts for the other work of agents, and for current copies.
//! `schedules.rs` submits tasks at the times that `cron.rs` computes.

mod attempt;
pub mod cron;
pub mod files;
pub(super) mod preparing;
mod prompt;
pub mod schedules;
mod turns;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fleet_client::sessions::keep_session;
use fleet_core::{
    Agent, Node, State,
    commands::StartAttempt,
    model::{Budget, Spent, Task},
    scheduler::tasks::{Availability, find_work},
};
use fleet_definition::Runtimes;
use fleet_proto::v1::agent::State as Seen;
use fleet_runtime::clock;
use fleet_types::{AgentId, AgentName, Day, FleetName, Group, NodeId};
use futures::FutureExt;
use tokio::task::JoinSet;
pub(crate) use turns::Turns;

use self::attempt::{Channels, Follower};
use super::{
    Leader, Meters, Spending,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Pause between two looks while tasks are open, because the hosts' reports change no record.
const POLL: Duration = Duration::from_millis(100);

/// Returns whether the runtime of an agent takes messages. An unknown runtime may.
pub fn takes_messages(runtimes: &Runtimes, agent: &Agent) -> bool {
    let definition = runtimes.get(&agent.spec.runtime);
    definition.is_none_or(|it| it.conversation.as_ref().is_some_and(|it| it.message.is_some()))
}

/// Returns the names of the agents that a task for a group may go to.
pub fn members(state: &State, runtimes: &Runtimes, group: &Group) -> Vec<AgentName> {
    if let Some(name) = group.single() {
        return vec![name];
    }
    let agents = state.members_of(group).filter(|agent| takes_messages(runtimes, agent));
    agents.map(|agent| agent.id.agent.clone()).collect()
}

/// Returns the member that has the session of a task now, as for a new task or a chat.
fn heir_of(state: &State, runtimes: &Runtimes, task: &Task) -> Option<AgentName> {
    let mut names: Vec<AgentName> = members(state, runtimes, task.group()?);
    let id = |name: &AgentName| AgentId { fleet: task.agent.fleet.clone(), agent: name.clone() };
    names.retain(|name| state.may_take(&id(name), task));
    keep_session(&task.terms.session, &mut names);
    names.pop()
}

/// The usage, read once for each fleet with a budget.
#[derive(Default)]
pub struct Budgets(BTreeMap<FleetName, (Spent, Spending)>);

impl Budgets {
    /// Returns whether the budget of an agent or of its fleet is spent, so that a task would fail.
    pub fn is_spent(&mut self, state: &State, meters: &Meters, agent: &Agent) -> bool {
        let fleet = &agent.id.fleet;
        let mut is_over = |budget: Budget, agent: Option<&AgentId>| -> bool {
            let (by_fleet, spending) = self.0.entry(fleet.clone()).or_insert_with(|| {
                let spending: Spending =
                    meters.ledger.spending(state, fleet, Day::of(clock::cluster_now()));
                (spending.of(None), spending)
            });
            budget.used(&agent.map_or(*by_fleet, |id| spending.of(Some(id)))) >= budget.limit
        };
        state.fleets().get(fleet).is_some_and(|of| of.models.budgets().any(|it| is_over(it, None)))
            || agent.wanted().budgets().any(|it| is_over(it, Some(&agent.id)))
    }
}

/// Returns a function that tells from the hosts' reports whether an agent can begin a task.
fn availability(leader: &Leader, state: &State) -> impl FnMut(&Agent) -> Availability {
    let me: NodeId = leader.raft.id();
    let unreachable: BTreeMap<NodeId, String> = leader.observed.unreachable();
    let mut budgets: Budgets = Budgets::default();
    move |agent: &Agent| {
        let turns: &Turns = &leader.observed.turns;
        let node: Option<&Node> =
            agent.placement.as_ref().and_then(|it| state.nodes().get(&it.node));
        let is_cut_off = |node: &Node| {
            unreachable.contains_key(&node.id) || leader.links.is_api_blocked(me, node)
        };
        let is_away: bool = node.is_none_or(is_cut_off)
            || leader.observed.state(state, agent) != Seen::Ready
            || !takes_messages(&leader.runtimes, agent)
            || turns.is_held(&agent.id)
            || budgets.is_spent(state, &leader.meters, agent);
        match leader.observed.report_on(agent, |said| (said.is_resting, said.pid, said.is_in_chat))
        {
            _ if is_away => Availability::Away,
            Some((true, ..)) if turns.is_busy(&agent.id) => Availability::Starting,
            Some((true, _, false)) => Availability::Resting,
            None | Some((false, 0, _)) => Availability::Away,
            Some((_, pid, false)) if !turns.is_busy(&agent.id) => Availability::Free(pid),
            Some(_) => Availability::Busy,
        }
    }
}

/// Marks and returns the agents to follow, each with its new attempt unless one is running.
fn claim_work(leader: &Leader, state: &State) -> Vec<(AgentId, Option<StartAttempt>)> {
    let turns: &Turns = &leader.observed.turns;
    let hosts = availability(leader, state);
    let heirs = |task: &Task| heir_of(state, &leader.runtimes, task);
    let new = find_work(state, clock::cluster_now(), turns.followed_tasks(), hosts, heirs)
        .into_iter()
        .filter(|(agent, start)| turns.begin(agent, start.task, true))
        .map(|(agent, start)| (agent, Some(start)));
    let unfollowed = state.agents_with_tasks().filter(|agent| !turns.is_busy(agent));
    let running = unfollowed
        .filter_map(|agent| state.running_task(agent))
        .filter(|task| turns.begin(&task.agent, task.id, false))
        .map(|task| (task.agent.clone(), None));
    running.chain(new).collect()
}

pub(super) const RHYTHM: Rhythm = Rhythm::new("attempts at tasks", &[Topic::Tasks, Topic::Agents])
    .with_pause(Duration::ZERO)
    .stretched(10, Duration::from_secs(1));

/// Begins and follows attempts. Never returns.
pub(super) async fn run(leader: Leader, mut duty: Duty, term: u64) {
    let leader = Arc::new(leader);
    let channels = Arc::new(Channels::default());
    let mut followers = JoinSet::new();
    loop {
        let (work, has_tasks) =
            leader.raft.read(|state| (claim_work(&leader, state), state.has_tasks_for_agents()));
        for (agent, start) in work {
            let follower =
                Follower { leader: leader.clone(), channels: channels.clone(), term, agent };
            let driver = leader.driver.clone();
            // The agent is free once its follower has ended.
            followers.spawn(follower.run(start).map(move |()| driver.wake(&[Topic::Tasks])));
        }
        duty.rest(Next::poll_if(has_tasks, POLL)).await;
        while followers.try_join_next().is_some() {}
    }
}
