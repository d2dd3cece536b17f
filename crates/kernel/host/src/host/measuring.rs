//! Measures the agents and the memory of this node for the leader.

use fleet_process::Load;
use fleet_proto::{
    host::{Assignment, MeasuredAgent, ReadLoadResponse, ReadWorkResponse},
    v1::agent_load::Rest,
};
use fleet_supervision::rest::{State, View};
use fleet_types::AgentId;

use crate::{agent::work, host::Host};

impl Host {
    /// Returns the work that the end of an agent's process would interrupt.
    pub(crate) async fn work_of(&self, id: &AgentId) -> Option<ReadWorkResponse> {
        let sockets: usize = self.sockets.open_of(id);
        fleet_runtime::spawn(work::find(
            self.shared.clone(),
            id.clone(),
            self.assigned(id)?,
            sockets,
        ))
        .await
        .ok()?
    }

    fn measure_agent(&self, id: &AgentId, assignment: &Assignment) -> Option<MeasuredAgent> {
        let rest =
            self.shared.rests.of(id).filter(|rest| assignment.run || rest.process().pid != 0)?;
        let View { state, state_ms, called_for_ms, .. } = rest.view();
        if matches!(state, State::Stopped | State::Queued) {
            return Some(MeasuredAgent {
                waiting_seconds: called_for_ms? / 1_000 + 1,
                agent: id.to_string(),
                rest: Rest::Stopped.into(),
                ..MeasuredAgent::default()
            });
        }
        let Load { charge, cpu_time_us } = rest.load()?;
        let obstacle: String = rest.process().obstacle.clone();
        let rest = match state {
            State::Off
            | State::Awake
            | State::Waking
            | State::Held
            | State::Working
            | State::Starting => Rest::Unspecified,
            State::Dozing | State::FallingAsleep | State::Ending => Rest::Dozing,
            State::Stopped | State::Queued => Rest::Stopped,
            State::Asleep | State::Called => Rest::Asleep,
        };
        Some(MeasuredAgent {
            agent: id.to_string(),
            memory_bytes: charge.memory_bytes,
            swap_bytes: charge.swap_bytes,
            cached_bytes: charge.cached_bytes,
            cpu_time_us,
            rest: rest.into(),
            rest_seconds: state_ms / 1_000,
            waiting_seconds: if state.waits() { state_ms / 1_000 + 1 } else { 0 },
            sleep_obstacle: if rest == Rest::Dozing { obstacle } else { String::new() },
        })
    }

    /// Measures the memory of the node, and the agents that have processes. This blocks.
    pub fn measure(&self) -> ReadLoadResponse {
        let assigned = self.state.lock().expect("no holder panics").assignments.agents.clone();
        let measured = assigned.iter().filter_map(|(id, it)| self.measure_agent(id, it));
        let agents: Vec<MeasuredAgent> = measured.collect();
        let mut memory = self.shared.memory.report();
        for agent in &agents {
            match agent.rest() {
                Rest::Unspecified => memory.agents_awake += 1,
                Rest::Dozing => memory.agents_dozing += 1,
                Rest::Asleep => memory.agents_asleep += 1,
                Rest::Stopped => {}
            }
        }
        let stopped = self.shared.rests.all().into_iter().filter(|it| it.state() == State::Stopped);
        memory.agents_stopped = u32::try_from(stopped.count()).unwrap_or(u32::MAX);
        let waiting =
            agents.iter().filter(|it| it.waiting_seconds > 0 && it.rest() != Rest::Stopped);
        memory.agents_waiting = u32::try_from(waiting.count()).unwrap_or(u32::MAX);
        let slowest_sync: Option<(u64, bool)> = self.disk.slowest_sync();
        ReadLoadResponse {
            agents,
            memory: Some(memory),
            full_disk: self.foreign_files.full_disk(),
            sync_ms: slowest_sync.map(|(ms, _)| ms),
            are_homes_slowest: slowest_sync.is_some_and(|(_, of_homes)| of_homes),
            held_back: fleet_runtime::held_back::lately().into_iter().collect(),
            ..ReadLoadResponse::default()
        }
    }
}
