//! Saves earlier states of the HOMEs on this node while no other node can keep their copies.

use std::{
    collections::BTreeMap,
    mem::replace,
    time::{Duration, Instant, SystemTime},
};

use fleet_home::OwnPointError;
use fleet_types::AgentId;
use tokio::sync::watch;

use crate::{
    homes::{arrival::follows, pacing::Pacing},
    host::{Host, standstill::Standstill},
};

/// Pause between two checks, in pauses between updates of a copy: 10 minutes by default.
const COPY_PAUSES: u32 = 120;
/// Time for which a HOME is left alone after a visit, because states are hourly.
const VISIT_PAUSE: Duration = Duration::from_secs(3_600);

struct Visit {
    at: Instant,
    lacks_room: bool,
}

impl Host {
    /// Returns whether a HOME without a keeper has no earlier state for lack of room.
    pub fn lacks_states(&self) -> watch::Receiver<bool> {
        self.lacks_states.subscribe()
    }

    /// Saves the states that are due, one agent at a time. Never returns.
    pub(super) async fn save_own_states(self) {
        let mut visited: BTreeMap<AgentId, Visit> = BTreeMap::new();
        loop {
            tokio::time::sleep(self.homes().pause * COPY_PAUSES).await;
            visited.retain(|_, it| it.at.elapsed() < VISIT_PAUSE);
            let mut lacks_room: bool = false;
            for (agent, runtime) in self.unkept_agents() {
                if let Some(visit) = visited.get(&agent) {
                    lacks_room |= visit.lacks_room;
                    continue;
                }
                let host = self.clone();
                let id = agent.clone();
                let saving = tokio::task::spawn_blocking(move || host.save_state(&id, &runtime));
                if let Ok(Some(visit)) = saving.await {
                    lacks_room |= visit.lacks_room;
                    visited.insert(agent, visit);
                }
            }
            self.lacks_states.send_if_modified(|it| replace(it, lacks_room) != lacks_room);
        }
    }

    /// Returns the agents that would have a keeper in a larger cluster, with their runtimes.
    fn unkept_agents(&self) -> Vec<(AgentId, String)> {
        if self.homes().demands.has_keepers() {
            return Vec::new();
        }
        let state = self.state.lock().expect("no holder panics");
        let following = state.assignments.agents.iter().filter(|(_, it)| follows(it));
        following
            .filter_map(|(id, it)| Some((id.clone(), it.spec.as_ref()?.runtime.clone())))
            .collect()
    }

    /// Returns none if the next check should try again. This blocks.
    fn save_state(&self, agent: &AgentId, runtime: &str) -> Option<Visit> {
        let limits = self.pacing(agent).limits(None);
        let standstill = Standstill::new(self, agent, Pacing::stopping(&limits));
        let skip = self.skipped(runtime);
        let store = self.homes().of(agent);
        let saved = store.update_own_points(SystemTime::now(), &skip, limits, &standstill);
        self.homes().reread(agent);
        if let Err(error) = &saved {
            let error: &dyn std::error::Error = error;
            let cause = std::iter::successors(Some(error), |it| (*it).source()).last();
            tracing::warn!(%agent, error, cause, "no earlier state of a HOME is saved");
        }
        let lacks_room: bool = matches!(saved, Err(OwnPointError::TooLarge));
        // A new agent may have written nothing yet.
        let has_state: bool = saved.is_ok() && !store.point_names().is_empty();
        (lacks_room || has_state).then(|| Visit { at: Instant::now(), lacks_room })
    }
}
