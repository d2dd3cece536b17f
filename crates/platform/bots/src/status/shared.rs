//! Finds the agents without the key `bot` whose guests share a conversation or a shell.

use std::{
    collections::{BTreeMap, HashMap},
    hash::BuildHasher,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use fleet_api::{SHARING_REMEDY, status::problem};
use fleet_control::auth::caller::Caller;
use fleet_core::{Desired, State};
use fleet_definition::{Runtimes, config_merge};
use fleet_proto::{problems::reasons, resource, v1::Problem};
use fleet_text::words::some_of;
use fleet_types::AgentId;
use tokio::time::Instant;

/// Least time between two searches, because the status is computed several times a second.
const SEARCH_PAUSE: Duration = Duration::from_secs(10);

/// The result of the last search.
#[derive(Default)]
pub struct SharedBots(Mutex<Search>);

#[derive(Default)]
struct Search {
    at: Option<Instant>,
    /// The shared things in words, by the hash of a configuration, so that each is parsed once.
    verdicts: HashMap<u64, String>,
    /// Agents by the things that their guests share.
    agents: BTreeMap<String, Vec<AgentId>>,
}

impl Search {
    fn repeat(&mut self, state: &State, runtimes: &Runtimes) {
        let mut previous = self.verdicts.clone();
        self.verdicts.clear();
        self.agents.clear();
        self.at = Some(Instant::now());
        for fleet in state.fleets().values() {
            let mut by_base = BTreeMap::new();
            let agents = state.fleet_agents(&fleet.name);
            for agent in agents.filter(|it| it.desired == Desired::Running && it.spec.bot.is_none())
            {
                let runtime = runtimes.get(&agent.spec.runtime).filter(|it| it.sharing.is_some());
                let Some(runtime) = runtime else { continue };
                let settings =
                    by_base.entry(agent.base).or_insert_with(|| state.settings(fleet, agent.base));
                let texts = [settings.config.as_str(), &agent.spec.config];
                let judge = || {
                    let config = config_merge::combine(texts).unwrap_or_default();
                    runtime.shared_by_guests(&config).join(" and ")
                };
                let key = self.verdicts.hasher().hash_one((&runtime.name, texts));
                let verdict = self.verdicts.entry(key);
                let shared = verdict.or_insert_with(|| previous.remove(&key).unwrap_or_else(judge));
                if !shared.is_empty() {
                    self.agents.entry(shared.clone()).or_default().push(agent.id.clone());
                }
            }
        }
    }
}

impl SharedBots {
    /// Returns one problem for each kind of sharing among the agents that a caller sees.
    pub fn find(&self, state: &State, runtimes: &Runtimes, caller: &Caller) -> Vec<Problem> {
        let mut search = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if search.at.is_none_or(|at| at.elapsed() >= SEARCH_PAUSE) {
            search.repeat(state, runtimes);
        }
        let describe = |(shared, agents): (&String, &Vec<AgentId>)| {
            let seen = || agents.iter().filter(|id| caller.sees(&id.fleet));
            let subject = resource::agent(seen().next()?);
            let names = some_of(&Vec::from_iter(seen().map(ToString::to_string)));
            let message = format!("several people can write to {names}, and they share {shared}");
            Some(Problem {
                subject,
                ..problem(reasons::GUESTS_NOT_SEPARATED, message, SHARING_REMEDY)
            })
        };
        search.agents.iter().filter_map(describe).collect()
    }
}
