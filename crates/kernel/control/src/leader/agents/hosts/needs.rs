//! Tells a host which of its agents must start first.
//!
//! Only the leader knows of tasks and stored webhooks, and of the last use of an agent whose HOME
//! is still on another node.

use std::collections::BTreeSet;

use fleet_core::{State, scheduler::tasks::waiting_work};
use fleet_proto::{
    convert::host::parse_agent,
    host::{AssignRequest, Observation, StartNeed},
    v1::agent::State as Seen,
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Timestamp};

use super::session::Session;

/// Keeps in `starting` the agents that wait for their start or are starting.
pub(super) fn track_starts(starting: &mut BTreeSet<AgentId>, observations: &[Observation]) {
    for seen in observations {
        let Ok(id) = parse_agent(&seen.fleet, &seen.agent) else { continue };
        if matches!(seen.state(), Seen::Provisioning | Seen::Starting) {
            starting.insert(id);
        } else {
            starting.remove(&id);
        }
    }
}

impl Session {
    /// Returns the needs of those `agents` about which the leader knows more than the host.
    pub(super) fn needs(&self, state: &State, agents: &BTreeSet<AgentId>) -> Vec<StartNeed> {
        let now = clock::cluster_now();
        let need = |(id, work_since): (&AgentId, Option<Timestamp>)| {
            let agent = state.agent(id)?;
            let is_elsewhere = agent.placement.as_ref()?.home.is_some_and(|it| it != self.node);
            let homes = if is_elsewhere { self.leader.copies.of(agent) } else { Vec::new() };
            let used_at_ms = homes.iter().map(|it| it.report.used_at_ms).max().unwrap_or(0);
            let waited_ms = work_since.map(|since| now.0.saturating_sub(since.0));
            let need = StartNeed { uid: agent.uid, waited_ms, used_at_ms };
            (waited_ms.is_some() || used_at_ms > 0).then_some(need)
        };
        agents.iter().zip(waiting_work(state, agents.iter(), now)).filter_map(need).collect()
    }

    /// Adds the needs of the agents that a message assigns.
    pub(super) fn add_needs(&self, state: &State, request: &mut AssignRequest) {
        let running = request.put.iter().filter(|it| it.run);
        let agents = running.flat_map(|it| parse_agent(&it.fleet, &it.agent)).collect();
        request.needs = self.needs(state, &agents);
    }
}
