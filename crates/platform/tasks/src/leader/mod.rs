//! Gives waiting tasks to ready agents.
//!
//! This file asks the scheduler for work. `attempt.rs` follows one attempt to its end,
//! `prompt.rs` puts its text together, and `files/` moves its files.
//! `preparing.rs` asks hosts for the other work of agents, and for current copies.
//! `schedules.rs` submits tasks at the times that [`crate::cron`] computes.

mod attempt;
pub mod files;
mod preparing;
mod prompt;
pub mod schedules;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fleet_api::takes_messages;
use fleet_client::sessions::keep_session;
use fleet_control::leader::{
    Budgets, Leader, Turns,
    driver::{Duty, Next, Rhythm, Topic},
};
use fleet_core::{
    Agent, Node, State,
    commands::StartAttempt,
    model::Task,
    scheduler::tasks::{Availability, find_work},
};
use fleet_definition::Runtimes;
use fleet_proto::v1::agent::State as Seen;
use fleet_runtime::clock;
use fleet_types::{AgentId, AgentName, Group, NodeId};
use futures::FutureExt;
use tokio::task::JoinSet;

use self::attempt::{Channels, Follower};

/// Pause between two looks while tasks are open, because the hosts' reports change no record.
const POLL: Duration = Duration::from_millis(100);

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

const RHYTHM: Rhythm = Rhythm::new("attempts at tasks", &[Topic::Tasks, Topic::Agents])
    .with_pause(Duration::ZERO)
    .stretched(10, Duration::from_secs(1));

/// Begins and follows attempts. Never returns.
async fn run(leader: Leader, mut duty: Duty, term: u64) {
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

/// Starts the loops that run while this node leads in `term`.
pub fn start_loops(leader: &Leader, loops: &mut JoinSet<()>, term: u64) {
    leader.start(loops, RHYTHM, |leader, duty| run(leader, duty, term));
    leader.start(loops, schedules::RHYTHM, schedules::run);
    leader.start(loops, preparing::RHYTHM, preparing::run);
    leader.start(loops, files::inputs::RHYTHM, files::inputs::run);
    leader.start(loops, files::RHYTHM, files::hold_results);
}
