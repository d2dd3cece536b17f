//! Gives the agents of changed fleets their new definitions, one after the other.
//!
//! The scheduler decides; this task knows how long the agents have been well. A new leader begins
//! to count again, so that a change takes a little longer then.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use fleet_core::{
    Agent, AgentSpec, ChangeState, ChangeStep, Desired, Operation, RollAgents, RolledAgent, State,
    SteerChange,
    scheduler::change::{Health, NextStep, is_test, next},
};
use fleet_proto::{host::observation::Update, v1::agent::State as Seen};
use fleet_types::{AgentId, FleetName, Revision};

use super::{Leader, LiveSettings, RETRY};

/// Pause between two looks at running changes.
const POLL: Duration = Duration::from_millis(500);
/// Number of exits after which an agent counts as failed.
const EXITS_MAX: u32 = 2;

/// Observations of an agent since it got its definition.
struct Progress {
    /// Revision at which the agent got its definition.
    rolled: Revision,
    /// Number of starts at the first report.
    starts: u32,
    /// Time since which the agent is ready.
    ready: Option<Instant>,
}

/// Progress of all agents of running changes.
#[derive(Default)]
struct Watched(BTreeMap<AgentId, Progress>);

impl Watched {
    /// Returns how an agent is with its present definition.
    fn health(&mut self, state: &State, leader: &Leader, agent: &Agent) -> Health {
        let observed = &leader.observed;
        if agent.desired == Desired::Stopped {
            return Health::Well;
        }
        let seen = observed.state(state, agent);
        let said = observed.report_on(agent, Clone::clone);
        let Some(said) = said.filter(|_| seen != Seen::Unknown) else {
            return Health::Starting;
        };
        let starts = said.starts;
        let first = || Progress { rolled: agent.rolled, starts, ready: None };
        let progress = self.0.entry(agent.id.clone()).or_insert_with(first);
        if progress.rolled != agent.rolled {
            *progress = first();
        }
        if seen == Seen::CrashLooping || starts >= progress.starts + EXITS_MAX {
            return Health::Failed(said.message);
        }
        if said.update() == Update::Refused {
            return Health::Refused(said.refusal);
        }
        if seen != Seen::Ready || said.update() == Update::Pending {
            progress.ready = None;
            return Health::Starting;
        }
        let since = *progress.ready.get_or_insert_with(Instant::now);
        // An agent without a definition that could be bad need not prove anything, and an agent
        // that has taken a new configuration has said so.
        let has_proof = !is_test(agent) || said.update() == Update::Taken;
        let trial = Duration::from_millis(leader.timers.change_trial_ms);
        let is_well = has_proof || since.elapsed() >= trial;
        if is_well { Health::Well } else { Health::Starting }
    }
}

/// Returns the fleets with a running change, and the revisions at which the changes began.
fn running(state: &State) -> Vec<(FleetName, Revision)> {
    let changes = state.fleets().values().filter_map(|fleet| {
        let change = fleet.change.as_ref().filter(|it| it.state == ChangeState::Running)?;
        Some((fleet.name.clone(), change.since))
    });
    changes.collect()
}

/// Returns whether the next node of an agent has a copy of the agent's HOME, or cannot make one.
fn may_leave(leader: &Leader, state: &State, rolled: &RolledAgent) -> bool {
    let Some((agent, to)) = state.agent(&rolled.agent).zip(rolled.to) else { return true };
    leader.copies.is_ready(agent, to) || !leader.copies.is_coming(agent, to)
}

pub(super) async fn run(leader: Leader) {
    let mut watched = Watched::default();
    let pulse = leader.watchdog.watch("changes of fleets");
    loop {
        pulse.beat();
        let fleets = leader.raft.read(running);
        if fleets.is_empty() {
            watched = Watched::default();
        }
        for (fleet, since) in fleets {
            let live = LiveSettings { runtimes: &leader.runtimes, rules: leader.raft.rules() };
            let step = leader.raft.read(|state| {
                let fleet = state.fleets().get(&fleet)?;
                let health = |agent: &Agent| watched.health(state, &leader, agent);
                let takes_live =
                    |agent: &Agent, new: &AgentSpec| live.takes(state, agent, new, fleet.into());
                next(state, fleet, health, takes_live)
            });
            let steer =
                |step| Operation::SteerChange(SteerChange { fleet: fleet.clone(), since, step });
            let operation = match step {
                None | Some(NextStep::Wait) => continue,
                Some(NextStep::Roll(mut agents)) => {
                    // An agent that has to move goes on until its next node has its HOME.
                    leader.raft.read(|state| agents.retain(|it| may_leave(&leader, state, it)));
                    if agents.is_empty() {
                        continue;
                    }
                    Operation::RollAgents(RollAgents { agents })
                }
                Some(NextStep::End) => steer(ChangeStep::End),
                Some(NextStep::PutBack { agent, why, goes_on }) => {
                    let why = format!("agent {agent}: {why}");
                    tracing::warn!(%fleet, why, "a change stops");
                    steer(ChangeStep::Stop { why, put_back: Some(agent), goes_on })
                }
            };
            if !leader.proposer.allows(&operation) {
                continue;
            }
            if let Err(status) = pulse.wait(leader.proposer.submit(operation)).await {
                tracing::warn!(%fleet, %status, "a change does not go on yet");
                tokio::time::sleep(RETRY).await;
            }
        }
        tokio::time::sleep(POLL).await;
    }
}
