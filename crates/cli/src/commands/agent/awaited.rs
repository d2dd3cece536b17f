//! Waits until many agents work, such as the new agents of manifests.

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

use super::{
    ready::{failure, now as state_in_words},
    trial::{Observed, Proof, Verdict, first_trial},
};
use crate::{
    exit::{Refused, TimedOut},
    lookup::{display_agent, list_agents},
    output::{since, some_of},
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
pub struct Awaited {
    /// Resource names of the agents that the command has created or started.
    pub new: BTreeSet<String>,
    /// Resource names of further agents. Those that have long run their first process need no trial.
    pub others: BTreeSet<String>,
    /// The proof that the agents must give.
    pub proof: Proof,
}

/// Fails if one of the agents with these resource names keeps ending, or does not become ready.
///
/// Otherwise a repeated `apply` would succeed where the first one has failed.
pub async fn check_none_failing(
    client: &Client,
    names: BTreeSet<String>,
    timeout: Duration,
) -> Result<()> {
    let stated = Awaited { new: BTreeSet::new(), others: names, proof: Proof::stated(None)? };
    let agents = stated.list(client).await?;
    let is_down = |it: &&Agent| matches!(it.state(), State::BackingOff | State::CrashLooping);
    if let Some(agent) = agents.iter().find(is_down) {
        return Err(Refused { text: failure(client, agent).await, exit: 1 }.into());
    }
    // An agent without a probe looks ready between its exits.
    let is_doubtful =
        |it: &Agent| it.state() != State::Ready || it.has_no_probe && stated.needs_trial(it);
    let others = agents.into_iter().filter(is_doubtful).map(|it| it.name).collect();
    Awaited { others, ..stated }.wait(client, timeout).await
}

/// Returns the agents of a fleet that a change may have tried and put back: they lack the change,
/// and were started more than once.
pub fn maybe_put_back(agents: &[Agent], change: u64) -> Result<Awaited> {
    let lacks = |agent: &Agent| agent.pending_fields.iter().any(|it| it.change_number == change);
    let agents = agents.iter().filter(|agent| agent.starts > 1 && lacks(agent));
    let others = agents.map(|agent| agent.name.clone()).collect();
    Ok(Awaited { new: BTreeSet::new(), others, proof: Proof::Strict(first_trial()?) })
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

    /// Returns false if an agent has kept its first process for longer than a trial.
    fn needs_trial(&self, agent: &Agent) -> bool {
        let placed = agent.placement.as_ref().and_then(|it| it.place_time.as_ref());
        let is_young = placed.is_some_and(|at| since(at) <= self.proof.time_for(agent).as_secs());
        self.new.contains(&agent.name) || agent.starts > 1 || is_young
    }

    /// Waits until all agents work.
    ///
    /// # Errors
    /// Fails when an agent is parked or ends during its trial, or when the time is over.
    pub async fn wait(&self, client: &Client, timeout: Duration) -> Result<()> {
        if self.new.is_empty() && self.others.is_empty() {
            return Ok(());
        }
        let begin = Instant::now();
        let mut observed: BTreeMap<String, Observed> = BTreeMap::new();
        let mut told = begin;
        let (mut fewest, mut advanced) = (usize::MAX, begin);
        loop {
            let agents = self.list(client).await?;
            let mut left = Vec::new();
            for agent in &agents {
                let proof = if self.needs_trial(agent) { self.proof } else { Proof::Ready };
                match observed.entry(agent.name.clone()).or_default().judge(agent, proof) {
                    Verdict::Works => {}
                    Verdict::Waits => left.push(agent),
                    Verdict::Failed => {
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
