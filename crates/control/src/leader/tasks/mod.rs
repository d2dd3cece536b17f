//! Gives waiting tasks to ready agents.
//!
//! This file finds the agents that have work. `attempt.rs` follows one attempt to its end,
//! `prompt.rs` puts its text together, and `turns.rs` lets drains and changes wait for it.
//! `preparing.rs` asks hosts for the other work of agents, and for current copies.
//! `schedules.rs` submits tasks at the times that `cron.rs` computes.

mod attempt;
pub mod cron;
pub(super) mod preparing;
mod prompt;
pub mod schedules;
mod turns;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fleet_core::{
    Agent, Lifecycle, State,
    commands::StartAttempt,
    model::{Budget, Spent, TaskState},
};
use fleet_definition::Runtimes;
use fleet_proto::v1::agent::State as Seen;
use fleet_runtime::clock;
use fleet_types::{AgentId, AgentName, Day, FleetName, Group, Timestamp};
use tokio::{task::JoinSet, time::Instant};
pub(crate) use turns::Turns;

use self::attempt::{Channels, Follower};
use super::{Leader, Meters, Spending};

/// Pause between two looks while tasks are open, because the hosts' reports change no record.
const POLL: Duration = Duration::from_millis(100);
/// The same while no task is open.
const IDLE_POLL: Duration = Duration::from_secs(1);
/// The pause after a look is this many times as long as the look, because a look blocks apply.
const PAUSE_PER_LOOK: u32 = 10;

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
    let agents = state.fleet_agents(&group.fleet).filter(|agent| {
        group.contains(&agent.id.agent)
            && agent.lifecycle == Lifecycle::Live
            && takes_messages(runtimes, agent)
    });
    agents.map(|agent| agent.id.agent.clone()).collect()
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
                    meters.ledger.spending(state, fleet, Day::of(clock::now()));
                (spending.of(None), spending)
            });
            budget.used(&agent.map_or(*by_fleet, |id| spending.of(Some(id)))) >= budget.limit
        };
        state.fleets().get(fleet).is_some_and(|of| of.models.budgets().any(|it| is_over(it, None)))
            || agent.wanted().budgets().any(|it| is_over(it, Some(&agent.id)))
    }
}

/// Returns the command that begins the next task of an agent, if a task can begin.
fn next_attempt(
    leader: &Leader,
    state: &State,
    agent: &Agent,
    now: Timestamp,
) -> Option<StartAttempt> {
    if !state.takes_tasks(agent) || leader.observed.state(state, agent) != Seen::Ready {
        return None;
    }
    let pid = leader.observed.report_on(agent, |said| said.pid).filter(|pid| *pid > 0)?;
    let mut waiting = state.open_tasks(&agent.id).filter(|task| task.state == TaskState::Waiting);
    let task = waiting.find(|task| state.obstacle_of(task, now).is_none())?;
    Some(StartAttempt { task: task.id, generation: agent.generation, pid })
}

/// Returns the agents that nobody follows yet, each with its new attempt unless one is running.
fn find_work(leader: &Leader, state: &State) -> Vec<(AgentId, Option<StartAttempt>)> {
    let turns = &leader.observed.turns;
    let now = clock::now();
    let mut budgets = Budgets::default();
    let mut begun_in_batch = BTreeMap::new();
    let mut work = Vec::new();
    let agents = state.agents_with_tasks().filter(|id| !turns.is_busy(id));
    for agent in agents.filter_map(|id| state.agent(id)) {
        if state.running_task(&agent.id).is_some() {
            turns.begin(&agent.id, false);
            work.push((agent.id.clone(), None));
            continue;
        }
        let Some(start) = next_attempt(leader, state, agent, now) else { continue };
        // The state would refuse the surplus of a batch, but each refusal costs a command.
        let at_once = state.task(start.task).map_or(0, |task| task.terms.at_once);
        let running = start.task.batch().map(|batch| {
            begun_in_batch.entry(batch).or_insert_with(|| state.count_running_in(batch))
        });
        if running.as_ref().is_none_or(|running| **running < at_once)
            && !budgets.is_spent(state, &leader.meters, agent)
            && turns.begin(&agent.id, true)
        {
            running.into_iter().for_each(|running| *running += 1);
            work.push((agent.id.clone(), Some(start)));
        }
    }
    work
}

/// Begins and follows attempts. Never returns.
pub(super) async fn run(leader: Leader, term: u64) {
    let leader = Arc::new(leader);
    let channels = Arc::new(Channels::default());
    let mut followers = JoinSet::new();
    let mut index = leader.raft.applied_index();
    let pulse = leader.watchdog.watch("attempts at tasks");
    loop {
        pulse.beat();
        index.mark_unchanged();
        let began = Instant::now();
        let (work, has_tasks) = leader
            .raft
            .read(|state| (find_work(&leader, state), state.agents_with_tasks().next().is_some()));
        let pause = began.elapsed() * PAUSE_PER_LOOK;
        for (agent, start) in work {
            let follower =
                Follower { leader: leader.clone(), channels: channels.clone(), term, agent };
            followers.spawn(follower.run(start));
        }
        if pause >= Duration::from_millis(1) {
            tokio::time::sleep(pause.min(IDLE_POLL)).await;
        }
        tokio::select! {
            Ok(()) = index.changed() => {}
            Some(_) = followers.join_next() => while followers.try_join_next().is_some() {},
            () = tokio::time::sleep(if has_tasks { POLL } else { IDLE_POLL }) => {}
        }
    }
}
