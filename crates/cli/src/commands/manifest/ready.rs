//! Waits until the new agents of manifests work.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::v1::{
    Agent,
    agent::{DesiredState, State},
};
use tokio::time::{Instant, sleep};

use crate::{
    commands::agent::{failure, state_in_words},
    exit::{Refused, TimedOut},
    lookup::{display_agent, list_agents},
    output::some_of,
};

/// Pause between two looks at the agents.
const POLL: Duration = Duration::from_millis(300);
/// Pause between two messages about the progress.
const PAUSE: Duration = Duration::from_secs(5);
/// Longest wait without a further ready agent. `agent create` waits as long for one agent.
const STALL_MAX: Duration = Duration::from_secs(300);
/// The same while all remaining agents have no node, which seldom changes by itself.
const UNPLACED_MAX: Duration = Duration::from_secs(5);

/// Agents that have to be ready.
pub(super) struct Awaited {
    /// Resource names of the agents that the command has created or started.
    pub(super) new: BTreeSet<String>,
    /// Resource names of further agents. Those that run their first process need no trial.
    pub(super) others: BTreeSet<String>,
    /// Time for which an agent must keep its process. With none, an agent may end and try again.
    pub(super) trial: Option<Duration>,
}

/// Time since which each agent is ready, with the number of its start and its process id.
type ReadySince = BTreeMap<String, ((u32, u32), Instant)>;

/// Fails if one of the agents with these resource names keeps ending.
///
/// Otherwise a repeated `apply` would succeed where the first one has failed.
pub(super) async fn check_none_failing(client: &Client, names: BTreeSet<String>) -> Result<()> {
    let stated = Awaited { new: BTreeSet::new(), others: names, trial: None };
    let agents = stated.list(client).await?;
    match agents.iter().find(|it| matches!(it.state(), State::BackingOff | State::CrashLooping)) {
        Some(agent) => Err(Refused { text: failure(client, agent).await, exit: 1 }.into()),
        None => Ok(()),
    }
}

impl Awaited {
    async fn list(&self, client: &Client) -> Result<Vec<Agent>> {
        let fleets = self.new.iter().chain(&self.others).filter_map(|name| name.split('/').nth(1));
        let fleets: BTreeSet<&str> = fleets.collect();
        let only = fleets.first().copied().filter(|_| fleets.len() == 1);
        let mut agents = list_agents(client, only).await?.agents;
        agents.retain(|it| self.new.contains(&it.name) || self.others.contains(&it.name));
        agents.retain(|agent| agent.desired_state() != DesiredState::Stopped);
        Ok(agents)
    }

    /// Returns whether an agent works; none if the agent has failed.
    fn works(&self, agent: &Agent, since: &mut ReadySince) -> Option<bool> {
        let process = (agent.starts, agent.pid);
        let seen = since.get(&agent.name).copied();
        let has_ended = agent.state() == State::BackingOff
            || seen.is_some_and(|((starts, _), _)| agent.starts != starts);
        if agent.state() == State::CrashLooping || has_ended && self.trial.is_some() {
            return None;
        }
        if agent.state() != State::Ready {
            return Some(false);
        }
        // An agent without a probe is ready as soon as it runs, and may end a moment later.
        // Therefore the same process must be ready twice.
        let Some((_, first)) = seen.filter(|(known, _)| *known == process) else {
            since.insert(agent.name.clone(), (process, Instant::now()));
            return Some(false);
        };
        let is_tried = self.new.contains(&agent.name) || agent.starts > 1;
        Some(self.trial.is_none_or(|trial| !is_tried || first.elapsed() >= trial))
    }

    /// Waits until all agents work.
    ///
    /// # Errors
    /// Fails when an agent is parked or ends during its trial, or when the time is over.
    pub(super) async fn wait(&self, client: &Client, timeout: Duration) -> Result<()> {
        if self.new.is_empty() && self.others.is_empty() {
            return Ok(());
        }
        let begin = Instant::now();
        let (mut since, mut told) = (ReadySince::new(), begin);
        let (mut fewest, mut advanced) = (usize::MAX, begin);
        loop {
            let agents = self.list(client).await?;
            let mut left = Vec::new();
            for agent in &agents {
                match self.works(agent, &mut since) {
                    Some(true) => {}
                    Some(false) => left.push(agent),
                    None => {
                        return Err(Refused { text: failure(client, agent).await, exit: 1 }.into());
                    }
                }
            }
            let unready = left.iter().find(|agent| agent.state() != State::Ready);
            let Some(first) = unready.or(left.first()) else { return Ok(()) };
            if left.len() < fewest || unready.is_none() {
                (fewest, advanced) = (left.len(), Instant::now());
            }
            let names: Vec<String> = left.iter().map(|it| display_agent(&it.name)).collect();
            let now = match unready {
                Some(_) => format!("{}: {}", display_agent(&first.name), state_in_words(first)),
                None => "they must stay ready for their trial".into(),
            };
            let waited = begin.elapsed().as_secs();
            let text = format!("not ready after {waited} s: {} ({now})", some_of(&names));
            let is_unplaced = left.iter().all(|agent| agent.placement.is_none());
            let patience = if is_unplaced { UNPLACED_MAX } else { STALL_MAX };
            if begin.elapsed() >= timeout || advanced.elapsed() >= patience {
                return Err(TimedOut(format!("{text}; the cluster goes on trying")).into());
            }
            if told.elapsed() >= PAUSE {
                eprintln!("{text}");
                told = Instant::now();
            }
            sleep(POLL).await;
        }
    }
}
